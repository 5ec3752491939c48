//! One file that shows that an author published an item, and which nodes signed for it.

use std::cmp::Reverse;
use std::iter;

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::SigningKey;
use thiserror::Error;

use crate::codec::{DecodeError, Decoder, bounded, put_bytes16};
use crate::id::{OpHash, PublicKey};
use crate::log::catalog::{CatalogEntry, Put};
use crate::log::descriptor::{LogDescriptor, MAX_DESCRIPTOR_LEN};
use crate::log::manifest::ManifestEntry;
use crate::log::operation::{MAX_HEADER_LEN, MAX_OPERATION_LEN, Operation, OperationError};
use crate::log::record::SubjectProof;
use crate::receipts::format::receipt::{Excerpt, MAX_EXCERPT_LEN, Receipt, ReceiptClaim, ReceiptError, ReceiptScope};
use crate::statement::{self, Signed, Statement, StatementError};
use crate::subject::{MAX_SUBJECT_LEN, check_subject};

const MAGIC: &[u8; 8] = b"RHIOPRF\n";
const MAX_SIGNERS: usize = 255;

/// Most operation headers that link the item's operation to the heads of receipts.
pub const MAX_CHAIN_LEN: usize = 64;
pub const MAX_PROOF_LEN: usize = MAGIC.len() + statement::max_len::<Envelope>();

#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum ProofError {
    #[error("not a rhio proof file")]
    Magic,
    #[error("proof {0}")]
    Envelope(#[from] StatementError),
    #[error("proof {0}")]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Operation(#[from] OperationError),
    #[error("the operation lists no message or object at the given index")]
    Item,
    #[error("the subject does not match the item")]
    Subject,
    #[error("the chain of operation headers is broken")]
    Chain,
    #[error(transparent)]
    Receipt(#[from] ReceiptError),
    #[error("the receipt of {0} does not cover the item")]
    NotCovered(PublicKey),
    #[error("the receipt of {0} is for a different history of the log")]
    Fork(PublicKey),
}

/// Picks an item of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ItemSelector {
    /// The item's index in the operation.
    pub index: usize,
    /// A message's subject with the hash of its other fields, if the message is still available.
    pub subject: Option<(Bytes, SubjectProof)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// An object of the descriptor's bucket.
    Object {
        /// Its entry number in the catalog.
        entry: u64,
        put: Put,
    },
    /// A message of the descriptor's stream.
    Message {
        /// Its position and digest.
        record: ManifestEntry,
        /// Its subject, if the proof discloses it.
        subject: Option<Bytes>,
    },
}

/// How a receipt is tied to the item's operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReceiptBinding {
    /// Hashes link the receipt's head to the operation, so the signer saw exactly this item.
    Chain,
    /// Only the log and the item's number match. An author that signs two histories could have shown the signer another item.
    Position,
}

/// A node that signed for the item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signer {
    pub key: PublicKey,
    pub claim: ReceiptClaim,
    pub binding: ReceiptBinding,
}

/// The exporter's statement. The contents are opaque here, so that they are parsed only after the signature check.
struct Envelope {
    time: u64,
    contents: Bytes,
}

impl Statement for Envelope {
    const CONTEXT: &'static str = "rhio proof 1";
    const MAX_LEN: usize = 8 + 4 + MAX_CONTENTS_LEN;

    fn put(&self, out: &mut BytesMut) {
        out.put_u64(self.time);
        out.put_u32(self.contents.len() as u32);
        out.put_slice(&self.contents);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let time = reader.u64("export time")?;
        let len = bounded(reader.u32("contents")?, MAX_CONTENTS_LEN, "contents")?;
        Ok(Self { time, contents: reader.take(len, "contents")? })
    }
}

const MAX_CONTENTS_LEN: usize = MAX_DESCRIPTOR_LEN
    + (2 + MAX_OPERATION_LEN)
    + (2 + 2 + MAX_SUBJECT_LEN + 32)
    + (1 + MAX_CHAIN_LEN * (2 + MAX_HEADER_LEN))
    + (1 + MAX_SIGNERS * MAX_EXCERPT_LEN);
const _: () = assert!(MAX_OPERATION_LEN <= u16::MAX as usize);

/// The author's side of a proof, checked for consistency.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Published {
    descriptor: LogDescriptor,
    operation: Operation,
    item: Item,
    /// The hashes of the operation and of those after it.
    hashes: Vec<OpHash>,
}

impl Published {
    fn new(
        descriptor: LogDescriptor,
        operation: Operation,
        selector: &ItemSelector,
        headers: &[Bytes],
    ) -> Result<Self, ProofError> {
        if operation.author() != descriptor.author {
            return Err(OperationError::Author { expected: descriptor.author, got: operation.author() }.into());
        }
        if operation.log() != descriptor.id() {
            return Err(OperationError::Log.into());
        }
        if operation.kind() != descriptor.kind() {
            return Err(OperationError::Kind.into());
        }
        let item = select(&operation, selector)?;
        let mut hashes = vec![operation.hash()];
        let mut previous = operation.hash();
        for header in headers {
            // A canonical header ends with its backlink and its log, in CBOR. Its signature adds nothing: the receipt's
            // head commits to these bytes.
            let end =
                [b"\x58\x20", &previous.as_bytes()[..], b"\xa1\x64rhio\x58\x20", operation.log().as_bytes()].concat();
            if !header.ends_with(&end) {
                return Err(ProofError::Chain);
            }
            previous = OpHash::from_bytes(*blake3::hash(header).as_bytes());
            hashes.push(previous);
        }
        Ok(Self { descriptor, operation, item, hashes })
    }

    /// The item's number in receipts.
    fn number(&self) -> u64 {
        match &self.item {
            Item::Object { entry, .. } => *entry,
            Item::Message { record, .. } => record.position.seq.0,
        }
    }

    /// How many operations the receipt's head is after the item's.
    fn distance(&self, claim: &ReceiptClaim) -> Option<u64> {
        claim.head?.seq.0.checked_sub(self.operation.seq().0)
    }

    /// Checks that a receipt covers the item.
    fn bind(&self, excerpt: &Excerpt) -> Result<ReceiptBinding, ProofError> {
        let claim = excerpt.claim();
        let in_scope = match (&claim.scope, &self.item) {
            (ReceiptScope::Objects, Item::Object { .. }) => true,
            (ReceiptScope::Messages(filter), Item::Message { subject: Some(subject), .. }) => filter.matches(subject),
            (ReceiptScope::Messages(filter), Item::Message { subject: None, .. }) => {
                self.descriptor.filter().is_some_and(|published| filter.covers(published))
            }
            _ => false,
        };
        let same_log = (claim.author, claim.log) == (self.descriptor.author, self.operation.log());
        let distance = self.distance(claim).filter(|_| same_log && in_scope && excerpt.contains(self.number()));
        let distance = distance.ok_or(ProofError::NotCovered(excerpt.signer()))?;
        match usize::try_from(distance).ok().and_then(|distance| self.hashes.get(distance)) {
            None => Ok(ReceiptBinding::Position),
            Some(hash) if claim.head.is_some_and(|head| head.hash == *hash) => Ok(ReceiptBinding::Chain),
            Some(_) => Err(ProofError::Fork(excerpt.signer())),
        }
    }
}

fn select(operation: &Operation, selector: &ItemSelector) -> Result<Item, ProofError> {
    if let Some(record) = operation.records().get(selector.index) {
        let matches = |(subject, rest): &(Bytes, SubjectProof)| {
            check_subject(subject).is_ok() && rest.digest(subject) == record.digest
        };
        if !selector.subject.as_ref().is_none_or(matches) {
            return Err(ProofError::Subject);
        }
        return Ok(Item::Message { record: *record, subject: selector.subject.clone().map(|(subject, _)| subject) });
    }
    let entry = operation.before().items.checked_add(selector.index as u64);
    match (operation.entries().get(selector.index), entry) {
        (Some(CatalogEntry::Put(_)), _) if selector.subject.is_some() => Err(ProofError::Subject),
        (Some(CatalogEntry::Put(put)), Some(entry)) => Ok(Item::Object { entry, put: put.clone() }),
        _ => Err(ProofError::Item),
    }
}

fn header_of(operation: &Operation) -> Result<Bytes, DecodeError> {
    let mut reader = Decoder::new(operation.raw().clone());
    reader.u8("version")?;
    reader.bytes16(MAX_HEADER_LEN, "header")
}

fn put_selector(out: &mut BytesMut, selector: &ItemSelector) {
    out.put_u16(selector.index as u16);
    match &selector.subject {
        Some((subject, rest)) => {
            put_bytes16(out, subject);
            out.put_slice(rest.as_bytes());
        }
        None => out.put_u16(0),
    }
}

fn read_selector(reader: &mut Decoder) -> Result<ItemSelector, DecodeError> {
    let index = usize::from(reader.u16("item index")?);
    let subject = reader.bytes16(MAX_SUBJECT_LEN, "subject")?;
    if subject.is_empty() {
        return Ok(ItemSelector { index, subject: None });
    }
    Ok(ItemSelector { index, subject: Some((subject, SubjectProof::from_bytes(reader.array32("content hash")?))) })
}

/// A proof that has passed every check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    exporter: PublicKey,
    exported_at: u64,
    published: Published,
    signers: Vec<Signer>,
    raw: Bytes,
}

impl Proof {
    /// Builds a proof for one item of `operation`. `time` is in milliseconds since the Unix epoch.
    ///
    /// `following` are the operations right after it; up to [`MAX_CHAIN_LEN`] are used. Receipts that do not cover the item
    /// are left out, and each signer appears once.
    ///
    /// # Errors
    /// When the descriptor, the operations and the selector do not belong together.
    pub fn export(
        key: &SigningKey,
        time: u64,
        descriptor: &LogDescriptor,
        operation: &Operation,
        selector: &ItemSelector,
        following: &[Operation],
        receipts: &[Receipt],
    ) -> Result<Self, ProofError> {
        let mut headers = following.iter().take(MAX_CHAIN_LEN).map(header_of).collect::<Result<Vec<_>, _>>()?;
        let published = Published::new(descriptor.clone(), operation.clone(), selector, &headers)?;
        let excerpts = receipts.iter().filter_map(|receipt| receipt.excerpt(published.number()));
        let mut bound: Vec<_> =
            excerpts.filter_map(|excerpt| Some((published.bind(&excerpt).ok()?, excerpt))).collect();
        bound.sort_by_key(|(binding, excerpt)| (excerpt.signer(), *binding, Reverse(excerpt.claim().version)));
        bound.dedup_by_key(|(_, excerpt)| excerpt.signer());
        bound.truncate(MAX_SIGNERS);
        let chained = bound.iter().filter(|(binding, _)| *binding == ReceiptBinding::Chain);
        let needed = chained.filter_map(|(_, excerpt)| published.distance(excerpt.claim())).max();
        headers.truncate(needed.unwrap_or(0) as usize);

        let mut out = BytesMut::from(descriptor.encode());
        put_bytes16(&mut out, operation.raw());
        put_selector(&mut out, selector);
        out.put_u8(headers.len() as u8);
        headers.iter().for_each(|header| put_bytes16(&mut out, header));
        out.put_u8(bound.len() as u8);
        bound.iter().for_each(|(_, excerpt)| excerpt.put(&mut out));
        let envelope = Signed::sign(key, Envelope { time, contents: out.freeze() });
        Self::verify([&MAGIC[..], envelope.raw()].concat().into())
    }

    /// Reads a proof and checks all of it. Whether its author and signers are trustworthy is for the caller to decide.
    pub fn verify(raw: Bytes) -> Result<Self, ProofError> {
        if !raw.starts_with(MAGIC) {
            return Err(ProofError::Magic);
        }
        let envelope = Signed::<Envelope>::read(raw.slice(MAGIC.len()..))?;
        let reader = &mut Decoder::new(envelope.statement().contents.clone());
        let descriptor = LogDescriptor::read(reader)?;
        let operation = Operation::verify(reader.bytes16(MAX_OPERATION_LEN, "operation")?)?;
        let selector = read_selector(reader)?;
        let count = bounded(reader.u8("header count")?, MAX_CHAIN_LEN, "header count")?;
        let headers = iter::repeat_with(|| reader.bytes16(MAX_HEADER_LEN, "header")).take(count);
        let published = Published::new(descriptor, operation, &selector, &headers.collect::<Result<Vec<_>, _>>()?)?;

        let mut signers: Vec<Signer> = Vec::new();
        for _ in 0..reader.u8("receipt count")? {
            let excerpt = Excerpt::read(reader)?;
            if signers.last().is_some_and(|last| last.key >= excerpt.signer()) {
                return Err(DecodeError::Invalid("receipt order").into());
            }
            let binding = published.bind(&excerpt)?;
            signers.push(Signer { key: excerpt.signer(), claim: excerpt.claim().clone(), binding });
        }
        reader.finish()?;
        // Headers that lead to no receipt's head would be checked by nothing.
        let is_chain_end = |signer: &Signer| published.distance(&signer.claim) == Some(count as u64);
        if count > 0 && !signers.iter().any(is_chain_end) {
            return Err(ProofError::Chain);
        }
        Ok(Self { exporter: envelope.by(), exported_at: envelope.statement().time, published, signers, raw })
    }

    /// The file's bytes.
    pub fn encode(&self) -> Bytes {
        self.raw.clone()
    }

    /// The node that assembled the proof.
    pub fn exporter(&self) -> PublicKey {
        self.exporter
    }

    /// When it did, in milliseconds since the Unix epoch, by its own clock.
    pub fn exported_at(&self) -> u64 {
        self.exported_at
    }

    /// The author, and its stream or bucket.
    pub fn descriptor(&self) -> &LogDescriptor {
        &self.published.descriptor
    }

    /// The author's signed operation that lists the item.
    pub fn operation(&self) -> &Operation {
        &self.published.operation
    }

    pub fn item(&self) -> &Item {
        &self.published.item
    }

    /// The nodes that signed for the item, sorted by key.
    pub fn signers(&self) -> &[Signer] {
        &self.signers
    }
}
