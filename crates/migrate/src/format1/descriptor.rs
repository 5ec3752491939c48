//! The descriptors of format 1, and the subjects of their logs.
//!
//! | subject | descriptor, after the version (u8, 1) and the author (32 bytes) |
//! | --- | --- |
//! | `log.<author>.<log>` | stream's creation u64, epoch u64, stream string16, filter string16 |
//! | `catalog.<author>.<log>` | epoch u64, bucket string16 |

use bytes::Bytes;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::{Kind, LogDescriptor, MAX_STREAM_NAME_LEN, Source, read_bucket};
use rhio_core::subject::{Filter, MAX_SUBJECT_LEN};

use super::read_version;

pub struct OldLog {
    /// The id in its subjects.
    pub id: LogId,
    /// The same fields in the current format, which gives them another id.
    pub descriptor: LogDescriptor,
}

impl OldLog {
    pub fn decode(kind: Kind, payload: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Decoder::new(payload.clone());
        read_version(&mut reader, "log descriptor")?;
        let author = PublicKey::from_bytes(reader.array32("author")?).map_err(|_| DecodeError::Invalid("author"))?;
        let (descriptor, context) = match kind {
            Kind::Messages => {
                let created = reader.u64("created")?;
                let epoch = reader.u64("epoch")?;
                let stream = reader.string16(MAX_STREAM_NAME_LEN, "stream name")?;
                let filter = reader.string16(MAX_SUBJECT_LEN, "filter")?;
                let filter = Filter::parse(&filter).map_err(|_| DecodeError::Invalid("filter"))?;
                (LogDescriptor::messages(author, epoch, Source { stream, created, filter }), "rhio log descriptor 1")
            }
            Kind::Bucket => {
                let epoch = reader.u64("epoch")?;
                (LogDescriptor::bucket(author, epoch, read_bucket(&mut reader)?), "rhio catalog descriptor 1")
            }
        };
        reader.finish()?;
        Ok(Self { id: LogId::from_bytes(blake3::derive_key(context, payload)), descriptor })
    }

    pub fn descriptor_subject(&self) -> String {
        let author = self.descriptor.author;
        match self.descriptor.kind() {
            Kind::Messages => format!("log.{author}.{}", self.id),
            Kind::Bucket => format!("catalog.{author}.{}", self.id),
        }
    }

    /// The filters of all that is stored for the log, apart from its descriptor.
    pub fn contents(&self, is_own: bool) -> Vec<String> {
        let author = self.descriptor.author;
        let id = self.id;
        match self.descriptor.kind() {
            _ if is_own => vec![format!("ops.{author}.{id}"), format!("server.{id}")],
            Kind::Messages => vec![format!("ops.{author}.{id}.*")],
            Kind::Bucket => vec![format!("ops.{author}.{id}.*"), format!("landed.{id}.*")],
        }
    }
}
