//! The relay's TLS certificate, reloaded when its files change.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use parking_lot::RwLock;
use rhio_config::RelayTls;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::config_file::FileWatcher;

/// How often the files are polled. Certificates are renewed days before they expire.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The certificate that the relay presents to clients.
pub(super) struct Certificate {
    files: RelayTls,
    current: RwLock<Arc<CertifiedKey>>,
}

impl Certificate {
    /// Reads the certificate chain and the private key.
    pub(super) fn load(files: &RelayTls) -> Result<Self> {
        Ok(Self { files: files.clone(), current: RwLock::new(Arc::new(read(&files.cert, &files.key)?)) })
    }

    /// Reloads both files when either changes, until stopped. A failed reload keeps the previous certificate.
    pub(super) async fn watch(&self, stop: CancellationToken) {
        let mut cert = FileWatcher::new(Some(self.files.cert.clone()), POLL_INTERVAL);
        let mut key = FileWatcher::new(Some(self.files.key.clone()), POLL_INTERVAL);
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = cert.changed() => {}
                () = key.changed() => {}
            }
            match read(&self.files.cert, &self.files.key) {
                Ok(new) => {
                    *self.current.write() = Arc::new(new);
                    info!(
                        code = "relay_certificate_reloaded",
                        certificate = %self.files.cert.display(),
                        "reloaded the TLS certificate"
                    );
                }
                // Often one file is written before the other.
                Err(error) => warn!(
                    code = "relay_certificate_reload_failed",
                    error = format!("{error:#}"),
                    "failed to reload the TLS certificate; keeping the previous one until the files change again"
                ),
            }
        }
    }
}

fn read(cert: &Path, key: &Path) -> Result<CertifiedKey> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_file_iter(cert).and_then(Iterator::collect);
    let chain = chain.with_context(|| format!("failed to read relay.tls.cert {}", cert.display()))?;
    anyhow::ensure!(!chain.is_empty(), "relay.tls.cert {} contains no PEM certificate", cert.display());
    let private =
        PrivateKeyDer::from_pem_file(key).with_context(|| format!("failed to read relay.tls.key {}", key.display()))?;
    let certified = CertifiedKey::from_der(chain, private, &rustls::crypto::ring::default_provider());
    certified.with_context(|| format!("certificate {} does not match private key {}", cert.display(), key.display()))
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
