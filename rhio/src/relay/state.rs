//! The state that all connections of a relay share.

use std::collections::BTreeSet;

use parking_lot::RwLock;
use rhio_config::Config;
use rhio_core::id::PublicKey;

use super::clients::{Clients, Key, SendQueue};
use super::metrics::Metrics;

/// The reloadable settings.
#[derive(Debug)]
struct Rules {
    nodes: BTreeSet<PublicKey>,
    max_rate: Option<u64>,
}

impl Rules {
    fn of(config: &Config) -> Self {
        let nodes = config.nodes.iter().map(|node| node.public_key).collect();
        Self { nodes, max_rate: config.relay.max_rate }
    }
}

pub(super) struct RelayState {
    rules: RwLock<Rules>,
    pub(super) clients: Clients,
}

impl RelayState {
    pub(super) fn new(config: &Config, metrics: Metrics) -> Self {
        Self { rules: RwLock::new(Rules::of(config)), clients: Clients::new(metrics) }
    }

    /// Applies a new configuration, and disconnects the nodes that it no longer lists.
    pub(super) fn reload(&self, config: &Config) {
        *self.rules.write() = Rules::of(config);
        self.clients.retain(|node| config.nodes.iter().any(|listed| listed.public_key.as_bytes() == node));
    }

    pub(super) fn admits(&self, node: &PublicKey) -> bool {
        self.rules.read().nodes.contains(node)
    }

    /// Adds a connection and returns its slot id. `None` if a reload has removed the node since its login.
    pub(super) fn register(&self, node: Key, queue: SendQueue, is_bound: bool) -> Option<u64> {
        // Held throughout, so that a reload either finds the connection or precedes the check.
        let rules = self.rules.read();
        let is_listed = rules.nodes.iter().any(|listed| *listed.as_bytes() == node);
        is_listed.then(|| self.clients.register(node, queue, is_bound))
    }

    /// Bytes per second that each node may send.
    pub(super) fn max_rate(&self) -> Option<u64> {
        self.rules.read().max_rate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_removed_during_its_login_gets_no_slot() {
        let node = PublicKey::from(p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key());
        let rules = RwLock::new(Rules { nodes: BTreeSet::from([node]), max_rate: None });
        let state = RelayState { rules, clients: Clients::new(Metrics::new().unwrap()) };
        assert!(state.register(*node.as_bytes(), SendQueue::new().0, true).is_some());
        state.rules.write().nodes.clear();
        assert_eq!(state.register(*node.as_bytes(), SendQueue::new().0, true), None);
    }
}
