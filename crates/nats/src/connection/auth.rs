//! Turns the configured credentials into the login fields of `CONNECT`. Files are read again for every connection.

use std::path::{Path, PathBuf};

use data_encoding::BASE64URL_NOPAD;
use rhio_core::secret::Secret;
use rhio_core::settings::nats::Credentials;
use thiserror::Error;

use super::protocol::encode::Login;

/// The largest credentials or certificate file, in bytes.
const MAX_FILE_LEN: u64 = 4 * 1024 * 1024;

/// Why the configured credentials or TLS settings are unusable. Never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AuthError {
    /// The file that the configuration key `key` names is unusable.
    #[error("{key}: {} {reason}", .path.display())]
    File { key: &'static str, path: PathBuf, reason: String },
    #[error("nats.credentials.nkey: invalid nkey seed; expected a user seed (SU...)")]
    Nkey,
    #[error("failed to load the system CA certificates: {0}; install them or set nats.tls.ca")]
    SystemCas(String),
    /// rustls rejects the settings.
    #[error("invalid NATS TLS configuration: {0}; check nats.tls")]
    Tls(String),
}

/// The login for a server that sent this nonce to sign.
pub async fn login(credentials: Option<&Credentials>, nonce: Option<&str>) -> Result<Login, AuthError> {
    Ok(match credentials {
        None => Login::default(),
        Some(Credentials::UserPassword { username, password }) => {
            Login { user: Some(username.clone()), pass: Some(password.clone()), ..Login::default() }
        }
        Some(Credentials::Token(token)) => Login { auth_token: Some(token.clone()), ..Login::default() },
        Some(Credentials::Nkey(seed)) => {
            let key = nkeys::KeyPair::from_seed(seed.expose().trim()).map_err(|_| AuthError::Nkey)?;
            Login { nkey: Some(key.public_key()), sig: sign(&key, nonce), ..Login::default() }
        }
        Some(Credentials::CredsFile(path)) => login_from_file(path, nonce).await?,
    })
}

/// A server that needs no signature sends no nonce.
fn sign(key: &nkeys::KeyPair, nonce: Option<&str>) -> Option<Secret> {
    // Signing fails only without a private key, and a seed always has one.
    let signature = key.sign(nonce?.as_bytes()).ok()?;
    Some(Secret::new(BASE64URL_NOPAD.encode(&signature)))
}

async fn login_from_file(path: &Path, nonce: Option<&str>) -> Result<Login, AuthError> {
    const KEY: &str = "nats.credentials.creds_file";
    let failed = |reason: &str| AuthError::File { key: KEY, path: path.into(), reason: reason.into() };
    let owned = path.to_owned();
    let bytes = tokio::task::spawn_blocking(move || read(KEY, &owned)).await;
    let bytes = bytes.map_err(|_| failed("cannot be read"))??;
    let text = std::str::from_utf8(&bytes).map_err(|_| failed("is not valid UTF-8"))?;
    let jwt = section(text, "NATS USER JWT").ok_or_else(|| failed("contains no user JWT"))?;
    let seed = section(text, "USER NKEY SEED").ok_or_else(|| failed("contains no user nkey seed"))?;
    let key = nkeys::KeyPair::from_seed(seed).map_err(|_| failed("contains an invalid nkey seed"))?;
    Ok(Login { jwt: Some(Secret::new(jwt.to_owned())), sig: sign(&key, nonce), ..Login::default() })
}

/// The line between `-----BEGIN name-----` and `------END name------`.
fn section<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let is_fence = |line: &str, word: &str| line.trim_matches('-').strip_prefix(word).map(str::trim) == Some(name);
    let mut lines = text.lines().map(str::trim).skip_while(|line| !is_fence(line, "BEGIN")).skip(1);
    let content = lines.find(|line| !line.is_empty())?;
    (!content.starts_with('-')).then_some(content)
}

/// Reads a configured file of at most [`MAX_FILE_LEN`] bytes. Blocks.
pub(super) fn read(key: &'static str, path: &Path) -> Result<Vec<u8>, AuthError> {
    let failed = |reason: String| AuthError::File { key, path: path.into(), reason };
    let unreadable = |error: std::io::Error| failed(format!("cannot be read: {error}"));
    let len = std::fs::metadata(path).map_err(unreadable)?.len();
    if len > MAX_FILE_LEN {
        return Err(failed(format!("is too large ({len} bytes; the limit is {MAX_FILE_LEN})")));
    }
    std::fs::read(path).map_err(unreadable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_creds_file_yields_its_jwt_and_seed() {
        let text = "-----BEGIN NATS USER JWT-----\nabc.def\n------END NATS USER JWT------\n\n*** IMPORTANT ***\n\n\
                    -----BEGIN USER NKEY SEED-----\r\n  SUXYZ\r\n------END USER NKEY SEED------\n";
        assert_eq!(section(text, "NATS USER JWT"), Some("abc.def"));
        assert_eq!(section(text, "USER NKEY SEED"), Some("SUXYZ"));
        assert_eq!(section("-----BEGIN X-----\n------END X------\n", "X"), None);
        assert_eq!(section("", "X"), None);
    }

    #[tokio::test]
    async fn a_nonce_is_signed_when_there_is_one() {
        let key = nkeys::KeyPair::new_user();
        let credentials = Credentials::Nkey(Secret::new(key.seed().unwrap()));
        let signed = login(Some(&credentials), Some("nonce")).await.unwrap();
        let signature = BASE64URL_NOPAD.decode(signed.sig.unwrap().expose().as_bytes()).unwrap();
        key.verify(b"nonce", &signature).unwrap();
        assert_eq!(signed.nkey, Some(key.public_key()));
        assert_eq!(login(Some(&credentials), None).await.unwrap().sig, None);
        let broken = Credentials::Nkey(Secret::new("SUABC"));
        assert_eq!(login(Some(&broken), None).await, Err(AuthError::Nkey));
    }
}
