//! Checks the bearer token of a request.

use axum::http::{HeaderMap, header};
use rhio_config::Secret;
use serde::{Deserialize, Serialize};

/// The result of the check. A standby forwards it in place of the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    Granted,
    /// No token is configured.
    Disabled,
    Missing,
    Invalid,
}

impl Access {
    pub fn check(expected: Option<&Secret>, headers: &HeaderMap) -> Self {
        Self::check_header(expected, headers.get(header::AUTHORIZATION).map(header::HeaderValue::as_bytes))
    }

    /// The same, for the value of an `Authorization` header.
    pub fn check_header(expected: Option<&Secret>, value: Option<&[u8]>) -> Self {
        let Some(expected) = expected else { return Self::Disabled };
        let credentials = value.and_then(|value| value.trim_ascii_start().split_at_checked(7));
        let Some((_, token)) = credentials.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"Bearer ")) else {
            return Self::Missing;
        };
        // `blake3::Hash` compares in constant time, and hashing hides the token's length.
        let is_equal = blake3::hash(token.trim_ascii()) == blake3::hash(expected.expose().as_bytes());
        if is_equal { Self::Granted } else { Self::Invalid }
    }

    /// The `WWW-Authenticate` challenge and the reason, unless access is granted.
    pub fn denial(self) -> Option<(&'static str, &'static str)> {
        const CHALLENGE: &str = r#"Bearer realm="rhio""#;
        Some(match self {
            Self::Granted => return None,
            Self::Disabled => (
                CHALLENGE,
                "this request is disabled, because the node has no API token; set api.token or api.token_file, or use the rhio command with the node's key",
            ),
            Self::Missing => (
                CHALLENGE,
                "missing API token; give rhio-client --token-file, or send the header 'Authorization: Bearer <api.token>'",
            ),
            Self::Invalid => (r#"Bearer realm="rhio", error="invalid_token""#, "invalid API token"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_token_as_a_bearer_is_accepted() {
        let accepts = |expected: Option<&str>, value: &'static str| {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, header::HeaderValue::from_static(value))]);
            Access::check(expected.map(Secret::new).as_ref(), &headers).denial().is_none()
        };
        assert!(accepts(Some("sesame"), "Bearer sesame") && accepts(Some("sesame"), "bearer  sesame"));
        for wrong in ["", "sesame", "Bearer", "Bearer ", "Bearer sesam", "Bearer sesame2", "Basic  sesame"] {
            assert!(!accepts(Some("sesame"), wrong) && !accepts(None, wrong), "{wrong}");
        }
    }
}
