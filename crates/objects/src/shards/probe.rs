//! Detects members of a shard (subscribers that divide a bucket's keys among themselves) that write to the same bucket.
//! In a handover, a member deletes an object once the key's new owner has confirmed a copy. In a shared bucket, the
//! owner would confirm the very object that is about to be deleted.
//!
//! So a member first writes an empty probe object. An owner that finds it in its own bucket confirms nothing. If the
//! member's bucket is too full for a probe, the owner writes one instead, and the member checks for it.
//!
//! A node's probe has one key, so it is written and removed only under the subscription's `marker` lock.

use bytes::Bytes;
use rhio_blobs::bucket::{BucketError, Condition, Content, ObjectMetadata};
use rhio_core::id::PublicKey;
use rhio_core::object::{Attributes, ObjectKey};
use tracing::debug;

use crate::subscription::BucketSubscription;

/// A fixed key among the writer's objects, so that the next probe overwrites one left behind. `prefix` is that of the
/// writer's subscription, which may differ from this one's.
pub fn key(subscription: &BucketSubscription, prefix: &str, writer: &PublicKey) -> Result<ObjectKey, BucketError> {
    let scope = format!("{}{prefix}", subscription.keys.local_prefix);
    let separator = if scope.is_empty() || scope.ends_with('/') { "" } else { "/" };
    ObjectKey::new(format!("{scope}{separator}.rhio-probe-shard-{}", writer.short()))
        .map_err(|error| BucketError::Unsuitable(error.to_string()))
}

pub async fn write(subscription: &BucketSubscription, me: &PublicKey) -> Result<(), BucketError> {
    // Origin metadata marks it as replicated, which keeps it out of a publication of this bucket.
    let metadata = ObjectMetadata::of_author(
        Attributes::default(),
        blake3::hash(&[]).to_string(),
        subscription.author.to_string(),
    );
    let empty = Content::from_bytes(Bytes::new());
    let key = key(subscription, &subscription.keys.prefix, me)?;
    subscription.bucket.put(&key, empty, &metadata, &Condition::None).await.map(drop)
}

/// If it fails, the listing at the next start or reload finds the probe.
pub async fn remove(subscription: &BucketSubscription, me: &PublicKey) {
    let Ok(key) = key(subscription, &subscription.keys.prefix, me) else { return };
    if let Err(error) = subscription.bucket.delete(&key).await {
        debug!(parent: subscription.status.span(), %key, %error, "failed to delete a probe object");
    }
}

pub async fn is_visible(
    subscription: &BucketSubscription,
    prefix: &str,
    writer: &PublicKey,
) -> Result<bool, BucketError> {
    Ok(subscription.bucket.head(&key(subscription, prefix, writer)?).await?.is_some())
}

/// Whether this node's probe still exists. If a delayed DELETE has removed it, a peer that missed it proves nothing.
pub async fn is_intact(subscription: &BucketSubscription, me: &PublicKey) -> bool {
    is_visible(subscription, &subscription.keys.prefix, me).await.unwrap_or(false)
}
