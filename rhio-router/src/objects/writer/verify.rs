//! Whether a bucket has kept what it was sent: what nothing else proves is read once.

use futures_util::StreamExt;
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Etag, Labels, Object};
use rhio_blobs::hashing::Hasher;
use rhio_core::catalog::Put;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use tracing::{debug, info};

use super::error::WriteError;
use super::fetcher::Fetcher;

/// Objects from this size on have it logged that they are read.
const LARGE: u64 = 256 * 1024 * 1024;
/// How often an object is read that can't be read to its end, before that is left for later.
const TRIES: usize = 2;

impl Fetcher {
    /// Looks at an object that the bucket has confirmed. `sure`: checksums agree, so that its size and version are enough.
    /// One that is wrong is deleted, where that is allowed.
    ///
    /// # Errors
    /// [`BucketError::NotKept`] when it is not there or is not what was signed.
    pub(crate) async fn settle(
        &self,
        put: &Put,
        labels: &Labels,
        written: &Etag,
        sure: bool,
    ) -> Result<Etag, WriteError> {
        let Some(object) = self.subscription.bucket.head(&put.key).await? else {
            return Err(BucketError::NotKept("the object is missing after a successful write".to_owned()).into());
        };
        if object.own_origin() != labels.origin.as_ref() {
            return Err(WriteError::Again("the destination object was modified concurrently"));
        }
        if sure && object.size == put.size && object.etag == *written {
            return Ok(object.etag);
        }
        if object.etag != *written && self.subscription.bucket.outlived_by_labels(&put.key).await? {
            return Err(WriteError::Again("the destination object was modified concurrently"));
        }
        self.found(put, object).await
    }

    /// An object of ours whose becoming nobody saw to its end, or that no checksum proves: read, and deleted when it is
    /// wrong.
    ///
    /// # Errors
    /// [`BucketError::NotKept`] when it is not what was signed.
    pub(crate) async fn found(&self, put: &Put, object: Object) -> Result<Etag, WriteError> {
        let bucket = &*self.subscription.bucket;
        if is_kept(bucket, &put.key, &object, (&put.hash, put.size)).await? {
            return Ok(object.etag);
        }
        // Somebody may have put another one there while it was read.
        if bucket.head(&put.key).await?.is_some_and(|now| now.etag == object.etag && now.origin == object.origin) {
            match bucket.delete_version(&put.key, &object.etag).await {
                // Then it is written over.
                Err(error @ (BucketError::Forbidden { .. } | BucketError::Retained(_))) => {
                    debug!(
                        parent: self.subscription.status.span(),
                        key = %put.key,
                        %error,
                        "failed to delete a corrupt object"
                    )
                }
                deleted => deleted?,
            }
            failpoint::hit("wrong-object-deleted");
        }
        let reason = format!("the stored object ({} bytes) does not match the expected hash", object.size);
        Err(BucketError::NotKept(reason).into())
    }
}

/// Looks whether a condition holds. Not every server does when it copies an object or completes an upload, and since the look
/// before that an app may have had hours to put something there.
///
/// # Errors
/// [`BucketError::Conflict`] when it does not hold.
pub(super) async fn check_condition(
    bucket: &dyn Bucket,
    key: &ObjectKey,
    condition: &Condition,
) -> Result<(), BucketError> {
    let holds = match condition {
        Condition::None => true,
        Condition::Absent => bucket.head(key).await?.is_none(),
        Condition::Is(etag) => bucket.head(key).await?.is_some_and(|there| there.etag == *etag),
    };
    if holds { Ok(()) } else { Err(BucketError::Conflict) }
}

/// Whether an object has this content: hash and size. Only one that was read to its end tells.
///
/// # Errors
/// When it can't be read now.
pub(crate) async fn is_kept(
    bucket: &dyn Bucket,
    key: &ObjectKey,
    object: &Object,
    (hash, size): (&BlobHash, u64),
) -> Result<bool, WriteError> {
    if object.size != size {
        return Ok(false);
    }
    if size >= LARGE {
        info!(
            code = "object_verifying",
            bucket = bucket.name(),
            %key,
            size,
            "reading back a large object to verify it"
        );
    } else {
        debug!(bucket = bucket.name(), %key, size, "reading back an object to verify it");
    }
    let mut broken = String::new();
    for _ in 0..TRIES {
        match hash_of(bucket, key, object).await {
            Ok(found) => return Ok(found == Some(*hash)),
            Err(BucketError::Changed) => {
                return Err(WriteError::Again("the object changed while it was being verified"));
            }
            // A server that is gone says so when it is asked again.
            Err(BucketError::Body(reason)) => broken = reason,
            Err(error) => return Err(error.into()),
        }
    }
    let reason = format!("failed to read back the stored object: {broken}");
    Err(BucketError::Unavailable { bucket: bucket.name().to_owned(), reason }.into())
}

/// The hash of an object's content; `None` for one that no object can have.
async fn hash_of(bucket: &dyn Bucket, key: &ObjectKey, object: &Object) -> Result<Option<BlobHash>, BucketError> {
    let mut content = bucket.read(key, &object.etag, 0..object.size).await?;
    let mut hasher = Hasher::new(std::io::sink());
    while let Some(chunk) = content.body.next().await {
        let chunk = chunk.map_err(|error| BucketError::Body(error.0))?;
        if hasher.update(&chunk).is_err() {
            return Ok(None);
        }
    }
    Ok(hasher.finish().ok().map(|hashed| hashed.hash))
}
