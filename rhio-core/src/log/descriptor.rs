//! Log descriptors: a log's author, epoch and source.
//!
//! The descriptor's hash is the log ID. A re-created stream therefore gets a new log, and so does a new epoch, which
//! starts when a log cannot be continued safely.
//!
//! | field | bytes |
//! | --- | --- |
//! | format version | u8, [`VERSION`] |
//! | kind | u8, see [`Kind`] |
//! | author | 32 |
//! | epoch | u64 |
//! | kind 1: stream's creation, stream, filter | u64, string16, string16 |
//! | kind 2: bucket | string16 |

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Decoder, put_string16};
use crate::id::{LogId, PublicKey};
use crate::object::MAX_BUCKET_LEN;
use crate::subject::{Filter, MAX_SUBJECT_LEN};

/// Format version that this program writes.
pub const VERSION: u8 = 2;
/// Maximum length of a NATS stream name, in bytes.
pub const MAX_STREAM_NAME_LEN: usize = 255;
/// Maximum encoded descriptor length, in bytes.
pub const MAX_DESCRIPTOR_LEN: usize = 2 + 32 + 8 + 8 + 2 + MAX_STREAM_NAME_LEN + 2 + MAX_SUBJECT_LEN;

/// The kind of data that a log replicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Messages of a stream.
    Messages,
    /// Objects of a bucket.
    Bucket,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 2] = [Self::Messages, Self::Bucket];

    /// The kind byte in stored and wire formats.
    pub const fn byte(self) -> u8 {
        match self {
            Self::Messages => 1,
            Self::Bucket => 2,
        }
    }

    /// Decodes a kind byte. `what` names the field in errors.
    ///
    /// # Errors
    /// When the byte is missing or unknown.
    pub fn read(reader: &mut Decoder, what: &'static str) -> Result<Self, DecodeError> {
        let byte = reader.u8(what)?;
        Self::ALL.into_iter().find(|kind| kind.byte() == byte).ok_or(DecodeError::Invalid(what))
    }
}

/// The part of an author's stream that a log describes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Source {
    /// Name of the author's stream.
    pub stream: String,
    /// When that stream was created, in nanoseconds since the Unix epoch.
    pub created: u64,
    /// The publication's filter.
    pub filter: Filter,
}

/// The stream or bucket that a log replicates.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum About {
    /// Messages of a stream.
    Messages(Source),
    /// Objects of the author's bucket of this name.
    Bucket(String),
}

impl About {
    /// The kind of log.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Messages(_) => Kind::Messages,
            Self::Bucket(_) => Kind::Bucket,
        }
    }
}

/// The identity of a log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogDescriptor {
    /// The node that signs the log.
    pub author: PublicKey,
    /// When the log started, in milliseconds since the Unix epoch. Increases with each log of the same source.
    pub epoch: u64,
    /// The replicated stream or bucket.
    pub about: About,
}

impl LogDescriptor {
    /// Describes a message log.
    pub fn messages(author: PublicKey, epoch: u64, source: Source) -> Self {
        Self { author, epoch, about: About::Messages(source) }
    }

    /// Describes a bucket log, or catalog.
    pub fn bucket(author: PublicKey, epoch: u64, bucket: impl Into<String>) -> Self {
        Self { author, epoch, about: About::Bucket(bucket.into()) }
    }

    /// The log ID: a hash of the encoded descriptor.
    pub fn id(&self) -> LogId {
        LogId::from_bytes(blake3::derive_key("rhio log descriptor 2", &self.encode()))
    }

    /// The kind of its operations.
    pub fn kind(&self) -> Kind {
        self.about.kind()
    }

    /// The source stream; `None` for a bucket log.
    pub fn source(&self) -> Option<&Source> {
        match &self.about {
            About::Messages(source) => Some(source),
            About::Bucket(_) => None,
        }
    }

    /// The source bucket; `None` for a message log.
    pub fn bucket_name(&self) -> Option<&str> {
        match &self.about {
            About::Bucket(bucket) => Some(bucket),
            About::Messages(_) => None,
        }
    }

    /// Whether both logs have the same author and the same stream incarnation or bucket. Filters are ignored.
    pub fn same_origin(&self, other: &Self) -> bool {
        self.author == other.author
            && match (&self.about, &other.about) {
                (About::Messages(one), About::Messages(other)) => {
                    one.stream == other.stream && one.created == other.created
                }
                (one, other) => one == other,
            }
    }

    /// The publication's filter; `None` for a bucket log.
    pub fn filter(&self) -> Option<&Filter> {
        self.source().map(|source| &source.filter)
    }

    /// Whether an item can appear in both logs: they share the author, and either the bucket, or the stream name with
    /// overlapping filters. Stream incarnations are ignored.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.author == other.author
            && match (&self.about, &other.about) {
                (About::Messages(one), About::Messages(other)) => {
                    one.stream == other.stream && one.filter.overlaps(&other.filter)
                }
                (one, other) => one == other,
            }
    }

    /// Identifies the author's stream incarnation or bucket in 16 hex digits, independently of epoch and filter.
    pub fn incarnation(&self) -> String {
        let mut text = self.author.as_bytes().to_vec();
        match &self.about {
            About::Messages(source) => {
                text.extend_from_slice(&source.created.to_be_bytes());
                text.extend_from_slice(source.stream.as_bytes());
            }
            About::Bucket(bucket) => text.extend_from_slice(bucket.as_bytes()),
        }
        hex::encode(&blake3::derive_key("rhio stream life 1", &text)[..8])
    }

    /// Encodes the descriptor.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(128);
        out.put_u8(VERSION);
        out.put_u8(self.kind().byte());
        out.put_slice(self.author.as_bytes());
        out.put_u64(self.epoch);
        match &self.about {
            About::Messages(source) => {
                out.put_u64(source.created);
                put_string16(&mut out, &source.stream);
                put_string16(&mut out, source.filter.as_str());
            }
            About::Bucket(bucket) => put_string16(&mut out, bucket),
        }
        out.freeze()
    }

    /// Decodes a descriptor.
    ///
    /// # Errors
    /// When the bytes are malformed.
    pub fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        reader.version("descriptor version", "log descriptor", VERSION)?;
        let kind = Kind::read(reader, "kind of log")?;
        let author = reader.public_key("author")?;
        let epoch = reader.u64("epoch")?;
        let about = match kind {
            Kind::Messages => {
                let created = reader.u64("created")?;
                let stream = reader.string16(MAX_STREAM_NAME_LEN, "stream name")?;
                let filter = reader.filter()?;
                About::Messages(Source { stream, created, filter })
            }
            Kind::Bucket => About::Bucket(read_bucket(reader)?),
        };
        Ok(Self { author, epoch, about })
    }
}

/// Reads a bucket's name.
///
/// # Errors
/// When it is empty, too long, or not UTF-8.
pub fn read_bucket(reader: &mut Decoder) -> Result<String, DecodeError> {
    let bucket = reader.string16(MAX_BUCKET_LEN, "bucket")?;
    if bucket.is_empty() { Err(DecodeError::Invalid("bucket")) } else { Ok(bucket) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn author() -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into()
    }

    fn messages() -> LogDescriptor {
        let filter = Filter::parse("workload.*.energy").unwrap();
        let source = Source { stream: "workload".to_owned(), created: 1_700_000_000_000_000_001, filter };
        LogDescriptor::messages(author(), 1_700_000_000_123, source)
    }

    #[test]
    fn descriptors_match_test_vectors_and_round_trip() {
        let bucket = LogDescriptor::bucket(author(), 1_700_000_000_123, "bucket-out");
        let vectors = include_str!("../../tests/vectors/descriptors.txt");
        let line = |descriptor: &LogDescriptor| format!("{} {}\n", descriptor.id(), hex::encode(descriptor.encode()));
        assert_eq!(line(&messages()) + &line(&bucket), vectors);
        for descriptor in [messages(), bucket] {
            let mut reader = Decoder::new(descriptor.encode());
            assert_eq!(LogDescriptor::read(&mut reader), Ok(descriptor));
            reader.finish().unwrap();
        }
    }

    #[test]
    fn previous_format_is_a_version_error() {
        let mut bytes = messages().encode().to_vec();
        bytes[0] = 1;
        let read = LogDescriptor::read(&mut Decoder::new(bytes.into()));
        assert_eq!(read, Err(DecodeError::Version { what: "log descriptor", got: 1, known: VERSION }));
    }

    #[test]
    fn recreated_stream_gets_a_new_log_id() {
        let mut again = messages();
        if let About::Messages(source) = &mut again.about {
            source.created += 1;
        }
        assert_ne!(again.id(), messages().id());
        assert_ne!(again.incarnation(), messages().incarnation());
        assert!(!again.same_origin(&messages()));
        let epoch = LogDescriptor { epoch: 5, ..messages() };
        assert_ne!(epoch.id(), messages().id());
        assert!(epoch.same_origin(&messages()));
        assert!(!LogDescriptor::bucket(author(), 5, "workload").same_origin(&messages()));
    }
}
