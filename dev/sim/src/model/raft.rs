//! The leadership of a replicated stream, as its clients see it.
//!
//! The timing is nats-server's: a heartbeat every second, an election after 4 to 9 s without one, and a leader that notices
//! a lost quorum after 10 to 20 s. Replicas are not modelled one by one. A committed change is never lost in an election.

use crate::base::{MS, SECOND};
use crate::model::stream::{Leadership, Stream};

/// The interval of heartbeats.
pub const HEARTBEAT: u64 = SECOND;
/// The shortest time without a heartbeat after which a follower starts an election.
pub const MIN_ELECTION_TIMEOUT: u64 = 4 * SECOND;
/// The longest such time.
pub const MAX_ELECTION_TIMEOUT: u64 = 9 * SECOND;
/// The interval at which a leader checks its quorum. It steps down after one to two intervals without one.
pub const QUORUM_CHECK: u64 = 10 * SECOND;
/// How long a client trusts a leader after a majority has responded to it.
pub const LEASE: u64 = 3500 * MS;

/// Who leads a stream.
#[derive(Clone, Debug, Default)]
pub enum Raft {
    /// One leader, in contact with all followers. A stream outside a cluster is always in this state.
    #[default]
    Stable,
    /// No leader.
    Electing(Election),
    /// A leader is cut off from its followers, and keeps responding.
    Partitioned(Box<Partition>),
}

/// The time between two leaders.
#[derive(Clone, Copy, Debug)]
pub struct Election {
    /// How many more writes the old leader has replicated. They are stored without an acknowledgement.
    pub replicated: u64,
    /// The old leader has crashed, so requests time out. After a step-down they get "no responders".
    pub is_silent: bool,
    /// How many messages the follower that responds to `STREAM.INFO` is behind.
    pub lag: u64,
}

/// A deposed leader.
#[derive(Clone, Debug)]
pub struct Partition {
    /// Its copy of the stream.
    pub stream: Stream,
    /// The last sequence that it has assigned. It accepts writes, and can commit none.
    pub assigned: u64,
    /// When a majority last responded to it.
    pub last_contact: u64,
    /// When its successor is elected.
    pub elected_at: u64,
    /// How often its response arrives before the successor's, in thousandths.
    pub wins: u64,
}

impl Raft {
    /// The leader that can commit writes, if there is one.
    pub fn leader(&self, now: u64) -> Option<Leadership> {
        let is_elected = match self {
            Self::Stable => true,
            Self::Electing(_) => false,
            Self::Partitioned(partition) => now >= partition.elected_at,
        };
        is_elected.then_some(Leadership { silence: now % HEARTBEAT })
    }

    /// The leader that is cut off, if there is one.
    pub fn deposed(&self, now: u64) -> Option<Leadership> {
        let Self::Partitioned(partition) = self else { return None };
        Some(Leadership { silence: now - partition.last_contact })
    }
}
