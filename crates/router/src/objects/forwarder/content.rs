//! Finds content of other authors' objects that this node has and may hand on.

use std::time::Duration;

use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::wire::Interest;

use crate::objects::context::Context;
use crate::objects::publication::Location;
use crate::objects::subscription::BucketSubscription;
use crate::objects::writer::adoption;

/// How long it may take to find out where something is.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Where an object is that has this content, if the author that it came from lets this node give it to the other one.
pub async fn locate(cx: &Context, reader: &PublicKey, hash: &BlobHash) -> Option<Location> {
    for subscription in cx.registry.subscriptions() {
        if !may_have(cx, reader, &subscription) {
            continue;
        }
        if let Some(location) = find(cx, &subscription, hash).await {
            return Some(location);
        }
    }
    None
}

/// Whether the reader still has access to the replicated object at this location.
pub fn admits(cx: &Context, reader: &PublicKey, Location { bucket, key, .. }: &Location) -> bool {
    let owns = |one: &BucketSubscription| one.bucket.name() == bucket.name() && one.keys.remote(key.as_str()).is_some();
    cx.registry.subscriptions().iter().any(|one| owns(one) && may_have(cx, reader, one))
}

fn may_have(cx: &Context, reader: &PublicKey, subscription: &BucketSubscription) -> bool {
    let interest = Interest::Bucket(subscription.remote.clone());
    cx.replication.forwarding.enabled
        && (*reader == subscription.author
            || !cx.replication.grants.governing(subscription.author, &interest, reader).is_empty())
}

/// A subscription's stored replica with this content.
pub async fn find(cx: &Context, subscription: &BucketSubscription, hash: &BlobHash) -> Option<Location> {
    tokio::time::timeout(LOOKUP_TIMEOUT, look_up(cx, subscription, hash)).await.ok()?
}

async fn look_up(cx: &Context, subscription: &BucketSubscription, hash: &BlobHash) -> Option<Location> {
    let remote = subscription.queries.find(*hash).await?;
    let key = subscription.keys.local(&remote).ok()?;
    let Some(mut object) = subscription.bucket.head(&key).await.ok()? else {
        subscription.losses.suspect(remote);
        return None;
    };
    adoption::resolve(cx, &*subscription.bucket, &key, &mut object).await.ok()?;
    // What somebody has put in its place is not the author's.
    let is_right = object
        .own_origin()
        .is_some_and(|origin| origin.hash == hash.to_string() && origin.author == subscription.author.to_string());
    if !is_right {
        subscription.losses.suspect(remote);
    }
    is_right.then(|| Location {
        bucket: std::sync::Arc::clone(&subscription.bucket),
        key,
        etag: object.etag.clone(),
        size: object.size,
    })
}
