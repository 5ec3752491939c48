//! Persists that an author has denied this node access to a bucket. The node serves reads from its stored copy of the
//! bucket's catalog (its list of objects), so otherwise a restart would make a revoked bucket readable while the author
//! is offline.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use tracing::debug;

use crate::status::EntryStatus;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Reads the stored refusal. It must precede the catalog, which would otherwise be served for a moment.
pub async fn load(state: &StateStore, status: &EntryStatus) -> Result<(), StateError> {
    let (_, stored) = state.record(&StateSubject::Denied(status.state_key())).await?;
    status.restore_denied(stored.unwrap_or(false));
    Ok(())
}

/// Stores each change. Runs beside the subscription's worker, and is dropped with it.
pub async fn run(state: &StateStore, status: &EntryStatus) -> Infallible {
    let mut changes = status.watch_denied();
    while changes.changed().await.is_ok() {
        while let Err(error) = store(state, status).await {
            // The worker reports a failure of the state stream.
            debug!(parent: status.span(), %error, "failed to store the author's refusal; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
    pending().await
}

async fn store(state: &StateStore, status: &EntryStatus) -> Result<(), StateError> {
    let (handle, stored) = state.record(&StateSubject::Denied(status.state_key())).await?;
    let is_denied = status.is_denied();
    if stored.unwrap_or(false) == is_denied { Ok(()) } else { state.write_record(handle, &is_denied).await }
}
