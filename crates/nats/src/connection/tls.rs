//! TLS for NATS connections: the client configuration, with trusted CAs and the client certificate, whose files are
//! read again for every handshake. Also detects a server with `handshake_first`, which sends nothing until the client
//! has started the TLS handshake.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::settings::nats::{ClientCert, Tls};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio::time::timeout;

use super::auth::{AuthError, read};

const CA: &str = "nats.tls.ca";
/// How long the client waits for `INFO` before it also tries TLS first. Servers log an unexpected handshake.
const HEAD_START: Duration = Duration::from_millis(500);

/// The client configuration for these settings. It stays valid when the files are replaced. Fails if a file is unusable
/// now, or the system has no CAs.
pub(crate) async fn config(tls: Option<&Tls>) -> Result<ClientConfig, AuthError> {
    let tls = tls.cloned().unwrap_or_default();
    let built = tokio::task::spawn_blocking(move || build(tls)).await;
    built.map_err(|error| AuthError::Tls(error.to_string()))?
}

fn build(tls: Tls) -> Result<ClientConfig, AuthError> {
    let provider = rhio_tls::provider();
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| AuthError::Tls(error.to_string()))?;
    let builder = match tls.ca {
        Some(path) => {
            trusted(&path)?;
            let verifier = CaFile { path, algorithms: provider.signature_verification_algorithms };
            builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
        }
        None => builder.with_root_certificates(system_roots()?),
    };
    let mut config = match tls.client {
        Some(files) => {
            let client = ClientFiles { files, provider };
            client.load()?;
            builder.with_client_cert_resolver(Arc::new(client))
        }
        None => builder.with_no_client_auth(),
    };
    // A resumed session would skip the files.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Trusts what a certificate of the file has signed, and those certificates themselves, as Go's and OpenSSL's clients do.
#[derive(Debug)]
struct CaFile {
    path: PathBuf,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for CaFile {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (certificates, roots) = trusted(&self.path).map_err(|error| Error::General(error.to_string()))?;
        let parsed = ParsedCertificate::try_from(end_entity)?;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, self.algorithms.all) {
            Err(error) if lacks_only_issuer(&error) && certificates.contains(end_entity) => {}
            verified => verified?,
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// `openssl req -x509` marks a self-signed certificate as a CA, which webpki refuses for a server. It reports both of these
/// errors only after it has checked the validity period.
fn lacks_only_issuer(error: &Error) -> bool {
    match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => true,
        Error::InvalidCertificate(CertificateError::Other(other)) => {
            matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
        }
        _ => false,
    }
}

#[derive(Debug)]
struct ClientFiles {
    files: ClientCert,
    provider: Arc<CryptoProvider>,
}

impl ClientFiles {
    fn load(&self) -> Result<CertifiedKey, AuthError> {
        const KEY: &str = "nats.tls.key";
        let chain = certificates("nats.tls.cert", &self.files.cert)?;
        let key = PrivateKeyDer::from_pem_slice(&read(KEY, &self.files.key)?).map_err(|_| AuthError::File {
            key: KEY,
            path: self.files.key.clone(),
            reason: "contains no private key in PEM format".into(),
        })?;
        CertifiedKey::from_der(chain, key, &self.provider).map_err(|error| AuthError::Tls(error.to_string()))
    }
}

impl ResolvesClientCert for ClientFiles {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let loaded = self.load().inspect_err(|error| {
            tracing::warn!(
                code = "nats_client_cert_unreadable",
                %error,
                "failed to load the NATS client certificate; connecting without it; check nats.tls.cert and \
                 nats.tls.key"
            );
        });
        loaded.ok().map(Arc::new)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The certificates of a CA file, and the same as trust anchors.
fn trusted(path: &Path) -> Result<(Vec<CertificateDer<'static>>, RootCertStore), AuthError> {
    let certificates = certificates(CA, path)?;
    let mut roots = RootCertStore::empty();
    for certificate in &certificates {
        roots.add(certificate.clone()).map_err(|error| AuthError::File {
            key: CA,
            path: path.into(),
            reason: format!("contains an invalid CA certificate: {error}"),
        })?;
    }
    Ok((certificates, roots))
}

fn system_roots() -> Result<RootCertStore, AuthError> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    match found.errors.first() {
        Some(error) if roots.is_empty() => Err(AuthError::SystemCas(error.to_string())),
        _ => Ok(roots),
    }
}

/// All certificates of a file: at least one.
fn certificates(key: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, AuthError> {
    let bytes = read(key, path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let failed = |reason: String| AuthError::File { key, path: path.into(), reason };
    match found {
        Ok(found) if found.is_empty() => Err(failed("contains no certificate in PEM format".into())),
        Ok(found) => Ok(found),
        Err(error) => Err(failed(format!("contains a malformed PEM certificate: {error}"))),
    }
}

/// What a failed attempt shows about the server.
pub(crate) trait HandshakeFailure {
    /// The server closed the connection without sending anything.
    fn is_closed_without_data(&self) -> bool;
    /// The server responded to the handshake in TLS.
    fn is_from_tls_server(&self) -> bool;
}

/// Whether this error of rustls means that the peer sent something other than TLS.
pub(crate) fn is_plain_text(reason: &str) -> bool {
    reason.contains("corrupt message")
}

/// Runs `info_first`, and `tls_first` beside it if the server sends nothing. The error is that of `info_first`, unless
/// the other attempt has reached a TLS server.
pub(crate) async fn in_either_order<T, E: HandshakeFailure>(
    info_first: impl Future<Output = Result<T, E>>,
    tls_first: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let mut info_first = pin!(info_first);
    let mut tls_first = pin!(tls_first);
    let counts = |outcome: &Result<T, E>| outcome.as_ref().err().is_none_or(E::is_from_tls_server);
    let usual = match timeout(HEAD_START, &mut info_first).await {
        Ok(usual) => usual,
        Err(_) => tokio::select! {
            biased;
            usual = &mut info_first => usual,
            other = &mut tls_first => return if counts(&other) { other } else { info_first.await },
        },
    };
    if !usual.as_ref().is_err_and(E::is_closed_without_data) {
        return usual;
    }
    let other = tls_first.await;
    if counts(&other) { other } else { usual }
}
