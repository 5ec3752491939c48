//! Collects the addresses that this node announces to peers: the configured ones, those at which peers report seeing it
//! (its public addresses behind NAT), and those of its interfaces.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::peers::record::is_usable;
use rhio_core::settings::net::NodeEndpoint;
use tokio::time::Instant;
use tracing::debug;

use crate::endpoint::resolver::resolve;
use crate::links::Links;

/// How often the configured names are resolved. It is also the timeout of one lookup.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(60);
/// How many observed addresses are announced.
const MAX_OBSERVED: usize = 4;

pub struct OwnAddresses {
    links: Links,
    configured: Vec<NodeEndpoint>,
    /// The last resolution of `configured`, and its time.
    resolved: Mutex<Option<(Vec<SocketAddr>, Instant)>>,
    /// The address that each peer has observed.
    observed: Mutex<BTreeMap<PublicKey, SocketAddr>>,
}

impl OwnAddresses {
    pub fn new(links: Links, configured: Vec<NodeEndpoint>) -> Self {
        Self { links, configured, resolved: Mutex::default(), observed: Mutex::default() }
    }

    pub async fn resolve_configured(&self) {
        let is_recent = self.resolved.lock().as_ref().is_some_and(|(_, at)| at.elapsed() <= RESOLVE_INTERVAL);
        if self.configured.is_empty() || is_recent {
            return;
        }
        let found = match tokio::time::timeout(RESOLVE_INTERVAL, resolve(&self.configured)).await {
            Ok(Ok(found)) => Some(found),
            Ok(Err(error)) => {
                debug!("failed to resolve this node's advertised addresses: {error}");
                None
            }
            Err(_) => None,
        };
        let mut resolved = self.resolved.lock();
        // Keep the previous addresses while DNS is down.
        let found = found.or_else(|| resolved.take().map(|(before, _)| before)).unwrap_or_default();
        *resolved = Some((found, Instant::now()));
    }

    /// Records the address at which the peer `by` sees this node.
    pub fn record_observed(&self, by: PublicKey, at: SocketAddr) {
        // An unknown peer could otherwise direct traffic to any address.
        if self.links.configured_peers().contains(&by) && is_usable(&at) {
            self.observed.lock().insert(by, at);
        }
    }

    /// The addresses, best first: configured, then observed by the most peers, then those of the interfaces.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let resolved = self.resolved.lock().clone();
        let resolved = resolved.map(|(found, _)| found).unwrap_or_default();
        let mut counts: BTreeMap<SocketAddr, usize> = BTreeMap::new();
        let observed = self.observed.lock().clone();
        observed.values().for_each(|address| *counts.entry(*address).or_default() += 1);
        let mut observed: Vec<_> = counts.into_iter().collect();
        observed.sort_by_key(|(address, count)| (Reverse(*count), *address));
        let observed = observed.into_iter().map(|(address, _)| address).take(MAX_OBSERVED);
        let interfaces: BTreeSet<_> = self.links.own_addresses().into_iter().collect();
        resolved.into_iter().chain(observed).chain(interfaces).collect()
    }
}
