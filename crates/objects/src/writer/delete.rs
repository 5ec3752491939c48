//! Deletes one replicated object from the destination bucket, unless an application has overwritten it or the author may
//! have moved it. An object that was there before replication (adopted) has a record in rhio's state, which is deleted with it.

use rhio_blobs::bucket::BucketError;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::succession::SiteRole;
use rhio_objects_proto::writer::bucket::ObjectCheck;
use tokio_util::sync::CancellationToken;

use super::aside::{self, Cause};
use super::destination::Destination;
use super::inspect::Inspection;
use super::only_copies::Expendable;
use super::{adoption, backup, claims};
use crate::transfer::error::TransferError;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DeleteReason {
    Author,
    /// Other nodes now own the key and have confirmed their copies, so it needs no backup.
    Handover,
    /// It is a part that a job has replaced, and is kept outside its folder.
    Replaced,
}

/// Applies the author's delete of a version with this content. In a bucket with `mirror`, the replica is claimed instead
/// if the delete is an echo, or if this site is active and the author has only stopped listing the key (`is_omitted`).
pub async fn follow(
    destination: &Destination,
    key: &ObjectKey,
    hash: BlobHash,
    is_omitted: bool,
    expendable: &Expendable,
    stop: &CancellationToken,
) -> Result<(), TransferError> {
    let Destination { cx, subscription, .. } = destination;
    let released = claims::released(cx, subscription, key).await?;
    let is_kept =
        released == Some(hash) || is_omitted && subscription.mirror.is_some() && cx.registry.role() == SiteRole::Active;
    match is_kept && !key.as_str().ends_with('/') {
        true => Box::pin(claims::claim_if_replica(destination, key)).await?,
        false => delete(destination, key, DeleteReason::Author, expendable, stop).await?,
    }
    if released.is_some() {
        claims::forget_release(cx, subscription, key).await?;
    }
    Ok(())
}

pub async fn delete(
    destination: &Destination,
    key: &ObjectKey,
    reason: DeleteReason,
    expendable: &Expendable,
    stop: &CancellationToken,
) -> Result<(), TransferError> {
    let bucket = destination.bucket();
    let found = match bucket.head(key).await {
        // The bucket cannot store this key, so nothing is under it.
        Err(BucketError::Unsuitable(_)) => None,
        found => found?,
    };
    let Some(mut object) = found else {
        bucket.forget(key).await;
        return Ok(adoption::forget(&destination.cx, bucket, key).await?);
    };
    let is_adopted = adoption::resolve(&destination.cx, bucket, key, &mut object).await?;
    if !expendable.includes(key, &object) {
        return Ok(());
    }
    // No new version replaces the object, so the inspection and the backup get `None` as the one to compare with.
    let mut inspection = Inspection::new(destination, key, &object, None);
    if inspection.decide(stop, |existing, evidence| existing.on_delete(key, evidence)).await? {
        let needs_backup = reason == DeleteReason::Author && destination.subscription.keys.backup_prefix.is_some();
        if needs_backup {
            backup::keep(destination, key, &object, None).await?;
        }
        if reason == DeleteReason::Replaced {
            aside::keep(destination, key, &object, Cause::Replaced).await?;
            failpoint::hit("part-set-aside");
        }
        let was_copied = needs_backup || reason == DeleteReason::Replaced;
        // A check that read the content, or a copy, takes time in which the object may have been overwritten. Some
        // servers ignore `If-Match` on a DELETE, so the ETag is compared again.
        let has_run = |check| inspection.evidence.get(check).is_ok();
        let was_read = has_run(ObjectCheck::MatchesOrigin) || has_run(ObjectCheck::MatchesSideFile);
        if (was_read || was_copied) && bucket.head(key).await?.is_none_or(|current| current.etag != object.etag) {
            return Err(TransferError::CONCURRENT);
        }
        // This is the last safe point to stop: an abandoned DELETE could remove the next version.
        if stop.is_cancelled() {
            return Err(TransferError::Superseded);
        }
        bucket.delete_version(key, &object.etag).await?;
        failpoint::hit("object-removed");
        if is_adopted {
            adoption::forget(&destination.cx, bucket, key).await?;
        }
    }
    Ok(())
}
