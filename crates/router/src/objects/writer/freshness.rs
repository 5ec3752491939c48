//! Keeps a process from replacing or deleting an object that a second process with the same node key has written for a
//! later change. Without high availability, nothing stops both from running.
//!
//! Each process appends the author's log entries (the catalog) to the shared JetStream state stream before it applies
//! them. So entries there that this process does not know reveal the other's writes.

use std::time::Duration;

use rhio_core::log::operation::Operation;
use rhio_nats::state::StateStore;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::objects::transfer::error::TransferError;
use crate::replication::logs::replica::LogReplicas;

/// How long this process may take to see the acknowledgement of its own append.
const APPEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The last successful check. Concurrent writers share one.
#[derive(Default)]
pub struct Freshness(Mutex<Checked>);

#[derive(Default)]
struct Checked {
    started: Option<Instant>,
    /// The state stream's sequence of the catalog's last message.
    seq: u64,
}

impl Freshness {
    /// Forgets the sequence, which a re-created state stream uses again.
    pub async fn reset(&self) {
        *self.0.lock().await = Checked::default();
    }

    /// Fails if the stored catalog has entries that this process lacks. To be called between the HEAD and the conditional write.
    pub async fn check(&self, state: &StateStore, catalogs: &LogReplicas) -> Result<(), TransferError> {
        let requested = Instant::now();
        let mut checked = self.0.lock().await;
        let newest = catalogs.all().into_iter().max_by_key(|catalog| catalog.descriptor.epoch);
        let Some(catalog) = newest.filter(|_| checked.started <= Some(requested)) else { return Ok(()) };
        let started = Instant::now();
        if state.first(&catalog.subject, checked.seq + 1).await?.is_some()
            && let Some(last) = state.last(&catalog.subject).await?
        {
            let stored = last.operations(state)?.last().map(Operation::seq);
            let mut end = catalog.end();
            let is_known = async { end.wait_for(|end| end.head.map(|head| head.seq) >= stored).await.is_ok() };
            if timeout(APPEND_TIMEOUT, is_known).await != Ok(true) {
                return Err(TransferError::Retry("another process with this node's key has newer catalog entries"));
            }
            checked.seq = last.seq;
        }
        checked.started = Some(started);
        Ok(())
    }
}
