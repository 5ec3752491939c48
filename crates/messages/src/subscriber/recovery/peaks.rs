//! Stores and loads *peaks*: the position of the last message before each point where a source's clock went back.
//!
//! A *watermark* ([`Floor`]) keeps a new signed log from repeating what an earlier log of the same stream has delivered. It
//! covers the messages up to both its sequence and its timestamp, so each peak has to be a watermark of its own.

use rhio_core::id::LogId;
use rhio_core::log::record::Position;
use rhio_core::messages::identity::peaks;
use rhio_core::messages::subscriber::resume::Copies;
use rhio_core::wire::Floor;
use rhio_nats::state::{StateError, StateStore};

use super::checkpoint::Recovery;
use crate::records::{self, StoredPosition};
use crate::subscriber::error::ApplyError;

/// Stores the peaks of a batch. This must precede its checkpoint.
pub async fn store(state: &StateStore, log: LogId, subscription: &str, new: Vec<Position>) -> Result<(), StateError> {
    let (record, stored) = state.record::<Vec<StoredPosition>>(&records::peaks(log, subscription)).await?;
    let mut stored: Vec<Position> = stored.into_iter().flatten().map(Position::from).collect();
    peaks::merge(&mut stored, new);
    state.write_record(record, &stored.into_iter().map(StoredPosition::from).collect::<Vec<_>>()).await
}

/// The watermarks from the peaks of the author's other logs of this stream, each limited to that log's checkpoint.
pub async fn floors(recovery: &Recovery<'_>) -> Result<Vec<Floor>, ApplyError> {
    let mut floors = Vec::new();
    for other in recovery.subscription.replicas.all() {
        let is_related = other.descriptor != *recovery.descriptor && other.descriptor.same_origin(recovery.descriptor);
        let Some(filter) = other.descriptor.filter().filter(|_| is_related) else { continue };
        if let (_, Some(stored)) =
            recovery.cx.state.record::<Vec<StoredPosition>>(&records::peaks(other.log, recovery.id)).await?
            && let Some(last) = recovery.last(&other.descriptor).await?
        {
            let stored: Vec<Position> = stored.into_iter().map(Position::from).collect();
            let watermarks = peaks::watermarks(&stored, last.cursor.through);
            floors.extend(watermarks.map(|through| Floor { filter: filter.clone(), through }));
        }
    }
    Ok(floors)
}
