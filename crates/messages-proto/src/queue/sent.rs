//! Which payloads the author of a queue has sent to a subscriber.
//!
//! A subscriber acknowledges a position. It can pass a message without storing it: a watermark leaves the payload out, or it
//! skips what a replica lacks. So its position counts only for the payloads that it was sent.

use rhio_core::id::{OpSeq, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::ranges::Ranges;
use rhio_core::receipts::coverage::has_losses;
use rhio_core::subject::Filter;
use rhio_core::wire::Watermark;
use rhio_core::wire::select::Selected;
use serde::{Deserialize, Deserializer, Serialize, de};

use super::LogOffset;
use crate::identity::source::precedes;

/// Above this many ranges, those that have left the queue are dropped. They only matter after a restore.
const MAX_HISTORY_RANGES: usize = 64;
/// Bounds a stored record. A message whose range is dropped needs a receipt.
const MAX_RANGES: usize = 4096;

/// What a pull asks for.
#[derive(Clone, Debug)]
pub struct RequestedPayloads {
    pub subjects: SubscribedSubjects,
    /// The watermarks up to which it wants no payloads.
    watermarks: Vec<Position>,
}

/// The subjects that a subscription writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribedSubjects {
    pub filter: Filter,
    /// What it leaves to an overlapping subscription.
    except: Vec<Filter>,
}

impl SubscribedSubjects {
    pub(super) fn matches(&self, subject: &[u8]) -> bool {
        self.filter.matches(subject) && !self.except.iter().any(|except| except.matches(subject))
    }

    /// A text that identifies them.
    pub fn id(&self) -> String {
        std::iter::once(&self.filter).chain(&self.except).map(Filter::as_str).collect::<Vec<_>>().join(" ")
    }
}

impl RequestedPayloads {
    /// `None` for a pull that only reads operations.
    pub fn new(filter: &Filter, requested: &[Watermark]) -> Option<Self> {
        let forever = Position { seq: SourceSeq(u64::MAX), time: u64::MAX };
        let (except, finite): (Vec<_>, Vec<_>) = requested.iter().partition(|watermark| watermark.through == forever);
        let except: Vec<_> = except.into_iter().map(|watermark| watermark.filter.clone()).collect();
        let watermarks = finite.into_iter().map(|watermark| watermark.through).collect();
        let has_payloads = !except.iter().any(|except| except.covers(filter));
        has_payloads.then(|| Self { subjects: SubscribedSubjects { filter: filter.clone(), except }, watermarks })
    }

    /// Classifies the slots of a batch. The queue holds nothing before `first`.
    pub fn payloads(&self, operation: &Operation, selected: &[Selected], first: SourceSeq) -> Vec<PayloadStatus> {
        let classify = |(position, slot): (Position, &Selected)| match slot {
            Selected::Record(_) => PayloadStatus::Sent,
            Selected::Gone | Selected::Dropped => PayloadStatus::Gone,
            // Under a narrow filter, a purged message looks like one with another subject.
            Selected::Outside if position.seq < first => PayloadStatus::Gone,
            Selected::LeftOut if self.watermarks.iter().any(|mark| precedes(position, *mark)) => {
                PayloadStatus::Withheld
            }
            Selected::LeftOut | Selected::Outside | Selected::Proven(_) => PayloadStatus::Unwanted,
        };
        operation.records().iter().map(|entry| entry.position).zip(selected).map(classify).collect()
    }
}

/// What a batch carries for one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadStatus {
    /// Its payload.
    Sent,
    /// Nothing, because the subscription does not write its subject.
    Unwanted,
    /// Nothing, because of a watermark.
    Withheld,
    /// Nothing, because the queue no longer holds it.
    Gone,
}

/// What one subscription was sent of one log. The author stores it before each batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sent {
    epoch: u64,
    #[serde(deserialize_with = "filter")]
    filter: Filter,
    /// The subscriber was offered, or has passed, the operations before this one. Sending one again adds nothing: two
    /// subscriptions of a node can share this record, and the one that has passed it would confirm the other's batch.
    next: u64,
    /// The last message that was offered.
    last: u64,
    /// The ranges span the sequences of other subjects, so they stay few.
    sequences: Ranges,
    /// The lowest and highest timestamp, which distinguish reused sequences.
    times: (u64, u64),
    /// Operations that were sent without a record, except for their messages up to `inferred_after`.
    inferred: Ranges,
    inferred_after: u64,
}

fn filter<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Filter, D::Error> {
    Filter::parse(&String::deserialize(deserializer)?).map_err(de::Error::custom)
}

impl Sent {
    /// An empty record; `None` for a log that is not about messages.
    pub fn new(log: &LogDescriptor) -> Option<Self> {
        Some(Self {
            epoch: log.epoch,
            filter: log.filter()?.clone(),
            next: 0,
            last: 0,
            sequences: Ranges::default(),
            times: (u64::MAX, 0),
            inferred: Ranges::default(),
            inferred_after: 0,
        })
    }

    /// Records that a pull starts at `next`.
    ///
    /// Operations before it that have no record came from a replica, or from a release that keeps no records. `is_only_reader`
    /// rules out the replica, and then the subscriber was sent all that its watermarks do not cover.
    pub fn resume(&mut self, next: OpSeq, wanted: &RequestedPayloads, is_only_reader: bool) {
        if is_only_reader && next.0 > self.next {
            self.inferred.insert(self.next..next.0);
            self.inferred.keep_highest(MAX_HISTORY_RANGES);
            self.inferred_after = wanted.watermarks.iter().map(|mark| mark.seq.0).fold(self.inferred_after, u64::max);
        }
        if next.0 > self.next {
            (self.next, self.last) = (next.0, 0);
        }
    }

    /// Records a batch. The queue holds nothing before `first`.
    pub fn add(&mut self, operation: &Operation, payloads: &[PayloadStatus], first: SourceSeq) {
        let messages = operation.records().iter().map(|entry| entry.position).zip(payloads);
        if operation.seq().0 < self.next {
            // The subscriber may never have stored the earlier batch, and now passes these.
            let gone = messages.filter(|(_, payload)| **payload == PayloadStatus::Gone);
            self.sequences = self.sequences.minus(&gone.map(|(at, _)| at.seq.0..at.seq.0 + 1).collect());
        } else {
            // A later log may list a message that this one passes over, so a range must not span it.
            let may_span = !has_losses(operation);
            let mut is_open = operation.seq().0 == self.next && self.sequences.contains(self.last);
            for (Position { seq: SourceSeq(seq), time }, payload) in messages {
                let start = if is_open && may_span { seq.min(self.last + 1) } else { seq };
                is_open = matches!(payload, PayloadStatus::Sent | PayloadStatus::Unwanted);
                if is_open {
                    self.sequences.insert(start..seq + 1);
                    self.times = (self.times.0.min(time), self.times.1.max(time));
                }
                self.last = seq;
            }
            self.next = operation.seq().next().0;
        }
        let queued = self.sequences.iter().filter(|range| range.end > first.0).count();
        self.sequences.keep_highest(queued.clamp(MAX_HISTORY_RANGES, MAX_RANGES));
    }

    /// Records the messages from `first` on that an operation lists. No range spans a gap, which may hide a loss.
    pub fn add_listed(&mut self, operation: &Operation, first: SourceSeq) {
        for at in operation.records().iter().map(|entry| entry.position).filter(|at| at.seq >= first) {
            // The oldest ones were in flight.
            if self.sequences.iter().len() < MAX_RANGES {
                self.sequences.insert_one(at.seq.0);
                self.times = (self.times.0.min(at.time), self.times.1.max(at.time));
            }
        }
    }

    /// Narrows a record of all that a log lists to what a pull's watermarks cover.
    #[must_use]
    pub fn below_watermarks(self, wanted: &RequestedPayloads) -> Self {
        let end = wanted.watermarks.iter().map(|mark| mark.seq.0.saturating_add(1)).max().unwrap_or_default();
        Self { sequences: self.sequences.within(0..end), ..self }
    }

    /// Whether `log` has replaced its log, and all that it covers has left a queue that starts at `first`.
    pub fn is_superseded(&self, log: &LogDescriptor, first: SourceSeq) -> bool {
        self.epoch < log.epoch
            && log.filter().is_some_and(|filter| filter.overlaps(&self.filter))
            && self.sequences.bounds().is_none_or(|(_, last)| last < first.0)
    }

    /// Whether the subscription was sent this message, provided that it writes its subject. The operation at `offset` lists it.
    pub(super) fn covers(&self, position: Position, offset: LogOffset, subject: &[u8]) -> bool {
        let is_recorded =
            self.sequences.contains(position.seq.0) && (self.times.0..=self.times.1).contains(&position.time);
        let is_inferred = offset.epoch == self.epoch
            && self.inferred.contains(offset.operation.0)
            && position.seq.0 > self.inferred_after;
        (is_recorded || is_inferred) && self.filter.matches(subject)
    }
}
