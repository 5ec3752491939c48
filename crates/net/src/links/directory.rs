//! The configured peers: which nodes may connect, which are dialled, and how fast this node may send to them.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::PublicKey;
use rhio_core::settings::net::NodeEndpoint;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// Nodes with the addresses to dial; some are known by key alone.
    pub nodes: BTreeMap<PublicKey, Vec<NodeEndpoint>>,
    /// The local names of nodes. A connection is kept with each of them that can be dialled, because a peer that has invited
    /// this node knows no address for it.
    pub names: BTreeMap<PublicKey, String>,
    /// Any node of the network may connect.
    pub admits_any_node: bool,
    /// Nodes that the configuration allows to read this node's data.
    pub subscribers: BTreeSet<PublicKey>,
    /// Nodes whose data this node subscribes to. A connection is kept with each.
    pub authors: BTreeSet<PublicKey>,
    /// Whether to keep connections with other known nodes too, to exchange addresses by gossip.
    pub dials_known_peers: bool,
    /// Send rate limits for single peers, in bytes per second.
    pub max_rates: BTreeMap<PublicKey, u64>,
}

impl Directory {
    /// Every node whose key is configured.
    pub(super) fn known(&self) -> BTreeSet<PublicKey> {
        self.nodes.keys().chain(&self.subscribers).chain(&self.authors).copied().collect()
    }

    pub(super) fn admits(&self, peer: &PublicKey) -> bool {
        self.admits_any_node
            || self.nodes.contains_key(peer)
            || self.subscribers.contains(peer)
            || self.authors.contains(peer)
    }
}
