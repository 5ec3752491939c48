//! The certificates and tokens with which the operator polls a service's pods.
//!
//! Pods load a rotated Secret at different times, so earlier versions stay in use until all have caught up.

use std::time::{Duration, Instant};

use rhio_config::Secret;

use super::credentials::{API_CERT, API_TOKEN, SecretData, status_token};
use super::names::KEY_FILE;

const MAX_VERSIONS: usize = 4;
/// A pod serves a new certificate some seconds after it reports the new revision.
const RETIRE_AFTER: Duration = Duration::from_secs(30);

#[derive(PartialEq)]
struct Version {
    certificate: Vec<u8>,
    token: Option<String>,
}

/// It has no `Debug`, so that it cannot be logged.
#[derive(Default)]
pub struct Keyring {
    /// Newest first.
    versions: Vec<Version>,
    settled_since: Option<Instant>,
    status_token: Option<Secret>,
}

impl Keyring {
    /// Records the content of the Secret that the pods mount.
    pub fn update(&mut self, mounted: &SecretData) {
        self.status_token = mounted.get(KEY_FILE).and_then(|key| status_token(key));
        let Some(certificate) = mounted.get(API_CERT).cloned() else { return };
        let token = mounted.get(API_TOKEN).map(|token| String::from_utf8_lossy(token).trim().to_owned());
        let version = Version { certificate, token };
        if self.versions.first() != Some(&version) {
            self.versions.insert(0, version);
            self.versions.truncate(MAX_VERSIONS);
            self.settled_since = None;
        }
    }

    /// Drops the earlier versions once every pod has had the current configuration for a while.
    pub fn retire(&mut self, is_settled: bool, now: Instant) {
        self.settled_since = is_settled.then_some(self.settled_since.unwrap_or(now));
        if self.settled_since.is_some_and(|since| now.duration_since(since) >= RETIRE_AFTER) {
            self.versions.truncate(1);
        }
    }

    /// The token for a pod without TLS. It opens only the status.
    pub fn status_token(&self) -> Option<&str> {
        self.status_token.as_ref().map(Secret::expose)
    }

    /// Pairs of a PEM certificate to verify and a token to send, in the order to try. No token is paired with a
    /// certificate that was replaced before it, whose key may have leaked.
    pub fn attempts(&self) -> Vec<(&[u8], Option<&str>)> {
        let mut attempts = Vec::new();
        for (index, version) in self.versions.iter().enumerate() {
            for earlier in self.versions.iter().skip(index) {
                let attempt = (version.certificate.as_slice(), earlier.token.as_deref());
                if !attempts.contains(&attempt) {
                    attempts.push(attempt);
                }
            }
        }
        attempts
    }
}
