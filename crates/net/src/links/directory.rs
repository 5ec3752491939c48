//! The configured peers: which nodes may connect, which are dialled, and how fast this node may send to them.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::PublicKey;
use rhio_core::settings::net::NodeEndpoint;

/// Whom this node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// Nodes with the addresses to dial; some are known by key alone.
    pub nodes: BTreeMap<PublicKey, Vec<NodeEndpoint>>,
    /// The local names of nodes. A connection is kept with each of them that can be dialled, because a peer that has invited
    /// this node knows no address for it.
    pub names: BTreeMap<PublicKey, String>,
    /// Any node of the network may connect.
    pub open: bool,
    /// Nodes that some publication lists by itself.
    pub allowed: BTreeSet<PublicKey>,
    /// Nodes that a connection is kept with, because something is subscribed there.
    pub wanted: BTreeSet<PublicKey>,
    /// Connections are kept with all of them, to hear where others are and to tell them where this node is.
    pub keeps_company: bool,
    /// Bytes per second that this node may send in all; `None` for as many as it can.
    pub max_rate: Option<u64>,
    /// The same for single nodes.
    pub max_rates: BTreeMap<PublicKey, u64>,
}

impl Directory {
    /// Every node that it has by its key.
    pub(super) fn known(&self) -> BTreeSet<PublicKey> {
        self.nodes.keys().chain(&self.allowed).chain(&self.wanted).copied().collect()
    }

    pub(super) fn admits(&self, peer: &PublicKey) -> bool {
        self.open || self.nodes.contains_key(peer) || self.allowed.contains(peer) || self.wanted.contains(peer)
    }
}
