//! How far a published queue has been drained. A restore brings acknowledged messages back, after the operations that list
//! them were pruned. This mark tells them from messages that were never replicated.

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::record::Position;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use tracing::debug;

use crate::messages::records::{self, Mark};

fn subject(log: &LogDescriptor) -> Option<StateSubject> {
    log.source().map(|source| records::drained(&source.stream, source.created, &source.filter))
}

/// Records the queue's first sequence, with the timestamp of the log's tail. A failure must not stop the pruning that makes
/// room in a full state stream, so it is only logged.
pub async fn store(state: &StateStore, log: &LogDescriptor, mark: Position) {
    let Some(subject) = subject(log) else { return };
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

/// The stored mark. Every message below its sequence, and not after its timestamp, has left the queue once.
///
/// # Errors
/// When NATS does not reply.
pub async fn load(state: &StateStore, log: &LogDescriptor) -> Result<Position, StateError> {
    let Some(subject) = subject(log) else { return Ok(Position::default()) };
    Ok(state.record::<Mark>(&subject).await?.1.unwrap_or_default().into())
}
