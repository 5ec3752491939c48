//! Where this node is: as it is configured, as other nodes see it, and as the machine knows.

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

/// How often the names are resolved that this node has.
const RESOLVE: Duration = Duration::from_secs(60);
/// Addresses at which others see this node that it tells of.
const MAX_SEEN: usize = 4;

/// What is known of where this node is.
pub struct Place {
    links: Links,
    /// Where the configuration says that it is.
    configured: Vec<NodeEndpoint>,
    /// What that stood for when it was looked up last.
    named: Mutex<Option<(Vec<SocketAddr>, Instant)>>,
    /// At which address each node sees this one.
    seen: Mutex<BTreeMap<PublicKey, SocketAddr>>,
}

impl Place {
    /// Nobody has seen it yet.
    pub fn new(links: Links, configured: Vec<NodeEndpoint>) -> Self {
        Self { links, configured, named: Mutex::default(), seen: Mutex::default() }
    }

    /// Finds out what the configured names stand for, unless that was done lately.
    pub async fn look(&self) {
        let is_known = {
            let named = self.named.lock();
            named.as_ref().is_some_and(|(_, at)| at.elapsed() <= RESOLVE)
        };
        if self.configured.is_empty() || is_known {
            return;
        }
        let found = match tokio::time::timeout(RESOLVE, resolve(&self.configured)).await {
            Ok(Ok(found)) => Some(found),
            Ok(Err(error)) => {
                debug!("failed to resolve this node's advertised addresses: {error}");
                None
            }
            Err(_) => None,
        };
        let mut named = self.named.lock();
        // A name server that is away has moved nobody.
        let found = found.or_else(|| named.take().map(|(before, _)| before)).unwrap_or_default();
        *named = Some((found, Instant::now()));
    }

    /// Another node sees this one at this address.
    pub fn seen(&self, by: PublicKey, at: SocketAddr) {
        // Anybody could have packets sent anywhere that way.
        if self.links.known().contains(&by) && is_usable(&at) {
            self.seen.lock().insert(by, at);
        }
    }

    /// Its addresses, the likeliest first: what somebody has said, then where others see it, then what the machine knows.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let named = self.named.lock().clone();
        let named = named.map(|(found, _)| found).unwrap_or_default();
        let mut counts: BTreeMap<SocketAddr, usize> = BTreeMap::new();
        let seen = self.seen.lock().clone();
        seen.values().for_each(|address| *counts.entry(*address).or_default() += 1);
        let mut seen: Vec<_> = counts.into_iter().collect();
        seen.sort_by_key(|(address, count)| (Reverse(*count), *address));
        let seen = seen.into_iter().map(|(address, _)| address).take(MAX_SEEN);
        let machines: BTreeSet<_> = self.links.own_addresses().into_iter().collect();
        named.into_iter().chain(seen).chain(machines).collect()
    }
}
