//! With `deletes: keep`, prevents a `_SUCCESS` from standing over the parts of two runs of a job.
//!
//! The old marker leaves before the first new object is stored, and the old parts before the new marker is. Both go to the
//! [folder of replaced parts](aside::replaced_folder). The parts are found by a listing, so nothing has to be remembered.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use rhio_blobs::bucket::{Bucket, BucketError, Condition, Listed, Object, WriteKind};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::objects::subscriber::transfer_plan::TransferPlan;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::backup::{self, Copier};
use super::delete::{self, DeleteReason};
use super::destination::Destination;
use super::only_copies::{self, Expendable};
use super::{adoption, aside};
use crate::bucket::{is_denied_by_policy, is_replica_of};
use crate::subscription::queries::QUERY_TIMEOUT;
use crate::transfer::error::TransferError;

/// How long one listing that has found no replaced part stands for the next parts of a directory.
const ADDITION_TTL: Duration = Duration::from_secs(5);

/// When a job was last found to only add to a directory, below a marker that may not be deleted. Locked while a marker is
/// withdrawn.
pub type Additions = Arc<Mutex<HashMap<(ObjectKey, String), Instant>>>;

/// What has to leave before an object is stored. Keys are the author's.
#[derive(Default)]
pub struct TableChanges {
    /// The markers above the object that the author has withdrawn.
    pub withdrawn: Vec<ObjectKey>,
    pub additions: Additions,
    /// The object is the `_SUCCESS` of a folder that may have replaced parts.
    pub is_completion: bool,
}

/// Where a withdrawn marker waits for its successor. Its time there is earlier than that of every new part.
fn withdrawn_key(destination: &Destination, marker: &ObjectKey) -> Option<ObjectKey> {
    ObjectKey::new(format!("{}.~withdrawn~", aside::replaced_key(&destination.subscription.keys, marker))).ok()
}

/// Some destinations that keep deleted objects allow no deletes.
fn is_refusal(error: &TransferError) -> bool {
    let TransferError::Bucket(error) = error else { return false };
    is_denied_by_policy(error) || matches!(error, BucketError::Retained(_) | BucketError::Unconditional { .. })
}

impl TableChanges {
    /// `part` is the object's local key. If a marker may not be deleted, a job that only adds parts goes on. One that replaces
    /// parts fails with that refusal, and its folder stays as it was.
    pub async fn withdraw_markers(
        &self,
        destination: &Destination,
        part: &ObjectKey,
        stop: &CancellationToken,
    ) -> Result<(), TransferError> {
        for marker in &self.withdrawn {
            let Ok(marker) = destination.subscription.keys.local(marker) else { continue };
            let Some(stored) = destination.bucket().head(&marker).await? else { continue };
            let mut additions = self.additions.lock().await;
            additions.retain(|_, found| found.elapsed() < ADDITION_TTL);
            let place = (marker.clone(), directory(part).to_owned());
            if additions.contains_key(&place) {
                continue;
            }
            match withdraw(destination, &marker, stop).await {
                Err(error) if is_refusal(&error) => {
                    if (Table { destination, marker: &marker }).has_old_parts(stored.modified, part).await? {
                        return Err(error);
                    }
                    additions.insert(place, Instant::now());
                }
                withdrawn => withdrawn?,
            }
        }
        Ok(())
    }
}

async fn withdraw(
    destination: &Destination,
    marker: &ObjectKey,
    stop: &CancellationToken,
) -> Result<(), TransferError> {
    let Destination { cx, subscription, .. } = destination;
    let bucket = &*subscription.bucket;
    let Some(mut object) = bucket.head(marker).await? else { return Ok(()) };
    adoption::resolve(cx, bucket, marker, &mut object).await?;
    let is_movable = is_replica_of(&object, &subscription.author) && !adoption::is_archive(bucket);
    let Some(to) = withdrawn_key(destination, marker).filter(|_| is_movable) else { return Ok(()) };
    bucket.check_condition(marker, WriteKind::Delete, &Condition::Is(object.etag.clone())).await?;
    let hash = backup::stored_hash(destination, marker, &object)?;
    let labels = aside::labels(destination, marker, &object, hash).await?;
    let condition = bucket.head(&to).await?.map_or(Condition::Absent, |earlier| Condition::Is(earlier.etag));
    let copier = Copier { destination, bucket, from: marker, object: &object, to: &to, labels };
    copier.run_verified(hash, &condition).await?;
    delete::delete(destination, marker, DeleteReason::Author, &Expendable::Any, stop).await
}

/// A folder with a `_SUCCESS`.
pub struct Table<'a> {
    pub destination: &'a Destination,
    /// The marker's local key.
    pub marker: &'a ObjectKey,
}

/// One page of the table at the destination.
struct Parts {
    listed: Vec<Listed>,
    /// Those that the catalog lacks.
    unlisted: Vec<Listed>,
    is_catalog_complete: bool,
    next: Option<String>,
}

/// What a job has done to its table.
#[derive(Default)]
struct Run {
    /// It has left earlier parts in place.
    is_addition: bool,
    /// The directories with parts that the catalog lists.
    directories: BTreeSet<String>,
    has_unlisted: bool,
}

impl Run {
    /// Whether a part that the catalog lacks has to leave. After an addition, a partition that the author has dropped as a
    /// whole stays, like any deleted object.
    fn replaces(&self, part: &Listed) -> bool {
        !self.is_addition || self.directories.contains(directory(&part.key))
    }
}

/// With its trailing slash.
fn directory(key: &ObjectKey) -> &str {
    key.as_str().trim_end_matches(|character| character != '/')
}

impl Table<'_> {
    /// Moves the replaced parts aside, before the marker `put` is stored. Once that is `superseded`, the catalog describes
    /// another run.
    pub async fn set_old_parts_aside(&self, put: &Put, superseded: &CancellationToken) -> Result<(), TransferError> {
        let subscription = &self.destination.subscription;
        let keys = &subscription.keys;
        let previous = self.previous_marker().await?;
        // After a loss of the checkpoint, the catalog is applied again from its start.
        if previous.as_ref().is_some_and(|(key, object)| key == self.marker && only_copies::is_current(object, put)) {
            return Ok(());
        }
        let bucket = self.bucket()?;
        let run = self.examine(&*bucket, previous.map(|(_, object)| object.modified)).await?;
        let mut count = 0;
        let mut from = None;
        let mut has_more = run.has_unlisted;
        while has_more {
            let Parts { unlisted, is_catalog_complete, next, .. } = self.list(&*bucket, from.as_deref()).await?;
            for part in unlisted {
                if !run.replaces(&part) || !self.is_copy(&part.key).await? {
                    continue;
                }
                if superseded.is_cancelled() {
                    return Err(TransferError::Superseded);
                }
                if !is_catalog_complete {
                    return Err(TransferError::Retry("the author has yet to list its whole bucket"));
                }
                delete::delete(self.destination, &part.key, DeleteReason::Replaced, &Expendable::Any, superseded)
                    .await?;
                count += 1;
            }
            has_more = next.is_some();
            from = next;
        }
        if count > 0 {
            info!(
                parent: subscription.status.span(),
                code = "old_parts_set_aside",
                marker = %self.marker,
                count,
                to = %aside::replaced_folder(keys),
                "a job has replaced its folder; moved the old parts aside"
            );
        }
        Ok(())
    }

    /// Whether a job that writes `new_part` replaces any part.
    async fn has_old_parts(&self, previous_run: u64, new_part: &ObjectKey) -> Result<bool, TransferError> {
        let bucket = self.bucket()?;
        let mut run = self.examine(&*bucket, Some(previous_run)).await?;
        run.directories.insert(directory(new_part).to_owned());
        let mut from = None;
        let mut has_more = run.has_unlisted;
        while has_more {
            let Parts { unlisted, next, .. } = self.list(&*bucket, from.as_deref()).await?;
            for part in unlisted {
                if run.replaces(&part) && self.is_copy(&part.key).await? {
                    return Ok(true);
                }
            }
            has_more = next.is_some();
            from = next;
        }
        Ok(false)
    }

    /// By the destination's clock, `previous_run` is after the previous run's parts arrived, and before the new ones did.
    async fn examine(&self, bucket: &dyn Bucket, previous_run: Option<u64>) -> Result<Run, TransferError> {
        let mut run = Run::default();
        let mut from = None;
        loop {
            let Parts { listed, unlisted, next, .. } = self.list(bucket, from.as_deref()).await?;
            run.is_addition |= listed.iter().any(|part| Some(part.modified) < previous_run);
            run.directories.extend(listed.iter().map(|part| directory(&part.key).to_owned()));
            run.has_unlisted |= !unlisted.is_empty();
            from = next;
            if from.is_none() {
                return Ok(run);
            }
        }
    }

    /// The destination, which lists only the table.
    fn bucket(&self) -> Result<Arc<dyn Bucket>, TransferError> {
        let Destination { cx, subscription, .. } = self.destination;
        let scope = subscription.keys.scope();
        // The marker's key starts with both, so the greater one is the longer one.
        let prefix = directory(self.marker).max(scope.as_str());
        cx.store.bucket_in(subscription.bucket.name(), prefix).ok_or(TransferError::Stopped)
    }

    /// Deletes the previous marker, now that the new one is stored.
    pub async fn finish(&self) {
        let subscription = &self.destination.subscription;
        let Some(key) = withdrawn_key(self.destination, self.marker) else { return };
        if let Ok(Some(object)) = subscription.bucket.head(&key).await
            && let Err(error) = subscription.bucket.delete_version(&key, &object.etag).await
        {
            debug!(parent: subscription.status.span(), %key, %error, "failed to delete a withdrawn marker");
        }
    }

    /// The stored marker, or else the withdrawn one.
    async fn previous_marker(&self) -> Result<Option<(ObjectKey, Object)>, TransferError> {
        let marker = self.marker;
        for key in [Some(marker.clone()), withdrawn_key(self.destination, marker)].into_iter().flatten() {
            match self.destination.bucket().head(&key).await {
                Ok(None) | Err(BucketError::Unsuitable(_)) => {}
                found => return Ok(found?.map(|object| (key, object))),
            }
        }
        Ok(None)
    }

    async fn list(&self, bucket: &dyn Bucket, from: Option<&str>) -> Result<Parts, TransferError> {
        let subscription = &self.destination.subscription;
        let page = bucket.list(from).await?;
        let replaced = aside::replaced_folder(&subscription.keys);
        let is_part = |key: &ObjectKey| {
            key != self.marker && !key.as_str().ends_with('/') && !key.as_str().starts_with(&replaced)
        };
        let parts = page.objects.into_iter().filter(|part| is_part(&part.key));
        let parts: Vec<_> =
            parts.filter_map(|part| Some((subscription.keys.remote(part.key.as_str())?, part))).collect();
        let next = page.next;
        let split = move |plan: &TransferPlan| {
            let is_catalog_complete = plan.is_complete();
            let mut split = Parts { listed: Vec::new(), unlisted: Vec::new(), is_catalog_complete, next };
            for (key, part) in parts {
                if plan.may_list(&key) { split.listed.push(part) } else { split.unlisted.push(part) }
            }
            split
        };
        let parts = timeout(QUERY_TIMEOUT, subscription.queries.read(split)).await.ok().flatten();
        parts.ok_or(TransferError::Retry("the catalog is being loaded"))
    }

    async fn is_copy(&self, key: &ObjectKey) -> Result<bool, TransferError> {
        let Destination { cx, subscription, .. } = self.destination;
        let Some(mut object) = subscription.bucket.head(key).await? else { return Ok(false) };
        adoption::resolve(cx, &*subscription.bucket, key, &mut object).await?;
        Ok(is_replica_of(&object, &subscription.author))
    }
}
