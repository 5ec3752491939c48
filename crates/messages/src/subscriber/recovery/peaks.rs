//! Stores and loads a log's [peaks](rhio_messages_proto::identity::peaks).

use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::wire::Watermark;
use rhio_messages_proto::identity::peaks::merge;
use rhio_messages_proto::subscriber::peaks;
use rhio_messages_proto::subscriber::peaks::StoredPeaks;
use rhio_nats::state::{StateError, StateStore};

use super::checkpoint::Recovery;
use crate::records::{self, StoredPosition};
use crate::subscriber::error::ApplyError;

/// Stores the peaks of a batch. This must precede its checkpoint.
pub async fn store(state: &StateStore, log: LogId, subscription: &str, new: Vec<Position>) -> Result<(), StateError> {
    let (record, stored) = state.record::<Vec<StoredPosition>>(&records::peaks(log, subscription)).await?;
    let mut stored: Vec<Position> = stored.into_iter().flatten().map(Position::from).collect();
    merge(&mut stored, new);
    state.write_record(record, &stored.into_iter().map(StoredPosition::from).collect::<Vec<_>>()).await
}

/// The watermarks from the peaks of the subscription's other logs.
pub async fn watermarks(recovery: &Recovery<'_>) -> Result<Vec<Watermark>, ApplyError> {
    let known: Vec<_> = recovery.subscription.replicas.all().iter().map(|copy| copy.descriptor.clone()).collect();
    peaks::watermarks(recovery, &known, recovery.descriptor).await
}

impl StoredPeaks for Recovery<'_> {
    async fn peaks(&self, log: &LogDescriptor) -> Result<Option<Vec<Position>>, ApplyError> {
        let (_, stored) = self.cx.state.record::<Vec<StoredPosition>>(&records::peaks(log.id(), self.id)).await?;
        Ok(stored.map(|stored| stored.into_iter().map(Position::from).collect()))
    }
}
