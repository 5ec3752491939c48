//! Stores a replicated object with a server-side copy, which saves a download. `put` is the author's entry for the
//! object, with the local key. Each function returns `None` if the copy is not
//! possible.

use rhio_blobs::bucket::{BucketError, Condition, Etag, ObjectMetadata};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::backup::Copier;
use super::destination::Destination;
use super::inspect::Inspection;
use super::{adoption, verify};
use crate::transfer::error::TransferError;

/// Copies the object at `from`, if an inspection shows that it is an unmodified replica with the content of `put`.
pub async fn from_key(
    destination: &Destination,
    from: &ObjectKey,
    put: &Put,
    metadata: &ObjectMetadata,
    condition: &Condition,
    stop: &CancellationToken,
) -> Result<Option<Etag>, TransferError> {
    let bucket = destination.bucket();
    if *from == put.key || put.size == 0 || !destination.subscription.strategy().can_copy(put.size) {
        return Ok(None);
    }
    let Some(mut source) = bucket.head(from).await? else { return Ok(None) };
    // An object that predates replication may have its author and hash in a JetStream record, not in its metadata.
    adoption::resolve(&destination.cx, bucket, from, &mut source).await?;
    let mut inspection = Inspection::new(destination, from, &source, Some(put));
    if !inspection.decide(stop, |existing, evidence| existing.is_copy_source(put.size, evidence)).await? {
        return Ok(None);
    }
    verify::precondition(bucket, &put.key, condition).await?;
    let copied = match bucket.copy((from, &source.etag), &put.key, metadata, condition).await {
        // The server enforces no condition on a copy, so the content passes through this node.
        Err(BucketError::Unconditional { .. }) => {
            let copier =
                Copier { destination, bucket, from, object: &source, to: &put.key, metadata: metadata.clone() };
            Box::pin(copier.run(condition)).await
        }
        copied => copied.map_err(TransferError::from),
    };
    match copied {
        Ok(written) => {
            let etag = verify::unless_checksummed(destination, put, written).await?;
            let span = destination.subscription.status.span();
            debug!(parent: span, key = %put.key, %from, "copied the object from a local key with the same content");
            Ok(Some(etag))
        }
        Err(error @ TransferError::Bucket(BucketError::Conflict)) => Err(error),
        Err(_) => Ok(None),
    }
}

/// Whether an object was in the bucket before replication, which its metadata has to record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provenance {
    Replicated,
    Adopted,
}

/// Replaces the metadata of an object whose content is known to be right, by copying it onto itself. Errors that may
/// affect the whole bucket (`is_general`) are returned.
pub async fn in_place(
    destination: &Destination,
    put: &Put,
    metadata: &ObjectMetadata,
    etag: &Etag,
    provenance: Provenance,
) -> Result<Option<Etag>, TransferError> {
    if !destination.subscription.strategy().can_copy(put.size) {
        return Ok(None);
    }
    let copied = match provenance {
        Provenance::Adopted => destination.bucket().adopt(&put.key, etag, metadata).await,
        Provenance::Replicated => {
            destination.bucket().copy((&put.key, etag), &put.key, metadata, &Condition::Is(etag.clone())).await
        }
    };
    match copied {
        Ok(written) => verify::by_head(destination, put, written).await.map(Some),
        Err(BucketError::Conflict | BucketError::Changed) => Err(TransferError::CONCURRENT),
        Err(error) if error.is_general() => Err(error.into()),
        Err(error) => {
            let span = destination.subscription.status.span();
            debug!(parent: span, key = %put.key, %error, "failed to update object metadata in place");
            Ok(None)
        }
    }
}
