//! Trust in a private CA, or in one server certificate.

use std::sync::Arc;

use rustls::ClientConfig;

use super::error::Error;

/// Certificates that replace the system's CAs.
///
/// A server that presents one of them is accepted under any name and at any date: the certificate is pinned. Any other
/// server needs a valid certificate that one of them has issued.
#[derive(Clone, Debug)]
pub struct Trust(Arc<ClientConfig>);

impl Trust {
    /// Trusts the certificates of a PEM file.
    ///
    /// # Errors
    /// When it has none, or is malformed.
    pub fn from_pem(pem: &[u8]) -> Result<Self, Error> {
        let config = rhio_key::trust::client_config(pem).map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(Self(Arc::new(config)))
    }

    /// For rhio's own HTTP clients. Not a stable API.
    #[doc(hidden)]
    pub fn client_config(&self) -> ClientConfig {
        ClientConfig::clone(&self.0)
    }
}

/// Rewords the one TLS error that rustls reports only by an internal name. Not a stable API.
#[doc(hidden)]
pub fn explain_tls_error(cause: String) -> String {
    match cause.contains("CaUsedAsEndEntity") {
        true => "the server's certificate is marked as a CA; issue it with basicConstraints=CA:FALSE".to_owned(),
        false => cause,
    }
}
