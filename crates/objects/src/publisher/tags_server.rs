//! Serves the `object-tags` service. An object whose tags differ from the catalog's is published again, so the subscriber
//! only has to wait for them.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;
use rhio_replication::services::{Route, Service};
use tracing::debug;

use crate::bucket::{is_replica_of, tags};
use crate::context::Context;
use crate::publication::BucketPublication;
use crate::publication::tags_request::{MAX_KEYS, ObjectTags, TagsRequest, TagsResponse};
use crate::writer::adoption;

/// One key's result.
#[derive(Default)]
struct Found {
    tags: Option<String>,
    /// The key, if the catalog has other tags for it.
    outdated: Option<ObjectKey>,
}

pub fn route(cx: Arc<Context>) -> Route {
    ObjectTags::route(cx, serve)
}

/// A refusal looks like any other failure, so it does not disclose whether the bucket exists.
async fn serve(cx: Arc<Context>, peer: PublicKey, request: TagsRequest) -> Option<TagsResponse> {
    let publication = cx.registry.publication(&request.bucket).filter(|found| found.access_list.admits(&peer))?;
    if request.keys.len() > MAX_KEYS {
        return None;
    }
    let lookups = stream::iter(request.keys).map(|key| find(&cx, &publication, peer, key));
    let found: Vec<Found> = lookups
        .buffered(tags::MAX_CONCURRENT)
        .try_collect()
        .await
        .inspect_err(|error| debug!(parent: publication.status.span(), %error, "failed to read tags for a subscriber"))
        .ok()?;
    let (tags, outdated): (Vec<_>, Vec<_>) = found.into_iter().map(|it| (it.tags, it.outdated)).unzip();
    // If the queue is full, the subscriber's next request repeats this.
    publication.check(outdated.into_iter().flatten().collect());
    Some(TagsResponse { tags })
}

async fn find(cx: &Context, publication: &BucketPublication, peer: PublicKey, key: String) -> Result<Found> {
    let key = ObjectKey::new(key)?;
    if !publication.filter.admits(key.as_str()) {
        return Ok(Found::default());
    }
    let published = publication
        .read_inventory(|inventory| inventory.get(&key).map(|known| tags::encoded(&known.attributes())))
        .context("the catalog is not loaded")?;
    if published.is_none() && !holds_replica(cx, publication, peer, &key).await? {
        return Ok(Found::default());
    }
    let tags = tags::read(&cx.store, &*publication.bucket, &key).await?;
    Ok(Found { outdated: (published.is_some() && published != tags).then_some(key), tags })
}

async fn holds_replica(
    cx: &Context,
    publication: &BucketPublication,
    author: PublicKey,
    key: &ObjectKey,
) -> Result<bool> {
    let bucket = &*publication.bucket;
    let Some(mut object) = bucket.head(key).await? else { return Ok(false) };
    adoption::resolve(cx, bucket, key, &mut object).await?;
    Ok(is_replica_of(&object, &author))
}
