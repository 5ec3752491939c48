//! The reads and writes behind [`rhio_policy::queue`], for a work-queue or interest stream.

use std::sync::Arc;

use rhio_core::id::{LogId, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::record::Position;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateReader, StateStore};
use rhio_policy::publisher::recovery::Recovery;
use rhio_policy::queue::Stall;
use rhio_policy::queue::lookup::Evidence;
use tracing::debug;

use super::error::PublishError;
use crate::messages::publication::live_log::LiveLog;
use crate::messages::records::{self, Mark};
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// The state stream and the queue, for a lookup.
pub(super) struct Streams {
    pub state: Arc<StateStore>,
    pub live: Arc<LiveLog>,
}

impl Evidence for Streams {
    type Error = PublishError;
    type Cursor = StateReader;

    async fn drained(&self) -> Result<Position, PublishError> {
        let Some(subject) = drained_subject(&self.live.descriptor) else { return Ok(Position::default()) };
        Ok(self.state.record::<Mark>(&subject).await?.1.unwrap_or_default().into())
    }

    async fn seek(&self, log: LogId, seq: SourceSeq) -> Result<StateReader, PublishError> {
        let subject = self.state.own(log);
        let start = self.state.find_by(&subject, |last| last.through().seq >= seq).await?;
        Ok(self.state.read(&subject, start.ok_or(Recovery::LogTruncated)?.seq).await?)
    }

    async fn next(&self, reader: &mut StateReader) -> Result<Vec<Operation>, PublishError> {
        Ok(reader.next().await?.ok_or(Recovery::LogTruncated)?.operations(&self.state)?)
    }

    async fn time_of(&self, seq: SourceSeq) -> Result<Option<u64>, PublishError> {
        Ok(self.live.source.time_of(seq).await?)
    }
}

fn drained_subject(log: &LogDescriptor) -> Option<StateSubject> {
    log.source().map(|source| records::drained(&source.stream, source.created, &source.filter))
}

/// Records the queue's first sequence, with the timestamp of the log's tail. A restore brings acknowledged messages back after
/// their operations were pruned; this mark tells them from messages that were never replicated.
///
/// A failure must not stop the pruning that frees a full state stream, so it is only logged.
pub(super) async fn store_drained(state: &StateStore, log: &LogDescriptor, mark: Position) {
    let Some(subject) = drained_subject(log) else { return };
    let storing = async {
        match state.record::<Mark>(&subject).await? {
            (_, Some(known)) if Position::from(known).seq >= mark.seq => Ok(()),
            (note, _) => state.write_record(note, &Mark::from(mark)).await,
        }
    };
    if let Err(error) = storing.await {
        debug!("failed to record how far the queue is drained: {error}");
    }
}

pub(super) fn diagnose(Stall { count, oldest, subject }: Stall<'_>) -> Diagnostic {
    let subject = String::from_utf8_lossy(subject);
    let message = format!(
        "{count} queued messages are waiting for a subscriber and block the messages after them; the oldest is \
         message {oldest} ('{subject}')"
    );
    Diagnostic::new(ErrorCode::QueueHeldUp, message)
}
