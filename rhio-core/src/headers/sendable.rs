//! Validates the headers that an application publishes.

use thiserror::Error;

use super::BLOB;
use crate::id::BlobHash;

/// A header that NATS cannot carry, or a malformed blob announcement.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unsendable {
    /// The name is empty, or has a colon, a space or a character outside printable ASCII.
    #[error("invalid header name {0:?}: use printable ASCII characters without spaces or colons")]
    Name(String),
    /// The named header's value has a control character.
    #[error("invalid value for header '{0}': control characters are not allowed")]
    Value(String),
    /// The value of [`BLOB`] is not a blob hash.
    #[error("invalid value for header '{BLOB}': expected a blob hash (64 hex digits)")]
    Blob,
}

/// Checks that an application can publish this header.
///
/// # Errors
/// When the name or value is invalid.
pub fn check(name: &str, value: &str) -> Result<(), Unsendable> {
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':') {
        return Err(Unsendable::Name(name.to_owned()));
    }
    if value.chars().any(|c| c.is_control() && c != '\t') {
        return Err(Unsendable::Value(name.to_owned()));
    }
    if name.eq_ignore_ascii_case(BLOB) && value.parse::<BlobHash>().is_err() {
        return Err(Unsendable::Blob);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_values_and_blob_hashes_are_rejected() {
        for (name, value) in [("Unit", "kWh"), ("a-b_c", ""), ("x", "tab\tand ümlaut"), (BLOB, &"ab".repeat(32))] {
            assert_eq!(check(name, value), Ok(()), "{name}");
        }
        for name in ["", "a b", "a:", "ü", "a\r\nb"] {
            assert_eq!(check(name, "x"), Err(Unsendable::Name(name.to_owned())));
        }
        for value in ["a\r\nInjected: 1", "a\nb", "\0"] {
            assert_eq!(check("X", value), Err(Unsendable::Value("X".to_owned())));
        }
        assert_eq!(check("rhio-blob", "nonsense"), Err(Unsendable::Blob));
    }
}
