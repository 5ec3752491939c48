//! Signed operations: p2panda headers around our bodies.
//!
//! An operation is stored and sent as the same bytes:
//!
//! | field | bytes |
//! | --- | --- |
//! | format version | u8, [`VERSION`] |
//! | header length, header (p2panda CBOR) | u16, n |
//! | body (see [`super::body`]) | the rest |

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::{Header, SigningKey, Timestamp};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

use super::body::{Body, MAX_BODY_LEN};
use super::descriptor::Kind;
use super::total::Total;
use crate::codec::{DecodeError, Decoder, bounded, put_bytes16};
use crate::id::{LogId, OpHash, OpSeq, PublicKey};
use crate::log::catalog::CatalogEntry;
use crate::log::manifest::ManifestEntry;
use crate::log::record::Position;

/// Format version that this program writes.
pub const VERSION: u8 = 2;
/// Maximum header length, in bytes. p2panda's fields and our extension take about 270.
pub const MAX_HEADER_LEN: usize = 512;
/// Maximum encoded operation length, in bytes.
pub const MAX_OPERATION_LEN: usize = 3 + MAX_HEADER_LEN + MAX_BODY_LEN;
/// Stands in for the signature of an operation that a migration has rewritten. It never verifies.
pub const NO_SIGNATURE: [u8; 64] = [0; 64];

/// Why bytes are not a valid operation, or not the next one.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum OperationError {
    /// The bytes are malformed.
    #[error("operation {0}")]
    Decode(#[from] DecodeError),
    /// The header is not a canonical p2panda header.
    #[error("operation header is not a canonical p2panda header")]
    Header,
    /// The signature, p2panda version or payload hash is invalid.
    #[error("invalid operation: {0}")]
    Invalid(String),
    /// The sequence number is not the next one.
    #[error("operation has sequence number {got}, expected {expected}")]
    Sequence {
        /// The next sequence number.
        expected: OpSeq,
        /// The received sequence number.
        got: OpSeq,
    },
    /// The backlink does not match the previous operation.
    #[error("backlink of operation {0} does not match the previous operation")]
    Backlink(OpSeq),
    /// The signer is not the log's author.
    #[error("operation is signed by {got}, expected {expected}")]
    Author {
        /// The log's author.
        expected: PublicKey,
        /// The signer.
        got: PublicKey,
    },
    /// The operation belongs to another log.
    #[error("operation belongs to a different log")]
    Log,
    /// The body's kind differs from the log's.
    #[error("operation kind does not match the kind of its log")]
    Kind,
    /// The totals or source positions do not follow from the previous operation.
    #[error("position or totals of operation {0} do not follow from the previous operation")]
    Backwards(OpSeq),
}

/// The last operation of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// Its sequence number.
    pub seq: OpSeq,
    /// Its hash.
    pub hash: OpHash,
}

impl Head {
    pub(crate) fn put(self, out: &mut BytesMut) {
        out.put_u64(self.seq.0);
        out.put_slice(self.hash.as_bytes());
    }

    /// `seq` and `hash` name the fields in errors.
    pub(crate) fn read(reader: &mut Decoder, seq: &'static str, hash: &'static str) -> Result<Self, DecodeError> {
        Ok(Self { seq: OpSeq(reader.u64(seq)?), hash: OpHash::from_bytes(reader.array32(hash)?) })
    }
}

/// Our header extension: the log that an operation belongs to. A struct with fixed fields, so it has one encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Extensions {
    #[serde(rename = "rhio", serialize_with = "write_log", deserialize_with = "read_log")]
    log: LogId,
}

fn write_log<S: Serializer>(log: &LogId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(log.as_bytes())
}

fn read_log<'de, D: Deserializer<'de>>(deserializer: D) -> Result<LogId, D::Error> {
    struct Bytes32;
    impl serde::de::Visitor<'_> for Bytes32 {
        type Value = LogId;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("32 bytes")
        }

        fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<LogId, E> {
            let bytes = bytes.try_into().map_err(|_| E::invalid_length(bytes.len(), &self))?;
            Ok(LogId::from_bytes(bytes))
        }
    }
    deserializer.deserialize_bytes(Bytes32)
}

/// An operation that is known to be well-formed; made by [`Operation::sign`] or checked by [`Operation::verify`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    hash: OpHash,
    seq: OpSeq,
    backlink: Option<OpHash>,
    time: u64,
    author: PublicKey,
    log: LogId,
    body: Body,
    is_signed: bool,
    raw: Bytes,
}

impl Operation {
    /// Signs the next operation of a log. `time` is in microseconds since the Unix epoch.
    ///
    /// Authors must go through [`Writer`](super::writer::Writer), which never signs a sequence number twice.
    pub fn sign(key: &SigningKey, log: LogId, previous: Option<Head>, time: u64, body: Body) -> Self {
        let encoded = p2panda_core::Body::from(body.encode().to_vec());
        let seq = previous.map_or(OpSeq(0), |head| head.seq.next());
        let mut header = Header {
            version: 1,
            verifying_key: key.verifying_key(),
            signature: None,
            payload_size: encoded.size(),
            payload_hash: Some(encoded.hash()),
            timestamp: Timestamp::new(time),
            seq_num: seq.0,
            backlink: previous.map(|head| p2panda_core::Hash::from_bytes(*head.hash.as_bytes())),
            extensions: Extensions { log },
        };
        header.sign(key);
        let header = header.to_bytes();
        let mut raw = BytesMut::with_capacity(3 + header.len() + encoded.as_bytes().len());
        raw.put_u8(VERSION);
        put_bytes16(&mut raw, &header);
        raw.put_slice(encoded.as_bytes());
        Self {
            hash: OpHash::from_bytes(*blake3::hash(&header).as_bytes()),
            seq,
            backlink: previous.map(|head| head.hash),
            time,
            author: key.verifying_key().into(),
            log,
            body,
            is_signed: true,
            raw: raw.freeze(),
        }
    }

    /// Decodes an untrusted operation, and verifies its signature and payload hash.
    ///
    /// # Errors
    /// When the operation is malformed or fails verification.
    pub fn verify(raw: Bytes) -> Result<Self, OperationError> {
        let (header, operation) = Self::parse(raw)?;
        p2panda_core::validate_header(&header).map_err(|e| OperationError::Invalid(e.to_string()))?;
        Ok(operation)
    }

    /// Reads an operation that this node has verified before it stored it: everything but the signature is checked.
    ///
    /// # Errors
    /// When the bytes are not an operation.
    pub fn read_stored(raw: Bytes) -> Result<Self, OperationError> {
        Self::parse(raw).map(|(_, operation)| operation)
    }

    fn parse(raw: Bytes) -> Result<(Header<Extensions>, Self), OperationError> {
        bounded(raw.len() as u64, MAX_OPERATION_LEN, "length")?;
        let mut reader = Decoder::new(raw.clone());
        reader.version("version", "operation", VERSION)?;
        let header_len = bounded(reader.u16("header length")?, MAX_HEADER_LEN, "header")?;
        let header_bytes = reader.take(header_len, "header")?;
        let body = reader.peek();
        let header: Header<Extensions> =
            p2panda_core::cbor::decode_cbor(&header_bytes[..]).map_err(|_| OperationError::Header)?;
        // The hash covers the received bytes and the signature covers a re-encoding, so the two must be equal.
        if header.to_bytes() != header_bytes {
            return Err(OperationError::Header);
        }
        let hash = blake3::hash(&body);
        if header.payload_size != body.len() as u64
            || header.payload_hash.as_ref().map(p2panda_core::Hash::as_bytes) != Some(hash.as_bytes())
        {
            return Err(OperationError::Invalid("body does not match the header".to_owned()));
        }
        let operation = Self {
            hash: OpHash::from_bytes(*blake3::hash(&header_bytes).as_bytes()),
            seq: OpSeq(header.seq_num),
            backlink: header.backlink.as_ref().map(|hash| OpHash::from_bytes(*hash.as_bytes())),
            time: header.timestamp.into(),
            author: header.verifying_key.into(),
            log: header.extensions.log,
            body: Body::decode(body)?,
            is_signed: header.signature.as_ref().is_some_and(|signature| signature.to_bytes() != NO_SIGNATURE),
            raw,
        };
        Ok((header, operation))
    }

    /// p2panda's operation id.
    pub fn hash(&self) -> OpHash {
        self.hash
    }

    /// The sequence number in the log.
    pub fn seq(&self) -> OpSeq {
        self.seq
    }

    /// The sequence number and hash.
    pub fn head(&self) -> Head {
        Head { seq: self.seq, hash: self.hash }
    }

    /// The hash of the operation before it.
    pub fn backlink(&self) -> Option<OpHash> {
        self.backlink
    }

    /// When it was signed, in microseconds since the Unix epoch, by the author's clock.
    pub fn signed_at(&self) -> u64 {
        self.time
    }

    /// The signer.
    pub fn author(&self) -> PublicKey {
        self.author
    }

    /// `false` for a stored operation with [`NO_SIGNATURE`]. It shows this node what was replicated, but proves nothing
    /// to another, so it must not leave the state stream.
    pub fn is_signed(&self) -> bool {
        self.is_signed
    }

    /// The log that it belongs to.
    pub fn log(&self) -> LogId {
        self.log
    }

    /// The decoded body.
    pub fn body(&self) -> &Body {
        &self.body
    }

    /// The kind of the body.
    pub fn kind(&self) -> Kind {
        self.body.content.kind()
    }

    /// Log totals before this operation.
    pub fn before(&self) -> Total {
        self.body.before
    }

    /// Log totals including this operation.
    pub fn after(&self) -> Total {
        self.body.after()
    }

    /// The listed records, in source order; empty in a bucket log.
    pub fn records(&self) -> &[ManifestEntry] {
        self.body.manifest().map_or(&[], |manifest| manifest.entries())
    }

    /// Source position of the first record; zero in a bucket log.
    pub fn first(&self) -> Position {
        self.records().first().map_or_else(Position::default, |entry| entry.position)
    }

    /// Source position of the last record; zero in a bucket log.
    pub fn through(&self) -> Position {
        self.records().last().map_or_else(Position::default, |entry| entry.position)
    }

    /// The catalog entries; empty in a message log.
    pub fn entries(&self) -> &[CatalogEntry] {
        self.body.entries()
    }

    /// The bytes to store and to send.
    pub fn raw(&self) -> &Bytes {
        &self.raw
    }
}

#[cfg(test)]
mod tests;
