//! Collects the replies to one *burst*: replicated messages (records) that are written to the destination stream
//! together, singly or as a fast ingest *batch*. The writer learns from it which are stored, and what to send again.
//!
//! An ack overrides a rejection whenever it arrives: a deposed leader, or a stream of the same name behind a leaf node,
//! may reject what the destination stores.

use rhio_core::id::LocalSeq;

use crate::fault::ServerFault;
use crate::jetstream::wire::ResponseError;

/// The state of one record, according to the replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It may or may not be stored.
    Unknown,
    Acked,
    Rejected,
}

/// The replies to one burst.
#[derive(Debug, Default)]
pub struct Tally {
    verdicts: Vec<Verdict>,
    /// The highest sequence in an ack.
    last: Option<LocalSeq>,
    /// The first rejection that a retry would not overcome.
    pub(super) permanent_rejection: Option<ResponseError>,
    /// The first record of a batch that hit a limit. If a single server notices that only while it stores the record, it
    /// continues the batch and counts the record.
    over_limit: Option<usize>,
    has_duplicates: bool,
    /// The first record was rejected because the leader knows its id.
    has_id_conflict: bool,
}

impl Tally {
    pub(super) fn new(len: usize) -> Self {
        Self { verdicts: vec![Verdict::Unknown; len], ..Self::default() }
    }

    /// One verdict per record.
    pub fn verdicts(&self) -> &[Verdict] {
        &self.verdicts
    }

    /// The length of the acknowledged prefix.
    pub fn acked(&self) -> usize {
        self.verdicts.iter().take_while(|verdict| **verdict == Verdict::Acked).count()
    }

    /// Whether every record is acknowledged.
    pub fn is_complete(&self) -> bool {
        self.acked() == self.verdicts.len()
    }

    /// The highest sequence in an ack.
    pub fn last(&self) -> Option<LocalSeq> {
        self.last
    }

    /// Whether an ack reported its record as a duplicate.
    pub fn has_duplicates(&self) -> bool {
        self.has_duplicates
    }

    /// Whether the first record was rejected because of an earlier attempt with its id, which is not stored.
    pub fn has_id_conflict(&self) -> bool {
        self.has_id_conflict && self.verdicts.first() == Some(&Verdict::Rejected)
    }

    /// Whether a record has no verdict yet.
    pub(super) fn is_pending(&self) -> bool {
        self.verdicts.iter().rev().any(|verdict| *verdict == Verdict::Unknown)
    }

    pub(super) fn ack(&mut self, index: usize, local: LocalSeq, is_duplicate: bool) {
        let Some(verdict) = self.verdicts.get_mut(index) else { return };
        *verdict = Verdict::Acked;
        self.last = self.last.max(Some(local));
        self.has_duplicates |= is_duplicate;
    }

    pub(super) fn reject(&mut self, index: usize, error: &ResponseError) {
        let Some(verdict @ Verdict::Unknown) = self.verdicts.get_mut(index) else { return };
        *verdict = Verdict::Rejected;
        self.has_id_conflict |= index == 0 && fault(error).is_id_conflict();
        if !fault(error).is_retryable_write() {
            self.permanent_rejection.get_or_insert_with(|| error.clone());
        }
    }

    /// A batch has stored its first `count` records.
    pub(super) fn ack_prefix(&mut self, count: usize) {
        let count = count.min(self.over_limit.unwrap_or(count));
        self.verdicts.iter_mut().take(count).for_each(|verdict| *verdict = Verdict::Acked);
    }

    /// A batch has ended after `count` records, the last at `local`.
    pub(super) fn end_batch(&mut self, count: usize, local: LocalSeq) {
        self.ack_prefix(count);
        self.reject_from(count);
        self.last = self.last.max(Some(local).filter(|local| local.0 > 0));
    }

    /// A batch's record was rejected, so none after it is stored.
    pub(super) fn fail_batch(&mut self, index: usize, error: &ResponseError) {
        self.reject(index, error);
        self.reject_from(index);
        if matches!(fault(error), ServerFault::Full(_)) {
            self.over_limit.get_or_insert(index);
        }
    }

    fn reject_from(&mut self, index: usize) {
        let pending = self.verdicts.iter_mut().skip(index).filter(|verdict| **verdict == Verdict::Unknown);
        pending.for_each(|verdict| *verdict = Verdict::Rejected);
    }
}

/// Classifies a rejection.
pub(super) fn fault(error: &ResponseError) -> ServerFault {
    match error {
        ResponseError::NoResponders => ServerFault::Missing,
        ResponseError::Server { err_code, description, .. } => {
            ServerFault::from_api_error((*err_code).into(), description)
        }
        ResponseError::Unreadable => ServerFault::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Acked, Rejected, Unknown};
    use super::*;

    fn error(err_code: u32) -> ResponseError {
        ResponseError::Server { code: 400, err_code, description: String::new() }
    }

    #[test]
    fn the_leaders_ack_overrides_a_deposed_leaders_rejection() {
        let mut tally = Tally::new(3);
        tally.fail_batch(1, &error(10208));
        assert_eq!(tally.verdicts(), [Unknown, Rejected, Rejected]);
        tally.end_batch(3, LocalSeq(9));
        tally.fail_batch(2, &error(10208));
        assert!(tally.is_complete() && tally.permanent_rejection.is_none());
    }

    #[test]
    fn a_batchs_count_does_not_cover_a_record_that_exceeded_the_storage() {
        let mut tally = Tally::new(3);
        tally.fail_batch(1, &error(10002));
        tally.end_batch(3, LocalSeq(9));
        assert_eq!(tally.verdicts(), [Acked, Rejected, Rejected]);
        assert_eq!(tally.permanent_rejection, Some(error(10002)));
    }
}
