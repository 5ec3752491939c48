//! Loads and stores a bucket subscription's state in the state stream (rhio's own JetStream stream).
//!
//! That state is a copy of the author's catalog, the signed log of the bucket's changes, and a checkpoint of the
//! entries that are settled (applied or skipped). The plan of outstanding transfers follows from both. Subscriptions
//! that share a bucket and local prefix each keep their state under a numbered slot.
//!
//! The plan is kept between attempts, and in an index between processes. Loading replays only what that index lacks.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation, OperationError};
use rhio_core::log::record::Position;
use rhio_core::log::tail::Tail;
use rhio_core::settings::router::Deletes;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{LogSubject, RecordHandle, StateStore};
use rhio_objects_proto::index::{Index, IndexedLogs, StoreError};
use rhio_objects_proto::subscriber::replica::{CatalogCopies, CatalogCopy, CatalogReplica, StoredCopy};
use rhio_objects_proto::subscriber::slots;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::{Count, LogEnd};
use tracing::{debug, warn};

use super::creation;
use super::error::{SubscribeError, check_index};
use crate::catalog_reader::{self, CatalogReader};
use crate::fencing::suspects::JournalVersion;
use crate::index::{EntryIndex, blocking};
use crate::subscription::BucketSubscription;
use crate::writer::destination::Destination;

/// The local copy of the catalog, and the plan that follows from it.
pub(crate) type LocalCatalog = CatalogReplica<RecordHandle>;

pub(crate) struct StoredCatalogs<'a> {
    state: &'a StateStore,
    index: &'a EntryIndex,
    subscription: &'a BucketSubscription,
    /// Names the subscription in the state stream.
    id: String,
    /// It has never run. Other subscriptions' logs must not make it look like a restart, after which every delete in the
    /// catalog's history counts as pending.
    is_new: bool,
}

impl<'a> StoredCatalogs<'a> {
    /// The subscription must have its slot.
    pub(crate) fn new(state: &'a StateStore, index: &'a EntryIndex, subscription: &'a BucketSubscription) -> Self {
        Self { state, index, subscription, id: subscription.id(), is_new: false }
    }

    pub(crate) fn of(destination: &'a Destination) -> Self {
        Self::new(&destination.cx.state, &destination.index, &destination.subscription)
    }

    pub(crate) fn subject(&self, log: LogId) -> LogSubject {
        self.state.copy_subject(self.subscription.author, log, &self.id)
    }

    /// Offers a copy to peers, unless it is unsigned.
    pub(crate) fn advertise(&self, copy: &CatalogCopy) {
        if !self.subscription.catalog_copies.unsigned().contains(&copy.descriptor) {
            let end = Tail { head: copy.chain.head(), through: Position::default(), total: copy.chain.total() };
            self.subscription.catalog_copies.register(&copy.descriptor, &self.subject(copy.log()), end);
        }
    }

    /// Those of `logs` whose copies are not [signed](Operation::is_signed).
    async fn unsigned(&self, logs: Vec<LogDescriptor>) -> Result<Vec<LogDescriptor>, SubscribeError> {
        let mut unsigned = Vec::new();
        for log in logs {
            if let Some(last) = self.state.last(&self.subject(log.id())).await?
                && !last.last_operation(self.state)?.is_signed()
            {
                unsigned.push(log);
            }
        }
        Ok(unsigned)
    }

    /// Describes a stored copy. Of its commits, this reads only the last.
    async fn inspect(&self, log: LogId) -> Result<StoredCopy<RecordHandle>, SubscribeError> {
        let state = self.state;
        let subject = self.subject(log);
        let (handle, checkpoint) = self.settled(log).await?;
        let commits = state.count_commits(&subject).await?;
        let last = state.last(&subject).await?;
        let state_seq = last.as_ref().map_or(0, |last| last.seq);
        let head = match last {
            Some(last) => last.operations(state)?.last().map(Operation::head),
            None => None,
        };
        Ok(StoredCopy { log, commits, state_seq, head, checkpoint, handle })
    }

    /// Takes the catalog that the previous attempt has parked, if it is still valid. After an error it stays parked, and
    /// otherwise it does not.
    async fn resume(&self) -> Result<Option<LocalCatalog>, SubscribeError> {
        let subscription = self.subscription;
        if !subscription.queries.is_parked() {
            return Ok(None);
        }
        let mut copies = Vec::new();
        for descriptor in self.known().await? {
            copies.push(self.inspect(descriptor.id()).await?);
        }
        let Some(parked) = subscription.queries.unpark() else { return Ok(None) };
        check_index(&parked.plan)?;
        Ok(blocking(|| match subscription.is_outdated(&parked.plan) {
            true => None,
            false => parked.resume(copies, now_millis()),
        }))
    }

    /// Loads the catalog from its index and the operations after that, or else rebuilds the index.
    async fn load(&self) -> Result<LocalCatalog, SubscribeError> {
        let subscription = self.subscription;
        debug!(parent: subscription.status.span(), "loading the stored catalog");
        let _loading = self.index.begin_load()?;
        let mut catalog = poll_blocking(LocalCatalog::load(self, || subscription.plan(), now_millis())).await?;
        blocking(|| catalog.save());
        check_index(&catalog.plan)?;
        Ok(catalog)
    }

    /// Counts the entries that a load reads, for its progress.
    fn observer(&self) -> impl Fn(&[Operation]) + Send + Sync + use<'a> {
        let index = self.index;
        move |operations| index.count_replayed(operations.iter().map(|one| one.entries().len() as u64).sum())
    }
}

/// Runs a future that works on a whole plan between its awaits, without blocking other tasks.
pub(crate) async fn poll_blocking<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|cx| blocking(|| future.as_mut().poll(cx))).await
}

impl<'a> IndexedLogs<CatalogReader<'a>, SubscribeError> for StoredCatalogs<'a> {
    fn open_index(&self) -> Option<Index> {
        self.index.open()
    }

    fn create_index(&self) -> Index {
        self.index.create()
    }

    fn scratch_index(&self) -> Index {
        self.index.scratch()
    }

    fn index_error(&self, error: StoreError) -> SubscribeError {
        error.into()
    }

    async fn head_at(&self, log: LogId, seq: u64) -> Result<Option<Head>, SubscribeError> {
        Ok(catalog_reader::head_at(self.state, &self.subject(log), seq).await?)
    }

    async fn read_after(&self, log: &LogDescriptor, seq: u64) -> Result<CatalogReader<'a>, SubscribeError> {
        Ok(CatalogReader::after(self.state, &self.subject(log.id()), seq, Box::new(self.observer())).await?)
    }

    async fn count_commits(&self, log: LogId) -> Result<u64, SubscribeError> {
        Ok(self.state.count_commits(&self.subject(log)).await?)
    }
}

impl<'a> CatalogCopies for StoredCatalogs<'a> {
    type Error = SubscribeError;
    type Commits = CatalogReader<'a>;
    type Note = RecordHandle;

    /// The stored catalogs of the author's bucket, oldest first.
    async fn known(&self) -> Result<Vec<LogDescriptor>, SubscribeError> {
        if self.is_new {
            return Ok(Vec::new());
        }
        let subscription = self.subscription;
        Ok(self.state.bucket_logs(subscription.author, &subscription.remote).await?)
    }

    async fn read(&self, log: &LogDescriptor) -> Result<CatalogReader<'a>, SubscribeError> {
        Ok(CatalogReader::begin(self.state, &self.subject(log.id()), Box::new(self.observer())).await?)
    }

    /// Loads a catalog's encoded checkpoint, if it has one, and the handle for replacing it by compare-and-set.
    async fn settled(&self, log: LogId) -> Result<(RecordHandle, Option<Bytes>), SubscribeError> {
        Ok(self.state.catalog_progress(log, &self.id).await?)
    }

    /// Stores the descriptor that identifies a new catalog.
    async fn begin(&self, log: &LogDescriptor) -> Result<(), SubscribeError> {
        self.state.put_descriptor(log).await?;
        failpoint::hit("catalog-known");
        Ok(())
    }

    /// Deletes a corrupt copy: first its checkpoint, and then its operations up to state stream sequence `end`.
    async fn discard(&self, log: LogId, end: u64, why: OperationError) -> Result<(), SubscribeError> {
        warn!(
            parent: self.subscription.status.span(),
            code = "catalog_copy_corrupt",
            error = %why,
            "stored copy of the author's catalog is corrupt; fetching it again"
        );
        self.subscription.catalog_copies.remove(log);
        let (mut handle, _) = self.settled(log).await?;
        self.state.drop_record(&mut handle).await?;
        Ok(self.state.prune(&self.subject(log), end + 1).await?)
    }
}

/// The prefix of each slot of the subscription's bucket and local prefix, and the handle of their record.
pub async fn read_slots(
    state: &StateStore,
    subscription: &BucketSubscription,
) -> Result<(RecordHandle, Vec<String>), SubscribeError> {
    let (handle, stored) = state.record(&StateSubject::Slots(subscription.slot_id(0))).await?;
    // Without a record and a local prefix, slot 0 has the empty prefix, so a subscription to a whole bucket never writes
    // one.
    let implicit = || subscription.keys.local_prefix.is_empty().then(String::new).into_iter().collect();
    Ok((handle, stored.unwrap_or_else(implicit)))
}

/// Selects the subscription's [slot](slots): one with the same prefix, else an overlapping one, else one that no
/// subscription uses, else a new one. Returns whether it is new.
async fn claim_slot(destination: &Destination) -> Result<bool, SubscribeError> {
    let Destination { cx, subscription, .. } = destination;
    let bucket = subscription.bucket.name();
    let keys = &subscription.keys;
    let _claiming = cx.registry.slots.lock().await;
    let (handle, mut prefixes) = read_slots(&cx.state, subscription).await?;
    let scope = |prefix: &str| format!("{}{prefix}", keys.local_prefix);
    let slot = slots::choose(&prefixes, &keys.prefix, |prefix| {
        cx.store.has_destination(bucket, |other| slots::overlap(other, &scope(prefix)))
    });
    subscription.snapshot.lock().slot = slot;
    let is_new = slot == prefixes.len();
    match prefixes.get_mut(slot) {
        Some(prefix) if *prefix == keys.prefix => return Ok(false),
        Some(prefix) => {
            // Only the previous scope can detect that the bucket was re-created since the checkpoint.
            let previous = scope(&std::mem::replace(prefix, keys.prefix.clone()));
            if let Some(previous) = cx.store.bucket_in(bucket, &previous)
                && previous.is_recreated().await
            {
                reset(destination).await?;
            }
        }
        None => prefixes.push(keys.prefix.clone()),
    }
    cx.state.write_record(handle, &prefixes).await?;
    Ok(is_new)
}

/// Loads the pins, which name what an on-demand subscription stores, and claims a slot. Returns whether the subscription
/// has never run. It must precede the other functions here.
pub async fn open(destination: &Destination) -> Result<bool, SubscribeError> {
    let Destination { cx, subscription, .. } = destination;
    if subscription.takes_pins() {
        subscription.pins.load(&cx.state).await?;
    }
    Ok(subscription.has_bucket() && claim_slot(destination).await?)
}

/// Resumes the parked catalog or loads the stored one, and advertises it to peers. With a bucket, it also
/// schedules rechecks of the writes that were recorded as in flight, and returns the version of that record, which the
/// caller replaces by compare-and-set to fence a former leader. `is_new` is the result of [`open`].
pub async fn recover(
    destination: &Destination,
    is_new: bool,
) -> Result<(LocalCatalog, Option<JournalVersion>), SubscribeError> {
    let Destination { cx, subscription, fence, .. } = destination;
    let opened = match fence {
        Some(fence) => Some(fence.open(subscription.id(), subscription.delete_settings()).await?),
        None => None,
    };
    if let Some(fence) = fence.as_ref().filter(|_| subscription.queries.is_parked()) {
        fence.merge(&subscription.id()).await?;
    }
    let stored = StoredCatalogs { is_new, ..StoredCatalogs::of(destination) };
    let mut catalog = match stored.resume().await? {
        Some(catalog) => catalog,
        None => {
            let catalog = Box::pin(stored.load()).await?;
            if let Some((fence, opened)) = fence.as_ref().zip(opened.as_ref()) {
                let applied = catalog.copies().filter_map(|copy| Some((copy.log(), copy.chain.head()?.seq))).last();
                fence.reset(opened, subscription.deletes == Deletes::Follow, applied, catalog.plan.scope());
            }
            catalog
        }
    };
    // A changed selection of objects is stored first, or the previous checkpoint would count evicted ones as stored. So
    // is the progress since the previous session's last checkpoint.
    if let Some((mut handle, payload)) = catalog.begin_checkpoint() {
        cx.state.update_raw_record(&mut handle, payload).await?;
        catalog.end_checkpoint(handle);
        blocking(|| catalog.save());
    }
    check_index(&catalog.plan)?;
    let logs: Vec<_> = catalog.copies().map(CatalogCopy::log).collect();
    cx.state.drop_other_catalog_progress(&stored.id, &logs).await?;
    let descriptors = catalog.copies().map(|copy| copy.descriptor.clone()).collect();
    subscription.catalog_copies.set_unsigned(stored.unsigned(descriptors).await?);
    catalog.copies().for_each(|copy| stored.advertise(copy));
    Ok((catalog, opened))
}

/// Records the bucket's generation, which changes when it is re-created. If it has changed, deletes the checkpoints
/// first and returns `true`. The record is in the state stream, because the bucket's own can be lost with its volume.
pub async fn bind_generation(destination: &Destination, generation: Option<&str>) -> Result<bool, SubscribeError> {
    let Destination { cx, subscription, .. } = destination;
    let created = match generation {
        None if subscription.has_bucket() => creation::generation(cx, subscription.bucket.name()).await?,
        _ => None,
    };
    let Some(generation) = generation.or(created.as_deref()) else { return Ok(false) };
    // Subscriptions to different sources can share an id, and each has its own checkpoints.
    let name = format!("{} {} {}", subscription.id(), subscription.author, subscription.remote);
    let subject = StateSubject::Generation(blake3::hash(name.as_bytes()).to_hex().to_string());
    let (handle, recorded) = cx.state.record::<String>(&subject).await?;
    if recorded.as_deref() == Some(generation) {
        return Ok(false);
    }
    // A checkpoint without a generation is from before this node created the bucket.
    if recorded.is_some() || created.is_some() {
        reset(destination).await?;
    }
    cx.state.write_record(handle, &generation).await?;
    Ok(recorded.is_some())
}

/// Deletes the checkpoints, because the bucket was deleted with all its objects.
pub async fn reset(destination: &Destination) -> Result<(), SubscribeError> {
    let stored = StoredCatalogs::of(destination);
    for descriptor in stored.known().await? {
        if let (mut checkpoint, Some(_)) = stored.settled(descriptor.id()).await? {
            // A pattern's entry warns only if the bucket stays missing.
            if !destination.subscription.status.has_pattern() {
                warn!(
                    parent: destination.subscription.status.span(),
                    code = "destination_bucket_deleted",
                    "destination bucket was deleted; all objects will be replicated again once it exists"
                );
            }
            destination.missing_at.store(now_millis(), Ordering::Relaxed);
            destination.cx.state.drop_record(&mut checkpoint).await?;
        }
    }
    Ok(())
}

/// The caller must have checked the index.
pub fn publish_progress(subscription: &BucketSubscription, catalog: &mut LocalCatalog) {
    subscription.publish_plan(catalog.copy().map(CatalogCopy::log), &catalog.plan);
    let Some(copy) = catalog.copy() else { return };
    let head = copy.chain.head();
    let total = copy.chain.total();
    let total = Count { messages: total.items, bytes: total.bytes };
    subscription.status.set_end(LogEnd { log: copy.log(), head, total, source: None }, None);
    let missing_since = catalog.missing_since().map(|micros| UNIX_EPOCH + Duration::from_micros(micros));
    let lag = catalog.plan.lag();
    // Objects that content validation has rejected never arrive, so they alone do not make the destination stale.
    let denied = catalog.plan.screened().denied;
    let lacks_only_invalid = denied > 0 && lag.objects + lag.removals == denied;
    subscription.status.set_missing_since(missing_since.filter(|_| !lacks_only_invalid));
}
