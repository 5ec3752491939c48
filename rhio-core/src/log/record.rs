//! Records: NATS messages in the canonical encoding that is hashed and sent. The subject, headers and payload are
//! copied verbatim, so every node encodes a message identically.
//!
//! | field | bytes |
//! | --- | --- |
//! | subject length, subject | u16, n |
//! | header length, block of headers as it was sent; empty for none | u16, n |
//! | payload length, payload | u32, n |
//!
//! The digest is `H(H(subject) ‖ H(the other fields))`, with BLAKE3. The subject and the second hash therefore prove a
//! record's subject without revealing its content.

#![expect(clippy::indexing_slicing, reason = "only this module makes canonical bytes, so their lengths are right")]

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use crate::codec::{DecodeError, Decoder, bounded};
use crate::id::{Digest, SourceSeq};
use crate::subject::{MAX_SUBJECT_LEN, SubjectError, check_subject};

/// Largest NATS message: the server caps `max_payload` at 64 MiB.
pub const MAX_MESSAGE_LEN: usize = 64 * 1024 * 1024;

/// Maximum header block length, in bytes. JetStream stores the length in 16 bits.
pub const MAX_HEADERS_LEN: usize = 65_535;

/// Largest canonical encoding: a message at both limits, and the lengths between its fields.
pub const MAX_RECORD_LEN: usize = MAX_MESSAGE_LEN + MAX_HEADERS_LEN + MAX_SUBJECT_LEN + 64 * 1024;

/// The subjects that a [`BatchHasher`] remembers, and their maximum length in bytes.
const CACHE_SLOTS: usize = 61;
const MAX_CACHED_LEN: usize = 64;

/// A message that can't become a record.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum RecordError {
    /// The subject is invalid in NATS.
    #[error("subject {0}")]
    Subject(#[from] SubjectError),
    /// Headers above [`MAX_HEADERS_LEN`].
    #[error("headers exceed {MAX_HEADERS_LEN} bytes")]
    Headers,
    /// A payload above [`MAX_MESSAGE_LEN`].
    #[error("payload exceeds {MAX_MESSAGE_LEN} bytes")]
    Payload,
}

/// The canonical bytes of a record. Only this module makes them, so they are always well-formed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CanonicalRecord(Bytes);

/// A record as the author's stream delivered it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceRecord {
    /// Where the author's stream holds it.
    pub position: Position,
    /// The message.
    pub record: CanonicalRecord,
}

/// A message's sequence number and timestamp in the source stream. The pair is unique within a stream: a sequence
/// number that is reused after a power cut has a different timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Sequence number in the author's stream.
    pub seq: SourceSeq,
    /// When JetStream stored it, in nanoseconds since the Unix epoch.
    pub time: u64,
}

impl Position {
    /// The watermark that covers the earlier messages of the stream, and not this one.
    #[must_use]
    pub fn just_before(self) -> Self {
        Self { seq: SourceSeq(self.seq.0.saturating_sub(1)), time: self.time }
    }
}

/// The parts of a record, sharing its buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordParts {
    /// The subject that it was published to.
    pub subject: Bytes,
    /// The header block; empty if there are no headers.
    pub headers: Bytes,
    /// The payload.
    pub payload: Bytes,
}

/// The hash of a record's headers and payload. With the subject it yields the record's digest, which proves that
/// subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubjectProof(Digest);

impl SubjectProof {
    /// Wraps a received hash.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(Digest::from_bytes(bytes))
    }

    /// The hash.
    pub fn as_bytes(&self) -> &[u8; 32] {
        self.0.as_bytes()
    }

    /// The digest of the record with this subject.
    pub fn digest(&self, subject: &[u8]) -> Digest {
        self.combine(&blake3::hash(subject))
    }

    fn combine(&self, subject: &blake3::Hash) -> Digest {
        let mut both = [0; 64];
        both[..32].copy_from_slice(subject.as_bytes());
        both[32..].copy_from_slice(self.as_bytes());
        Digest::from_bytes(*blake3::hash(&both).as_bytes())
    }
}

/// Computes the digests of a batch's records, and hashes a subject that repeats only once.
pub struct BatchHasher {
    /// A direct-mapped cache. A subject replaces any other in its slot, so a collision costs only a hash.
    subjects: [Option<CachedSubject>; CACHE_SLOTS],
}

#[derive(Clone, Copy)]
struct CachedSubject {
    bytes: [u8; MAX_CACHED_LEN],
    len: u8,
    hash: blake3::Hash,
}

impl Default for BatchHasher {
    fn default() -> Self {
        Self { subjects: [None; CACHE_SLOTS] }
    }
}

impl BatchHasher {
    /// The same as [`CanonicalRecord::digest`].
    pub fn digest(&mut self, record: &CanonicalRecord) -> Digest {
        record.proof().combine(&self.hash_subject(record.subject()))
    }

    fn hash_subject(&mut self, subject: &[u8]) -> blake3::Hash {
        if subject.len() > MAX_CACHED_LEN {
            return blake3::hash(subject);
        }
        let key = subject.iter().fold(0_usize, |key, byte| key.wrapping_mul(33).wrapping_add(usize::from(*byte)));
        match &mut self.subjects[key % CACHE_SLOTS] {
            Some(cached) if cached.bytes[..usize::from(cached.len)] == *subject => cached.hash,
            slot => {
                let mut bytes = [0; MAX_CACHED_LEN];
                bytes[..subject.len()].copy_from_slice(subject);
                slot.insert(CachedSubject { bytes, len: subject.len() as u8, hash: blake3::hash(subject) }).hash
            }
        }
    }
}

impl CanonicalRecord {
    /// Encodes a message.
    ///
    /// # Errors
    /// When the subject is invalid, or the headers or payload exceed the limits of NATS.
    pub fn encode(subject: impl AsRef<[u8]>, headers: &[u8], payload: &[u8]) -> Result<Self, RecordError> {
        let subject = subject.as_ref();
        check_subject(subject)?;
        if payload.len() > MAX_MESSAGE_LEN {
            return Err(RecordError::Payload);
        }
        let headers_len = u16::try_from(headers.len()).map_err(|_| RecordError::Headers)?;
        let mut out = BytesMut::with_capacity(8 + subject.len() + headers.len() + payload.len());
        out.put_u16(subject.len() as u16);
        out.put_slice(subject);
        out.put_u16(headers_len);
        out.put_slice(headers);
        out.put_u32(payload.len() as u32);
        out.put_slice(payload);
        Ok(Self(out.freeze()))
    }

    /// Takes one record off the reader, checking every bound.
    ///
    /// # Errors
    /// When the bytes are not the canonical encoding of a record.
    pub fn read(reader: &mut Decoder) -> Result<(Self, RecordParts), DecodeError> {
        let whole = reader.peek();
        let parts = read_parts(reader)?;
        let len = whole.len() - reader.remaining();
        Ok((Self(whole.slice(..len)), parts))
    }

    /// The canonical encoding.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// The digest that a manifest lists for this record.
    pub fn digest(&self) -> Digest {
        self.proof().digest(self.subject())
    }

    /// Proves the subject to a peer that does not receive the record.
    pub fn proof(&self) -> SubjectProof {
        SubjectProof(Digest::from_bytes(*blake3::hash(&self.0[2 + self.subject_len()..]).as_bytes()))
    }

    /// The subject, without decoding the other fields.
    pub fn subject(&self) -> &[u8] {
        &self.0[2..2 + self.subject_len()]
    }

    /// The header block; empty if there are no headers.
    pub fn headers(&self) -> &[u8] {
        let at = 4 + self.subject_len();
        let len = usize::from(u16::from_be_bytes([self.0[at - 2], self.0[at - 1]]));
        &self.0[at..at + len]
    }

    /// The payload.
    pub fn payload(&self) -> &[u8] {
        &self.0[4 + self.subject_len() + self.headers().len() + 4..]
    }

    fn subject_len(&self) -> usize {
        usize::from(u16::from_be_bytes([self.0[0], self.0[1]]))
    }
}

fn read_parts(reader: &mut Decoder) -> Result<RecordParts, DecodeError> {
    let subject = read_subject(reader)?;
    let headers_len = usize::from(reader.u16("header length")?);
    let headers = reader.take(headers_len, "headers")?;
    let payload_len = bounded(reader.u32("payload length")?, MAX_MESSAGE_LEN, "payload")?;
    let payload = reader.take(payload_len, "payload")?;
    Ok(RecordParts { subject, headers, payload })
}

/// Decodes and validates a subject. It is later written into a NATS protocol line, which it must not terminate.
pub fn read_subject(reader: &mut Decoder) -> Result<Bytes, DecodeError> {
    let len = usize::from(reader.u16("subject length")?);
    let subject = reader.take(len, "subject")?;
    check_subject(&subject).map_err(|_| DecodeError::Invalid("subject"))?;
    Ok(subject)
}

#[cfg(test)]
mod tests;
