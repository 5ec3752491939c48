//! A listener's TLS certificate, reloaded when its files change.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use parking_lot::RwLock;
use rhio_config::TlsFiles;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::Mutex;
use tokio_rustls::TlsAcceptor;

use crate::config_file::FileWatcher;

/// How often the files are polled. The CLI pins the file's certificate, so a renewal must take effect soon.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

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

    /// An acceptor that presents the current certificate in each handshake.
    pub fn acceptor(self: &Arc<Self>) -> Result<TlsAcceptor> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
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
    let certified = CertifiedKey::from_der(chain, private, &rustls::crypto::ring::default_provider());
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
