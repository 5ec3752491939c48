//! Replaces a catalog that is mostly obsolete, or whose receipts near their size limit, with a new epoch.
//!
//! The epoch is written from the inventory, so the bucket is not listed and its objects stay readable. Subscribers are
//! served the previous epoch until it is complete. If the process ends before that, the next one completes it from a listing.

use std::time::Duration;

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::start::next_epoch;
use rhio_core::log::total::Total;
use rhio_core::log::writer::Writer;
use rhio_nats::state::StateError;
use rhio_objects_proto::publisher::inventory::{Inventory, Snapshot};
use rhio_objects_proto::receipts::capacity::ReceiptCapacity;
use rhio_replication::receipt_store::board::max_numbers_len;
use rhio_replication::runtime::clock::now_millis;
use tokio::time::Instant;
use tracing::info;

use super::{CatalogWriter, PublishError, epochs};
use crate::bucket::commit_markers;
use crate::publication::CatalogEnd;

/// The shortest time between two compactions of obsolete entries. Each restarts the subscribers' transfers.
const MIN_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct CompactionSchedule {
    receipts: ReceiptCapacity,
    last_started: Option<Instant>,
    is_due: bool,
}

impl CompactionSchedule {
    pub fn new() -> Self {
        Self { receipts: ReceiptCapacity::new(max_numbers_len()), last_started: None, is_due: false }
    }

    fn check(&mut self, inventory: &Inventory, logged: &Total) {
        let interval = failpoint::setting("RHIO_TEST_COMPACTION_SECONDS").map_or(MIN_INTERVAL, Duration::from_secs);
        let is_obsolete = self.last_started.is_none_or(|started| started.elapsed() >= interval)
            && inventory.needs_compaction(logged, failpoint::setting("RHIO_TEST_COMPACTION_SLACK"));
        self.is_due |= is_obsolete || self.receipts.is_nearly_full(inventory);
    }
}

impl CatalogWriter {
    /// Checks whether a compaction is due, and saves the index periodically.
    pub fn on_tick(&mut self) {
        self.save_if_due();
        if self.snapshot.is_none() {
            self.compaction.check(&self.publication.inventory(), &self.log.total());
        }
    }

    /// Starts the compaction that is due, once every signed operation is durable.
    pub async fn start_compaction(&mut self) -> Result<(), PublishError> {
        if !self.compaction.is_due || self.log.staged().is_some() {
            return Ok(());
        }
        self.compaction.is_due = false;
        self.compaction.last_started = Some(Instant::now());
        // If another process has appended to the log, the inventory is outdated.
        self.check_stored().await?;
        let epoch = next_epoch(now_millis(), Some(self.descriptor.epoch));
        let descriptor = LogDescriptor::bucket(self.cx.me, epoch, self.publication.bucket.name());
        self.unused_epoch = Some(descriptor.clone());
        epochs::begin(&self.cx.state, &self.server, &descriptor).await?;
        self.unused_epoch = None;
        self.log = Writer::new(self.cx.key.clone(), descriptor.id(), None, Total::default());
        self.state_seq = 0;
        self.old_epochs.push(std::mem::replace(&mut self.descriptor, descriptor));
        let markers = commit_markers(self.publication.commit_markers.as_ref());
        self.snapshot = Some(match &mut self.marks {
            Some(marks) => marks.snapshot(&self.publication.inventory(), markers),
            None => Snapshot::new(markers),
        });
        Ok(())
    }

    /// Deletes what a failed start has stored, which would look like another process's epoch.
    pub(super) async fn drop_unused_epoch(&mut self) -> Result<(), StateError> {
        let Some(descriptor) = &self.unused_epoch else { return Ok(()) };
        let state = &self.cx.state;
        let subject = state.own_subject(descriptor.id());
        // If it has an operation, another process has resumed it.
        if state.last(&subject).await?.is_none() {
            state.delete_log(descriptor, &subject, None).await?;
        }
        self.unused_epoch = None;
        Ok(())
    }

    /// Handles a durable operation of the snapshot. After the last one, the new epoch replaces the old.
    pub(super) async fn commit_snapshot(&mut self, operation: &Operation) -> Result<(), StateError> {
        failpoint::hit("snapshot-stored");
        self.publication.inventory_mut().renumber(operation, self.state_seq);
        if self.snapshot.take_if(|snapshot| snapshot.is_done()).is_none() {
            return Ok(());
        }
        let log = self.log.log();
        let total = self.log.total();
        let entries_before = self.view.total.items;
        self.compaction.receipts.on_checked(total.items);
        self.next_save = Instant::now();
        self.view = CatalogEnd {
            descriptor: self.descriptor.clone(),
            log,
            subject: self.cx.state.own_subject(log),
            head: self.log.head(),
            total,
            pending: self.view.pending,
        };
        // Before the old epoch is deleted: a session that misses an operation of the served log reports it as lost.
        self.publication.set_view(&self.view);
        info!(
            parent: self.publication.status.span(),
            code = "catalog_compacted",
            log = %log.short(),
            entries_before,
            entries = total.items,
            "compacted the catalog into a new epoch"
        );
        self.retire_old_epochs().await
    }
}
