//! The storage reserve: padding in the state stream, where a node keeps its signed logs, that is purged when storage is
//! full.
//!
//! rhio acknowledges a work queue's messages only after it has stored the log entries (operations) that list them, so a
//! queue that fills the server or the account could never drain. NATS sets no storage aside for a stream: `max_bytes`
//! only limits which other streams can be created.

use bytes::Bytes;
use rhio_core::id::PublicKey;
use tokio::sync::Mutex;
use tracing::debug;

use super::error::StateError;
use super::stream::StateStream;
use super::subject::StateSubject;

const CHUNK: &[u8] = &[0; 32 * 1024];
/// Covers the largest operation, about 40 KiB, and the one message by which a server exceeds its limit.
const CHUNKS: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct Reserve {
    /// Whether all chunks are known to be stored. The lock also serialises filling and releasing.
    is_complete: Mutex<bool>,
}

impl Reserve {
    /// Makes the next [`Self::fill`] count the stored chunks.
    pub async fn invalidate(&self) {
        *self.is_complete.lock().await = false;
    }

    /// Stores the missing chunks, unless the reserve is known to be complete.
    pub async fn fill(&self, stream: &StateStream, node: PublicKey) {
        let mut is_complete = self.is_complete.lock().await;
        if !*is_complete {
            match Box::pin(store_missing_chunks(stream, node)).await {
                Ok(()) => *is_complete = true,
                Err(error) => debug!(%error, "failed to reserve storage in the state stream"),
            }
        }
    }

    pub async fn release(&self, stream: &StateStream, node: PublicKey) {
        let mut is_complete = self.is_complete.lock().await;
        *is_complete = false;
        if let Err(StateError::Nats { source: error, .. }) = stream.purge(&StateSubject::Reserve.of(node)).await {
            debug!(%error, "failed to release the state stream's reserve");
        }
    }
}

async fn store_missing_chunks(stream: &StateStream, node: PublicKey) -> Result<(), StateError> {
    let subject = StateSubject::Reserve.of(node);
    for _ in stream.count(&subject).await?..CHUNKS {
        stream.put(subject.clone(), Bytes::from_static(CHUNK)).await?;
    }
    Ok(())
}
