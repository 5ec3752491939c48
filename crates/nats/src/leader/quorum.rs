//! Decides from the `cluster` field of stream or consumer info whether its sender is the current leader.
//!
//! A leader that has lost its followers keeps responding for up to 20 s, while they elect a successor within 9 s. So a
//! response is only as current as the leader's last contact with a majority.

use std::time::Duration;

use crate::jetstream::types::{ClusterInfo, PeerInfo};

/// How long a leader is trusted after a majority has responded to it. Followers wait at least 4 s before an election.
const LEASE: Duration = Duration::from_millis(3500);
/// A server that has been cut off for this long has stepped down.
const MAX_DEPOSED: Duration = Duration::from_secs(30);

/// The sender of a response considers itself the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leadership {
    /// The time since a majority has responded to it.
    pub silence: Duration,
    /// A replica is out of contact, and may consider itself the leader too.
    pub may_have_rival: bool,
}

impl Leadership {
    /// `None` if the sender is no leader. `replicas` is the configured number.
    pub fn of(replicas: usize, cluster: Option<&ClusterInfo>) -> Option<Self> {
        let others = cluster.map_or(&[][..], |cluster| &cluster.replicas);
        let is_leader = cluster.is_none_or(|cluster| match &cluster.leader {
            // A server lists the other replicas, so a follower lists its leader among them.
            Some(leader) => others.iter().all(|replica| replica.name != *leader),
            None => replicas <= 1 && others.is_empty(),
        });
        let mut silences: Vec<_> = others.iter().map(silence).collect();
        silences.sort_by_key(|silence| silence.unwrap_or(Duration::MAX));
        // While a stream is scaled or moved, it lists servers that do not vote yet.
        let needed = replicas.min(others.len() + 1) / 2;
        let majority = silences.iter().take(needed).map(|silence| silence.unwrap_or(Duration::MAX)).max();
        let may_have_rival =
            silences.iter().any(|silence| silence.is_none_or(|silence| (LEASE..MAX_DEPOSED).contains(&silence)));
        is_leader.then_some(Self { silence: majority.unwrap_or_default(), may_have_rival })
    }

    /// How much longer no successor can be elected; `None` if there may be one already.
    pub fn lease(self) -> Option<Duration> {
        LEASE.checked_sub(self.silence)
    }
}

/// The time since a replica has responded; `None` if it never has. The server reports both that and "just now" as zero.
fn silence(replica: &PeerInfo) -> Option<Duration> {
    (replica.current || !replica.active.is_zero()).then_some(replica.active)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The view of server `a`, whose other replicas are `b`, `c` and so on, with these milliseconds since their last response.
    fn view(replicas: usize, leader: Option<&str>, silences: &[u64]) -> Option<Leadership> {
        let replica = |(name, millis): (char, &u64)| PeerInfo {
            name: name.to_string(),
            active: Duration::from_millis(*millis),
            ..PeerInfo::default()
        };
        let others = ('b'..).zip(silences).map(replica).collect();
        let cluster = ClusterInfo { leader: leader.map(str::to_owned), replicas: others, ..ClusterInfo::default() };
        Leadership::of(replicas, Some(&cluster))
    }

    fn lease_millis(replicas: usize, silences: &[u64]) -> Option<u128> {
        view(replicas, Some("a"), silences).unwrap().lease().map(|lease| lease.as_millis())
    }

    #[test]
    fn only_a_leader_or_the_only_replica_counts() {
        assert_eq!(Leadership::of(1, None).and_then(Leadership::lease), Some(LEASE));
        assert!(view(1, None, &[]).is_some());
        assert!(view(3, Some("a"), &[1, 1]).is_some());
        assert!(view(3, None, &[1, 1, 1]).is_none());
        assert!(view(3, None, &[]).is_none());
        assert!(view(3, Some("b"), &[1, 1]).is_none());
    }

    #[test]
    fn the_lease_runs_from_the_last_contact_with_a_majority() {
        assert_eq!(lease_millis(3, &[9_000, 500]), Some(3_000));
        assert_eq!(lease_millis(3, &[3_600, 3_700]), None);
        assert_eq!(lease_millis(2, &[3_600]), None);
        assert_eq!(lease_millis(5, &[100, 5_000, 1_000, 5_000]), Some(2_500));
        assert_eq!(lease_millis(5, &[100, 5_000, 5_000, 5_000]), None);
    }

    #[test]
    fn a_replica_that_never_responded_is_no_part_of_a_majority() {
        assert_eq!(lease_millis(3, &[0, 5_000]), None);
        // A move adds three servers, and one replica needs none.
        assert_eq!(lease_millis(3, &[0, 0, 0, 500, 500]), Some(3_000));
        assert_eq!(lease_millis(1, &[0]), Some(3_500));
    }

    #[test]
    fn a_replica_may_be_a_rival_until_it_has_surely_stepped_down() {
        let rivals =
            [500, 4_000, 20_000, 31_000, 0].map(|millis| view(3, Some("a"), &[1, millis]).unwrap().may_have_rival);
        assert_eq!(rivals, [false, true, true, false, true]);
    }
}
