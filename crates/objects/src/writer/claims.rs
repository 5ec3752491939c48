//! Turns a replica into this node's own object, in a bucket with `mirror`.
//!
//! An application that undoes its edit or delete of a copy brings rhio's metadata back with it. The object then looks like
//! a replica whose original is gone, so it would never be published, and the echo of the change would delete it. A
//! release record marks the keys for which such an echo is due.

use rhio_blobs::bucket::{BucketError, Condition, Object, ObjectMetadata};
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_nats::state::StateError;
use rhio_nats::state::subject::StateSubject;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::debug;

use super::adoption;
use super::backup::Copier;
use super::destination::Destination;
use crate::bucket::{is_denied_by_policy, is_replica_of};
use crate::context::Context;
use crate::stamping;
use crate::subscription::BucketSubscription;
use crate::transfer::error::TransferError;

/// Further released keys are only in the state stream, so an undo is noticed once its echo arrives.
const MAX_REMEMBERED: usize = 4096;

#[derive(Serialize, Deserialize)]
struct Release {
    /// The content of the original.
    hash: BlobHash,
}

fn subject(subscription: &BucketSubscription, key: &ObjectKey) -> StateSubject {
    let name = format!("{}\n{key}", subscription.bucket.name());
    StateSubject::Released(blake3::hash(name.as_bytes()).to_hex()[..32].to_owned())
}

/// Must succeed before the author learns that it may give up its original. With `deletes: keep`, no echo is applied.
pub async fn release(
    cx: &Context,
    subscription: &BucketSubscription,
    key: &ObjectKey,
    hash: BlobHash,
) -> Result<(), StateError> {
    let Some(mirror) = subscription.mirror.as_ref().filter(|_| subscription.follows_deletes()) else { return Ok(()) };
    cx.state.put_record(&subject(subscription, key), &Release { hash }).await?;
    let mut released = mirror.released.lock();
    if released.len() < MAX_REMEMBERED {
        released.insert(key.clone());
    }
    Ok(())
}

/// Whether this process has released the key, as far as it remembers.
pub fn is_released(subscription: &BucketSubscription, key: &ObjectKey) -> bool {
    subscription.mirror.as_ref().is_some_and(|mirror| mirror.released.lock().contains(key))
}

/// The content of the original that was released under this key.
pub async fn released(
    cx: &Context,
    subscription: &BucketSubscription,
    key: &ObjectKey,
) -> Result<Option<BlobHash>, StateError> {
    if subscription.mirror.is_none() {
        return Ok(None);
    }
    Ok(cx.state.record::<Release>(&subject(subscription, key)).await?.1.map(|release| release.hash))
}

pub async fn forget_release(
    cx: &Context,
    subscription: &BucketSubscription,
    key: &ObjectKey,
) -> Result<(), StateError> {
    cx.state.drop_subject(&subject(subscription, key)).await?;
    if let Some(mirror) = &subscription.mirror {
        mirror.released.lock().remove(key);
    }
    Ok(())
}

pub async fn claim_if_replica(destination: &Destination, key: &ObjectKey) -> Result<(), TransferError> {
    let Destination { cx, subscription, .. } = destination;
    let began = Instant::now();
    let Some(mut object) = subscription.bucket.head(key).await? else { return Ok(()) };
    adoption::resolve(cx, &*subscription.bucket, key, &mut object).await?;
    // An edit that has kept the metadata is published as it is.
    if is_replica_of(&object, &subscription.author) && object.is_as_written != Some(false) {
        claim(destination, key, &object, began).await?;
    }
    Ok(())
}

/// Copies a replica onto itself without its origin, and has the publication read it. `object` was requested at `seen`.
pub async fn claim(
    destination: &Destination,
    key: &ObjectKey,
    object: &Object,
    seen: Instant,
) -> Result<(), TransferError> {
    let Destination { cx, subscription, .. } = destination;
    if !stamping::verify(cx, subscription.bucket.name(), seen).await? {
        return Err(TransferError::Retry("the bucket has gone back in time"));
    }
    // No catalog entry of the author's stands for this write, so a successor could not recheck it.
    let bucket = &*subscription.bucket;
    let attributes = match bucket.describe(key).await {
        Err(error) if is_denied_by_policy(&error) => object.attributes.clone(),
        described => described?.ok_or(TransferError::CONCURRENT)?.attributes,
    };
    let metadata = ObjectMetadata { attributes, modified: Some(object.modified), ..ObjectMetadata::default() };
    let copier = Copier { destination, bucket, from: key, object, to: key, metadata };
    match Box::pin(copier.run(&Condition::Is(object.etag.clone()))).await {
        Err(TransferError::Bucket(BucketError::Conflict | BucketError::Changed)) => {
            return Err(TransferError::CONCURRENT);
        }
        written => written?,
    };
    adoption::forget(cx, bucket, key).await?;
    if bucket.head(key).await?.is_some_and(|object| object.own_origin().is_some()) {
        return Err(BucketError::NotKept("the server has kept the object's old metadata".to_owned()).into());
    }
    debug!(parent: subscription.status.span(), %key, "the author no longer has this replica; publishing it");
    examine_again(cx, bucket.name(), key);
    Ok(())
}

/// The publication knows a replica by its ETag, which a claim need not change.
fn examine_again(cx: &Context, bucket: &str, key: &ObjectKey) {
    if let Some(publication) = cx.registry.publication(bucket) {
        publication.update_inventory(|inventory| inventory.forget_replica(key));
        if !publication.check(vec![key.clone()]) {
            publication.request_listing();
        }
    }
}
