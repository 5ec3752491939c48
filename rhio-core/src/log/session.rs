//! A provider's session, which serves one log to one subscriber.
//!
//! The subscriber's pull names its head. The session checks that head against the log, then decides which operation to
//! send next and where to read it. It holds a position and no data, so a slow subscriber costs only its own stream.

use crate::id::{OpHash, OpSeq};

use super::operation::Head;

/// Why a pull is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The subscriber has operations that this node signed and lost. They must be reclaimed.
    Behind,
    /// The subscriber has a different operation at the same sequence number.
    Diverged,
}

/// Where the next operation comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The ring of recent batches has it.
    Ring(OpSeq),
    /// Read the state stream, starting at this operation.
    Log(OpSeq),
    /// Everything has been sent.
    Wait,
}

/// A protocol violation: the subscriber acknowledged an operation that was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unsent;

/// One subscriber's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Session {
    next: OpSeq,
    applied: Option<Head>,
}

impl Session {
    /// Opens a session at `next`. `previous` is the subscriber's hash of the preceding operation, and `before` is the log's
    /// (`None` if there is none or it is pruned). `head` is the log's last durable operation.
    ///
    /// # Errors
    /// When the subscriber's copy is not a prefix of this log.
    pub fn open(start: (OpSeq, Option<OpHash>), head: Option<Head>, before: Option<OpHash>) -> Result<Self, Mismatch> {
        let (next, previous) = start;
        let end = head.map_or(OpSeq(0), |head| head.seq.next());
        if next > end {
            return Err(Mismatch::Behind);
        }
        if let (Some(ours), Some(theirs)) = (before, previous)
            && ours != theirs
        {
            return Err(Mismatch::Diverged);
        }
        Ok(Self { next, applied: None })
    }

    /// What to do next, when the log ends at `head` and the ring begins at `ring`.
    pub fn step(&self, head: Option<Head>, ring: Option<OpSeq>) -> Step {
        match head {
            Some(head) if self.next <= head.seq => match ring {
                Some(first) if first <= self.next => Step::Ring(self.next),
                _ => Step::Log(self.next),
            },
            _ => Step::Wait,
        }
    }

    /// The next operation that is to be sent.
    pub fn next(&self) -> OpSeq {
        self.next
    }

    /// Records that the operation `seq` was sent.
    pub fn sent(&mut self, seq: OpSeq) {
        self.next = seq.next();
    }

    /// Skips the pruned operations before `first`. The caller must notify the subscriber.
    pub fn skip_to(&mut self, first: OpSeq) {
        self.next = self.next.max(first);
    }

    /// Records the subscriber's acknowledgement that everything up to `head` is durable.
    ///
    /// # Errors
    /// When `head` has not been sent.
    pub fn applied(&mut self, head: Head) -> Result<(), Unsent> {
        if head.seq >= self.next {
            return Err(Unsent);
        }
        if self.applied.is_none_or(|before| before.seq < head.seq) {
            self.applied = Some(head);
        }
        Ok(())
    }

    /// The highest operation that the subscriber has acknowledged in this session.
    pub fn durable(&self) -> Option<Head> {
        self.applied
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(seq: u64) -> Head {
        Head { seq: OpSeq(seq), hash: OpHash::from_bytes([seq as u8; 32]) }
    }

    fn pull(next: u64, previous: Option<u8>) -> (OpSeq, Option<OpHash>) {
        (OpSeq(next), previous.map(|fill| OpHash::from_bytes([fill; 32])))
    }

    #[test]
    fn subscriber_that_is_ahead_or_diverged_is_rejected() {
        let open = |pull, log: Option<u64>, before: Option<u8>| {
            let before = before.map(|fill| OpHash::from_bytes([fill; 32]));
            Session::open(pull, log.map(head), before).map(|session| session.next())
        };
        assert_eq!(open(pull(0, None), None, None), Ok(OpSeq(0)));
        assert_eq!(open(pull(4, Some(3)), Some(3), Some(3)), Ok(OpSeq(4)));
        assert_eq!(open(pull(5, Some(4)), Some(3), None), Err(Mismatch::Behind));
        assert_eq!(open(pull(4, Some(9)), Some(3), Some(3)), Err(Mismatch::Diverged));
        assert_eq!(open(pull(1, Some(0)), Some(3), None), Ok(OpSeq(1)), "a pruned operation cannot be compared");
    }

    #[test]
    fn ring_serves_recent_operations_and_log_serves_the_rest() {
        let session = Session::open(pull(4, None), Some(head(9)), None).unwrap();
        assert_eq!(session.step(Some(head(9)), Some(OpSeq(5))), Step::Log(OpSeq(4)));
        assert_eq!(session.step(Some(head(9)), Some(OpSeq(4))), Step::Ring(OpSeq(4)));
        assert_eq!(session.step(Some(head(9)), None), Step::Log(OpSeq(4)));
        assert_eq!(session.step(Some(head(3)), None), Step::Wait);
    }

    #[test]
    fn acknowledging_an_unsent_operation_is_a_violation() {
        let mut session = Session::open(pull(0, None), Some(head(0)), None).unwrap();
        assert_eq!(session.applied(head(0)), Err(Unsent));
        session.sent(OpSeq(0));
        assert_eq!(session.applied(head(0)), Ok(()));
        assert_eq!(session.durable(), Some(head(0)));
    }
}
