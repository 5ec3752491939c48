//! Fork proofs: two operations of one author that cannot both belong to their log. A proof is self-contained, so any
//! node can verify it.
//!
//! | field | bytes |
//! | --- | --- |
//! | format version | u8, [`VERSION`] |
//! | length of the first operation | u32 |
//! | the operations, concatenated | see [`crate::log::operation`] |

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use crate::codec::{DecodeError, Decoder, bounded};
use crate::log::operation::{MAX_OPERATION_LEN, Operation, OperationError};

/// Format version that this program writes.
pub const VERSION: u8 = 1;
/// Maximum encoded fork proof length, in bytes.
pub const MAX_FORK_LEN: usize = 1 + 4 + 2 * MAX_OPERATION_LEN;

/// How two operations conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contradiction {
    /// They have the same sequence number.
    SameNumber,
    /// They are consecutive, but the second's backlink or totals do not match the first.
    BrokenChain,
}

/// An invalid fork proof.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ForkError {
    /// The proof is malformed.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// An operation is malformed or has an invalid signature.
    #[error(transparent)]
    Operation(#[from] OperationError),
    /// The operations do not conflict.
    #[error("invalid fork proof: the two operations do not conflict")]
    Harmless,
}

/// Two operations that contradict each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fork {
    first: Operation,
    second: Operation,
    contradiction: Contradiction,
}

impl Fork {
    /// Builds a proof from two verified operations. `None` if they do not conflict or belong to different logs.
    pub fn of(one: Operation, other: Operation) -> Option<Self> {
        if (one.author(), one.log()) != (other.author(), other.log()) {
            return None;
        }
        // Order the pair so that the proof has one canonical encoding.
        let is_first = (one.seq(), one.hash().as_bytes()) <= (other.seq(), other.hash().as_bytes());
        let (first, second) = if is_first { (one, other) } else { (other, one) };
        let contradiction = if first.seq() == second.seq() {
            (first.hash() != second.hash()).then_some(Contradiction::SameNumber)
        } else {
            let follows = second.backlink() == Some(first.hash()) && second.before() == first.after();
            (second.seq() == first.seq().next() && !follows).then_some(Contradiction::BrokenChain)
        };
        Some(Self { contradiction: contradiction?, first, second })
    }

    /// Decodes a proof, and verifies both signatures and the conflict.
    ///
    /// # Errors
    /// When the proof is invalid.
    pub fn read(raw: Bytes) -> Result<Self, ForkError> {
        bounded(raw.len() as u64, MAX_FORK_LEN, "fork")?;
        let mut reader = Decoder::new(raw);
        reader.version("fork version", "fork", VERSION)?;
        let len = reader.u32("length of an operation")? as usize;
        let first = Operation::verify(reader.take(len, "operation")?)?;
        let second = Operation::verify(reader.peek())?;
        let fork = Self::of(first.clone(), second).ok_or(ForkError::Harmless)?;
        if fork.first != first {
            return Err(DecodeError::Invalid("order of operations").into());
        }
        Ok(fork)
    }

    /// Encodes the proof for storage and transfer.
    pub fn encode(&self) -> Bytes {
        let first = self.first.raw();
        let second = self.second.raw();
        let mut out = BytesMut::with_capacity(5 + first.len() + second.len());
        out.put_u8(VERSION);
        out.put_u32(first.len() as u32);
        out.put_slice(first);
        out.put_slice(second);
        out.freeze()
    }

    /// The operation that sorts first by sequence number, then by hash.
    pub fn first(&self) -> &Operation {
        &self.first
    }

    /// The operation that conflicts with [`first`](Self::first).
    pub fn second(&self) -> &Operation {
        &self.second
    }

    /// How the operations conflict.
    pub fn contradiction(&self) -> Contradiction {
        self.contradiction
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;
    use crate::id::LogId;
    use crate::log::body::Body;
    use crate::log::catalog::{Catalog, CatalogEntry};
    use crate::log::operation::Head;
    use crate::log::total::Total;

    const LOG: LogId = LogId::from_bytes([5; 32]);

    /// Signs a single-entry operation that follows `previous`.
    fn sign(by: u8, log: LogId, previous: Option<&Operation>, time: u64) -> Operation {
        let before = previous.map_or_else(Total::default, Operation::after);
        let body = Body { before, content: Catalog::new(vec![CatalogEntry::Complete]).unwrap().into() };
        let head: Option<Head> = previous.map(Operation::head);
        Operation::sign(&SigningKey::from_bytes(&[by; 32]), log, head, time, body)
    }

    #[test]
    fn duplicate_sequence_proves_a_fork_in_either_order() {
        let (one, other) = (sign(1, LOG, None, 1), sign(1, LOG, None, 2));
        let fork = Fork::of(one.clone(), other.clone()).unwrap();
        assert_eq!(Fork::of(other, one), Some(fork.clone()));
        assert_eq!(fork.contradiction(), Contradiction::SameNumber);
        assert_eq!(Fork::read(fork.encode()), Ok(fork));
    }

    #[test]
    fn mismatched_backlink_proves_a_fork() {
        let (one, other) = (sign(1, LOG, None, 1), sign(1, LOG, None, 2));
        let next = sign(1, LOG, Some(&other), 3);
        let fork = Fork::of(next.clone(), one).unwrap();
        assert_eq!((fork.contradiction(), fork.second()), (Contradiction::BrokenChain, &next));
        assert_eq!(Fork::read(fork.encode()), Ok(fork));
        assert_eq!(Fork::of(other, next), None, "the backlink matches");
    }

    #[test]
    fn compatible_operations_prove_no_fork() {
        let first = sign(1, LOG, None, 1);
        let far = sign(1, LOG, Some(&sign(1, LOG, Some(&first), 2)), 3);
        let others = [first.clone(), far, sign(2, LOG, None, 2), sign(1, LogId::from_bytes([6; 32]), None, 2)];
        for other in others {
            assert_eq!(Fork::of(first.clone(), other), None);
        }
    }

    #[test]
    fn corrupted_or_truncated_proof_is_rejected() {
        let raw = Fork::of(sign(1, LOG, None, 1), sign(1, LOG, None, 2)).unwrap().encode();
        for at in 0..raw.len() {
            let mut raw = raw.to_vec();
            raw[at] ^= 1;
            assert!(Fork::read(raw.into()).is_err(), "bit at {at}");
        }
        assert!((0..raw.len()).all(|len| Fork::read(raw.slice(..len)).is_err()));
    }
}
