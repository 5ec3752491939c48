//! What all connections of a relay share: who may come, how much each may send, and who is there.

use std::collections::BTreeSet;

use parking_lot::RwLock;
use rhio_core::id::PublicKey;

use super::counts::Counts;
use super::exchange::Exchange;
use crate::config::Config;

/// The rules that a reload changes.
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

/// One for a relay.
pub(super) struct House {
    rules: RwLock<Rules>,
    pub(super) exchange: Exchange,
}

impl House {
    pub(super) fn new(config: &Config, counts: Counts) -> Self {
        Self { rules: RwLock::new(Rules::of(config)), exchange: Exchange::new(counts) }
    }

    /// Takes over other rules. Who is not listed any more has to go.
    pub(super) fn change(&self, config: &Config) {
        let rules = Rules::of(config);
        let nodes = rules.nodes.clone();
        *self.rules.write() = rules;
        self.exchange.keep(|node| nodes.iter().any(|listed| listed.as_bytes() == node));
    }

    pub(super) fn admits(&self, node: &PublicKey) -> bool {
        self.rules.read().nodes.contains(node)
    }

    /// Bytes per second that each node may send.
    pub(super) fn max_rate(&self) -> Option<u64> {
        self.rules.read().max_rate
    }
}
