//! NATS credentials: JWTs, certificates, and the settings that name them.

use rhio_config::Tls;

pub use testkit::login::{Certificates, creds, operator_mode, operator_mode_with};

/// The settings of a client that trusts the CA, with its own certificate or without.
pub fn client_tls(certificates: &Certificates, with_certificate: bool) -> Tls {
    let (cert, key) = (certificates.file("client.pem"), certificates.file("client-key.pem"));
    let client = with_certificate.then_some(rhio_config::ClientCert { cert, key });
    Tls { ca: Some(certificates.file("ca.pem")), client }
}
