//! Keeps a process from replacing or deleting an object that a second process with the same node key has written for a
//! later change.
//!
//! Without high availability, nothing stops both from running. Each process appends the author's log entries (the
//! catalog) to the shared JetStream state stream before it applies them. So entries there that this process does not
//! know reveal the other's writes. They can be in this process's catalog epoch, or in a later one.

use std::time::Duration;

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_nats::state::{StateError, StateStore};
use rhio_replication::logs::replica::LogReplica;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::subscription::BucketSubscription;
use crate::transfer::error::TransferError;

/// How long this process may take to see the acknowledgement of its own append.
const APPEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The last successful check. Concurrent writers share one.
#[derive(Default)]
pub struct Freshness(Mutex<Checked>);

#[derive(Default)]
struct Checked {
    started: Option<Instant>,
    /// The state stream's sequence of the catalog's last message.
    commit_seq: u64,
    /// The sequence of the author's last descriptor when `epochs` was read.
    descriptor_seq: Option<u64>,
    /// The stored catalogs of the author's bucket, also those that only another subscription follows.
    epochs: Vec<LogDescriptor>,
}

impl Freshness {
    /// Forgets the sequences, which a re-created state stream uses again.
    pub async fn reset(&self) {
        *self.0.lock().await = Checked::default();
    }

    /// Fails if the stored catalogs have entries that this process lacks. Call it between the HEAD and the conditional
    /// write. If another writer's check has started since this call and has passed, that one counts.
    pub async fn check(&self, state: &StateStore, subscription: &BucketSubscription) -> Result<(), TransferError> {
        let requested = Instant::now();
        let mut checked = self.0.lock().await;
        let newest = subscription.catalog_copies.all().into_iter().max_by_key(|catalog| catalog.descriptor.epoch);
        let Some(catalog) = newest.filter(|_| checked.started <= Some(requested)) else { return Ok(()) };
        let started = Instant::now();
        // The other process stores a later epoch before it purges this one, so the epochs are read last.
        if checked.has_unknown_entries(state, &catalog).await?
            || checked.has_later_epoch(state, subscription, catalog.descriptor.epoch).await?
        {
            return Err(TransferError::Retry("another process with this node's key has newer catalog entries"));
        }
        checked.started = Some(started);
        Ok(())
    }
}

impl Checked {
    async fn has_unknown_entries(&mut self, state: &StateStore, catalog: &LogReplica) -> Result<bool, StateError> {
        if state.first(&catalog.subject, self.commit_seq + 1).await?.is_some()
            && let Some(last) = state.last(&catalog.subject).await?
        {
            let stored = last.operations(state)?.last().map(Operation::seq);
            let mut end = catalog.end();
            let is_known = async { end.wait_for(|end| end.head.map(|head| head.seq) >= stored).await.is_ok() };
            if timeout(APPEND_TIMEOUT, is_known).await != Ok(true) {
                return Ok(true);
            }
            self.commit_seq = last.seq;
        }
        Ok(false)
    }

    /// Whether the subscription has stored entries of an epoch after `current`.
    async fn has_later_epoch(
        &mut self,
        state: &StateStore,
        subscription: &BucketSubscription,
        current: u64,
    ) -> Result<bool, StateError> {
        let author = subscription.author;
        let descriptor_seq = state.last_descriptor_seq(author).await?;
        if descriptor_seq != self.descriptor_seq {
            let is_catalog = |log: &LogDescriptor| log.bucket_name() == Some(subscription.remote.as_str());
            self.epochs = Box::pin(state.select_descriptors(author, is_catalog)).await?;
            self.descriptor_seq = descriptor_seq;
        }
        for later in self.epochs.iter().filter(|log| log.epoch > current) {
            if state.last(&state.copy_subject(author, later.id(), &subscription.id())).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
