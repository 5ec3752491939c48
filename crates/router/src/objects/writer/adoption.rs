//! Records of adopted objects that carry no origin mark, in the state stream.
//!
//! Marking an object copies it onto itself. That adds a version in a versioned bucket, resets the storage class, and is impossible
//! above 5 GiB. Such an object stays untouched, and a record stands in for its mark until it is replaced or deleted.

use rhio_blobs::bucket::{Bucket, Object, Origin};
use rhio_core::object::ObjectKey;
use rhio_nats::state::StateError;
use rhio_nats::state::subject::StateSubject;
use serde::{Deserialize, Serialize};

use crate::objects::context::Context;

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
    let (etag, size, modified) = (object.etag.0.clone(), object.size, object.modified);
    let (note, _) = cx.state.record::<Record>(&subject(bucket, key)).await?;
    cx.state.write_record(note, &Record { etag, size, modified, hash, author, attributes }).await
}

/// Gives an adopted object its recorded origin. Returns whether it is one.
pub async fn resolve(
    cx: &Context,
    bucket: &dyn Bucket,
    key: &ObjectKey,
    object: &mut Object,
) -> Result<bool, StateError> {
    let is_marked = object.own_origin().is_some() && object.is_as_written == Some(true);
    // Under a published key, an unmarked object is this node's own.
    if is_marked || cx.registry.publishes(bucket.name(), key) {
        return Ok(false);
    }
    let (_, Some(record)) = cx.state.record::<Record>(&subject(bucket, key)).await? else { return Ok(false) };
    let Record { etag, size, modified, hash, author, attributes } = record;
    if (&etag, size, modified) != (&object.etag.0, object.size, object.modified) {
        return Ok(false);
    }
    object.origin = Some(Origin { hash, author, attributes });
    (object.is_elsewhere, object.is_as_written) = (false, Some(true));
    Ok(true)
}

/// Deletes the record of an object that has been replaced or deleted.
pub async fn forget(cx: &Context, bucket: &dyn Bucket, key: &ObjectKey) -> Result<(), StateError> {
    match cx.state.record::<Record>(&subject(bucket, key)).await? {
        (mut note, Some(_)) => cx.state.drop_note(&mut note).await,
        (_, None) => Ok(()),
    }
}
