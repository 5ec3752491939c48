//! Verifies that the destination bucket has stored what it acknowledged, and checks write preconditions for servers
//! that ignore them. `put` is the author's entry for the object, with the local key. [`BucketError::NotKept`] means
//! that the bucket has lost or corrupted the object.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use rhio_blobs::bucket::{BodyError, Bucket, BucketError, Condition, Content, Etag, Object, Written};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::writer::bucket::Verification;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::destination::Destination;
use super::inspect::{Inspection, has_content};
use crate::transfer::error::TransferError;

/// Like [`by_head`], but sends no request if the acknowledgement matches a checksum.
pub async fn unless_checksummed(
    destination: &Destination,
    put: &Put,
    written: Written<Etag>,
) -> Result<Etag, TransferError> {
    if written.checked { Ok(written.what) } else { by_head(destination, put, written).await }
}

/// Verifies an acknowledged write with a HEAD, and by reading it back if no checksum proves it. Fails with
/// [`BucketError::NotKept`] if the object is missing or corrupt.
pub async fn by_head(destination: &Destination, put: &Put, written: Written<Etag>) -> Result<Etag, TransferError> {
    let Some(object) = destination.bucket().head(&put.key).await? else {
        return Err(BucketError::NotKept("the object is missing after a successful write".to_owned()).into());
    };
    // The object is visible already, so nothing cancels this. `Replaced` means that another writer has overwritten it.
    let same_etag = object.etag == written.what;
    let never = CancellationToken::new();
    let verification = Inspection::new(destination, &put.key, &object, Some(put))
        .decide(&never, |existing, evidence| existing.after_write(put.size, same_etag, written.checked, evidence))
        .await?;
    match verification {
        Verification::Proven => Ok(object.etag),
        Verification::Replaced => Err(TransferError::CONCURRENT),
        Verification::ReadBack => by_reading(destination, put, object).await,
    }
}

/// Reads a replica back. A corrupt one is deleted where that is allowed, and fails with [`BucketError::NotKept`].
pub async fn by_reading(destination: &Destination, put: &Put, object: Object) -> Result<Etag, TransferError> {
    let bucket = destination.bucket();
    if has_content(bucket, &put.key, &object, &put.hash, put.size).await? {
        return Ok(object.etag);
    }
    // It may have been replaced during the read.
    if bucket.head(&put.key).await?.is_some_and(|now| now.etag == object.etag && now.origin == object.origin) {
        match bucket.delete_version(&put.key, &object.etag).await {
            // The retry overwrites it.
            Err(
                error @ (BucketError::Forbidden { .. } | BucketError::Retained(_) | BucketError::Unconditional { .. }),
            ) => {
                let span = destination.subscription.status.span();
                debug!(parent: span, key = %put.key, %error, "failed to delete a corrupt object");
            }
            deleted => deleted?,
        }
        failpoint::hit("wrong-object-deleted");
    }
    let reason = format!("the stored object ({} bytes) does not match the expected hash", object.size);
    Err(BucketError::NotKept(reason).into())
}

/// Checks a precondition with a HEAD, because some servers ignore it on a copy or a multipart completion. Fails with
/// [`BucketError::Conflict`] if it does not hold.
pub async fn precondition(bucket: &dyn Bucket, key: &ObjectKey, condition: &Condition) -> Result<(), BucketError> {
    let holds = match condition {
        Condition::None => true,
        Condition::Absent | Condition::AbsentWithoutHeader => bucket.head(key).await?.is_none(),
        Condition::Is(etag) => bucket.head(key).await?.is_some_and(|object| object.etag == *etag),
    };
    if holds { Ok(()) } else { Err(BucketError::Conflict) }
}

/// Runs a PUT whose precondition is checked with a HEAD once all content has arrived, because some servers ignore it. A bucket
/// commits nothing before its body has ended without an error.
pub async fn before_commit<T, F: Future<Output = Result<T, BucketError>>>(
    bucket: &Arc<dyn Bucket>,
    key: &ObjectKey,
    condition: &Condition,
    content: Content,
    put: impl FnOnce(Content) -> F,
) -> Result<T, BucketError> {
    let failure = Arc::new(Mutex::new(None));
    let bucket = Arc::clone(bucket);
    let key = key.clone();
    let condition = condition.clone();
    let failed = Arc::clone(&failure);
    let check = async move {
        let error = precondition(&*bucket, &key, &condition).await.err()?;
        let message = error.to_string();
        *failed.lock() = Some(error);
        Some(Err(BodyError(message)))
    };
    let body = content.body.chain(stream::once(check).filter_map(std::future::ready));
    let result = put(Content { len: content.len, body: Box::pin(body) }).await;
    result.map_err(|error| failure.lock().take().unwrap_or(error))
}
