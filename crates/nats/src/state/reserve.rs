//! Padding that is purged when storage is full.
//!
//! A queue's messages leave it only after their operations are stored, so a queue that fills the server or the account could
//! never drain. NATS sets no storage aside for a stream: `max_bytes` only limits which other streams can be created.

use bytes::Bytes;
use futures_util::TryStreamExt;
use tracing::debug;

use super::subject::StateSubject;
use super::{StateError, StateStore};

const CHUNK: &[u8] = &[0; 32 * 1024];
/// Covers the largest operation, about 40 KiB, and the one message by which a server exceeds its limit.
const CHUNKS: usize = 8;

impl StateStore {
    /// Stores the missing part of the reserve. Replication works without it, so a failure is only logged.
    pub async fn fill_reserve(&self) {
        *self.has_reserve.lock().await = false;
        self.refill_reserve().await;
    }

    /// The same, but sends no request while the reserve is known to be complete.
    pub async fn refill_reserve(&self) {
        let mut has_reserve = self.has_reserve.lock().await;
        if !*has_reserve {
            match Box::pin(self.store_missing_chunks()).await {
                Ok(()) => *has_reserve = true,
                Err(error) => debug!(%error, "failed to reserve storage in the state stream"),
            }
        }
    }

    /// Frees the reserve's storage. A failure is only logged: the write that needs the storage reports it.
    pub async fn release_reserve(&self) {
        let mut has_reserve = self.has_reserve.lock().await;
        *has_reserve = false;
        if let Err(error) = self.stream.purge().filter(StateSubject::Reserve.of(self.node)).await {
            debug!(%error, "failed to release the state stream's reserve");
        }
    }

    async fn store_missing_chunks(&self) -> Result<(), StateError> {
        let subject = StateSubject::Reserve.of(self.node);
        let mut counts = self.subject_counts(&subject).await?;
        let stored = counts.try_next().await.map_err(|error| self.failed(error))?.map_or(0, |(_, count)| count);
        for _ in stored..CHUNKS {
            self.put(subject.clone(), Bytes::from_static(CHUNK)).await?;
        }
        Ok(())
    }
}
