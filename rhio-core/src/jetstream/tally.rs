//! Collects the replies to one burst: records that are written together, singly or as a fast ingest batch.
//!
//! An ack overrides a rejection whenever it arrives: a deposed leader, or a stream of the same name behind a leaf node,
//! may reject what the destination stores.

use crate::id::LocalSeq;

/// What the replies show about one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It may be stored or not.
    Unknown,
    Acked,
    Rejected,
}

/// Why the server has rejected a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The leader knows its id from an earlier attempt, which is not stored.
    IdConflict,
    OverLimit,
    Other,
}

/// A summary of a [`Tally`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replies {
    /// The length of the acknowledged prefix.
    pub acked: usize,
    /// The highest sequence in an ack. The flow acks of a batch have none.
    pub last: Option<LocalSeq>,
    /// The ack of the first record named an earlier copy of it.
    pub has_duplicates: bool,
    /// The first record was rejected with an [id conflict](Rejection::IdConflict).
    pub has_id_conflict: bool,
}

#[derive(Debug, Default)]
pub struct Tally {
    verdicts: Vec<Verdict>,
    /// Its `acked` is not maintained.
    replies: Replies,
    /// The first record of a batch that hit a limit. If a single server notices that only while it stores the record, it
    /// continues the batch and counts the record.
    over_limit: Option<usize>,
}

impl Tally {
    pub fn new(len: usize) -> Self {
        Self { verdicts: vec![Verdict::Unknown; len], ..Self::default() }
    }

    pub fn verdicts(&self) -> &[Verdict] {
        &self.verdicts
    }

    pub fn replies(&self) -> Replies {
        let acked = self.verdicts.iter().take_while(|verdict| **verdict == Verdict::Acked).count();
        Replies { acked, has_id_conflict: self.replies.has_id_conflict && acked == 0, ..self.replies }
    }

    /// Whether a record has no verdict yet.
    pub fn is_pending(&self) -> bool {
        self.verdicts.iter().rev().any(|verdict| *verdict == Verdict::Unknown)
    }

    pub fn ack(&mut self, index: usize, local: LocalSeq, is_duplicate: bool) {
        let Some(verdict) = self.verdicts.get_mut(index) else { return };
        *verdict = Verdict::Acked;
        self.replies.last = self.replies.last.max(Some(local));
        self.replies.has_duplicates |= is_duplicate && index == 0;
    }

    /// Returns whether this is the record's first verdict. Otherwise it is ignored.
    pub fn reject(&mut self, index: usize, rejection: Rejection) -> bool {
        let Some(verdict @ Verdict::Unknown) = self.verdicts.get_mut(index) else { return false };
        *verdict = Verdict::Rejected;
        self.replies.has_id_conflict |= index == 0 && rejection == Rejection::IdConflict;
        true
    }

    /// A batch has stored its first `count` records.
    pub fn ack_prefix(&mut self, count: usize) {
        let count = count.min(self.over_limit.unwrap_or(count));
        self.verdicts.iter_mut().take(count).for_each(|verdict| *verdict = Verdict::Acked);
    }

    /// A batch has ended after `count` records, the last at `local`; 0 if it stored none.
    pub fn end_batch(&mut self, count: usize, local: LocalSeq) {
        self.ack_prefix(count);
        self.reject_from(count);
        self.replies.last = self.replies.last.max(Some(local).filter(|local| local.0 > 0));
    }

    /// Like [`Self::reject`] for a batch, which stores no later record either.
    pub fn fail_batch(&mut self, index: usize, rejection: Rejection) -> bool {
        let is_first = self.reject(index, rejection);
        self.reject_from(index);
        if rejection == Rejection::OverLimit {
            self.over_limit.get_or_insert(index);
        }
        is_first
    }

    fn reject_from(&mut self, index: usize) {
        let pending = self.verdicts.iter_mut().skip(index).filter(|verdict| **verdict == Verdict::Unknown);
        pending.for_each(|verdict| *verdict = Verdict::Rejected);
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Acked, Rejected, Unknown};
    use super::*;

    #[test]
    fn the_leaders_ack_overrides_a_deposed_leaders_rejection() {
        let mut tally = Tally::new(3);
        assert!(tally.fail_batch(1, Rejection::Other));
        assert_eq!(tally.verdicts(), [Unknown, Rejected, Rejected]);
        tally.end_batch(3, LocalSeq(9));
        assert!(!tally.fail_batch(2, Rejection::Other));
        assert_eq!(tally.replies().acked, 3);
    }

    #[test]
    fn a_batchs_count_does_not_cover_a_record_that_exceeded_the_storage() {
        let mut tally = Tally::new(3);
        assert!(tally.fail_batch(1, Rejection::OverLimit));
        tally.end_batch(3, LocalSeq(9));
        assert_eq!(tally.verdicts(), [Acked, Rejected, Rejected]);
    }
}
