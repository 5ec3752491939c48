//! Lets the other site's changes replace and delete this node's own objects, in a bucket with `mirror`.

use std::time::Duration;

use rhio_blobs::bucket::{BucketError, Object};
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::succession::VersionId;
use rhio_replication::services::Service;
use tokio::time::timeout;

use super::backup;
use super::destination::Destination;
use crate::subscription::mirror::{Original, Predecessor, PredecessorRequest, version_id};
use crate::transfer::error::TransferError;

/// A request waits for the journal, which only a connected subscription writes.
const DELETE_TIMEOUT: Duration = Duration::from_secs(30);

/// The content hash of `object`, if the author's `put` succeeds it.
pub async fn succeeded_by(
    destination: &Destination,
    put: &Put,
    object: &Object,
) -> Result<Option<BlobHash>, TransferError> {
    let Destination { cx, subscription, .. } = destination;
    let role = cx.registry.role();
    if subscription.mirror.is_none() || role.is_known() && !role.takes_successors() {
        return Ok(None);
    }
    if !role.is_known() {
        return Err(TransferError::Retry("this site's role is not known yet"));
    }
    let successor = VersionId { size: put.size, modified: put.modified, etag: put.etag.clone() };
    let request = PredecessorRequest { buckets: subscription.bucket_pair(), key: put.key.to_string(), successor };
    match Predecessor::call(&cx.replication, &subscription.author, &request).await {
        Ok(response) => Ok(response.predecessor.filter(|it| it.version == version_id(object)).map(|it| it.hash)),
        Err(_) => Err(TransferError::Retry("the author does not report which version its object has replaced")),
    }
}

/// Deletes an original, unless it is another version by now. Returns whether it did.
pub async fn delete(destination: &Destination, key: &ObjectKey, original: &Original) -> Result<bool, TransferError> {
    let bucket = destination.bucket();
    let current = async || match bucket.head(key).await {
        Err(BucketError::Unsuitable(_)) => Ok(None),
        found => found.map(|found| found.filter(|object| version_id(object) == original.version)),
    };
    let Some(object) = current().await? else { return Ok(false) };
    if destination.subscription.keys.backup_prefix.is_some() {
        backup::keep_content(destination, key, &object, original.hash).await?;
        // A backup takes time, and some servers ignore `If-Match` on a DELETE.
        if current().await?.is_none() {
            return Ok(false);
        }
    }
    let deleting = timeout(DELETE_TIMEOUT, bucket.delete_version(key, &object.etag));
    deleting.await.map_err(|_| TransferError::Retry("the request has timed out"))??;
    failpoint::hit("original-removed");
    Ok(true)
}
