//! Lets other tasks query a subscription's copy of the catalog (the author's log of a bucket's changes) and its plan
//! (the state of each key). The worker owns both and runs each query, a closure. While it is not connected, it parks
//! them here.
//!
//! A query waits while the catalog is loading, so the caller needs a timeout. It returns `None` if the plan's index fails,
//! which means that the answer is unknown.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use rhio_core::id::{BlobHash, LogId};
use rhio_core::log::operation::Head;
use rhio_core::object::ObjectKey;
use rhio_core::ranges::Ranges;
use rhio_nats::state::RecordHandle;
use rhio_objects_proto::ObjectVersion;
use rhio_objects_proto::subscriber::replica::{CatalogCopy, CatalogReplica};
use rhio_objects_proto::subscriber::transfer_plan::{LiveObject, PlannedObject, SettledCopy, TransferPlan};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::timeout;

use super::losses::Losses;
use crate::index::blocking;

const QUEUE_LEN: usize = 4;
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Objects, and where the next page begins.
pub type Page = (Vec<PlannedObject>, Option<usize>);

pub type Query = Box<dyn FnOnce(&mut CatalogReplica<RecordHandle>) + Send>;

#[derive(Clone, Debug)]
pub struct Entry {
    /// The object's key in the author's bucket.
    pub key: ObjectKey,
    /// `None` when the author cannot read it.
    pub known: Option<ObjectVersion>,
    pub size: u64,
    /// The local bucket has this version.
    pub is_stored: bool,
}

impl From<LiveObject<'_>> for Entry {
    fn from(object: LiveObject) -> Self {
        Self { key: object.key.clone(), known: object.known.cloned(), size: object.size, is_stored: object.is_stored }
    }
}

/// What a subscription has durably stored of a catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEntries {
    pub log: LogId,
    pub head: Head,
    /// The numbers of the catalog entries whose objects are current, wanted by the subscription, and stored.
    pub entries: Ranges,
}

#[derive(Debug)]
pub struct QueryHandle {
    sender: mpsc::Sender<Query>,
    /// Locked by the worker while it can respond.
    pub receiver: Mutex<mpsc::Receiver<Query>>,
    parked: parking_lot::Mutex<Option<CatalogReplica<RecordHandle>>>,
    changes: watch::Sender<()>,
}

impl Default for QueryHandle {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE_LEN);
        Self { sender, receiver: Mutex::new(receiver), parked: Default::default(), changes: watch::Sender::default() }
    }
}

/// Forgets the losses whose objects the author has replaced or deleted. It holds no lock while it reads the plan.
fn forget_replaced(losses: &Losses, plan: &TransferPlan) {
    let lost = losses.keys.lock().lost.clone();
    for (key, hash) in lost {
        let current = plan.live_object(&key).and_then(|object| object.known).map(ObjectVersion::hash);
        if current != Some(hash) && plan.failure().is_none() {
            let lost = &mut losses.keys.lock().lost;
            if lost.get(&key) == Some(&hash) {
                lost.remove(&key);
            }
        }
    }
}

impl QueryHandle {
    /// A query holds this lock while it reads the index.
    fn parked(&self) -> MutexGuard<'_, Option<CatalogReplica<RecordHandle>>> {
        self.parked.try_lock().unwrap_or_else(|| blocking(|| self.parked.lock()))
    }

    /// Responds from this catalog until it is taken back. The worker must not hold the receiver.
    pub fn park(&self, catalog: CatalogReplica<RecordHandle>) {
        *self.parked() = Some(catalog);
        self.respond_if_parked();
    }

    pub fn is_parked(&self) -> bool {
        self.parked().is_some()
    }

    /// Takes the parked catalog back. Queries wait until the worker responds to them or parks it again.
    pub fn unpark(&self) -> Option<CatalogReplica<RecordHandle>> {
        self.parked().take()
    }

    fn respond_if_parked(&self) {
        if let Some(catalog) = &mut *self.parked()
            && let Ok(mut receiver) = self.receiver.try_lock()
        {
            // After a failure, the other queries wait for the next load.
            while catalog.plan.failure().is_none()
                && let Ok(query) = receiver.try_recv()
            {
                query(catalog);
            }
        }
    }

    async fn query_replica<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut CatalogReplica<RecordHandle>) -> T + Send + 'static,
    ) -> Option<T> {
        let (respond, response) = oneshot::channel();
        // The requester may have timed out.
        let query = |catalog: &mut CatalogReplica<RecordHandle>| {
            if !respond.is_closed() {
                let response = query(catalog);
                catalog.plan.trim();
                if catalog.plan.failure().is_none() {
                    let _ = respond.send(response);
                }
            }
        };
        self.sender.send(Box::new(query)).await.ok()?;
        self.respond_if_parked();
        response.await.ok()
    }

    /// Waits until the catalog is loaded.
    pub async fn loaded(&self) {
        while self.read(|_| ()).await.is_none() {}
    }

    /// Reads the plan. Replication waits meanwhile, so `read` must not visit every key.
    pub async fn read<T: Send + 'static>(&self, read: impl FnOnce(&TransferPlan) -> T + Send + 'static) -> Option<T> {
        self.query_replica(|catalog| read(&catalog.plan)).await
    }

    pub async fn read_replica<T: Send + 'static>(
        &self,
        read: impl FnOnce(&CatalogReplica<RecordHandle>) -> T + Send + 'static,
    ) -> Option<T> {
        self.query_replica(|catalog| read(&*catalog)).await
    }

    pub async fn page(&self, from: usize, max: usize) -> Option<Page> {
        self.read(move |plan| plan.page(from, max)).await
    }

    /// What is stored, without the objects that the bucket has since lost (`losses`). `None` before the catalog's first
    /// operation, and while the losses are unknown. Once the catalog has listed all of the author's bucket (`is_complete`), this also forgets the losses
    /// that the author has replaced or deleted.
    pub async fn stored_entries(&self, losses: Arc<Losses>) -> Option<StoredEntries> {
        let query = move |catalog: &mut CatalogReplica<RecordHandle>| {
            let plan = &catalog.plan;
            let log = catalog.copy()?.log();
            if plan.is_complete() {
                forget_replaced(&losses, plan);
            }
            let mut keys = losses.keys.lock();
            let mut lost = keys.lost.clone();
            lost.extend(keys.sampled.clone());
            let Some(further) = keys.further.of(log).cloned() else {
                losses.changed.notify_one();
                return None;
            };
            // The plan may wait for its disk.
            drop(keys);
            let mut entries = catalog.plan.stored_entries(&lost);
            if !further.is_empty() {
                entries = entries.minus(&further);
            }
            Some(StoredEntries { log, head: catalog.stored_head()?, entries })
        };
        self.query_replica(query).await?
    }

    /// Tells the plan that the local bucket no longer has this content under `key`, and requests a checkpoint. If the
    /// subscription replicates that key, the object is fetched again. Returns `false` if the plan's index has failed.
    pub async fn evicted(&self, key: ObjectKey, hash: BlobHash) -> bool {
        let evict = move |catalog: &mut CatalogReplica<RecordHandle>| {
            catalog.plan.evict(&key, &hash);
            catalog.mark_dirty();
        };
        let is_recorded = self.query_replica(evict).await.is_some();
        self.notify();
        is_recorded
    }

    /// Tells the plan that the local bucket has this content under a key that is no longer selected.
    pub async fn found_unselected(&self, key: ObjectKey, hash: BlobHash) {
        let record = move |catalog: &mut CatalogReplica<RecordHandle>| {
            let is_new = catalog.plan.record_unselected_copy(&key, &hash);
            if is_new {
                catalog.mark_dirty();
            }
            is_new
        };
        if timeout(QUERY_TIMEOUT, self.query_replica(record)).await == Ok(Some(true)) {
            self.notify();
        }
    }

    pub async fn settled_copy(&self, key: ObjectKey) -> Option<Option<SettledCopy>> {
        timeout(QUERY_TIMEOUT, self.read(move |plan| plan.settled_copy(&key))).await.ok()?
    }

    /// Leaves these deletes, each with its entry in the catalog `log`, out of the count for a mass delete.
    pub async fn excuse_deletes(&self, log: Option<LogId>, deletes: Vec<(ObjectKey, u64)>) {
        let excuse = move |catalog: &mut CatalogReplica<RecordHandle>| {
            if catalog.copy().map(CatalogCopy::log) == log {
                deletes.iter().for_each(|(key, entry)| catalog.plan.excuse_delete(key, *entry));
            }
        };
        // A catalog that is being loaded has its deletes examined again.
        let _ = timeout(QUERY_TIMEOUT, self.query_replica(excuse)).await;
    }

    pub async fn retry_conflicts(&self) {
        // A catalog that is being loaded retries them anyway.
        let _ = timeout(QUERY_TIMEOUT, self.query_replica(|catalog| catalog.plan.retry_conflicts())).await;
    }

    /// Changes whenever the catalog or what is stored of it may have changed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub fn notify(&self) {
        self.changes.send_replace(());
    }
}
