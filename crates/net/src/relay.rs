//! Relays, which connect nodes without a direct path. This file loads their CA certificates and keeps the node
//! connected to one. [`login`] and [`address_discovery`] are parts of the relay server.

pub mod address_discovery;
pub mod login;
pub(crate) mod proxy;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use iroh::{Endpoint, RelayConfig, RelayUrl, RelayUrlParseError};
use rhio_core::backoff::Backoff;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use thiserror::Error;
use tokio_util::sync::CancellationToken;

/// How long this node may be without a relay before all relays are probed.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(60));

#[derive(Debug, Error)]
pub enum RelayError {
    #[error("cannot load certificates from {}: {reason}", .path.display())]
    Certificate { path: PathBuf, reason: String },
}

/// The certificates in a PEM file. Fails if there are none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, RelayError> {
    let invalid = |reason: String| RelayError::Certificate { path: path.to_owned(), reason };
    let found = CertificateDer::pem_file_iter(path).map_err(|e| invalid(e.to_string()))?;
    let found: Vec<_> = found.collect::<Result<_, _>>().map_err(|e| invalid(e.to_string()))?;
    if found.is_empty() { Err(invalid("the file contains no PEM certificate".to_owned())) } else { Ok(found) }
}

/// Parses a relay's URL and drops its path: relays serve `/relay` and `/ping` at the root.
pub(crate) fn parse_url(text: &str) -> Result<RelayUrl, RelayUrlParseError> {
    let mut url = (*text.parse::<RelayUrl>()?).clone();
    url.set_path("/");
    Ok(url.into())
}

/// Makes iroh choose another home relay when its current one is unreachable. Peers reach this node only there, and iroh
/// by itself probes the relays only every few minutes.
pub(crate) async fn keep_connected(endpoint: Endpoint, relays: Vec<RelayUrl>, stop: CancellationToken) {
    let monitor = async {
        let mut wait = BACKOFF.min;
        let mut has_warned = false;
        loop {
            if tokio::time::timeout(wait, endpoint.online()).await.is_ok() {
                if std::mem::take(&mut has_warned) {
                    tracing::info!(code = "relay_reconnected", "reconnected to a relay");
                }
                wait = BACKOFF.min;
                tokio::time::sleep(BACKOFF.min).await;
                continue;
            }
            // A relay that merely restarts is back before this warning.
            if wait >= 4 * BACKOFF.min {
                has_warned = true;
                let relays: Vec<_> = relays.iter().map(ToString::to_string).collect();
                let relays = relays.join(", ");
                tracing::warn!(
                    code = "relay_connect_failed",
                    relays,
                    "cannot connect to any relay; retrying; check that one is running and allows this node's public key"
                );
            }
            // iroh probes all relays when the list changes, and this counts as a change.
            if let Some(relay) = relays.first() {
                endpoint.insert_relay(relay.clone(), Arc::new(RelayConfig::from(relay.clone()))).await;
            }
            wait = BACKOFF.after(wait);
        }
    };
    stop.run_until_cancelled(monitor).await;
}
