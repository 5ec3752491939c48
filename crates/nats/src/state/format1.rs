//! The logs that the first release (`f4e52a8`) has left in the state stream.
//!
//! They are signed, so they cannot be rewritten in the current format. They are read in place as older epochs, and
//! purged once a current log has superseded them. They are never served.
//!
//! Callers see a format 1 log as a [`LogDescriptor`] with the same fields. Its id differs from the one in the log's
//! subjects, so the store translates ids with `Format1Logs`.
//!
//! | subject | descriptor, after the version (u8, 1) and the author (32 bytes) |
//! | --- | --- |
//! | `log.<author>.<log>` | stream's creation u64, epoch u64, stream string16, filter string16 |
//! | `catalog.<author>.<log>` | epoch u64, bucket string16 |

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::{Kind, LogDescriptor, MAX_STREAM_NAME_LEN, Source, read_bucket};
use rhio_core::subject::{Filter, MAX_SUBJECT_LEN};

use super::error::StateError;
use super::stream::StateStream;
use super::subject::StatePattern;

/// The first byte of format 1 descriptors, operations and bodies.
pub const VERSION: u8 = 1;

/// The format 1 logs that were read so far. Maps the id that callers see to the descriptor and the id in its subjects.
#[derive(Debug, Default)]
pub(super) struct Format1Logs(Mutex<HashMap<LogId, (LogDescriptor, LogId)>>);

impl Format1Logs {
    /// The id in a log's subjects; `None` if it is not a format 1 log.
    pub fn stored_id(&self, log: LogId) -> Option<LogId> {
        self.0.lock().get(&log).map(|(_, stored)| *stored)
    }

    /// Decodes a format 1 descriptor, and remembers its id.
    pub fn insert(&self, kind: Kind, payload: Bytes) -> Result<LogDescriptor, DecodeError> {
        let (descriptor, stored) = decode(kind, payload)?;
        self.0.lock().insert(descriptor.id(), (descriptor.clone(), stored));
        Ok(descriptor)
    }

    /// Reads the descriptors of an author's format 1 catalogs.
    pub async fn load_catalogs(
        &self,
        stream: &StateStream,
        node: PublicKey,
        author: PublicKey,
    ) -> Result<Vec<LogDescriptor>, StateError> {
        let filter = StatePattern::Format1Catalogs(author).of(node);
        let mut logs = Vec::new();
        let mut from = 1;
        // Usually there is none, which takes one request and no consumer to find out.
        while let Some(message) = stream.next_message(&filter, from).await? {
            let log =
                self.insert(Kind::Bucket, message.payload).map_err(|error| stream.undecodable(message.seq, error))?;
            if !logs.contains(&log) {
                logs.push(log);
            }
            from = message.seq + 1;
        }
        Ok(logs)
    }

    /// The format 1 logs, among those read so far, that `log` supersedes: same author and stream, and a covered filter.
    pub fn covered_by(&self, log: &LogDescriptor) -> Vec<LogDescriptor> {
        let is_covered = |old: &LogDescriptor| {
            old.same_origin(log) && log.filter().zip(old.filter()).is_some_and(|(new, old)| new.covers(old))
        };
        self.0.lock().values().map(|(old, _)| old).filter(|old| is_covered(old)).cloned().collect()
    }
}

/// Returns the descriptor and its format 1 id.
fn decode(kind: Kind, payload: Bytes) -> Result<(LogDescriptor, LogId), DecodeError> {
    let mut reader = Decoder::new(payload.clone());
    let version = reader.u8("descriptor version")?;
    if version != VERSION {
        return Err(DecodeError::Version { what: "log descriptor", got: version, known: VERSION });
    }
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
    Ok((descriptor, LogId::from_bytes(blake3::derive_key(context, &payload))))
}
