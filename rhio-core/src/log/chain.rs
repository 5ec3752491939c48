//! Validates that each operation continues its log. Subscribers use it, as does an author that reclaims lost
//! operations.

use super::descriptor::Kind;
use super::operation::{Head, Operation, OperationError};
use super::total::Total;
use crate::id::{LogId, OpSeq, PublicKey};

/// The validated head of a log, against which the next operation is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    author: PublicKey,
    log: LogId,
    kind: Kind,
    head: Option<Head>,
    total: Total,
    /// The first operation after a pruned range, which is accepted without its predecessor.
    pruned_until: Option<OpSeq>,
}

impl Chain {
    /// Starts before the log's first operation.
    pub fn new(author: PublicKey, log: LogId, kind: Kind) -> Self {
        Self { author, log, kind, head: None, total: Total::default(), pruned_until: None }
    }

    /// Resumes at a known head and its totals.
    #[must_use]
    pub fn at(self, head: Option<Head>, total: Total) -> Self {
        Self { head, total, ..self }
    }

    /// The log.
    pub fn log(&self) -> LogId {
        self.log
    }

    /// The last operation.
    pub fn head(&self) -> Option<Head> {
        self.head
    }

    /// Log totals including the head.
    pub fn total(&self) -> Total {
        self.total
    }

    /// The next expected sequence number.
    pub fn next(&self) -> OpSeq {
        self.head.map_or(OpSeq(0), |head| head.seq.next())
    }

    /// Whether a [skip](Self::skip_to) over pruned operations is pending.
    pub fn is_cut(&self) -> bool {
        self.pruned_until.is_some()
    }

    /// Records that the author has pruned the operations before `first`.
    ///
    /// # Errors
    /// When `first` precedes the next expected operation.
    pub fn skip_to(&mut self, first: OpSeq) -> Result<(), OperationError> {
        let expected = self.next();
        if first < expected {
            return Err(OperationError::Sequence { expected, got: first });
        }
        self.pruned_until = (first > expected).then_some(first);
        Ok(())
    }

    /// Checks that `operation` is the next one of this log. The caller must have verified its signature.
    ///
    /// # Errors
    /// When the author, log, kind, sequence number, backlink or totals do not match.
    pub fn check(&self, operation: &Operation) -> Result<(), OperationError> {
        let expected = self.author;
        let got = operation.author();
        if got != expected {
            return Err(OperationError::Author { expected, got });
        }
        if operation.log() != self.log {
            return Err(OperationError::Log);
        }
        if operation.kind() != self.kind {
            return Err(OperationError::Kind);
        }
        let in_order = match self.pruned_until {
            Some(first) if operation.seq() == first => operation.before().covers(self.total),
            _ => {
                let expected = self.next();
                let got = operation.seq();
                if got != expected {
                    return Err(OperationError::Sequence { expected, got });
                }
                if operation.backlink() != self.head.map(|head| head.hash) {
                    return Err(OperationError::Backlink(got));
                }
                operation.before() == self.total
            }
        };
        if in_order { Ok(()) } else { Err(OperationError::Backwards(operation.seq())) }
    }

    /// Moves the head to an operation that has passed [`check`](Self::check).
    pub fn advance(&mut self, operation: &Operation) {
        (self.head, self.total, self.pruned_until) = (Some(operation.head()), operation.after(), None);
    }

    /// Checks an operation and makes it the head.
    ///
    /// # Errors
    /// See [`check`](Self::check). The chain is unchanged on error.
    pub fn accept(&mut self, operation: &Operation) -> Result<(), OperationError> {
        self.check(operation)?;
        self.advance(operation);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;
    use crate::log::body::Body;
    use crate::log::catalog::{Catalog, CatalogEntry};
    use crate::log::writer::Writer;

    const LOG: LogId = LogId::from_bytes([5; 32]);

    fn key(fill: u8) -> SigningKey {
        SigningKey::from_bytes(&[fill; 32])
    }

    fn chain() -> Chain {
        Chain::new(key(1).verifying_key().into(), LOG, Kind::Bucket)
    }

    fn sign(by: u8, log: LogId, previous: Option<Head>, items: u64) -> Operation {
        let content = Catalog::new(vec![CatalogEntry::Complete]).unwrap().into();
        Operation::sign(&key(by), log, previous, 0, Body { before: Total { items, bytes: 0 }, content })
    }

    #[test]
    fn consecutive_operations_are_accepted() {
        let mut chain = chain();
        let mut previous = None;
        for items in 0..3 {
            let operation = sign(1, LOG, previous, items);
            chain.accept(&operation).unwrap();
            previous = Some(operation.head());
        }
        assert_eq!((chain.next(), chain.total().items, chain.head()), (OpSeq(3), 3, previous));
    }

    #[test]
    fn rejected_operation_leaves_the_chain_unchanged() {
        let mut chain = chain();
        let first = sign(1, LOG, None, 0);
        chain.accept(&first).unwrap();
        let before = chain;
        let fork = sign(1, LOG, Some(sign(1, LOG, None, 7).head()), 1);
        let wanted = OpSeq(1);
        for (operation, why) in [
            (sign(2, LOG, Some(first.head()), 1), None),
            (sign(1, LogId::from_bytes([6; 32]), Some(first.head()), 1), Some(OperationError::Log)),
            (first.clone(), Some(OperationError::Sequence { expected: wanted, got: OpSeq(0) })),
            (fork, Some(OperationError::Backlink(wanted))),
            (sign(1, LOG, Some(first.head()), 0), Some(OperationError::Backwards(wanted))),
            (sign(1, LOG, Some(first.head()), 2), Some(OperationError::Backwards(wanted))),
        ] {
            let refused = chain.accept(&operation).unwrap_err();
            assert!(why.is_none_or(|why| why == refused), "{refused}");
            assert_eq!(chain, before);
        }
        let messages = Chain { kind: Kind::Messages, ..before };
        assert_eq!(messages.check(&sign(1, LOG, Some(first.head()), 1)), Err(OperationError::Kind));
    }

    #[test]
    fn pruned_prefix_is_skipped_once() {
        let mut chain = chain();
        chain.skip_to(OpSeq(2)).unwrap();
        let mut writer = Writer::new(
            key(1),
            LOG,
            Some(Head { seq: OpSeq(1), hash: crate::id::OpHash::from_bytes([1; 32]) }),
            Total { items: 9, bytes: 9 },
        );
        let content = || Catalog::new(vec![CatalogEntry::Complete]).unwrap();
        let later = writer.stage(content(), 0).unwrap().clone();
        writer.appended().unwrap();
        let last = writer.stage(content(), 0).unwrap().clone();
        assert!(chain.check(&last).is_err(), "only the announced operation may follow the gap");
        chain.accept(&later).unwrap();
        assert!(!chain.is_cut());
        chain.accept(&last).unwrap();
        assert!(matches!(chain.skip_to(OpSeq(3)), Err(OperationError::Sequence { .. })));
    }
}
