//! The task that applies one entry of the author's catalog (the log of its bucket's changes) to the destination bucket.
//! It stores an object (`Task::Store`) and announces it on NATS, or deletes one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rhio_blobs::bucket::Content;
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::sources::balancer::WantedContent;
use rhio_net::priority::Priority;
use rhio_objects_proto::subscriber::transfer_plan::{Outcome, Task};
use rhio_replication::status::diagnostic::Diagnostic;
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::bucket::origin_hash;
use crate::events;
use crate::stamping;
use crate::store::transfers::Direction;
use crate::subscriber::mirror::{rewrites, stamps};
use crate::transfer::checkpoint;
use crate::transfer::error::TransferError;
use crate::writer::destination::Destination;
use crate::writer::fetcher::Fetcher;
use crate::writer::only_copies::Expendable;
use crate::writer::put::{ObjectWriter, Stored};
use crate::writer::tables::{Table, TableChanges};
use crate::writer::{claims, delete, omitted};

const ARRIVAL_SUBJECT: &str = "rhio.events.object";
/// No storage is stopped, restored and started again in less time.
const MIN_RESTORE_TIME: Duration = Duration::from_secs(3);

/// The event that announces a stored object to local applications. Fields may be added.
#[derive(Debug, Serialize)]
struct Arrival<'a> {
    bucket: &'a str,
    key: &'a str,
    size: u64,
    hash: String,
    author: String,
    remote_bucket: &'a str,
    /// The author's key, if it differs.
    #[serde(skip_serializing_if = "Option::is_none")]
    remote_key: Option<&'a str>,
    /// When it was stored, RFC 3339.
    time: String,
}

/// A write or a delete, with what the plan knew when it was scheduled. `wanted` identifies its catalog entry.
pub struct Transfer {
    pub destination: Arc<Destination>,
    pub task: Task,
    pub wanted: WantedContent,
    pub priority: Priority,
    /// The object's size, and until when (in monotonic milliseconds) it waits for another subscriber to have it, to
    /// offload the author.
    pub deferral: Option<(u64, u64)>,
    /// A local key that has the same content.
    pub copy_from: Option<ObjectKey>,
    /// There may be an object above or below its key.
    pub is_nested: bool,
    /// Set for a delete that has no entry: the author has rebuilt its catalog in a new epoch, which lacks the key. The
    /// value is the oldest epoch that may have listed it.
    pub omitted_since: Option<u64>,
    /// It is a commit marker: an object, such as `_SUCCESS`, that must be written after its data.
    pub is_marker: bool,
    /// The guard against a mass overwrite lets it replace other content.
    pub may_overwrite: bool,
    pub expendable: Expendable,
    pub tables: TableChanges,
    /// Why the bucket is expected to reject it.
    pub rejection: Option<Diagnostic>,
    /// The source keeps replacing the object, so it has to be fetched with a single request.
    pub is_volatile: bool,
    /// For a commit marker that is downloaded ahead of its data: when it may be written.
    pub release: Option<oneshot::Receiver<()>>,
    /// Cancelled when a running repair of this key, which applies an older entry again after a failover, has ended.
    pub after: Option<CancellationToken>,
    /// Cancelled when a newer entry supersedes it, whether or not it continues.
    pub superseded: CancellationToken,
    /// Ends a superseded transfer. What it has written by then is still verified and announced.
    pub stop: CancellationToken,
}

pub struct Completed {
    pub task: Task,
    pub outcome: Result<Outcome, TransferError>,
    /// It requested content from a peer.
    pub has_fetched: bool,
    /// It failed, but got further than every earlier attempt.
    pub has_advanced: bool,
    /// When it changed a bucket whose stamp has yet to follow. Until [`Completed::stamp`], a restore would look like an
    /// application's change of the copy.
    pub unstamped: Option<Instant>,
}

impl Completed {
    pub async fn stamp(mut self, destination: Arc<Destination>) -> Self {
        if let Some(changed) = self.unstamped.take()
            && let Err(error) = cover(&destination, &self.task, changed).await
        {
            self.outcome = Err(error);
        }
        self
    }
}

async fn cover(destination: &Destination, task: &Task, changed: Instant) -> Result<(), TransferError> {
    let covered = stamping::cover(&destination.cx, destination.bucket().name(), changed).await;
    let Task::Store { put, .. } = task else {
        return covered.or_else(|error| if stamping::is_refusal(&error) { Ok(()) } else { Err(error) });
    };
    covered?;
    if changed.elapsed() < MIN_RESTORE_TIME {
        return Ok(());
    }
    let found = destination.bucket().head(&destination.subscription.keys.local(&put.key)?).await?;
    if found.is_some_and(|object| origin_hash(&object) == Some(put.hash)) {
        Ok(())
    } else {
        Err(TransferError::CONCURRENT)
    }
}

impl Transfer {
    pub async fn run(mut self) -> Completed {
        let release = self.release.take();
        let destination = &*self.destination;
        let is_requested = AtomicBool::new(false);
        if let Some(repair) = &self.after {
            repair.cancelled().await;
        }
        // Wait for another subscriber before any memory is reserved for the download.
        if let (Some((size, until)), None) = (self.deferral, &self.copy_from) {
            self.stop.run_until_cancelled(destination.subscription.sources.defer(self.wanted, size, until)).await;
        }
        let outcome = match self.apply(&is_requested, release).await {
            // A superseded upload is never resumed.
            Err(_) if self.superseded.is_cancelled() => match destination.subscription.keys.local(self.task.key()) {
                Ok(key) => {
                    let aborted = checkpoint::abort(&destination.cx, destination.bucket(), &key);
                    aborted.await.and(Err(TransferError::Superseded))
                }
                Err(_) => Err(TransferError::Superseded),
            },
            outcome => outcome,
        };
        let has_advanced = match &outcome {
            Err(error) if !self.superseded.is_cancelled() && !error.is_violation() => {
                destination.resume_states.fail(self.task.key())
            }
            _ => {
                destination.resume_states.remove(self.task.key());
                false
            }
        };
        let needs_stamp =
            matches!(outcome, Ok(Outcome::Done)) && stamping::has_stamp(&destination.cx, destination.bucket().name());
        let unstamped = needs_stamp.then(Instant::now);
        Completed { task: self.task, outcome, has_fetched: is_requested.into_inner(), has_advanced, unstamped }
    }

    async fn apply(
        &self,
        is_requested: &AtomicBool,
        release: Option<oneshot::Receiver<()>>,
    ) -> Result<Outcome, TransferError> {
        let destination = &*self.destination;
        let bucket = self.destination.bucket();
        let stop = &self.stop;
        let keys = &destination.subscription.keys;
        if destination.subscription.mirror.is_some() {
            let recording = Box::pin(stamps::await_recorded(destination, self.wanted));
            stop.run_until_cancelled(recording).await.ok_or(TransferError::Superseded)??;
        }
        let (put, before) = match &self.task {
            Task::Store { put, before, .. } => (put, before),
            Task::Remove { key, hash, .. } => return Box::pin(self.remove(key, *hash)).await.map(|()| Outcome::Done),
        };
        let resume = destination.resume_states.begin(put, &destination.cx.store.partial_objects);
        let put = &Put { key: keys.local(&put.key)?, ..put.clone() };
        let copy_from = self.copy_from.as_ref().and_then(|key| keys.local(key).ok());
        if self.is_nested {
            bucket.check_nested(&put.key).await?;
        }
        let mut content = Fetcher {
            destination,
            put,
            wanted: self.wanted,
            priority: self.priority,
            place: destination.admission.place(self.wanted.entry, put.size, self.priority, self.is_volatile),
            resume,
            stop,
            is_requested,
            prefetched: None,
            outboard: Default::default(),
            basis: Default::default(),
            is_volatile: self.is_volatile,
        };
        if let Some(release) = release {
            let provider = destination.subscription.provider();
            let meter =
                destination.cx.store.transfers.begin(Direction::Receive, bucket.name(), &put.key, put.size, provider);
            content.prefetched = Some(content.pipe(0..put.size, &meter, Content::collect).await?);
            drop(meter);
            stop.run_until_cancelled(release).await.and_then(Result::ok).ok_or(TransferError::Superseded)?;
        }
        if !self.tables.withdrawn.is_empty() {
            Box::pin(self.tables.withdraw_markers(destination, stop)).await?;
        }
        let has_moves = self.tables.has_moves;
        let table = self.tables.is_completion.then_some(Table { destination, marker: &put.key, has_moves });
        if let Some(table) = &table {
            Box::pin(table.set_old_parts_aside(put, &self.superseded)).await?;
        }
        let mut writer = ObjectWriter::new(content, copy_from.as_ref(), self.rejection.as_ref(), self.is_marker);
        writer.may_overwrite = self.may_overwrite;
        writer.expendable = &self.expendable;
        // `before` says whether the key is known to have a copy already, and whether that has the same content.
        let stored = writer.store(*before).await;
        match &stored {
            Ok(Stored::Written(_)) => destination.subscription.status.count_write(true),
            Err(TransferError::UncountedOverwrite) => {}
            Err(_) if !stop.is_cancelled() => destination.subscription.status.count_write(false),
            _ => {}
        }
        let etag = match stored? {
            Stored::Conflict if Box::pin(rewrites::is_succeeded(destination, put)).await? => return Ok(Outcome::Done),
            Stored::Conflict => return Ok(Outcome::Kept),
            Stored::Unchanged => return Ok(Outcome::Done),
            Stored::Written(etag) => etag,
        };
        if let Some(table) = &table {
            Box::pin(table.finish()).await;
        }
        // The author has kept its original, so no echo is due.
        if claims::is_released(&destination.subscription, &put.key) {
            claims::forget_release(&destination.cx, &destination.subscription, &put.key).await?;
        }
        // Cache the hash, so that a later check for an application's overwrite need not read the
        // object. For an object that is written from memory (up to `max_buffered` bytes), the ETag alone shows an overwrite.
        if put.size > bucket.limits().max_buffered {
            destination.hashes.insert_match(&put.key, &etag, &put.hash);
        }
        // If this node also publishes the destination bucket, it must not publish the replicated object as its own.
        if let Some(publication) = destination.cx.registry.publication(bucket.name())
            && publication.filter.admits(put.key.as_str())
        {
            publication.inventory_mut().exclude(&put.key, &etag.0);
        }
        self.announce(put).await?;
        failpoint::hit("arrival-told");
        Ok(Outcome::Done)
    }

    async fn remove(&self, key: &ObjectKey, hash: BlobHash) -> Result<(), TransferError> {
        let destination = &*self.destination;
        // Nothing can be stored under a key that is too long or reserved for backups.
        let Ok(local) = destination.subscription.keys.local(key) else { return Ok(()) };
        if let Some(epoch) = self.omitted_since {
            let confirming = Box::pin(omitted::confirm(&destination.cx, &destination.subscription, key, epoch));
            self.stop.run_until_cancelled(confirming).await.ok_or(TransferError::Superseded)??;
        }
        Box::pin(self.tables.withdraw_markers(destination, &self.stop)).await?;
        delete::follow(destination, &local, hash, self.omitted_since.is_some(), &self.expendable, &self.stop).await
    }

    /// Announces that an object is whole and readable. A repeat after a crash has the same message id. An object that
    /// was found missing and restored gets a new id, although its catalog entry is the same. `put` has the local key.
    async fn announce(&self, put: &Put) -> Result<(), TransferError> {
        let Destination { cx, subscription, missing_at, .. } = &*self.destination;
        let key = put.key.as_str();
        let local_prefix = &subscription.keys.local_prefix;
        let arrival = Arrival {
            bucket: subscription.bucket.name(),
            key,
            size: put.size,
            hash: put.hash.to_string(),
            author: subscription.author.to_string(),
            remote_bucket: &subscription.remote,
            remote_key: key.strip_prefix(local_prefix).filter(|_| !local_prefix.is_empty()),
            time: events::now(),
        };
        let missing_at = missing_at.load(Ordering::Relaxed);
        let id = format!("{} {} {} {missing_at}", subscription.destination(), self.wanted.log, self.wanted.entry);
        Ok(events::publish(cx, ARRIVAL_SUBJECT, &id, &arrival).await?)
    }
}
