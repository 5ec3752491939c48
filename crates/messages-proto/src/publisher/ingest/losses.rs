//! Counts the messages that left the source stream before they were signed, each once.
//!
//! A gap is a certain loss where every sequence number belongs to the publication. Elsewhere it is a possible loss, which
//! [`LossEstimator`] bounds. Times are nanoseconds since the Unix epoch.

use rhio_core::id::{LogId, SourceSeq};
use rhio_core::jetstream::gaps::max_messages_in;
use rhio_core::jetstream::source::SourceBounds;
use rhio_core::log::losses::LossCheckpoint;
use rhio_core::log::record::Position;

use crate::publisher::signer::{LossEstimator, SourceSnapshot};

/// What a process has counted for a publication. It outlives recoveries, which read the same messages and gaps again.
#[derive(Clone, Copy, Debug, Default)]
pub struct LossHistory {
    last_read: Position,
    /// Losses before this sequence number are counted.
    counted: SourceSeq,
    checkpoint: Option<(LogId, LossCheckpoint)>,
}

impl LossHistory {
    /// How far the stream was checked for this log; `None` when this process has not written it.
    pub fn checkpoint(&self, log: LogId) -> Option<LossCheckpoint> {
        self.checkpoint.filter(|(of, _)| *of == log).map(|(_, checkpoint)| checkpoint)
    }

    /// Records a message. Returns whether it is read for the first time.
    pub(super) fn read(&mut self, position: Position) -> bool {
        // After a power cut the stream reuses sequence numbers.
        let is_new = (position.time, position.seq) > (self.last_read.time, self.last_read.seq);
        if is_new {
            if position.seq <= self.last_read.seq {
                self.counted = SourceSeq::default();
            }
            self.last_read = position;
        }
        is_new
    }

    /// Records `count` losses before a sequence number. Returns how many of them are new.
    pub(super) fn count(&mut self, before: SourceSeq, count: u64) -> u64 {
        let new = before.0.saturating_sub(self.counted.0).min(count);
        self.counted = before.max(self.counted);
        new
    }
}

#[derive(Debug)]
pub(super) struct PossibleLosses {
    log: LogId,
    unseen: LossEstimator,
    /// Nothing was published before, so an interest stream may have had no consumer.
    is_first: bool,
    /// Others consume a queue too, so only what left it before the first delivery or idle poll can be a loss.
    is_consuming: bool,
    polled_at: u64,
    /// Possible losses that no stored operation reports yet.
    unreported: u64,
    /// The checkpoint that the next process needs, and the last one that was stored.
    dirty: Option<LossCheckpoint>,
    stored: Option<LossCheckpoint>,
    /// After a restart, the stored checkpoint would hide a possible loss or soon report a false one.
    is_stale: bool,
    last_read: SourceSeq,
}

impl PossibleLosses {
    /// Resumes at a checkpoint, for a reader that starts after `after`.
    pub fn new(log: LogId, checkpoint: LossCheckpoint, after: SourceSeq, first_ever: SourceSeq, created: u64) -> Self {
        let next = after.next().max(first_ever);
        let is_blank = checkpoint == LossCheckpoint::default();
        Self {
            log,
            unseen: if is_blank { LossEstimator::new(next) } else { LossEstimator::resume(checkpoint, next) },
            is_first: after == SourceSeq(0) && is_blank,
            is_consuming: false,
            polled_at: created,
            // An operation that was stored after the checkpoint has reported them.
            unreported: if after < checkpoint.next { checkpoint.unsaid } else { 0 },
            dirty: None,
            stored: None,
            is_stale: false,
            last_read: after,
        }
    }

    pub fn unreported(&self) -> u64 {
        self.unreported
    }

    pub fn read(&mut self, seq: SourceSeq) {
        self.unseen.delivered(seq);
        self.last_read = seq;
    }

    /// A stored operation reports `count` of them.
    pub fn reported(&mut self, history: &mut LossHistory, count: u64) {
        if count > 0 {
            self.unreported = self.unreported.saturating_sub(count);
            self.checkpoint(history);
        }
    }

    fn checkpoint(&self, history: &mut LossHistory) -> LossCheckpoint {
        let checkpoint = LossCheckpoint { unsaid: self.unreported, ..self.unseen.checkpoint() };
        history.checkpoint = Some((self.log, checkpoint));
        checkpoint
    }

    /// Returns how many more messages may be lost, and how many of those are new to `history`. `is_idle`: nothing waits to be
    /// delivered or signed. `is_counted`: the gaps are counted as certain losses.
    pub fn poll(
        &mut self,
        history: &mut LossHistory,
        bounds: &SourceBounds,
        is_idle: bool,
        is_counted: bool,
        now: u64,
    ) -> (u64, u64) {
        let has_begun = is_idle || self.unseen.has_gaps();
        let from = self.unseen.checkpoint().next;
        let missing =
            self.unseen.poll(SourceSnapshot { first: bounds.first, last: bounds.last, holes: bounds.holes }, is_idle);
        let max_missing = max_messages_in(now.saturating_sub(std::mem::replace(&mut self.polled_at, now)));
        let is_uncertain = (bounds.may_lose || bounds.needs_interest && self.is_first) && !is_counted;
        let count = if is_uncertain && !self.is_consuming && missing <= max_missing { missing } else { 0 };
        self.is_consuming |= bounds.is_queue && has_begun;
        self.unreported = self.unreported.saturating_add(count);
        let checkpoint = self.checkpoint(history);
        self.dirty = is_uncertain.then_some(checkpoint);
        let stored = self.stored.unwrap_or_default();
        // A checkpoint behind the log's end counts as reported.
        let hides_loss = self.unreported > 0 && (stored.unsaid != self.unreported || stored.next <= self.last_read);
        let first = bounds.first.0;
        let next = stored.next.max(self.last_read.next()).0;
        let is_about_to_expire = first > 1 && next < first.midpoint(bounds.last.0);
        self.is_stale = hides_loss || is_about_to_expire;
        if count == 0 {
            return (0, 0);
        }
        // A log that starts before the end of the previous one finds its losses again.
        let overlaps = history.counted > from;
        let new = history.count(checkpoint.next, count);
        (count, if overlaps { new } else { count })
    }

    pub fn is_checkpoint_stale(&self) -> bool {
        self.is_stale
    }

    pub fn take_checkpoint(&mut self) -> Option<LossCheckpoint> {
        self.stored = Some(self.dirty.take().filter(|checkpoint| self.stored != Some(*checkpoint))?);
        self.stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_that_is_read_again_counts_once_unless_the_stream_reuses_its_numbers() {
        let at = |seq, time| Position { seq: SourceSeq(seq), time };
        let mut history = LossHistory::default();
        let mut read = |position: Position| (history.read(position), history.count(position.seq, 4));
        assert_eq!([at(10, 100), at(10, 100), at(8, 200)].map(&mut read), [(true, 4), (false, 0), (true, 4)]);
    }
}
