//! The validity of the certificates that the daemon presents: that of the API and the S3 gateway, and its NATS client's.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use parking_lot::Mutex;
use rhio_config::Config;
use rhio_router::{Diagnostic, ErrorCode};
use tracing::warn;

use crate::certificate::{Certificate, Validity};

#[derive(Debug, Default)]
pub struct Certificates {
    served: OnceLock<Arc<Certificate>>,
    nats_file: Mutex<Option<PathBuf>>,
    nats: Mutex<Option<Validity>>,
    /// The problem that was last logged for each certificate.
    logged: Mutex<BTreeMap<&'static str, ErrorCode>>,
}

impl Certificates {
    /// Sets the certificate of the API and the S3 gateway.
    pub fn set_served(&self, certificate: Arc<Certificate>) {
        let _ = self.served.set(certificate);
    }

    pub fn configure(&self, config: &Config) {
        let client = config.nats.tls.as_ref().and_then(|tls| tls.client.as_ref());
        *self.nats_file.lock() = client.map(|client| client.cert.clone());
        self.read_nats_file();
    }

    /// Reloads the NATS client's certificate, as each handshake does, and logs new problems.
    pub fn refresh(&self) {
        self.read_nats_file();
        let problems = self.problems();
        let codes = problems.iter().map(|(certificate, problem)| (*certificate, problem.error_code())).collect();
        let logged = std::mem::replace(&mut *self.logged.lock(), codes);
        for (certificate, problem) in problems {
            if logged.get(certificate) != Some(&problem.error_code()) {
                warn!(code = problem.code(), certificate, remedy = problem.remedy(), "{problem}");
            }
        }
    }

    fn read_nats_file(&self) {
        let file = self.nats_file.lock().clone();
        let validity = file.and_then(|file| Validity::of_file(&file));
        *self.nats.lock() = validity;
    }

    /// Each certificate, by its configuration key. One that cannot be read is absent.
    pub fn list(&self) -> Vec<(&'static str, Validity)> {
        let served = self.served.get().and_then(|certificate| certificate.validity());
        let all = [("api.tls", served), ("nats.tls", *self.nats.lock())];
        all.into_iter().filter_map(|(key, validity)| Some((key, validity?))).collect()
    }

    /// Those that expire soon or have expired.
    pub fn problems(&self) -> Vec<(&'static str, Diagnostic)> {
        let now = SystemTime::now();
        self.list().into_iter().filter_map(|(key, validity)| Some((key, validity.problem(now)?))).collect()
    }
}
