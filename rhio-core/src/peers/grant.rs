//! Charters: what an author lets others say and do about a publication while it is not there itself.
//!
//! A holder forwards only to whom a charter admits, and only until the time that it names. What would end a wait for
//! ever (a log is closed, it begins later now, records are gone) counts from a holder only as far as a charter says it.
//! A charter is a [`Statement`]: the newest one about a publication wins, whoever brings it.
//!
//! | field | bytes |
//! | --- | --- |
//! | kind | u8, see [`Kind`] |
//! | kind 1: stream, filter | string16, string16 |
//! | kind 2: bucket | string16 |
//! | version, until | u64, u64 |
//! | who may read | u8: 0 anyone, 1 those that are marked |
//! | marked: salt, count, marks in ascending order | 16, u16, 16 each |
//! | log count | u8 |
//! | per log: epoch; of messages: when the stream was created | u64, u64 |
//! | per log: closed | u8: 0 no, 1 yes, 2 yes and empty |
//! | per log that is closed and not empty: number and hash of its last operation | u64, 32 |
//! | per log: first operation that the author has; of messages: first and last sequence number that its stream has kept | u64, u64, u64 |

#![expect(clippy::indexing_slicing, reason = "windows of two have two")]

use std::collections::BTreeSet;
use std::fmt;

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder, put_string16};
use crate::id::{LogId, OpHash, OpSeq, PublicKey, SourceSeq};
use crate::log::descriptor::{About, Kind, LogDescriptor, MAX_STREAM_NAME_LEN, Source, read_bucket};
use crate::log::operation::Head;
use crate::peers::access::Readers;
use crate::statement::{Signed, Statement};
use crate::subject::{Filter, MAX_SUBJECT_LEN};
use crate::wire::pull::Interest;
use crate::wire::state::LogState;

/// Most readers that a charter marks. More than that many nodes never read one publication; whoever comes behind them in
/// the order of their marks gets nothing from holders.
pub const MAX_READERS: usize = 4096;
/// Most logs that a charter tells of: the one that is written, and closed ones.
pub const MAX_LOGS: usize = 64;

const MARK_LEN: usize = 16;
const ABOUT_LEN: usize = 1 + 2 + MAX_STREAM_NAME_LEN + 2 + MAX_SUBJECT_LEN;
const LOG_LEN: usize = 8 + 8 + 1 + 40 + 8 + 8 + 8;

/// A charter with its author's signature.
pub type SignedGrant = Signed<Grant>;

/// What a publication offers, whatever log tells of it.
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

/// A reader's key, so that only who knows the key can tell that it is meant.
pub type Mark = [u8; MARK_LEN];

/// Whom a charter admits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Every node of the network.
    Anyone,
    /// Those whose keys give one of these marks with this salt. In ascending order.
    Marked {
        /// The salt.
        salt: [u8; 16],
        /// The marks.
        marks: Vec<Mark>,
    },
}

/// What an author still has of a log. Every record outside of that is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trimmed {
    /// The first operation.
    pub first: OpSeq,
    /// The first sequence number that its stream holds.
    pub from: SourceSeq,
    /// The last one of the log's that its stream has kept: after a power cut it may have forgotten the end.
    pub to: SourceSeq,
}

impl Default for Trimmed {
    /// All of it.
    fn default() -> Self {
        Self { first: OpSeq(0), from: SourceSeq(0), to: SourceSeq(u64::MAX) }
    }
}

impl Trimmed {
    /// Nothing at all: the author is gone for good.
    pub const ALL: Self = Self { first: OpSeq(u64::MAX), from: SourceSeq(u64::MAX), to: SourceSeq(u64::MAX) };

    /// Whether the author has a record with this number no longer.
    pub fn lacks(&self, seq: SourceSeq) -> bool {
        seq < self.from || seq > self.to
    }
}

/// What an author says of one of its logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogTerms {
    /// The log's epoch.
    pub epoch: u64,
    /// When the author's stream was created that it is about; 0 for a bucket.
    pub created: u64,
    /// Where it ends, when nothing is added any more.
    pub closed: Option<Option<Head>>,
    /// What the author still has of it.
    pub trimmed: Trimmed,
}

/// What an author says about a publication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// What is offered.
    pub offer: Offer,
    /// Later ones have greater numbers: milliseconds since the Unix epoch, by the author's clock.
    pub version: u64,
    /// Until when others may forward it, in milliseconds since the Unix epoch; 0 for never.
    pub until: u64,
    /// Who may read it.
    pub admission: Admission,
    /// Its logs, at most [`MAX_LOGS`].
    pub logs: Vec<LogTerms>,
}

impl Offer {
    /// What a log is about.
    pub fn of(descriptor: &LogDescriptor) -> Self {
        match &descriptor.about {
            About::Messages(source) => Self::Messages { stream: source.stream.clone(), filter: source.filter.clone() },
            About::Bucket(bucket) => Self::Bucket(bucket.clone()),
        }
    }

    /// Its name where charters are kept: 16 hex digits.
    pub fn name(&self) -> String {
        let mut bytes = BytesMut::new();
        self.put(&mut bytes);
        hex::encode(&blake3::derive_key("rhio offer 1", &bytes)[..8])
    }

    /// Whether it has anything that somebody asks for.
    pub fn meets(&self, interest: &Interest) -> bool {
        match (self, interest) {
            (Self::Messages { filter, .. }, Interest::Messages(wanted)) => filter.overlaps(wanted),
            (Self::Bucket(bucket), Interest::Bucket(wanted)) => bucket == wanted,
            _ => false,
        }
    }

    /// Whether everything in `other` comes through this one too, and more.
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
                let filter = reader.string16(MAX_SUBJECT_LEN, "filter")?;
                Self::Messages { stream, filter: Filter::parse(&filter).map_err(|_| DecodeError::Invalid("filter"))? }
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
    /// The same rule, told in a charter. `salt` should be another one each time.
    pub fn of(readers: &Readers, salt: [u8; 16]) -> Self {
        match readers {
            Readers::Anyone => Self::Anyone,
            Readers::Listed(keys) => {
                let mut marks: Vec<_> = keys.iter().map(|key| mark(&salt, key)).collect();
                marks.sort_unstable();
                marks.dedup();
                marks.truncate(MAX_READERS);
                Self::Marked { salt, marks }
            }
        }
    }

    /// Whether this node may read.
    pub fn admits(&self, reader: &PublicKey) -> bool {
        match self {
            Self::Anyone => true,
            Self::Marked { salt, marks } => marks.binary_search(&mark(salt, reader)).is_ok(),
        }
    }

    /// Whether everybody whom it admits may still read.
    pub fn is_kept_by(&self, readers: &Readers) -> bool {
        match (self, readers) {
            (_, Readers::Anyone) => true,
            (Self::Anyone, Readers::Listed(_)) => false,
            (Self::Marked { salt, marks }, Readers::Listed(keys)) => {
                let kept: BTreeSet<Mark> = keys.iter().map(|key| mark(salt, key)).collect();
                marks.iter().all(|mark| kept.contains(mark))
            }
        }
    }

    /// Whether it tells just this rule.
    pub fn is_of(&self, readers: &Readers) -> bool {
        let salt = match self {
            Self::Anyone => [0; 16],
            Self::Marked { salt, .. } => *salt,
        };
        *self == Self::of(readers, salt)
    }

    /// Most bytes that it takes with so many marks.
    pub(crate) const fn max_len(marks: usize) -> usize {
        1 + 16 + 2 + marks * MARK_LEN
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Anyone => out.put_u8(0),
            Self::Marked { salt, marks } => {
                out.put_u8(1);
                out.put_slice(salt);
                let marks = marks.iter().take(MAX_READERS);
                out.put_u16(marks.len() as u16);
                marks.for_each(|mark| out.put_slice(mark));
            }
        }
    }

    pub(crate) fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        match reader.u8("access rule")? {
            0 => return Ok(Self::Anyone),
            1 => {}
            _ => return Err(DecodeError::Invalid("access rule")),
        }
        let salt = read_mark(reader, "salt")?;
        let count = usize::from(reader.u16("reader count")?);
        if count > MAX_READERS {
            return Err(DecodeError::TooLarge { what: "reader count", got: count as u64, max: MAX_READERS as u64 });
        }
        let marks: Vec<Mark> = (0..count).map(|_| read_mark(reader, "reader")).collect::<Result<_, _>>()?;
        if marks.windows(2).any(|pair| pair[0] >= pair[1]) {
            return Err(DecodeError::Invalid("order of readers"));
        }
        Ok(Self::Marked { salt, marks })
    }
}

fn mark(salt: &[u8; 16], reader: &PublicKey) -> Mark {
    let mut hasher = blake3::Hasher::new_derive_key("rhio charter reader 1");
    hasher.update(salt).update(reader.as_bytes());
    let mut mark = [0; MARK_LEN];
    mark.copy_from_slice(&hasher.finalize().as_bytes()[..MARK_LEN]);
    mark
}

fn read_mark(reader: &mut Decoder, what: &'static str) -> Result<Mark, DecodeError> {
    let bytes = reader.take(MARK_LEN, what)?;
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
                out.put_u64(head.seq.0);
                out.put_slice(head.hash.as_bytes());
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
            1 => {
                let seq = OpSeq(reader.u64("last operation")?);
                Some(Some(Head { seq, hash: OpHash::from_bytes(reader.array32("last operation")?) }))
            }
            2 => Some(None),
            _ => return Err(DecodeError::Invalid("closed")),
        };
        let first = OpSeq(reader.u64("first operation")?);
        let mut trimmed = Trimmed { first, ..Trimmed::default() };
        if kind == Kind::Messages {
            trimmed.from = SourceSeq(reader.u64("first record")?);
            trimmed.to = SourceSeq(reader.u64("last record")?);
        }
        Ok(Self { epoch, created, closed, trimmed })
    }
}

impl Statement for Grant {
    const CONTEXT: &'static str = "rhio charter 1";
    const MAX_LEN: usize = ABOUT_LEN + 16 + Admission::max_len(MAX_READERS) + 1 + MAX_LOGS * LOG_LEN;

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
        let (version, until) = (reader.u64("version")?, reader.u64("until")?);
        let admission = Admission::read(reader)?;
        let count = usize::from(reader.u8("log count")?);
        if count > MAX_LOGS {
            return Err(DecodeError::TooLarge { what: "log count", got: count as u64, max: MAX_LOGS as u64 });
        }
        let logs = (0..count).map(|_| LogTerms::read(offer.kind(), reader)).collect::<Result<_, _>>()?;
        Ok(Self { offer, version, until, admission, logs })
    }
}

impl Grant {
    /// Whether others may forward it to this node at this time, in milliseconds since the Unix epoch.
    pub fn admits(&self, reader: &PublicKey, now: u64) -> bool {
        now < self.until && self.admission.admits(reader)
    }

    /// What a log of these terms is about.
    pub fn descriptor(&self, author: PublicKey, terms: &LogTerms) -> LogDescriptor {
        match &self.offer {
            Offer::Messages { stream, filter } => {
                let (stream, filter) = (stream.clone(), filter.clone());
                LogDescriptor::messages(author, terms.epoch, Source { stream, created: terms.created, filter })
            }
            Offer::Bucket(bucket) => LogDescriptor::bucket(author, terms.epoch, bucket.clone()),
        }
    }

    /// The terms of one log.
    pub fn terms(&self, author: PublicKey, log: LogId) -> Option<&LogTerms> {
        self.logs.iter().find(|terms| self.descriptor(author, terms).id() == log)
    }
}

/// The charters under which a node gets what it asks for at this time: those that admit it, but for what comes through a
/// wider one as well. Whoever holds and whoever asks go by the same ones.
pub fn governing<'a>(
    charters: impl Iterator<Item = &'a SignedGrant>,
    interest: &Interest,
    reader: &PublicKey,
    now: u64,
) -> Vec<&'a SignedGrant> {
    let admitted: Vec<_> =
        charters.filter(|c| c.said().offer.meets(interest) && c.said().admits(reader, now)).collect();
    let is_wider = |one: &SignedGrant, other: &SignedGrant| one.said().offer.is_wider(&other.said().offer);
    admitted.iter().filter(|c| !admitted.iter().any(|other| is_wider(other, c))).copied().collect()
}

/// The logs of an author as its charters have them, each as far as a holder says that it has it. Whether one is closed,
/// and where, is the author's to say.
pub fn listed(charters: &[&SignedGrant], told: &[LogState]) -> Vec<LogState> {
    let logs = charters.iter().flat_map(|charter| charter.said().logs.iter().map(move |terms| (charter, terms)));
    let state = |(charter, terms): (&&SignedGrant, &LogTerms)| {
        let descriptor = charter.said().descriptor(charter.by(), terms);
        let held = told.iter().find(|state| state.descriptor == descriptor);
        LogState {
            closed: terms.closed.is_some(),
            head: terms.closed.unwrap_or(held.and_then(|state| state.head)),
            through: held.map_or_else(Default::default, |state| state.through),
            total: held.map_or_else(Default::default, |state| state.total),
            pending: None,
            descriptor,
            consumed: false,
            settled: held.and_then(|state| state.settled.clone()),
        }
    };
    logs.map(state).collect()
}

#[cfg(test)]
mod tests;
