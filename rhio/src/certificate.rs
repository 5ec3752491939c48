//! A listener's TLS certificate, reloaded when its files change, and the validity period of any certificate.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, anyhow};
use parking_lot::RwLock;
use rhio_api::times::rfc3339;
use rhio_config::TlsFiles;
use rhio_router::{Diagnostic, ErrorCode};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};
use tokio::sync::Mutex;
use tokio_rustls::TlsAcceptor;

use crate::config_file::FileWatcher;

/// How often the files are polled. The CLI pins the file's certificate, so a renewal must take effect soon.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Expiry is announced this long before, or for the last sixth of a shorter lifetime. Issuers renew earlier than that.
const NOTICE_PERIOD: Duration = Duration::from_secs(14 * 24 * 60 * 60);

/// The gauges of the daemon and the relay. Their label `certificate` is the configuration key.
pub const EXPIRY_METRIC: &str = "rhio_certificate_expiry_timestamp_seconds";
pub const EXPIRY_HELP: &str = "End of a certificate's validity, in Unix seconds";
pub const START_METRIC: &str = "rhio_certificate_start_timestamp_seconds";
pub const START_HELP: &str = "Start of a certificate's validity, in Unix seconds";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub not_before: SystemTime,
    pub not_after: SystemTime,
}

impl Validity {
    /// That of the chain's certificate that expires first. `None` if none can be parsed.
    pub fn of(chain: &[CertificateDer<'_>]) -> Option<Self> {
        Self::first_to_expire(&chain.iter().filter_map(Self::of_one).collect::<Vec<_>>())
    }

    /// Ignores an issuer that had expired before the leaf was issued, such as an old cross-signed root. No client uses it.
    fn first_to_expire(chain: &[Self]) -> Option<Self> {
        let leaf = *chain.first()?;
        let usable = chain.iter().copied().filter(|validity| validity.not_after >= leaf.not_before);
        usable.min_by_key(|validity| validity.not_after)
    }

    /// The same for the chain in a PEM file.
    pub fn of_file(path: &Path) -> Option<Self> {
        Self::of(&CertificateDer::pem_file_iter(path).ok()?.map_while(Result::ok).collect::<Vec<_>>())
    }

    /// rustls has no accessor for the dates. But it checks them first, and its errors state them.
    fn of_one(certificate: &CertificateDer<'_>) -> Option<Self> {
        let parsed = ParsedCertificate::try_from(certificate).ok()?;
        let violated_at = |seconds| {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            match verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], time, &[]) {
                Err(rustls::Error::InvalidCertificate(
                    CertificateError::NotValidYetContext { not_before: date, .. }
                    | CertificateError::ExpiredContext { not_after: date, .. },
                )) => UNIX_EPOCH.checked_add(Duration::from_secs(date.as_secs())),
                _ => None,
            }
        };
        Some(Self { not_before: violated_at(0).unwrap_or(UNIX_EPOCH), not_after: violated_at(u64::MAX)? })
    }

    /// Whether it expires soon, or has expired.
    pub fn problem(self, now: SystemTime) -> Option<Diagnostic> {
        let date = rfc3339(self.not_after);
        let Ok(left) = self.not_after.duration_since(now) else {
            return Some(Diagnostic::new(ErrorCode::CertificateExpired, format!("the certificate expired at {date}")));
        };
        let lifetime = self.not_after.duration_since(self.not_before).unwrap_or_default();
        let is_soon = left < NOTICE_PERIOD.min(lifetime / 6);
        is_soon.then(|| Diagnostic::new(ErrorCode::CertificateExpiring, format!("the certificate expires at {date}")))
    }
}

pub struct Certificate {
    section: &'static str,
    pub files: TlsFiles,
    watcher: Mutex<FileWatcher>,
    current: RwLock<Arc<CertifiedKey>>,
}

impl Certificate {
    /// Reads the pair. `section` is the configuration key that errors name.
    pub fn load(section: &'static str, files: &TlsFiles) -> Result<Arc<Self>> {
        // The files are hashed before they are read, so that no write goes unnoticed.
        let mut watcher = FileWatcher::new(None, POLL_INTERVAL);
        watcher.watch([files.cert.clone(), files.key.clone()].into_iter());
        let current = RwLock::new(Arc::new(read(section, files)?));
        Ok(Arc::new(Self { section, files: files.clone(), watcher: Mutex::new(watcher), current }))
    }

    /// The validity of the chain that is presented now.
    pub fn validity(&self) -> Option<Validity> {
        Validity::of(&self.current.read().cert)
    }

    /// The same without the issuers. A client may not need an expired one.
    pub fn leaf_validity(&self) -> Option<Validity> {
        Validity::of_one(self.current.read().cert.first()?)
    }

    /// An acceptor that presents the current certificate in each handshake.
    pub fn acceptor(self: &Arc<Self>) -> Result<TlsAcceptor> {
        let provider = rhio_tls::provider();
        let settings = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let mut settings = settings.with_no_client_auth().with_cert_resolver(Arc::<Self>::clone(self));
        // A resumed session would outlive the certificate that it was verified with.
        settings.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(TlsAcceptor::from(Arc::new(settings)))
    }

    /// Waits until either file changes, and reloads both. After an error the previous certificate stays. Cancel-safe.
    pub async fn reload_on_change(&self) -> Result<()> {
        self.watcher.lock().await.changed().await;
        let renewed = read(self.section, &self.files)?;
        *self.current.write() = Arc::new(renewed);
        Ok(())
    }
}

/// Reads a certificate chain and its private key, and checks that they match.
pub fn read(section: &str, files: &TlsFiles) -> Result<CertifiedKey> {
    let TlsFiles { cert, key } = files;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_file_iter(cert).and_then(Iterator::collect);
    let chain =
        chain.map_err(pem_error).with_context(|| format!("failed to read {section}.cert {}", cert.display()))?;
    anyhow::ensure!(!chain.is_empty(), "{section}.cert {} contains no PEM certificate", cert.display());
    let private = PrivateKeyDer::from_pem_file(key).map_err(pem_error);
    let private = private.with_context(|| format!("failed to read {section}.key {}", key.display()))?;
    let certified = CertifiedKey::from_der(chain, private, &rhio_tls::provider());
    certified.with_context(|| format!("certificate {} does not match private key {}", cert.display(), key.display()))
}

/// A syntax error quotes its line, which may be a private key.
fn pem_error(error: pem::Error) -> anyhow::Error {
    match error {
        pem::Error::Io(_) | pem::Error::NoItemsFound => error.into(),
        _ => anyhow!("the PEM is malformed or truncated"),
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate").field("files", &self.files).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_issuer_counts_unless_it_expired_before_the_leaf_was_issued() {
        let valid = |from, to| Validity {
            not_before: UNIX_EPOCH + Duration::from_secs(from),
            not_after: UNIX_EPOCH + Duration::from_secs(to),
        };
        let leaf = valid(100, 200);
        assert_eq!(Validity::first_to_expire(&[leaf, valid(0, 150)]), Some(valid(0, 150)));
        assert_eq!(Validity::first_to_expire(&[leaf, valid(0, 300), valid(0, 50)]), Some(leaf));
    }

    #[test]
    fn notice_of_expiry_is_shorter_for_a_short_lifetime() {
        let hour = |hour: u64| UNIX_EPOCH + Duration::from_secs(hour * 3600);
        let code = |lifetime, now| {
            Validity { not_before: hour(0), not_after: hour(lifetime) }.problem(hour(now)).map(|problem| problem.code())
        };
        assert_eq!([code(24, 19), code(24, 21)], [None, Some("certificate-expiring")]);
        assert_eq!([code(365 * 24, 350 * 24), code(365 * 24, 352 * 24)], [None, Some("certificate-expiring")]);
        assert_eq!(code(24, 25), Some("certificate-expired"));
    }
}
