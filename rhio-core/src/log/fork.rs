//! A fork: two operations that an author has signed and that can't both be in one log. Whoever has both can show them to
//! anybody, who needs nothing else to check it.
//!
//! | field | bytes |
//! | --- | --- |
//! | format version | u8, [`VERSION`] |
//! | length of the first operation | u32 |
//! | the operations, one behind the other | as [`crate::log::operation`] has them |

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use crate::codec::{DecodeError, Decoder};
use crate::log::operation::{MAX_OPERATION_LEN, Operation, OperationError};

/// Format version that this program writes.
pub const VERSION: u8 = 1;
/// Longest fork.
pub const MAX_FORK_LEN: usize = 1 + 4 + 2 * MAX_OPERATION_LEN;

/// What is wrong with two operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contradiction {
    /// They have one number.
    SameNumber,
    /// The second has the next number, and follows another operation than the first.
    BrokenChain,
}

/// Bytes that prove nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ForkError {
    /// They do not follow the layout.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// One of them is no operation, or nobody signed it.
    #[error(transparent)]
    Operation(#[from] OperationError),
    /// Both can be in one log.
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
    /// Compares two operations whose signatures are known to be good. `None` when both can be in one log, or are of two.
    pub fn of(one: Operation, other: Operation) -> Option<Self> {
        if (one.author(), one.log()) != (other.author(), other.log()) {
            return None;
        }
        // So that two operations prove one thing in one way, whoever found which one first.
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

    /// Reads a fork, and checks everything about it.
    ///
    /// # Errors
    /// When it proves nothing.
    pub fn read(raw: Bytes) -> Result<Self, ForkError> {
        if raw.len() > MAX_FORK_LEN {
            let (got, max) = (raw.len() as u64, MAX_FORK_LEN as u64);
            return Err(DecodeError::TooLarge { what: "fork", got, max }.into());
        }
        let mut reader = Decoder::new(raw);
        let version = reader.u8("fork version")?;
        if version != VERSION {
            return Err(DecodeError::Version { what: "fork", got: version, known: VERSION }.into());
        }
        let len = reader.u32("length of an operation")? as usize;
        let first = Operation::verify(reader.take(len, "operation")?)?;
        let second = Operation::verify(reader.peek())?;
        let fork = Self::of(first.clone(), second).ok_or(ForkError::Harmless)?;
        if fork.first != first {
            return Err(DecodeError::Invalid("order of operations").into());
        }
        Ok(fork)
    }

    /// The bytes to store and to show.
    pub fn encode(&self) -> Bytes {
        let (first, second) = (self.first.raw(), self.second.raw());
        let mut out = BytesMut::with_capacity(5 + first.len() + second.len());
        out.put_u8(VERSION);
        out.put_u32(first.len() as u32);
        out.put_slice(first);
        out.put_slice(second);
        out.freeze()
    }

    /// The one with the smaller number, or hash.
    pub fn first(&self) -> &Operation {
        &self.first
    }

    /// The other one.
    pub fn second(&self) -> &Operation {
        &self.second
    }

    /// What is wrong.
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

    /// An operation of one entry, behind `previous`, signed at this time.
    fn sign(by: u8, log: LogId, previous: Option<&Operation>, time: u64) -> Operation {
        let before = previous.map_or_else(Total::default, Operation::after);
        let body = Body { before, content: Catalog::new(vec![CatalogEntry::Complete]).unwrap().into() };
        let head: Option<Head> = previous.map(Operation::head);
        Operation::sign(&SigningKey::from_bytes(&[by; 32]), log, head, time, body)
    }

    #[test]
    fn two_operations_with_one_number_prove_a_fork_in_either_order() {
        let (one, other) = (sign(1, LOG, None, 1), sign(1, LOG, None, 2));
        let fork = Fork::of(one.clone(), other.clone()).unwrap();
        assert_eq!(Fork::of(other, one), Some(fork.clone()));
        assert_eq!(fork.contradiction(), Contradiction::SameNumber);
        assert_eq!(Fork::read(fork.encode()), Ok(fork));
    }

    #[test]
    fn an_operation_that_follows_another_one_proves_it_too() {
        let (one, other) = (sign(1, LOG, None, 1), sign(1, LOG, None, 2));
        let next = sign(1, LOG, Some(&other), 3);
        let fork = Fork::of(next.clone(), one).unwrap();
        assert_eq!((fork.contradiction(), fork.second()), (Contradiction::BrokenChain, &next));
        assert_eq!(Fork::read(fork.encode()), Ok(fork));
        assert_eq!(Fork::of(other, next), None, "it follows that one");
    }

    #[test]
    fn nothing_is_proven_by_operations_that_can_both_be() {
        let first = sign(1, LOG, None, 1);
        let far = sign(1, LOG, Some(&sign(1, LOG, Some(&first), 2)), 3);
        let others = [first.clone(), far, sign(2, LOG, None, 2), sign(1, LogId::from_bytes([6; 32]), None, 2)];
        for other in others {
            assert_eq!(Fork::of(first.clone(), other), None);
        }
    }

    #[test]
    fn whatever_bit_is_turned_it_proves_nothing_any_more() {
        let raw = Fork::of(sign(1, LOG, None, 1), sign(1, LOG, None, 2)).unwrap().encode();
        for at in 0..raw.len() {
            let mut raw = raw.to_vec();
            raw[at] ^= 1;
            assert!(Fork::read(raw.into()).is_err(), "bit at {at}");
        }
        assert!((0..raw.len()).all(|len| Fork::read(raw.slice(..len)).is_err()));
    }
}
