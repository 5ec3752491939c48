//! Leader election: when a standby takes the lease, and when a leader gives way.
//!
//! The leader renews a record by compare-and-set. It may act for [`VALIDITY`] from when it *sent* a renewal, and a standby waits
//! for [`EXPIRY`] from when it *saw* it. So terms do not overlap, and no clocks are compared. Times are durations on the caller's
//! monotonic clock, from when it began to watch.
//!
//! A full state stream refuses the record. The leader then broadcasts its renewals instead, and [`Record::outranks`] settles ties.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long a renewal lets the leader act. It must stay below the [`EXPIRY`] of every release, so a slow
/// JetStream leader election ends the term.
pub const VALIDITY: Duration = Duration::from_secs(7);
/// How long a standby waits for the next renewal. The margin covers clock drift, and the leader's time to stop.
pub const EXPIRY: Duration = Duration::from_secs(8);
/// The leader's head start after an outage of the state stream, during which it could not renew.
const OUTAGE_GRACE: Duration = Duration::from_secs(2);
/// How long a renewal may be missing before standbys start fencing, which takes NATS ten seconds.
const SUSPICION: Duration = Duration::from_secs(2);
/// How long a candidate listens for broadcast renewals before it leads without a record.
const LISTEN: Duration = Duration::from_secs(3);

/// The lease. Missing fields have defaults, so that instances of different releases read each other's records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The random id of the leader's process.
    pub replica_id: String,
    /// The leader's name, for operators.
    pub replica: String,
    /// Identifies the leader's UDP port among all machines and network namespaces. Empty where that is not possible.
    pub socket_id: String,
    /// Grows with each change of leader.
    pub term: u64,
    /// Where standbys forward peers' packets.
    pub addresses: Vec<SocketAddr>,
    /// A digest of what the leader replicates, so that standbys notice a different configuration.
    pub config_digest: String,
    /// The leader has stopped.
    pub released: bool,
    /// It stopped with no request in flight.
    pub drained: bool,
}

impl Record {
    /// Whether the leader is known to have another configuration than the one with this digest.
    pub fn differs_from(&self, config_digest: &str) -> bool {
        !self.config_digest.is_empty() && self.config_digest != config_digest
    }

    /// Which of two leaders stays when compare-and-set cannot decide.
    pub fn outranks(&self, other: &Self) -> bool {
        (self.term, &self.replica_id) > (other.term, &other.replica_id)
    }

    /// Whether this record's owner has lost the lease to the `stored` one. A missing or older record is the state
    /// stream's loss, not the leader's.
    pub fn is_superseded_by(&self, stored: Option<&Self>) -> bool {
        stored.is_some_and(|stored| stored.replica_id != self.replica_id && stored.term >= self.term)
    }
}

/// What a standby does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandbyDecision {
    /// Another instance holds the lease, or may.
    Wait,
    /// A process without a lease has this key.
    WaitForUnleased,
    /// Write the record, expecting `seq` to be the last.
    Acquire {
        /// The sequence number of the stored record; 0 for none.
        seq: u64,
        term: u64,
        /// The previous leader may have left requests in flight.
        follows_failure: bool,
    },
}

/// What a standby knows of the lease.
#[derive(Clone, Debug, Default)]
pub struct Standby {
    me: Record,
    /// The sequence number of the stored record, once it has been read.
    seq: Option<u64>,
    holder: Option<Record>,
    renewed: Duration,
    /// A request has failed since the last read.
    is_unavailable: bool,
    /// When the last [`OUTAGE_GRACE`] ends.
    grace_end: Duration,
    /// A leader has been seen to renew or release. Any other process with the key is then fenced, not awaited.
    has_seen_activity: bool,
    /// Whether a probe for a process without a lease has ended, and when such a process last responded.
    is_probed: bool,
    responded: Option<Duration>,
}

impl Standby {
    /// A process that knows nothing yet.
    pub fn new(me: Record) -> Self {
        Self { me, ..Self::default() }
    }

    /// A process that has just lost the lease. It needs no probe.
    pub fn after_term(me: Record) -> Self {
        Self { is_probed: true, ..Self::new(me) }
    }

    /// The state stream holds this record at `seq`.
    pub fn stored(&mut self, now: Duration, seq: u64, record: Option<Record>) {
        match self.seq.replace(seq) {
            Some(known) if known == seq => {}
            // The stream was deleted or lost its end. The leader may be alive and about to write again.
            Some(known) if seq < known => self.renewed = now,
            Some(_) => self.renew(now, record),
            None if self.has_seen_activity => {}
            None => (self.holder, self.renewed) = (record, now),
        }
        // Each renewal is extended at most once, so that a flapping stream cannot delay a failover further.
        if std::mem::take(&mut self.is_unavailable) && self.grace_end <= self.renewed + EXPIRY {
            self.grace_end = now + OUTAGE_GRACE;
        }
    }

    /// A request to the state stream has failed.
    pub fn unavailable(&mut self) {
        self.is_unavailable = true;
    }

    /// A leader that cannot write to the state stream has broadcast this record.
    pub fn broadcast(&mut self, now: Duration, record: Record) {
        self.renew(now, Some(record));
    }

    fn renew(&mut self, now: Duration, holder: Option<Record>) {
        (self.holder, self.renewed, self.has_seen_activity, self.responded) = (holder, now, true, None);
    }

    /// A probe has ended, and a process has `responded` for this key or none has.
    pub fn probed(&mut self, now: Duration, responded: bool) {
        self.is_probed = true;
        if responded && !self.has_seen_activity {
            self.responded = Some(now);
        }
    }

    /// Whether a process without a lease may be running.
    pub fn needs_probe(&self, now: Duration) -> bool {
        !(self.is_probed || self.has_seen_activity) || self.responded.is_some_and(|at| now < at + EXPIRY)
    }

    /// The instance that holds an unexpired lease, unless it is known to have stopped.
    pub fn leader(&self, now: Duration) -> Option<&Record> {
        // This process has bound that socket, so the leader has lost it.
        let is_replaced = |holder: &Record| !holder.socket_id.is_empty() && holder.socket_id == self.me.socket_id;
        let is_other = |holder: &&Record| holder.replica_id != self.me.replica_id && !is_replaced(holder);
        let expiry = self.grace_end.max(self.renewed + EXPIRY);
        self.holder.as_ref().filter(is_other).filter(|holder| !holder.released && now < expiry)
    }

    /// The leader whose connections are to be fenced.
    pub fn suspect(&self, now: Duration) -> Option<&Record> {
        let is_other = |holder: &&Record| !holder.released && holder.replica_id != self.me.replica_id;
        self.holder.as_ref().filter(is_other).filter(|_| now >= self.renewed + SUSPICION)
    }

    /// The latest known term.
    pub fn term(&self) -> u64 {
        self.holder.as_ref().map_or(0, |holder| holder.term)
    }

    /// Whether a leader that only broadcasts would have been detected by now.
    pub fn may_lead_unrecorded(&self, now: Duration) -> bool {
        let saw_release = self.has_seen_activity && self.holder.as_ref().is_some_and(|holder| holder.released);
        saw_release || now >= self.renewed + LISTEN
    }

    /// Decides after a read of the state stream.
    pub fn decide(&self, now: Duration) -> StandbyDecision {
        let Some(seq) = self.seq.filter(|_| self.leader(now).is_none()) else { return StandbyDecision::Wait };
        if self.needs_probe(now) {
            return if self.responded.is_some() { StandbyDecision::WaitForUnleased } else { StandbyDecision::Wait };
        }
        let follows_failure = self.holder.as_ref().is_some_and(|holder| !holder.drained);
        StandbyDecision::Acquire { seq, term: self.term().saturating_add(1), follows_failure }
    }
}

#[cfg(test)]
mod tests;
