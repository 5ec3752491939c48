//! Forwarding grants: an author's permission for replicas to serve a publication in its absence.
//!
//! A replica forwards only to the subscribers that a grant admits, and only until the grant expires. A subscriber
//! believes a replica that a log is closed or pruned, or that records are gone, only if a grant confirms it, because it
//! then stops waiting for that data permanently. A grant is a [`Statement`]: the newest for a publication wins,
//! regardless of its sender.
//!
//! | field | bytes |
//! | --- | --- |
//! | kind | u8, see [`Kind`] |
//! | kind 1: stream, filter | string16, string16 |
//! | kind 2: bucket | string16 |
//! | version, until | u64, u64 |
//! | access rule | u8: 0 anyone, 1 listed keys |
//! | listed keys: salt, count, key hashes in ascending order | 16, u16, 16 each |
//! | log count | u8 |
//! | per log: epoch; of messages: when the stream was created | u64, u64 |
//! | per log: closed | u8: 0 no, 1 yes, 2 yes and empty |
//! | per log that is closed and not empty: number and hash of its last operation | u64, 32 |
//! | per log: first operation that the author has; of messages: first and last sequence number that its stream has kept | u64, u64, u64 |

#![expect(clippy::indexing_slicing, reason = "`windows(2)` yields two elements")]

use std::collections::BTreeSet;
use std::fmt;

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder, bounded, put_string16};
use crate::id::{LogId, OpSeq, PublicKey, SourceSeq};
use crate::log::descriptor::{About, Kind, LogDescriptor, MAX_STREAM_NAME_LEN, Source, read_bucket};
use crate::log::operation::Head;
use crate::log::watch::{Interest, LogState};
use crate::peers::access::AllowedPeers;
use crate::statement::{Signed, Statement};
use crate::subject::{Filter, MAX_SUBJECT_LEN};

/// Maximum subscribers that a grant lists, which exceeds any expected deployment. Replicas do not serve those beyond
/// the limit, in hash order.
pub const MAX_GRANTEES: usize = 4096;
/// Maximum logs in a grant, counting the open log and closed ones.
pub const MAX_LOGS: usize = 64;

const KEY_HASH_LEN: usize = 16;
const MAX_OFFER_LEN: usize = 1 + 2 + MAX_STREAM_NAME_LEN + 2 + MAX_SUBJECT_LEN;
const MAX_TERMS_LEN: usize = 8 + 8 + 1 + 40 + 8 + 8 + 8;

/// A grant with its author's signature.
pub type SignedGrant = Signed<Grant>;

/// The data that a publication offers, across all its logs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Offer {
    /// Messages of a stream, under a filter.
    Messages {
        /// The author's stream.
        stream: String,
        /// The publication's filter.
        filter: Filter,
    },
    /// The objects of a bucket.
    Bucket(String),
}

/// A salted hash of a public key. Only a node that already knows the key can recognize it.
pub type SaltedKeyHash = [u8; KEY_HASH_LEN];

/// The nodes that a grant admits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Every node of the network.
    Anyone,
    /// The nodes whose salted key hash is listed.
    Marked {
        /// The salt.
        salt: [u8; 16],
        /// The key hashes, in ascending order.
        marks: Vec<SaltedKeyHash>,
    },
}

/// The range of a log that its author retains. Records outside of it are gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainedRange {
    /// The first operation.
    pub first: OpSeq,
    /// The first sequence number in the source stream.
    pub from: SourceSeq,
    /// The log's last sequence number that the source stream retains. A power cut can truncate the stream.
    pub to: SourceSeq,
}

impl Default for RetainedRange {
    /// Everything is retained.
    fn default() -> Self {
        Self { first: OpSeq(0), from: SourceSeq(0), to: SourceSeq(u64::MAX) }
    }
}

impl RetainedRange {
    /// Nothing is retained: the author is gone permanently.
    pub const ALL: Self = Self { first: OpSeq(u64::MAX), from: SourceSeq(u64::MAX), to: SourceSeq(u64::MAX) };

    /// Whether `seq` is outside the retained range.
    pub fn lacks(&self, seq: SourceSeq) -> bool {
        seq < self.from || seq > self.to
    }
}

/// A grant's entry for one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogTerms {
    /// The log's epoch.
    pub epoch: u64,
    /// The creation time of the source stream; 0 for a bucket.
    pub created: u64,
    /// `None` while the log is open. Once it is closed, its last operation, or `Some(None)` if it is empty.
    pub closed: Option<Option<Head>>,
    /// The range that the author retains.
    pub trimmed: RetainedRange,
}

/// An author's forwarding terms for one publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The published data.
    pub offer: Offer,
    /// Increases with each grant: milliseconds since the Unix epoch, by the author's clock.
    pub version: u64,
    /// When forwarding ends, in milliseconds since the Unix epoch; 0 forbids forwarding.
    pub until: u64,
    /// The nodes that may read the publication.
    pub admission: Admission,
    /// Its logs, at most [`MAX_LOGS`].
    pub logs: Vec<LogTerms>,
}

impl Offer {
    /// The offer that a log belongs to.
    pub fn of(descriptor: &LogDescriptor) -> Self {
        match &descriptor.about {
            About::Messages(source) => Self::Messages { stream: source.stream.clone(), filter: source.filter.clone() },
            About::Bucket(bucket) => Self::Bucket(bucket.clone()),
        }
    }

    /// The key under which the offer's grant is stored: 16 hex digits.
    pub fn name(&self) -> String {
        let mut bytes = BytesMut::new();
        self.put(&mut bytes);
        hex::encode(&blake3::derive_key("rhio offer 1", &bytes)[..8])
    }

    /// Whether the offer overlaps `interest`.
    pub fn meets(&self, interest: &Interest) -> bool {
        match (self, interest) {
            (Self::Messages { filter, .. }, Interest::Messages(wanted)) => filter.overlaps(wanted),
            (Self::Bucket(bucket), Interest::Bucket(wanted)) => bucket == wanted,
            _ => false,
        }
    }

    /// Whether this offer is a strict superset of `other`.
    fn is_wider(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Messages { stream, filter }, Self::Messages { stream: same, filter: narrow }) => {
                stream == same && filter != narrow && filter.covers(narrow)
            }
            _ => false,
        }
    }

    fn kind(&self) -> Kind {
        match self {
            Self::Messages { .. } => Kind::Messages,
            Self::Bucket(_) => Kind::Bucket,
        }
    }

    fn put(&self, out: &mut BytesMut) {
        out.put_u8(self.kind().byte());
        match self {
            Self::Messages { stream, filter } => {
                put_string16(out, stream);
                put_string16(out, filter.as_str());
            }
            Self::Bucket(bucket) => put_string16(out, bucket),
        }
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(match Kind::read(reader, "publication kind")? {
            Kind::Messages => {
                let stream = reader.string16(MAX_STREAM_NAME_LEN, "stream name")?;
                Self::Messages { stream, filter: reader.filter()? }
            }
            Kind::Bucket => Self::Bucket(read_bucket(reader)?),
        })
    }
}

impl fmt::Display for Offer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Messages { stream, filter } => write!(f, "'{filter}' of stream '{stream}'"),
            Self::Bucket(bucket) => write!(f, "bucket '{bucket}'"),
        }
    }
}

impl Admission {
    /// Converts an access rule to its hashed form. Use a fresh `salt` each time.
    pub fn of(readers: &AllowedPeers, salt: [u8; 16]) -> Self {
        match readers {
            AllowedPeers::Anyone => Self::Anyone,
            AllowedPeers::Listed(keys) => {
                let mut marks: Vec<_> = keys.iter().map(|key| hash_key(&salt, key)).collect();
                marks.sort_unstable();
                marks.dedup();
                marks.truncate(MAX_GRANTEES);
                Self::Marked { salt, marks }
            }
        }
    }

    /// Whether `subscriber` may read.
    pub fn admits(&self, subscriber: &PublicKey) -> bool {
        match self {
            Self::Anyone => true,
            Self::Marked { salt, marks } => marks.binary_search(&hash_key(salt, subscriber)).is_ok(),
        }
    }

    /// Whether `readers` still allows every node that this admits.
    pub fn is_kept_by(&self, readers: &AllowedPeers) -> bool {
        match (self, readers) {
            (_, AllowedPeers::Anyone) => true,
            (Self::Anyone, AllowedPeers::Listed(_)) => false,
            (Self::Marked { salt, marks }, AllowedPeers::Listed(keys)) => {
                let kept: BTreeSet<SaltedKeyHash> = keys.iter().map(|key| hash_key(salt, key)).collect();
                marks.iter().all(|key_hash| kept.contains(key_hash))
            }
        }
    }

    /// Whether this is the hashed form of exactly `readers`.
    pub fn is_of(&self, readers: &AllowedPeers) -> bool {
        let salt = match self {
            Self::Anyone => [0; 16],
            Self::Marked { salt, .. } => *salt,
        };
        *self == Self::of(readers, salt)
    }

    /// Maximum encoded length with `marks` key hashes.
    pub(crate) const fn max_len(marks: usize) -> usize {
        1 + 16 + 2 + marks * KEY_HASH_LEN
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Anyone => out.put_u8(0),
            Self::Marked { salt, marks } => {
                out.put_u8(1);
                out.put_slice(salt);
                let marks = marks.iter().take(MAX_GRANTEES);
                out.put_u16(marks.len() as u16);
                marks.for_each(|key_hash| out.put_slice(key_hash));
            }
        }
    }

    pub(crate) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        if !reader.flag("access rule")? {
            return Ok(Self::Anyone);
        }
        let salt = read_hash(reader, "salt")?;
        let count = bounded(reader.u16("reader count")?, MAX_GRANTEES, "reader count")?;
        let marks: Vec<SaltedKeyHash> = (0..count).map(|_| read_hash(reader, "reader")).collect::<Result<_, _>>()?;
        if marks.windows(2).any(|pair| pair[0] >= pair[1]) {
            return Err(DecodeError::Invalid("order of readers"));
        }
        Ok(Self::Marked { salt, marks })
    }
}

fn hash_key(salt: &[u8; 16], subscriber: &PublicKey) -> SaltedKeyHash {
    let mut hasher = blake3::Hasher::new_derive_key("rhio charter reader 1");
    hasher.update(salt).update(subscriber.as_bytes());
    hasher.finalize().as_bytes().first_chunk().copied().unwrap_or_default()
}

fn read_hash(reader: &mut Decoder, what: &'static str) -> Result<SaltedKeyHash, DecodeError> {
    let bytes = reader.take(KEY_HASH_LEN, what)?;
    bytes.as_ref().try_into().map_err(|_| DecodeError::Invalid(what))
}

impl LogTerms {
    fn put(&self, kind: Kind, out: &mut BytesMut) {
        out.put_u64(self.epoch);
        if kind == Kind::Messages {
            out.put_u64(self.created);
        }
        match self.closed {
            None => out.put_u8(0),
            Some(Some(head)) => {
                out.put_u8(1);
                head.put(out);
            }
            Some(None) => out.put_u8(2),
        }
        out.put_u64(self.trimmed.first.0);
        if kind == Kind::Messages {
            out.put_u64(self.trimmed.from.0);
            out.put_u64(self.trimmed.to.0);
        }
    }

    fn read(kind: Kind, reader: &mut Decoder) -> Result<Self, DecodeError> {
        let epoch = reader.u64("epoch")?;
        let created = if kind == Kind::Messages { reader.u64("created")? } else { 0 };
        let closed = match reader.u8("closed")? {
            0 => None,
            1 => Some(Some(Head::read(reader, "last operation", "last operation")?)),
            2 => Some(None),
            _ => return Err(DecodeError::Invalid("closed")),
        };
        let first = OpSeq(reader.u64("first operation")?);
        let mut trimmed = RetainedRange { first, ..RetainedRange::default() };
        if kind == Kind::Messages {
            trimmed.from = SourceSeq(reader.u64("first record")?);
            trimmed.to = SourceSeq(reader.u64("last record")?);
        }
        Ok(Self { epoch, created, closed, trimmed })
    }
}

impl Statement for Grant {
    const CONTEXT: &'static str = "rhio charter 1";
    const MAX_LEN: usize = MAX_OFFER_LEN + 16 + Admission::max_len(MAX_GRANTEES) + 1 + MAX_LOGS * MAX_TERMS_LEN;

    fn put(&self, out: &mut BytesMut) {
        self.offer.put(out);
        out.put_u64(self.version);
        out.put_u64(self.until);
        self.admission.put(out);
        let logs = self.logs.iter().take(MAX_LOGS);
        out.put_u8(logs.len() as u8);
        logs.for_each(|terms| terms.put(self.offer.kind(), out));
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let offer = Offer::read(reader)?;
        let version = reader.u64("version")?;
        let until = reader.u64("until")?;
        let admission = Admission::read(reader)?;
        let count = bounded(reader.u8("log count")?, MAX_LOGS, "log count")?;
        let logs = (0..count).map(|_| LogTerms::read(offer.kind(), reader)).collect::<Result<_, _>>()?;
        Ok(Self { offer, version, until, admission, logs })
    }
}

impl Grant {
    /// Whether replicas may serve `subscriber` at `now`, in milliseconds since the Unix epoch.
    pub fn admits(&self, subscriber: &PublicKey, now: u64) -> bool {
        now < self.until && self.admission.admits(subscriber)
    }

    /// The descriptor of the log that `terms` describes.
    pub fn descriptor(&self, author: PublicKey, terms: &LogTerms) -> LogDescriptor {
        match &self.offer {
            Offer::Messages { stream, filter } => {
                let source = Source { stream: stream.clone(), created: terms.created, filter: filter.clone() };
                LogDescriptor::messages(author, terms.epoch, source)
            }
            Offer::Bucket(bucket) => LogDescriptor::bucket(author, terms.epoch, bucket.clone()),
        }
    }

    /// The terms of one log.
    pub fn terms(&self, author: PublicKey, log: LogId) -> Option<&LogTerms> {
        self.logs.iter().find(|terms| self.descriptor(author, terms).id() == log)
    }
}

/// The grants that overlap `interest` and admit `subscriber` at `now`, except those that a wider one among them covers.
/// Replicas and subscribers both use this selection.
pub fn governing<'a>(
    grants: impl Iterator<Item = &'a SignedGrant>,
    interest: &Interest,
    subscriber: &PublicKey,
    now: u64,
) -> Vec<&'a SignedGrant> {
    let admitted: Vec<_> = grants
        .filter(|grant| grant.statement().offer.meets(interest) && grant.statement().admits(subscriber, now))
        .collect();
    let is_wider = |one: &SignedGrant, other: &SignedGrant| one.statement().offer.is_wider(&other.statement().offer);
    admitted.iter().filter(|grant| !admitted.iter().any(|other| is_wider(other, grant))).copied().collect()
}

/// The logs in `grants`, each with the progress that a replica `reported`. Only the grant determines whether and where
/// a log is closed.
pub fn listed(grants: &[&SignedGrant], reported: &[LogState]) -> Vec<LogState> {
    let logs = grants.iter().flat_map(|grant| grant.statement().logs.iter().map(move |terms| (grant, terms)));
    let state = |(grant, terms): (&&SignedGrant, &LogTerms)| {
        let descriptor = grant.statement().descriptor(grant.by(), terms);
        let stored = reported.iter().find(|state| state.descriptor == descriptor);
        LogState {
            closed: terms.closed.is_some(),
            head: terms.closed.unwrap_or(stored.and_then(|state| state.head)),
            through: stored.map_or_else(Default::default, |state| state.through),
            total: stored.map_or_else(Default::default, |state| state.total),
            pending: None,
            descriptor,
            consumed: false,
            settled: stored.and_then(|state| state.settled.clone()),
        }
    };
    logs.map(state).collect()
}

#[cfg(test)]
mod tests;
