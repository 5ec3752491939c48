//! With `deletes: keep`, prevents a `_SUCCESS` from standing over the parts of two runs of a job.
//!
//! The old marker leaves before the first new object is stored, and the old parts before the new marker is. Both go to the
//! [folder of replaced parts](aside::replaced_folder). The parts are found by a listing, so nothing has to be remembered.

use std::collections::BTreeSet;
use std::sync::Arc;

use rhio_blobs::bucket::{Bucket, BucketError, Condition, Listed, Object};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::objects::subscriber::transfer_plan::TransferPlan;
use tokio::sync::Mutex;
use tokio::time::timeout;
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

/// What has to leave before an object is stored. Keys are the author's.
#[derive(Default)]
pub struct TableChanges {
    /// The markers above the object that the author has withdrawn.
    pub withdrawn: Vec<ObjectKey>,
    /// Held while one of them is removed.
    pub withdrawing: Arc<Mutex<()>>,
    /// The folder that the object completes.
    pub completes: Option<String>,
}

/// Where a withdrawn marker waits for its successor. Its time there is earlier than that of every new part.
fn withdrawn_key(destination: &Destination, marker: &ObjectKey) -> Option<ObjectKey> {
    ObjectKey::new(format!("{}.~withdrawn~", aside::replaced_key(&destination.subscription.keys, marker))).ok()
}

/// Some destinations that keep deleted objects allow no deletes.
fn is_refusal(error: &TransferError) -> bool {
    matches!(error, TransferError::Bucket(error) if is_denied_by_policy(error) || matches!(error, BucketError::Retained(_)))
}

impl TableChanges {
    pub async fn withdraw_markers(
        &self,
        destination: &Destination,
        stop: &CancellationToken,
    ) -> Result<(), TransferError> {
        for marker in &self.withdrawn {
            let Ok(marker) = destination.subscription.keys.local(marker) else { continue };
            if destination.bucket().head(&marker).await?.is_none() {
                continue;
            }
            let _withdrawing = self.withdrawing.lock().await;
            match withdraw(destination, &marker, stop).await {
                // A job that only appends must go on. After one that replaces parts, the new marker fails visibly.
                Err(error) if is_refusal(&error) => {
                    debug!(parent: destination.subscription.status.span(), %marker, %error, "failed to withdraw a marker");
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
    let hash = backup::stored_hash(destination, marker, &object)?;
    let labels = aside::labels(destination, marker, &object, hash).await?;
    let condition = bucket.head(&to).await?.map_or(Condition::Absent, |earlier| Condition::Is(earlier.etag));
    let copier = Copier { destination, bucket, from: marker, object: &object, to: &to, labels };
    copier.run_verified(hash, &condition).await?;
    delete::delete(destination, marker, DeleteReason::Author, &Expendable::Any, stop).await
}

/// A folder whose new marker is about to be stored.
pub struct Table<'a> {
    pub destination: &'a Destination,
    /// As the author names it.
    pub folder: &'a str,
    /// With its local key.
    pub marker: &'a Put,
    /// Cancelled once the author has a newer marker, or none. The catalog then describes another run.
    pub superseded: &'a CancellationToken,
}

/// One page of the table at the destination.
struct Parts {
    listed: Vec<Listed>,
    /// Those that the catalog lacks.
    unlisted: Vec<Listed>,
    is_catalog_complete: bool,
    next: Option<String>,
}

fn directory(part: &Listed) -> &str {
    part.key.as_str().rsplit_once('/').map_or("", |(directory, _)| directory)
}

impl Table<'_> {
    /// Moves aside the copies that the author no longer has. If the job has only added to the table, a partition that the
    /// author has dropped as a whole stays, like any deleted object.
    pub async fn set_old_parts_aside(&self) -> Result<(), TransferError> {
        let Destination { cx, subscription, .. } = self.destination;
        let keys = &subscription.keys;
        let prefix = format!("{}{}", keys.local_prefix, self.folder.max(keys.prefix.as_str()));
        let bucket = cx.store.bucket_in(subscription.bucket.name(), &prefix).ok_or(TransferError::Stopped)?;
        let previous = self.previous_marker().await?;
        // After a loss of the checkpoint, the catalog is applied again from its start.
        let is_stored = |(key, object): &(ObjectKey, Object)| {
            *key == self.marker.key && only_copies::is_current(object, self.marker)
        };
        if previous.as_ref().is_some_and(is_stored) {
            return Ok(());
        }
        // By the destination's clock, this is after the previous run's parts arrived, and before the new ones did.
        let previous_run = previous.map(|(_, object)| object.modified);
        let mut directories = BTreeSet::new();
        let mut is_extended = false;
        let mut has_unlisted = false;
        let mut from = None;
        loop {
            let Parts { listed, unlisted, next, .. } = self.list(&*bucket, from.as_deref()).await?;
            is_extended |= listed.iter().any(|part| Some(part.modified) < previous_run);
            directories.extend(listed.iter().map(|part| directory(part).to_owned()));
            has_unlisted |= !unlisted.is_empty();
            from = next;
            if from.is_none() {
                break;
            }
        }
        let mut count = 0;
        while has_unlisted {
            let Parts { mut unlisted, is_catalog_complete, next, .. } = self.list(&*bucket, from.as_deref()).await?;
            unlisted.retain(|part| !is_extended || directories.contains(directory(part)));
            for part in unlisted {
                count += u64::from(self.set_aside(&part.key, is_catalog_complete).await?);
            }
            from = next;
            has_unlisted = from.is_some();
        }
        if count > 0 {
            info!(
                parent: subscription.status.span(),
                code = "old_parts_set_aside",
                marker = %self.marker.key,
                count,
                to = %aside::replaced_folder(keys),
                "a job has replaced its folder; moved the old parts aside"
            );
        }
        Ok(())
    }

    /// Deletes the previous marker, now that the new one is stored.
    pub async fn finish(&self) {
        let subscription = &self.destination.subscription;
        let Some(key) = withdrawn_key(self.destination, &self.marker.key) else { return };
        if let Ok(Some(object)) = subscription.bucket.head(&key).await
            && let Err(error) = subscription.bucket.delete_version(&key, &object.etag).await
        {
            debug!(parent: subscription.status.span(), %key, %error, "failed to delete a withdrawn marker");
        }
    }

    /// The stored marker, or else the withdrawn one.
    async fn previous_marker(&self) -> Result<Option<(ObjectKey, Object)>, TransferError> {
        let marker = &self.marker.key;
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
            *key != self.marker.key && !key.as_str().ends_with('/') && !key.as_str().starts_with(&replaced)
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

    /// Returns `false` if the object is no copy of the author's.
    async fn set_aside(&self, key: &ObjectKey, is_catalog_complete: bool) -> Result<bool, TransferError> {
        let Destination { cx, subscription, .. } = self.destination;
        let Some(mut object) = subscription.bucket.head(key).await? else { return Ok(false) };
        adoption::resolve(cx, &*subscription.bucket, key, &mut object).await?;
        if !is_replica_of(&object, &subscription.author) {
            return Ok(false);
        }
        if self.superseded.is_cancelled() {
            return Err(TransferError::Superseded);
        }
        if !is_catalog_complete {
            return Err(TransferError::Retry("the author has yet to list its whole bucket"));
        }
        delete::delete(self.destination, key, DeleteReason::Replaced, &Expendable::Any, self.superseded).await?;
        Ok(true)
    }
}
