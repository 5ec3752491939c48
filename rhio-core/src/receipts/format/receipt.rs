//! A subscriber's signed statement of what it has durably stored of one log.
//!
//! The signature covers the Merkle root of the set of numbers, and the set's blocks follow the statement.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::SigningKey;
use thiserror::Error;

use crate::codec::{DecodeError, Decoder, bounded, put_bytes16, put_string16};
use crate::id::{LogId, PublicKey, SourceSeq};
use crate::log::descriptor::Kind;
use crate::log::operation::Head;
use crate::receipts::format::merkle::{self, MAX_PATH_LEN, Path};
use crate::receipts::format::numbers::{Block, MAX_BLOCK_LEN, NumberSet};
use crate::statement::{self, Signed, Statement, StatementError};
use crate::subject::{Filter, MAX_SUBJECT_LEN};

/// Longest receipt: half of the default `max_payload` of NATS.
pub const MAX_RECEIPT_LEN: usize = 512 * 1024;

const MAX_STATEMENT_LEN: usize = statement::max_len::<Commitment>();
/// Longest encoded [`Excerpt`].
pub(crate) const MAX_EXCERPT_LEN: usize = 2 + MAX_STATEMENT_LEN + MAX_BLOCK_LEN + MAX_PATH_LEN;

#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum ReceiptError {
    #[error("receipt {0}")]
    Decode(#[from] DecodeError),
    #[error("receipt {0}")]
    Statement(#[from] StatementError),
    #[error("receipt lists numbers that its signer did not sign")]
    Root,
}

/// What the numbers of a receipt stand for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceiptScope {
    /// Source sequences. Only messages that the log lists and that match the filter are covered.
    Messages(Filter),
    /// Catalog entry numbers. Only `Put` entries are covered.
    Objects,
}

/// Everything that a receipt states besides its numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiptClaim {
    pub author: PublicKey,
    pub log: LogId,
    /// Distinguishes the signer's subscriptions to one log.
    pub subscription: u64,
    /// A higher version replaces a lower one with the same [key](Receipt::key).
    pub version: u64,
    /// When it was signed, in milliseconds since the Unix epoch, by the signer's clock.
    pub time: u64,
    /// The last operation that the receipt is about. Without one it covers nothing.
    pub head: Option<Head>,
    pub scope: ReceiptScope,
}

/// The signed part of a receipt.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Commitment {
    claim: ReceiptClaim,
    root: merkle::Hash,
}

impl Statement for Commitment {
    const CONTEXT: &'static str = "rhio receipt 1";
    const MAX_LEN: usize = 2 * 32 + 3 * 8 + (1 + 8 + 32) + (1 + 2 + MAX_SUBJECT_LEN) + 32;

    fn put(&self, out: &mut BytesMut) {
        let claim = &self.claim;
        out.put_slice(claim.author.as_bytes());
        out.put_slice(claim.log.as_bytes());
        out.put_u64(claim.subscription);
        out.put_u64(claim.version);
        out.put_u64(claim.time);
        out.put_u8(claim.head.is_some().into());
        if let Some(head) = claim.head {
            head.put(out);
        }
        match &claim.scope {
            ReceiptScope::Messages(filter) => {
                out.put_u8(Kind::Messages.byte());
                put_string16(out, filter.as_str());
            }
            ReceiptScope::Objects => out.put_u8(Kind::Bucket.byte()),
        }
        out.put_slice(&self.root);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let author = reader.public_key("author")?;
        let log = LogId::from_bytes(reader.array32("log")?);
        let subscription = reader.u64("subscription")?;
        let version = reader.u64("version")?;
        let time = reader.u64("time")?;
        let head = if reader.flag("head flag")? { Some(Head::read(reader, "head number", "head hash")?) } else { None };
        let scope = match Kind::read(reader, "kind")? {
            Kind::Messages => ReceiptScope::Messages(reader.filter()?),
            Kind::Bucket => ReceiptScope::Objects,
        };
        let root = reader.array32("root")?;
        if head.is_none() && root != merkle::Hash::default() {
            return Err(DecodeError::Invalid("root"));
        }
        Ok(Self { claim: ReceiptClaim { author, log, subscription, version, time, head, scope }, root })
    }
}

fn read_statement(reader: &mut Decoder) -> Result<Signed<Commitment>, ReceiptError> {
    Ok(Signed::read(reader.bytes16(MAX_STATEMENT_LEN, "statement")?)?)
}

/// A receipt with a valid signature. Clones share their memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    statement: Signed<Commitment>,
    numbers: Arc<NumberSet>,
    raw: Bytes,
}

impl Receipt {
    /// Signs for `numbers`, less the highest ones if they do not fit [`MAX_RECEIPT_LEN`].
    pub fn sign(key: &SigningKey, claim: ReceiptClaim, numbers: NumberSet) -> Self {
        Self::sign_within(key, claim, numbers, MAX_RECEIPT_LEN)
    }

    /// Signs for `numbers`, less the highest ones if they do not fit `max_len` bytes. The statement itself is never cut:
    /// it takes about 260 bytes and the filter.
    pub fn sign_within(key: &SigningKey, claim: ReceiptClaim, mut numbers: NumberSet, max_len: usize) -> Self {
        let filter_len = match &claim.scope {
            ReceiptScope::Messages(filter) => filter.as_str().len(),
            ReceiptScope::Objects => 0,
        };
        let overhead = 2 + MAX_STATEMENT_LEN - MAX_SUBJECT_LEN + filter_len;
        numbers.truncate(claim.head.map_or(0, |_| max_len.min(MAX_RECEIPT_LEN).saturating_sub(overhead)));
        let statement = Signed::sign(key, Commitment { claim, root: merkle::root(numbers.leaves()) });
        let mut raw = BytesMut::new();
        put_bytes16(&mut raw, statement.raw());
        numbers.put(&mut raw);
        Self { statement, numbers: Arc::new(numbers), raw: raw.freeze() }
    }

    /// Reads a receipt and verifies it.
    pub fn decode(raw: Bytes) -> Result<Self, ReceiptError> {
        bounded(raw.len() as u64, MAX_RECEIPT_LEN, "length")?;
        let mut reader = Decoder::new(raw.clone());
        let statement = read_statement(&mut reader)?;
        let numbers = NumberSet::read(&mut reader)?;
        if merkle::root(numbers.leaves()) != statement.statement().root {
            return Err(ReceiptError::Root);
        }
        Ok(Self { statement, numbers: Arc::new(numbers), raw })
    }

    /// The bytes to store and send.
    pub fn encode(&self) -> Bytes {
        self.raw.clone()
    }

    pub fn signer(&self) -> PublicKey {
        self.statement.by()
    }

    pub fn claim(&self) -> &ReceiptClaim {
        &self.statement.statement().claim
    }

    /// The source sequences or catalog entry numbers that it was signed for.
    pub fn numbers(&self) -> &NumberSet {
        &self.numbers
    }

    /// Signer, log and subscription. Of the receipts with one key, only the highest version counts.
    pub fn key(&self) -> (PublicKey, LogId, u64) {
        (self.signer(), self.claim().log, self.claim().subscription)
    }

    /// Whether it is a later version of `other`.
    pub fn replaces(&self, other: &Self) -> bool {
        self.key() == other.key() && self.claim().version > other.claim().version
    }

    /// Whether it covers a `Put` entry that the log lists up to the receipt's head.
    pub fn covers_entry(&self, entry: u64) -> bool {
        self.claim().scope == ReceiptScope::Objects && self.numbers.contains(entry)
    }

    /// Whether it covers a message that the log lists up to the receipt's head.
    pub fn covers_message(&self, sequence: SourceSeq, subject: &[u8]) -> bool {
        matches!(&self.claim().scope, ReceiptScope::Messages(filter) if filter.matches(subject))
            && self.numbers.contains(sequence.0)
    }

    /// The part that shows one number, if the receipt has it.
    pub(crate) fn excerpt(&self, number: u64) -> Option<Excerpt> {
        let (index, block) = self.numbers.block_with(number)?;
        let path = Path::new(self.numbers.leaves(), index);
        Some(Excerpt { statement: self.statement.clone(), block: block.clone(), path })
    }
}

/// A receipt's verified statement with one of its blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Excerpt {
    statement: Signed<Commitment>,
    block: Block,
    path: Path,
}

impl Excerpt {
    pub(crate) fn signer(&self) -> PublicKey {
        self.statement.by()
    }

    pub(crate) fn claim(&self) -> &ReceiptClaim {
        &self.statement.statement().claim
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.block.contains(number)
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_bytes16(out, self.statement.raw());
        out.put_slice(&self.block.encode());
        self.path.put(out);
    }

    pub(crate) fn read(reader: &mut Decoder) -> Result<Self, ReceiptError> {
        let statement = read_statement(reader)?;
        let block = Block::read(reader)?;
        let path = Path::read(reader)?;
        if path.root(block.hash()) != statement.statement().root {
            return Err(ReceiptError::Root);
        }
        Ok(Self { statement, block, path })
    }
}
