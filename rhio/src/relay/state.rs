//! What all connections of a relay share: who is admitted, the rate limit, and the connected clients.

use std::collections::HashSet;
use std::time::Instant;

use parking_lot::RwLock;
use rhio_config::Config;
use rhio_net::protocol::sponsorship::Instance;

use super::admission::{Admission, Key};
use super::clients::{Clients, SendQueue};
use super::metrics::Metrics;

pub(super) struct RelayState {
    admission: RwLock<Admission>,
    pub(super) admits_invited: bool,
    started: Instant,
    max_rate: RwLock<Option<u64>>,
    pub(super) clients: Clients,
}

fn listed(config: &Config) -> HashSet<Key> {
    config.nodes.iter().map(|node| *node.public_key.as_bytes()).collect()
}

impl RelayState {
    /// `id` must differ between processes.
    pub(super) fn new(id: u64, config: &Config, metrics: Metrics) -> Self {
        Self {
            admission: RwLock::new(Admission::new(id, listed(config))),
            admits_invited: config.relay.admit_invited,
            started: Instant::now(),
            max_rate: RwLock::new(config.relay.max_rate),
            clients: Clients::new(metrics),
        }
    }

    pub(super) fn reload(&self, config: &Config) {
        *self.max_rate.write() = config.relay.max_rate;
        self.update(|admission, _| admission.set_listed(listed(config)));
    }

    /// Runs a change with the current uptime, and disconnects the nodes that are no longer admitted.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Admission, u64) -> T) -> T {
        let mut admission = self.admission.write();
        let outcome = change(&mut admission, self.uptime());
        self.clients.retain(|node| admission.admits(node));
        outcome
    }

    pub(super) fn instance(&self) -> Instance {
        Instance { id: self.admission.read().id(), uptime: self.admits_invited.then(|| self.uptime()) }
    }

    fn uptime(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn admits(&self, node: &Key) -> bool {
        self.admission.read().admits(node)
    }

    pub(super) fn may_send(&self, from: &Key, to: &Key) -> bool {
        self.admission.read().may_send(from, to)
    }

    /// Adds a connection and returns its slot id. `None` if the node has lost its access since its login.
    pub(super) fn register(&self, node: Key, queue: SendQueue, is_bound: bool) -> Option<u64> {
        // Held throughout, so that an update either finds the connection or precedes the check.
        let admission = self.admission.read();
        admission.admits(&node).then(|| self.clients.register(node, queue, is_bound))
    }

    /// Bytes per second that each node may send.
    pub(super) fn max_rate(&self) -> Option<u64> {
        *self.max_rate.read()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_removed_during_its_login_gets_no_slot() {
        let state = RelayState::new(1, &Config::default(), Metrics::new().unwrap());
        state.update(|admission, _| admission.set_listed(HashSet::from([[1; 32]])));
        assert!(state.register([1; 32], SendQueue::new().0, true).is_some());
        state.reload(&Config::default());
        assert_eq!(state.register([1; 32], SendQueue::new().0, true), None);
    }
}
