//! Signs a bucket's changes into its catalog, a log in the state stream (rhio's own JetStream stream). Each signed
//! operation holds a batch of entries. It is appended by compare-and-set, and leaves the node only once that is
//! acknowledged. The scheduler queues the entries, by comparing the bucket with the inventory of announced objects.
//!
//! If the log's end is lost or in doubt, or if the key filter has changed, a new epoch (generation) of the log announces
//! every object again. It reuses the old hashes for unchanged objects. [`compaction`] starts an epoch too.

use std::collections::{BTreeSet, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use compaction::CompactionSchedule;
use epochs::Recovered;
pub use epochs::follow;
pub use error::PublishError;
use futures_util::future::BoxFuture;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::catalog::{Catalog, CatalogEntry, Put};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::writer::Writer;
use rhio_nats::state::StateError;
use rhio_objects_proto::index::StoreError;
use rhio_objects_proto::moves::marked;
use rhio_objects_proto::publisher::inventory::Snapshot;
use rhio_objects_proto::publisher::resume::{Resumed, WantedCatalog};
use rhio_objects_proto::publisher::scan::ScanScheduler;
use rhio_replication::runtime::clock::now_micros;
use rhio_replication::status::Count;
use scope_marks::ScopeMarks;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::info;

use crate::context::Context;
use crate::index::EntryIndex;
use crate::publication::{BucketPublication, CatalogEnd};

mod compaction;
mod epochs;
mod error;
mod history;
mod moves;
mod reconnect;
mod saving;
mod scope_marks;

/// The time between small operations while reads are queued. NATS acknowledges an append after a few reads, and each
/// operation costs both sites as much as several small objects.
const BACKLOG_SPACING: Duration = Duration::from_millis(25);
/// The entries from which an operation is not small.
const MIN_LARGE_OPERATION: usize = 128;

/// Where an operation's entries come from: the scheduler's changes, or the [`CatalogWriter`] field of that name.
#[derive(Clone, Copy)]
enum Source {
    Scan,
    Marks,
    Snapshot,
}

pub struct CatalogWriter {
    cx: Arc<Context>,
    publication: Arc<BucketPublication>,
    /// Identifies the run of the NATS server that is known to have the whole log.
    server: String,
    /// The append that waits for the state stream's acknowledgement. Changes collect in the scheduler meanwhile.
    appending: Option<BoxFuture<'static, Result<u64, StateError>>>,
    /// The epoch that is being written.
    descriptor: LogDescriptor,
    log: Writer,
    /// The epoch that is served. During a compaction, that is still the previous one.
    view: CatalogEnd,
    /// The state stream's sequence of the last operation.
    state_seq: u64,
    /// The earlier epochs. They are deleted once this one is complete, that is, has announced the whole bucket.
    old_epochs: Vec<LogDescriptor>,
    /// The extra entries that begin and end the initial listing of a catalog with a key filter. `None` without a
    /// filter.
    marks: Option<ScopeMarks>,
    /// The epochs that were not written under this filter, for the index's note.
    other_scope: BTreeSet<u64>,
    /// When the index is saved next.
    next_save: Instant,
    compaction: CompactionSchedule,
    /// The epoch of a compaction that failed to start. Its descriptor may be stored.
    unused_epoch: Option<LogDescriptor>,
    /// The remaining entries of a compaction. The scheduler's changes wait until all of them are durable.
    snapshot: Option<Snapshot>,
    /// The source of the last operation that was signed.
    source: Source,
    /// When the last operation was signed, if it was small.
    small_signed_at: Option<Instant>,
    /// Entries taken from the scheduler.
    taken: u64,
    /// The `done` senders of `announce`. Each is signalled when this many of the scheduler's entries are durable.
    waiters: VecDeque<(u64, oneshot::Sender<()>)>,
}

impl CatalogWriter {
    /// Recovers the log or starts an epoch. Also returns the scan state that follows from it.
    pub async fn recover(
        cx: &Arc<Context>,
        publication: &Arc<BucketPublication>,
        index: &EntryIndex,
        needs_new_epoch: bool,
    ) -> Result<(Self, ScanScheduler), PublishError> {
        let _loading = index.begin_load()?;
        cx.state.ensure().await?;
        let server = cx.state_server();
        let bucket = publication.bucket.name();
        let span = publication.status.span();
        let wanted = WantedCatalog { author: cx.me, bucket, doubted: needs_new_epoch, now: now_micros() / 1000 };
        let Recovered { resumed, marks, oldest_epoch, other_scope, is_rebuilt, replayed } =
            epochs::recover(cx, index, &server, &publication.filter, wanted).await?;
        let Resumed { descriptor, end, inventory, remembered, older, begun } = resumed;
        publication.oldest_epoch.get_or_init(|| oldest_epoch);
        let log = descriptor.id();
        if begun {
            info!(parent: span, code = "catalog_started", log = %log.short(), "started a new catalog of the bucket");
        } else {
            info!(
                parent: span,
                code = "catalog_loaded",
                log = %log.short(),
                index = if is_rebuilt { "rebuilt" } else { "saved" },
                replayed,
                objects = inventory.len(),
                "loaded the catalog of the bucket"
            );
        }
        // A replay that spans a restart may have read a truncated log. `ensure` refreshes a remote server's id.
        cx.state.ensure().await?;
        if cx.state_server() != server {
            return Err(PublishError::LogUncertain("the NATS server restarted while the catalog was loaded"));
        }
        let subject = cx.state.own_subject(log);
        publication.set_inventory(inventory);
        let mut writer = Self {
            cx: Arc::clone(cx),
            publication: Arc::clone(publication),
            server,
            appending: None,
            descriptor: descriptor.clone(),
            log: Writer::new(cx.key.clone(), log, end.head, end.total),
            view: CatalogEnd { subject, descriptor, log, head: end.head, total: end.total, pending: None },
            state_seq: end.state_seq,
            old_epochs: older,
            marks,
            other_scope,
            next_save: Instant::now(),
            compaction: CompactionSchedule::new(),
            unused_epoch: None,
            snapshot: None,
            source: Source::Scan,
            small_signed_at: None,
            taken: 0,
            waiters: VecDeque::new(),
        };
        writer.retire_old_epochs().await?;
        let min_age = u64::try_from(cx.settle.as_millis()).unwrap_or(u64::MAX);
        Ok((writer, ScanScheduler::new(remembered, end.complete, min_age)))
    }

    pub fn oldest_epoch(&self) -> u64 {
        self.old_epochs.first().unwrap_or(&self.view.descriptor).epoch
    }

    /// Adds an object that this node wrote into the bucket itself. `done` is signalled once its entry is durable, or
    /// dropped if the filter excludes it. The scheduler returns the length of its queue, which ends with that entry.
    pub fn announce(&mut self, scheduler: &mut ScanScheduler, put: Put, done: oneshot::Sender<()>) {
        if self.publication.filter.admits(put.key.as_str()) {
            self.waiters.push_back((self.taken + scheduler.announce(put) as u64, done));
        }
    }

    /// The entries of the next operation. All earlier ones must be committed. Queued marks go first. `intercept`
    /// removes the scheduler's `Complete` entry, which ends the initial listing, and queues the end mark in its place.
    fn next_entries(&mut self, scheduler: &mut ScanScheduler) -> Option<(Source, Catalog)> {
        if let Some(snapshot) = &mut self.snapshot {
            return snapshot.take(&self.publication.inventory()).map(|entries| (Source::Snapshot, entries));
        }
        loop {
            if let Some(marks) = &mut self.marks
                && let Some(entries) = marks.take(&self.publication.inventory(), scheduler.remembered())
            {
                return Some((Source::Marks, entries));
            }
            let changes = scheduler.take()?;
            self.taken += changes.entries().len() as u64;
            let changes = match &mut self.marks {
                Some(marks) => marks.intercept(changes),
                None => Some(changes),
            };
            if let Some(changes) = changes {
                return Some((Source::Scan, changes));
            }
        }
    }

    /// Signs and appends the collected changes, unless an operation is not durable yet.
    pub fn flush(&mut self, scheduler: &mut ScanScheduler) -> Result<(), StoreError> {
        let next = if self.log.staged().is_none() { self.next_entries(scheduler) } else { None };
        let next = next.map(|(source, changes)| (source, self.mark_possible_moves(changes, scheduler)));
        self.check_index(scheduler)?;
        if let Some((source, changes)) = next {
            self.small_signed_at = (changes.entries().len() < MIN_LARGE_OPERATION).then(Instant::now);
            self.log.stage(changes, now_micros());
            self.source = source;
            self.append_staged();
        }
        Ok(())
    }

    /// Until when changes should collect while further reads are queued.
    pub fn spaced_until(&self) -> Option<Instant> {
        self.small_signed_at.map(|at| at + BACKLOG_SPACING).filter(|until| *until > Instant::now())
    }

    /// Whether [`flush`](Self::flush) has work left that no event triggers.
    pub fn needs_flush(&self) -> bool {
        self.log.staged().is_none() && self.marks.as_ref().is_some_and(ScopeMarks::is_ending)
    }

    /// Waits for the append in flight, which the next writer would take for another process's.
    pub async fn drain(&mut self) {
        if let Some(append) = self.appending.take() {
            // The next load shows whether it was stored.
            let _ = append.await;
        }
    }

    fn append_staged(&mut self) {
        let Some(operation) = self.log.staged() else { return };
        let commit = Commit::own(operation.raw().clone());
        let expected = self.state_seq;
        let state = Arc::clone(&self.cx.state);
        let descriptor = self.descriptor.clone();
        let subject = state.own_subject(self.log.log());
        let append = async move { state.append_own(&descriptor, &subject, &commit, expected).await };
        self.appending = Some(Box::pin(append));
    }

    /// The state stream's sequence of the append in flight, for [`commit`](Self::commit). After an error, only
    /// [`reconnect`](Self::reconnect) continues the log. Cancel-safe.
    pub async fn appended(&mut self) -> Result<u64, StateError> {
        let Some(append) = &mut self.appending else { return pending().await };
        let result = append.await;
        self.appending = None;
        result
    }

    /// Applies the staged operation, now that it is durable.
    pub async fn commit(&mut self, state_seq: u64, scheduler: &mut ScanScheduler) -> Result<(), PublishError> {
        self.state_seq = state_seq;
        failpoint::hit("catalog-stored");
        let Some(operation) = self.log.appended().map(Arc::new) else { return Ok(()) };
        let entries = operation.entries();
        self.publication.status.count_operation();
        if let Some(marks) = &mut self.marks {
            marks.on_committed(entries);
        }
        let is_end = |entry| matches!(ScopeMark::of(entry), Some(ScopeMark::End(_)));
        // A filtered catalog has an end mark in place of the scheduler's `Complete` entry, so that is translated back.
        let changes = match self.source {
            Source::Scan => entries,
            Source::Marks if entries.iter().any(is_end) => &[CatalogEntry::Complete],
            Source::Marks => &[],
            Source::Snapshot => return Ok(self.commit_snapshot(&operation).await?),
        };
        self.publication.recent.push(Arc::clone(&operation), Instant::now());
        if self.apply(&operation, changes, scheduler) {
            self.check_index(scheduler)?;
            self.next_save = Instant::now();
            self.retire_old_epochs().await?;
            let inventory = self.publication.inventory();
            info!(
                parent: self.publication.status.span(),
                code = "catalog_complete",
                objects = inventory.len(),
                bytes = inventory.bytes(),
                "initial scan of the bucket is complete"
            );
        }
        Ok(())
    }

    /// Applies a durable operation's changes. Returns whether they complete the epoch.
    fn apply(&mut self, operation: &Operation, changes: &[CatalogEntry], scheduler: &mut ScanScheduler) -> bool {
        let publication = &self.publication;
        let is_complete = {
            let mut inventory = publication.inventory_mut();
            let is_complete = scheduler.on_committed(&mut inventory, changes);
            // Receipts refer to objects by the numbers of their entries.
            inventory.number(operation, self.state_seq);
            is_complete
        };
        operation.entries().iter().filter_map(|entry| entry.key()).for_each(|key| publication.clear_read_failure(key));
        // Offer the new objects to content validation, in which nodes vote on whether an object is valid.
        self.cx.validation.report(changes.iter().filter_map(|entry| publication.candidate(self.cx.me, entry)));
        self.view.total = self.log.total();
        self.view.head = self.log.head();
        let bytes = operation.body().content.amount().bytes;
        let messages = changes.iter().filter(|entry| entry.key().is_some() && marked(entry).is_none()).count() as u64;
        publication.status.count_done(Count { messages, bytes });
        while let Some((_, done)) = self.waiters.pop_front_if(|(after, _)| *after <= self.taken) {
            let _ = done.send(());
        }
        is_complete
    }

    /// If this epoch is complete, deletes the earlier ones and lets the forwarding grant name it.
    async fn retire_old_epochs(&mut self) -> Result<(), StateError> {
        if self.snapshot.is_some() || !self.publication.inventory().is_complete() {
            return Ok(());
        }
        // After a failure, `reconnect` finds the remaining ones again.
        for descriptor in std::mem::take(&mut self.old_epochs) {
            // `None`: there is no progress record to purge along with the log.
            self.cx.state.delete_log(&descriptor, &self.cx.state.own_subject(descriptor.id()), None).await?;
        }
        self.publication.set_complete();
        Ok(())
    }

    /// Publishes the durable end of the log. `pending` counts the changes that are not durable yet.
    pub fn update_view(&mut self, pending: Option<u64>) {
        self.view.pending = pending.map(|pending| pending + self.marks.as_ref().map_or(0, ScopeMarks::pending));
        self.publication.set_view(&self.view);
    }
}
