//! Records adopted objects in the state stream (rhio's own JetStream stream). An object is adopted if it was in the
//! destination already, with the source's content.
//!
//! A replica normally has origin metadata with its author and hash. Adding that takes a copy onto itself, which adds a
//! version in a versioned bucket, resets the storage class, and is impossible above 5 GiB. So a record stands in for
//! the metadata until the object is replaced or deleted.
//!
//! A multipart upload to an archive storage class gets a record too, once checksums have verified it. Its metadata
//! precedes its content and it cannot be read, so nothing else tells it from an upload that failed verification.

use rhio_blobs::bucket::{Bucket, Etag, Object, Origin};
use rhio_core::object::ObjectKey;
use rhio_nats::state::StateError;
use rhio_nats::state::subject::StateSubject;
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::transfer::error::TransferError;

#[derive(Serialize, Deserialize)]
struct Record {
    /// With `size` and `modified`, the version that was adopted.
    etag: String,
    size: u64,
    modified: u64,
    hash: String,
    author: String,
    attributes: [u8; 8],
}

impl Record {
    fn is_of(&self, object: &Object) -> bool {
        (&self.etag, self.size, self.modified) == (&object.etag.0, object.size, object.modified)
    }
}

/// Whether the bucket's storage class makes new objects unreadable. Only such a bucket allows no copies.
pub fn is_archive(bucket: &dyn Bucket) -> bool {
    bucket.limits().max_copy == 0
}

fn subject(bucket: &dyn Bucket, key: &ObjectKey) -> StateSubject {
    StateSubject::Adopted(blake3::hash(format!("{}\n{key}", bucket.name()).as_bytes()).to_hex()[..32].to_owned())
}

/// Records that this version of an object is a replica.
pub async fn record(
    cx: &Context,
    bucket: &dyn Bucket,
    key: &ObjectKey,
    object: &Object,
    origin: &Origin,
) -> Result<(), StateError> {
    let Origin { hash, author, attributes } = origin.clone();
    let record =
        Record { etag: object.etag.0.clone(), size: object.size, modified: object.modified, hash, author, attributes };
    let (handle, _) = cx.state.record::<Record>(&subject(bucket, key)).await?;
    cx.state.write_record(handle, &record).await
}

/// Sets an adopted object's origin from its record. Returns whether it has one. `own_origin` is origin metadata that
/// was written for this very key. `is_as_written` says whether the ETag or CRC is the one that rhio recorded there, and
/// is `None` if it recorded none, as for a multipart upload.
pub async fn resolve(
    cx: &Context,
    bucket: &dyn Bucket,
    key: &ObjectKey,
    object: &mut Object,
) -> Result<bool, StateError> {
    let has_valid_origin = object.own_origin().is_some() && object.is_as_written == Some(true);
    let needs_proof = is_archive(bucket) && object.own_origin().is_some() && object.is_as_written.is_none();
    // Under a key that this node publishes, an object without origin metadata is its own.
    if has_valid_origin || (!needs_proof && cx.registry.publishes(bucket.name(), key)) {
        return Ok(false);
    }
    let (_, Some(record)) = cx.state.record::<Record>(&subject(bucket, key)).await? else { return Ok(false) };
    if !record.is_of(object) {
        // An unverified write has replaced the verified one, which the subscription may still count as stored.
        if needs_proof {
            object.is_as_written = Some(false);
        }
        return Ok(false);
    }
    let Record { hash, author, attributes, .. } = record;
    object.origin = Some(Origin { hash, author, attributes });
    object.is_elsewhere = false;
    object.is_as_written = Some(true);
    Ok(true)
}

/// Runs after a write to an archive has returned `etag`. Deletes the key's record if it is of another version than the
/// written one. The record also stays if a HEAD shows that the written object has since been replaced or deleted.
pub async fn forget_other(
    cx: &Context,
    bucket: &dyn Bucket,
    key: &ObjectKey,
    etag: &Etag,
) -> Result<(), TransferError> {
    let (mut handle, Some(record)) = cx.state.record::<Record>(&subject(bucket, key)).await? else { return Ok(()) };
    if bucket.head(key).await?.is_some_and(|object| object.etag == *etag && !record.is_of(&object)) {
        cx.state.drop_record(&mut handle).await?;
    }
    Ok(())
}

/// Deletes the record of an object that has been replaced or deleted.
pub async fn forget(cx: &Context, bucket: &dyn Bucket, key: &ObjectKey) -> Result<(), StateError> {
    let (mut handle, Some(_)) = cx.state.record::<Record>(&subject(bucket, key)).await? else { return Ok(()) };
    cx.state.drop_record(&mut handle).await
}
