//! Every write to one destination stream, and the anomalies that `docs/design/guarantees.md` permits there.
//!
//! The guarantees permit a duplicate, a reordering or a loss only in certain write modes and after certain faults. The
//! simulated servers record the faults, and the checker accepts an anomaly only if they have struck that very message.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use crate::base::{MS, SECOND};
use crate::config::Destination;
use crate::excuse::Excuse;
use crate::model::clients::ClientId;
use crate::model::raft::LEASE;

/// The longest time between the first and the last write of a burst.
const BURST_DURATION: u64 = 2 * MS;
/// How long a subscriber may take to notice that its stream was re-created. It polls once a second.
pub const POLL_DELAY: u64 = SECOND + SECOND / 10;

/// An event that the guarantees name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident {
    /// The subscriber crashed or lost its NATS connection, or a read of the destination timed out.
    Interrupted,
    /// The reply to a write was lost.
    AckLost,
    /// The subscriber has lost every checkpoint, and reports that it presumes the history delivered.
    HistoryPresumed,
    /// The destination stream has lost its leader, or has a sole one again.
    LeaderChanged,
    /// NATS restarted, and forgot the ids of consumed messages.
    Restarted,
    /// A power cut or a restore undid the last changes of the destination stream.
    Truncated,
    /// The destination stream was deleted and re-created.
    Recreated,
    /// A power cut undid the last changes of the state stream.
    StateLost,
}

/// One stored copy of a replicated message.
#[derive(Clone, Debug)]
pub struct StoredCopy {
    /// The message's number.
    pub id: usize,
    /// When it was stored. No two messages have the same time.
    pub time: u64,
    /// The earlier messages that its connection had sent, and the stream had dropped.
    overtaken: BTreeSet<usize>,
    /// Its connection is older than the stream.
    is_stray: bool,
    /// When a checkpoint first covered it.
    checkpointed: Option<u64>,
}

/// A write that the stream has dropped or rejected.
#[derive(Clone, Copy, Debug)]
struct DroppedWrite {
    id: usize,
    time: u64,
    connection: ClientId,
    /// The server has sent a rejection.
    is_rejected: bool,
    /// A reply to it or to a later write of its connection was lost.
    is_reply_lost: bool,
}

/// An application's message in the destination stream.
#[derive(Clone, Copy, Debug)]
struct ForeignMessage {
    seq: u64,
    time: u64,
}

/// A power cut or a restore has removed a message.
#[derive(Clone, Copy, Debug)]
struct Truncation {
    seq: u64,
    time: u64,
}

/// The record of one destination.
#[derive(Clone, Debug)]
pub struct WriteLog {
    destination: Destination,
    /// All copies in stream order, including consumed and deleted ones, but not those that the stream has lost.
    copies: Vec<StoredCopy>,
    drops: Vec<DroppedWrite>,
    foreign: Vec<ForeignMessage>,
    /// When workers or applications removed a message, by the time at which it was stored.
    removals: BTreeMap<u64, u64>,
    /// The messages that workers have processed. A power cut does not undo that.
    processed: BTreeSet<usize>,
    /// Each message's last truncation.
    truncations: BTreeMap<usize, Truncation>,
    /// When a checkpoint last covered each message.
    covered: BTreeMap<usize, u64>,
    /// The last connection that was opened before the stream was created.
    last_stray: ClientId,
    incidents: Vec<(u64, Incident)>,
}

/// What the servers record.
impl WriteLog {
    /// An empty record.
    pub fn new(destination: Destination) -> Self {
        Self {
            destination,
            copies: Vec::new(),
            drops: Vec::new(),
            foreign: Vec::new(),
            removals: BTreeMap::new(),
            processed: BTreeSet::new(),
            truncations: BTreeMap::new(),
            covered: BTreeMap::new(),
            last_stray: 0,
            incidents: Vec::new(),
        }
    }

    /// Records an incident.
    pub fn record(&mut self, now: u64, incident: Incident) {
        self.incidents.push((now, incident));
    }

    /// A write is stored, while these earlier ones of its connection are missing.
    pub fn stored(&mut self, time: u64, id: usize, connection: ClientId, overtaken: BTreeSet<usize>) {
        let is_stray = connection <= self.last_stray;
        self.copies.push(StoredCopy { id, time, overtaken, is_stray, checkpointed: None });
    }

    /// A write is not stored.
    pub fn dropped(&mut self, time: u64, id: usize, connection: ClientId) {
        self.drops.push(DroppedWrite { id, time, connection, is_rejected: false, is_reply_lost: false });
    }

    /// The server sends a rejection of the write that it has just dropped.
    pub fn rejected(&mut self, connection: ClientId) {
        if let Some(write) = self.drops.last_mut().filter(|write| write.connection == connection) {
            write.is_rejected = true;
        }
    }

    /// A reply does not reach this connection.
    pub fn reply_lost(&mut self, connection: ClientId) {
        for write in self.drops.iter_mut().filter(|write| write.connection == connection) {
            write.is_reply_lost = true;
        }
    }

    /// An application's message is stored.
    pub fn foreign_stored(&mut self, time: u64, seq: u64) {
        self.foreign.push(ForeignMessage { seq, time });
    }

    /// A worker or an application removes the message that was stored at `stored`.
    pub fn removed(&mut self, now: u64, stored: u64) {
        self.removals.entry(stored).or_insert(now);
    }

    /// A worker processes a replicated message.
    pub fn processed(&mut self, id: usize) {
        self.processed.insert(id);
    }

    /// A checkpoint covers a message.
    pub fn checkpointed(&mut self, now: u64, id: usize) {
        self.covered.insert(id, now);
        if let Some(copy) = self.copies.iter_mut().rfind(|copy| copy.id == id) {
            copy.checkpointed.get_or_insert(now);
        }
    }

    /// The stream loses the copy that was stored at `stored`.
    pub fn forgotten(&mut self, stored: u64) {
        self.copies.retain(|copy| copy.time != stored);
    }

    /// A power cut or a restore frees the sequence of a message.
    pub fn truncated(&mut self, time: u64, id: usize, seq: u64) {
        self.truncations.insert(id, Truncation { seq, time });
    }

    /// The stream is replaced by an empty one. `last_connection` is the newest that exists.
    pub fn recreated(&mut self, now: u64, last_connection: ClientId) {
        self.copies.clear();
        self.truncations.clear();
        self.covered.clear();
        self.last_stray = last_connection;
        self.record(now, Incident::Recreated);
    }
}

/// What the checker asks.
impl WriteLog {
    /// The copies that the stream has not lost, in stream order.
    pub fn copies(&self) -> &[StoredCopy] {
        &self.copies
    }

    fn had(&self, incident: Incident, period: impl RangeBounds<u64>) -> bool {
        self.incidents.iter().any(|(time, kind)| *kind == incident && period.contains(time))
    }

    fn had_other_writer(&self, before: u64) -> bool {
        self.foreign.first().is_some_and(|message| message.time < before)
    }

    fn was_removed(&self, stored: u64, until: u64) -> bool {
        self.removals.get(&stored).is_some_and(|removed| *removed <= until)
    }

    /// Why a checkpoint that last advanced at `advanced` may move back.
    pub fn rollback_excuse(&self, advanced: u64) -> Option<Excuse> {
        let has_lost_data = self.had(Incident::Truncated, advanced..)
            || self.had(Incident::StateLost, advanced..)
            || self.had(Incident::Recreated, advanced - POLL_DELAY..);
        has_lost_data.then_some(Excuse::Rollback)
    }

    /// Why the message of `first` may be stored again at `time`: the table under "Duplicates".
    pub fn duplicate_excuse(&self, first: &StoredCopy, time: u64) -> Option<Excuse> {
        let Destination { options, capabilities, is_known_shared, .. } = self.destination;
        let is_queue = capabilities.is_queue;
        let since = |incident| self.had(incident, first.time..=time);
        if options.deduplicate && !options.exclusive && !since(Incident::Restarted) {
            return None;
        }
        let has_lost_data = since(Incident::StateLost) || since(Incident::Truncated);
        if is_queue && has_lost_data {
            return Some(Excuse::RepeatedAfterDataLoss);
        }
        // Once its checkpoint is lost or rolled back, a stream's message can be deleted and rewritten like any other.
        let is_checkpointed = first.checkpointed.is_some_and(|checkpointed| checkpointed < time) && !has_lost_data;
        if is_checkpointed || options.exclusive && !self.had_other_writer(time) {
            return None;
        }
        let is_shared = is_known_shared || self.had_other_writer(time);
        if first.is_stray {
            Some(Excuse::RepeatedAfterRecreation)
        } else if !first.overtaken.is_empty() && !self.destination.enforces_order() {
            Some(Excuse::RepeatedAfterOvertaking)
        } else if is_queue && since(Incident::Interrupted) {
            Some(Excuse::RepeatedAfterInterruption)
        } else if is_queue && is_shared && self.had(Incident::AckLost, first.time - BURST_DURATION..=time) {
            Some(Excuse::RepeatedAfterLostAck)
        } else {
            None
        }
    }

    /// Why a message may stay behind the later message `ahead`. Only a stream that rhio cannot reorder keeps it there.
    pub fn late_excuse(&self, id: usize, ahead: usize) -> Option<Excuse> {
        let Destination { options, capabilities, allows_batches, .. } = self.destination;
        if !capabilities.is_queue && !options.is_idempotent() {
            return None;
        }
        self.copies.iter().filter(|copy| copy.id == ahead).find_map(|copy| {
            let is_exclusive = options.exclusive && !self.had_other_writer(copy.time);
            let is_enforced = allows_batches || options.strict_order || is_exclusive;
            if copy.is_stray && !is_exclusive {
                return Some(Excuse::LateAfterRecreation);
            }
            (copy.overtaken.contains(&id) && !is_enforced).then_some(Excuse::LateAfterOvertaking)
        })
    }

    /// Why a message may be missing without being counted: see "Losses".
    pub fn loss_excuse(&self, id: usize) -> Option<Excuse> {
        let Destination { options, capabilities, is_known_shared, .. } = self.destination;
        // What happens after its checkpoint cannot have caused that checkpoint.
        let until = self.covered.get(&id).copied().unwrap_or(u64::MAX);
        let counts_sequences = options.exclusive || capabilities.is_queue && !options.deduplicate && !is_known_shared;
        if counts_sequences && self.is_mistaken_for_foreign(id, until) {
            Some(Excuse::LostToOtherWriter)
        } else if !capabilities.is_queue {
            None
        } else if self.truncations.contains_key(&id) && self.processed.contains(&id) {
            Some(Excuse::ConsumedBeforeDataLoss)
        } else if self.is_sequence_reused(id) {
            Some(Excuse::LostToReusedSequence)
        } else if self.destination.enforces_order() {
            None
        } else {
            let mut drops = self.drops.iter().filter(|write| write.id == id);
            drops.find_map(|write| self.overtaking_excuse(write, until))
        }
    }

    /// When the newest copy was stored that a checkpoint covered at `time`.
    fn checkpoint_at(&self, time: u64) -> u64 {
        let is_covered = |copy: &&StoredCopy| copy.checkpointed.is_some_and(|checkpointed| checkpointed <= time);
        self.copies.iter().rfind(is_covered).map_or(0, |copy| copy.time)
    }

    /// Why a dropped write may count as stored, because later ones were.
    fn overtaking_excuse(&self, write: &DroppedWrite, until: u64) -> Option<Excuse> {
        let period = write.time..=until;
        let has_overtaken = |copy: &&StoredCopy| period.contains(&copy.time) && copy.overtaken.contains(&write.id);
        let first = self.copies.iter().find(has_overtaken)?;
        if self.had(Incident::HistoryPresumed, period.clone()) {
            return Some(Excuse::PresumedExpired);
        }
        (write.is_reply_lost && self.was_removed(first.time, until)).then_some(Excuse::LostToOvertaking)
    }

    /// Whether another writer's message came and went while the outcome of the write was unknown.
    fn is_mistaken_for_foreign(&self, id: usize, until: u64) -> bool {
        let is_exclusive = self.destination.options.exclusive;
        let has_come_and_gone = |since: u64| {
            self.foreign.iter().any(|message| message.time > since && self.was_removed(message.time, until))
        };
        let is_unanswered = |write: &DroppedWrite| {
            !write.is_rejected
                || write.is_reply_lost
                || is_exclusive && self.had(Incident::LeaderChanged, write.time.saturating_sub(LEASE)..=until)
        };
        let mut drops = self.drops.iter().filter(|write| write.id == id && write.time <= until);
        if drops.any(|write| is_unanswered(write) && has_come_and_gone(self.checkpoint_at(write.time))) {
            return true;
        }
        // After a crash, a stored intent counts as an unanswered write.
        let previous = self.copies.iter().rfind(|copy| copy.id < id && copy.time <= until).map_or(0, |copy| copy.time);
        is_exclusive
            && self.had(Incident::Interrupted, previous.saturating_sub(BURST_DURATION)..=until)
            && has_come_and_gone(previous)
    }

    /// Whether other writers have refilled the queue up to the message's sequence before rhio resumed.
    fn is_sequence_reused(&self, id: usize) -> bool {
        let Some(lost) = self.truncations.get(&id) else { return false };
        let resumed = self.copies.iter().find(|copy| copy.time > lost.time).map_or(u64::MAX, |copy| copy.time);
        let has_reused = |message: &ForeignMessage| message.time > lost.time && message.seq >= lost.seq;
        self.foreign.iter().any(|message| has_reused(message) && self.was_removed(message.time, resumed))
    }
}
