//! Keeps a session serving reads while storage is full, and finds out when there is space again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_nats::fault::{Limit, ServerFault};
use tokio::time::Instant;
use tracing::warn;

use super::session::{Fault, Session};
use crate::status::{History, Shortage, Unindexed};
use crate::store::{StoreError, StreamInfo, deltas_stream};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const ACCOUNT_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The request may also be denied, which the server logs each time.
const NO_LIMIT_POLL_INTERVAL: Duration = Duration::from_secs(600);
/// The memory for changes that cannot be stored. Beyond it, the session fails.
const MAX_UNSTORED_BYTES: usize = 32 << 20;
/// An upper bound of what a message takes besides its payload.
const MESSAGE_OVERHEAD: usize = 256;
/// A delta stream with less free space is full, even if it has refused nothing yet.
const MIN_FREE_BYTES: u64 = 1024;

impl Session {
    /// Refuses local writes, and keeps changes in memory until a flush succeeds.
    pub(super) fn block(&mut self, cause: StoreError) -> Result<(), Fault> {
        let view = self.unwritten.values().map(|value| MESSAGE_OVERHEAD + value.as_ref().map_or(0, Bytes::len));
        let bytes = view.sum::<usize>() + self.cache.pinned_bytes() + self.duplicates.len() * MESSAGE_OVERHEAD;
        if bytes > MAX_UNSTORED_BYTES {
            return Err(cause.into());
        }
        self.log_full(&cause);
        self.flush_at.get_or_insert_with(|| Instant::now() + RETRY_INTERVAL);
        self.collection.report(|status| status.blocked = Some(cause.clone()));
        self.blocked = Some(cause);
        Ok(())
    }

    /// Blocks the session if the fault is full storage, and returns any other.
    pub(super) fn block_if_full(&mut self, fault: Fault) -> Result<(), Fault> {
        match fault {
            Fault::Store(error) if error.is_full() => self.block(error),
            fault => Err(fault),
        }
    }

    pub(super) fn unblock(&mut self) {
        if self.blocked.take().is_some() {
            self.collection.report(|status| status.blocked = None);
        }
    }

    /// Flushes for a query, and publishes what the index still lacks.
    pub(super) async fn prepare_query(&mut self) -> Result<(), Fault> {
        self.finish_gradual_flush().await?;
        if self.blocked.is_none() {
            self.flush().await?;
        }
        let ids = self.cache.dirty_ids().cloned().collect();
        let unindexed = Arc::new(Unindexed { ids, duplicates: self.duplicates.iter().copied().collect() });
        self.collection.report(|status| status.unindexed = unindexed);
        Ok(())
    }

    /// Reports that a delta of `len` bytes does not fit.
    pub(super) fn report_shortage(&self, cause: StoreError, len: usize) {
        self.log_full(&cause);
        let bytes = MIN_FREE_BYTES.max((len + MESSAGE_OVERHEAD) as u64);
        self.collection.report(|status| status.shortage = Some(Shortage { cause, bytes }));
    }

    /// Starts or ends a shortage without waiting for a client's write.
    pub(super) async fn check_capacity(&mut self, deltas: &StreamInfo) -> Result<(), Fault> {
        let Some(Shortage { cause, bytes }) = self.collection.status().shortage else {
            if deltas.free_bytes.is_some_and(|free| free < MIN_FREE_BYTES) {
                let message =
                    format!("stream {} has reached max_bytes or max_msgs", deltas_stream(self.collection.name()));
                self.report_shortage(StoreError::new(ServerFault::Full(Limit::Bytes), message), 0);
            }
            return Ok(());
        };
        if deltas.free_bytes.is_some_and(|free| free < bytes) {
            return Ok(());
        }
        if cause.fault() == ServerFault::Full(Limit::Storage) {
            if self.store.free_account_bytes().await.is_some_and(|free| free < bytes) {
                return Ok(());
            }
            // Only a write shows whether the server has space. A blocked session's flush always writes a checkpoint.
            self.block(cause)?;
            self.flush().await?;
        }
        self.collection.report(|status| status.shortage = None);
        Ok(())
    }

    /// Publishes the size of the delta stream, and the lower of its own and the account's limit.
    pub(super) async fn report_history(&mut self, deltas: &StreamInfo) {
        if self.account_free_bytes.is_none_or(|(_, poll_at)| poll_at <= Instant::now()) {
            let free = self.store.free_account_bytes().await;
            let interval = if free.is_some() { ACCOUNT_POLL_INTERVAL } else { NO_LIMIT_POLL_INTERVAL };
            self.account_free_bytes = Some((free, Instant::now() + interval));
        }
        let free = self.account_free_bytes.and_then(|(free, _)| free).into_iter().chain(deltas.free_bytes).min();
        let max_bytes = free.map(|free| deltas.bytes.saturating_add(free));
        let history = History { bytes: deltas.bytes, max_bytes, subjects: deltas.num_subjects };
        self.collection.report(|status| status.history = Some(history));
    }

    fn log_full(&self, cause: &StoreError) {
        let status = self.collection.status();
        if status.blocked.is_none() && status.shortage.is_none() && status.error.is_none() {
            let collection = self.collection.name();
            warn!(code = "collection_full", collection, "refusing writes until there is storage for them: {cause}");
        }
    }
}
