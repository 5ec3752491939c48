//! Lets an application's edit of a copy succeed an original that was written again with the same content.
//!
//! A restore does that to every object. Such a write counts as stored before the edit, so the edit replaces it.

use rhio_core::log::catalog::Put;
use rhio_objects_proto::succession::VersionId;
use rhio_replication::services::Service;

use crate::integrity::query;
use crate::subscription::mirror::{Predecessor, PredecessorRequest};
use crate::transfer::error::TransferError;
use crate::writer::destination::Destination;

/// Whether the application's object that is in the way of `put` has replaced a copy with the same content.
pub async fn is_succeeded(destination: &Destination, put: &Put) -> Result<bool, TransferError> {
    let Destination { cx, subscription, .. } = destination;
    let is_published = cx.registry.publishes(subscription.bucket.name(), &put.key);
    if subscription.mirror.is_none() || !is_published || !cx.registry.role().sends_successors() {
        return Ok(false);
    }
    let key = put.key.clone();
    let tracked = query(subscription, move |plan| plan.tracked(&key)).await;
    let tracked = tracked.map_err(|_| TransferError::Retry("the catalog is being loaded"))?;
    if !tracked.is_some_and(|stored| stored.hash() == put.hash && stored.put(put.key.clone()) != *put) {
        return Ok(false);
    }
    // The author may instead have taken the edit, and undone it.
    let successor = VersionId { size: put.size, modified: put.modified, etag: put.etag.clone() };
    let request = PredecessorRequest { buckets: subscription.bucket_pair(), key: put.key.to_string(), successor };
    let response = Predecessor::call(&cx.replication, &subscription.author, &request).await;
    Ok(response.is_ok_and(|response| response.is_original))
}
