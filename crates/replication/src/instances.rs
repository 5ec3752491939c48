//! Decides whether several running nodes use one peer's key. No IO.
//!
//! Each start of a node has a random instance id. It is requested on every connection, and again whenever another id
//! has responded. After a restart, a failover or a restore, a new id responds and the old one never does again, except
//! once when a frozen leader resumes. Ids that keep alternating belong to nodes that run concurrently.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long an instance must keep responding after another one has, to count as running beside it.
const MIN_OVERLAP: Duration = Duration::from_secs(3);
/// How long a response counts. Nodes that displace each other at a relay alternate only after an idle timeout and a
/// dial.
const RESPONSE_TTL: Duration = Duration::from_secs(30);
/// Instances that are remembered for one peer.
const MAX_INSTANCES: usize = 256;

pub type InstanceId = [u8; 16];

#[derive(Clone, Copy, Debug)]
struct Responses {
    /// When it first responded again after another instance. `last` is when it most recently took over from another.
    returned: Option<Instant>,
    last: Instant,
}

/// The instances that have responded under one key.
#[derive(Debug, Default)]
pub struct Responders {
    latest: Option<InstanceId>,
    seen: BTreeMap<InstanceId, Responses>,
}

impl Responders {
    pub fn record(&mut self, id: InstanceId, now: Instant) {
        if self.latest.replace(id) == Some(id) {
            return;
        }
        self.seen.retain(|_, seen| now.duration_since(seen.last) < RESPONSE_TTL);
        if let Some(seen) = self.seen.get_mut(&id) {
            *seen = Responses { returned: seen.returned.or(Some(now)), last: now };
        } else if self.seen.len() < MAX_INSTANCES {
            self.seen.insert(id, Responses { returned: None, last: now });
        }
    }

    pub fn is_latest(&self, id: InstanceId) -> bool {
        self.latest == Some(id)
    }

    /// How many instances run side by side, if there are several.
    pub fn concurrent(&self, now: Instant) -> Option<usize> {
        let is_running = |seen: &&Responses| {
            now.duration_since(seen.last) < RESPONSE_TTL
                && seen.returned.is_some_and(|returned| seen.last.duration_since(returned) >= MIN_OVERLAP)
        };
        Some(self.seen.values().filter(is_running).count()).filter(|count| *count > 1)
    }
}

/// This router's instance id, and those of its known peers.
#[derive(Debug)]
pub struct Instances {
    pub own: InstanceId,
    peers: Mutex<BTreeMap<PublicKey, watch::Sender<Responders>>>,
}

impl Instances {
    pub fn new(own: InstanceId) -> Self {
        Self { own, peers: Mutex::default() }
    }

    pub fn of(&self, peer: PublicKey) -> watch::Sender<Responders> {
        self.peers.lock().entry(peer).or_default().clone()
    }

    pub fn retain(&self, is_known: impl Fn(&PublicKey) -> bool) {
        self.peers.lock().retain(|peer, _| is_known(peer));
    }

    /// The keys that several nodes use, each with their number.
    pub fn duplicates(&self, now: Instant) -> Vec<(PublicKey, usize)> {
        let peers = self.peers.lock();
        peers.iter().filter_map(|(peer, responders)| Some((*peer, responders.borrow().concurrent(now)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result after these responses, each an instance and a second. `now` is a second too.
    fn concurrent(responses: &[(u8, u64)], now: u64) -> Option<usize> {
        let start = Instant::now();
        let mut responders = Responders::default();
        for &(id, second) in responses {
            responders.record([id; 16], start + Duration::from_secs(second));
        }
        responders.concurrent(start + Duration::from_secs(now))
    }

    #[test]
    fn alternating_instances_are_reported_until_one_stops() {
        let seen = [(1, 0), (2, 600), (1, 601), (2, 602), (1, 603), (2, 604), (1, 605), (2, 606), (1, 607)];
        assert_eq!(concurrent(&seen[..5], 603), None);
        assert_eq!(concurrent(&seen, 607), Some(2));
        assert_eq!(concurrent(&seen, 640), None);
    }

    #[test]
    fn instances_that_displace_each_other_are_reported() {
        assert_eq!(concurrent(&[(1, 0), (2, 12), (1, 24), (2, 36), (1, 48), (2, 60)], 60), Some(2));
    }

    #[test]
    fn restarts_and_reconnects_are_not_reported() {
        assert_eq!(concurrent(&[(1, 0), (1, 5), (2, 6), (2, 6), (2, 11), (3, 12), (4, 13), (4, 20)], 20), None);
    }

    #[test]
    fn former_leaders_that_resume_briefly_are_not_reported() {
        assert_eq!(concurrent(&[(1, 0), (2, 9), (3, 18), (1, 20), (3, 21), (2, 26), (3, 27)], 27), None);
    }
}
