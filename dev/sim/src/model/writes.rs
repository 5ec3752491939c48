//! Every write to one destination stream, and the anomalies that `docs/design/guarantees.md` permits there.
//!
//! The guarantees permit a duplicate, a reordering or a loss only in certain write modes and after certain faults. The
//! simulated servers record the faults as [`Incident`]s, and the checker accepts no anomaly without its cause.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use crate::base::MS;
use crate::config::Destination;

/// The longest time between the first and the last write of a burst.
const BURST_DURATION: u64 = 2 * MS;

/// A fault that the guarantees name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident {
    /// The subscriber crashed or lost its NATS connection, or a read of the destination timed out.
    Interrupted,
    /// A write was stored, and not acknowledged.
    AckLost,
    /// NATS restarted, and forgot the ids of consumed messages.
    Restarted,
    /// A power cut or a restore undid the last changes of the destination stream.
    Truncated,
    /// The destination stream was deleted and re-created.
    Recreated,
    /// A power cut undid the last changes of the state stream.
    StateLost,
    /// An application published to the destination stream.
    ForeignStored,
    /// An application's message was consumed or deleted.
    ForeignConsumed,
}

/// One stored copy of a replicated message.
#[derive(Clone, Copy, Debug)]
pub struct StoredCopy {
    /// The message's number.
    pub id: usize,
    /// When it was stored. No two messages have the same time.
    pub time: u64,
    /// An earlier write on its connection was dropped, and is still missing.
    pub has_overtaken: bool,
    /// When a checkpoint first covered it.
    pub checkpointed: Option<u64>,
}

/// The record of one destination.
#[derive(Clone, Debug)]
pub struct WriteLog {
    destination: Destination,
    /// All copies in stream order, including consumed and deleted ones, but not those that the stream has lost.
    pub copies: Vec<StoredCopy>,
    /// The messages of which a write was dropped or rejected.
    pub dropped: BTreeSet<usize>,
    /// When a later write on the same connection first overtook such a message.
    pub overtaken: BTreeMap<usize, u64>,
    /// The messages that workers have processed. A power cut does not undo that.
    pub processed: BTreeSet<usize>,
    /// When a power cut or a restore first removed a message.
    pub truncated: BTreeMap<usize, u64>,
    incidents: Vec<(u64, Incident)>,
}

impl WriteLog {
    /// An empty record.
    pub fn new(destination: Destination) -> Self {
        Self {
            destination,
            copies: Vec::new(),
            dropped: BTreeSet::new(),
            overtaken: BTreeMap::new(),
            processed: BTreeSet::new(),
            truncated: BTreeMap::new(),
            incidents: Vec::new(),
        }
    }

    /// Records an incident.
    pub fn record(&mut self, now: u64, incident: Incident) {
        self.incidents.push((now, incident));
    }

    fn had(&self, incident: Incident, period: impl RangeBounds<u64>) -> bool {
        self.incidents.iter().any(|(time, kind)| *kind == incident && period.contains(time))
    }

    /// Whether the destination or the state stream has lost anything, so that a checkpoint may have to move back.
    pub fn may_roll_back(&self) -> bool {
        [Incident::Truncated, Incident::Recreated, Incident::StateLost].into_iter().any(|loss| self.had(loss, ..))
    }

    /// Whether the message of `first` may be stored again at `time`: the table under "Duplicates".
    pub fn may_repeat(&self, first: &StoredCopy, time: u64) -> bool {
        let Destination { options, capabilities, .. } = self.destination;
        let is_queue = capabilities.is_queue;
        let since = |incident| self.had(incident, first.time..=time);
        let is_shared = self.destination.is_known_shared || self.had(Incident::ForeignStored, ..time);
        if options.deduplicate && !options.exclusive && !since(Incident::Restarted) {
            return false;
        }
        if is_queue && (since(Incident::StateLost) || since(Incident::Truncated)) {
            return true;
        }
        // Once its checkpoint is lost or rolled back, a stream's message can be deleted and rewritten like any other.
        let is_rewound = !is_queue && (since(Incident::StateLost) || since(Incident::Truncated));
        let is_checkpointed = first.checkpointed.is_some_and(|checkpointed| checkpointed < time) && !is_rewound;
        if is_checkpointed || options.exclusive && !self.had(Incident::ForeignStored, ..time) {
            return false;
        }
        let is_burst_in_doubt = self.had(Incident::AckLost, first.time - BURST_DURATION..=time);
        is_queue && (since(Incident::Interrupted) || is_shared && is_burst_in_doubt)
            || first.has_overtaken && !self.destination.enforces_order()
            || self.had(Incident::Recreated, ..first.time)
    }

    /// Whether a message may stay after a later one. Only a stream that rhio cannot reorder keeps such a message.
    pub fn may_be_late(&self, id: usize) -> bool {
        let Destination { options, capabilities, allows_batches, .. } = self.destination;
        let is_shared = self.had(Incident::ForeignStored, ..);
        let is_enforced = allows_batches || options.strict_order || options.exclusive && !is_shared;
        let is_overtaken = !is_enforced && self.overtaken.contains_key(&id);
        let is_history = (!options.exclusive || is_shared) && self.had(Incident::Recreated, ..);
        (capabilities.is_queue || options.is_idempotent()) && (is_overtaken || is_history)
    }

    /// Whether a message may be missing without being counted: see "Losses".
    pub fn may_lose(&self, id: usize) -> bool {
        let Destination { options, capabilities, is_known_shared, .. } = self.destination;
        let is_unanswered = self.dropped.contains(&id) || options.exclusive && self.had(Incident::Interrupted, ..);
        let is_hidden = is_unanswered && self.had(Incident::ForeignConsumed, ..);
        if !capabilities.is_queue {
            return options.exclusive && is_hidden;
        }
        if self.truncated.contains_key(&id) && self.processed.contains(&id) {
            // It is not lost: a worker had it before the queue forgot it.
            return true;
        }
        let is_unrecorded = |at: &u64| self.had(Incident::AckLost, at..) || self.had(Incident::Interrupted, at..);
        let is_overtaken = !self.destination.enforces_order() && self.overtaken.get(&id).is_some_and(is_unrecorded);
        let counts_sequences = options.exclusive || !options.deduplicate && !is_known_shared;
        let is_overwritten = self.truncated.get(&id).is_some_and(|at| self.had(Incident::ForeignConsumed, at..));
        is_overtaken || is_overwritten || counts_sequences && is_hidden
    }
}
