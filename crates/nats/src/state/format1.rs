//! The logs that the first release (`f4e52a8`) has left in the state stream.
//!
//! They are signed, so they cannot be rewritten in the current format. They are read in place as older epochs, and purged once
//! a current log has superseded them. They are never served.
//!
//! Callers see a format 1 log as a [`LogDescriptor`] with the same fields. That has another id than the one in the log's
//! subjects, so the store translates ids with [`StoredIds`].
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
use rhio_core::log::record::Position;
use rhio_core::subject::{Filter, MAX_SUBJECT_LEN};
use tracing::info;

use super::subject::StatePattern;
use super::{StateError, StateStore, Stored};

/// The first byte of format 1 descriptors, operations and bodies.
pub const VERSION: u8 = 1;

/// The format 1 logs that were read so far: for the id that callers see, the descriptor and the id in its subjects.
#[derive(Debug, Default)]
pub(super) struct StoredIds(Mutex<HashMap<LogId, (LogDescriptor, LogId)>>);

impl StateStore {
    /// Whether the first release wrote this log.
    pub fn is_format1(&self, log: LogId) -> bool {
        self.format1.0.lock().contains_key(&log)
    }

    /// The id in a log's subjects.
    pub fn stored_id(&self, log: LogId) -> LogId {
        self.format1.0.lock().get(&log).map_or(log, |(_, stored)| *stored)
    }

    /// Reads a format 1 descriptor, and remembers its id.
    pub(super) fn read_format1(&self, kind: Kind, payload: Bytes) -> Result<LogDescriptor, DecodeError> {
        let (descriptor, stored) = decode(kind, payload)?;
        self.format1.0.lock().insert(descriptor.id(), (descriptor.clone(), stored));
        Ok(descriptor)
    }

    /// An author's format 1 catalogs.
    pub(super) async fn format1_catalogs(&self, author: PublicKey) -> Result<Vec<LogDescriptor>, StateError> {
        let filter = StatePattern::Format1Catalogs(author).of(self.node);
        let (mut logs, mut from) = (Vec::new(), 1);
        // Usually there is none, which takes one request and no consumer to find out.
        while let Some(((seq, _), payload)) = self.next_message(&filter, from).await? {
            let log = self.read_format1(Kind::Bucket, payload).map_err(|error| self.undecoded(seq, error))?;
            if !logs.contains(&log) {
                logs.push(log);
            }
            from = seq + 1;
        }
        Ok(logs)
    }

    /// The format 1 message logs, among those read so far, whose messages `log` covers.
    fn covered_by(&self, log: &LogDescriptor) -> Vec<LogDescriptor> {
        let is_covered = |old: &LogDescriptor| {
            old.same_origin(log) && log.filter().zip(old.filter()).is_some_and(|(new, old)| new.covers(old))
        };
        self.format1.0.lock().values().map(|(old, _)| old).filter(|old| is_covered(old)).cloned().collect()
    }

    /// Purges the own format 1 message logs that a new log replaces. The new one signs all that the stream holds.
    pub(super) async fn drop_own_format1(&self, log: &LogDescriptor) -> Result<(), StateError> {
        for old in self.covered_by(log).iter().filter(|old| old.author == self.node) {
            self.forget(old, &self.own(old.id()), None).await?;
        }
        Ok(())
    }

    /// Purges a subscription's format 1 checkpoints that its copy of `log` has passed, once the commit that passed them
    /// `is_durable`.
    ///
    /// `through` reads the last source position of a format 1 commit.
    ///
    /// # Errors
    /// When NATS does not reply, or a message is damaged.
    pub async fn drop_passed_format1(
        &self,
        log: &LogDescriptor,
        subscription: &str,
        through: impl Fn(&Stored) -> Result<Position, StateError>,
        is_durable: impl Fn(&Stored) -> bool,
    ) -> Result<(), StateError> {
        let copy = self.applied(log.author, log.id(), subscription);
        for old in self.covered_by(log) {
            let subject = self.applied(old.author, old.id(), subscription);
            let Some(last) = self.last(&subject).await? else { continue };
            let checkpoint = through(&last)?;
            let passing = self.find_by(&copy, |last| last.through().seq >= checkpoint.seq).await?;
            if let Some(passing) = passing.filter(&is_durable)
                && self.last_op(&passing)?.through().time >= checkpoint.time
            {
                self.forget(&old, &subject, None).await?;
                info!(
                    code = "state_checkpoint_purged",
                    log = %self.stored_id(old.id()).short(),
                    "purged a superseded format 1 checkpoint"
                );
            }
        }
        Ok(())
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
            let (created, epoch) = (reader.u64("created")?, reader.u64("epoch")?);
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
