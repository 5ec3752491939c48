//! Confirms with the author that an omitted object is deleted. An author that has lost its state starts a new epoch of
//! its catalog (the log of its bucket's objects), and a key that the old epoch had and the new one lacks is omitted.
//!
//! The author no longer knows that key, so it cannot distinguish an incomplete listing from a delete. A subscriber
//! therefore queries it before deleting. Other subscribers (replicas) relay the query for one that cannot reach the
//! author, and never answer it themselves: a replica may lack an object for any reason.

use std::sync::Arc;

use rhio_core::id::PublicKey;
use rhio_core::log::query::MAX_HOPS;
use rhio_core::object::ObjectKey;
use rhio_core::wire::Interest;
use rhio_net::protocol::service::CONFIRM_DELETE;
use rhio_replication::services::{Json, Route, Service};
use serde::{Deserialize, Serialize};

use super::source_query;
use crate::context::Context;
use crate::subscription::BucketSubscription;
use crate::transfer::error::TransferError;

const UNCONFIRMED: &str = "the author has not confirmed the delete";
const OLD_REPLICA: &str = "the author has not confirmed the delete, which needs rhio 0.7 at the replica";

struct ConfirmDelete;

impl Service for ConfirmDelete {
    const NAME: &'static str = CONFIRM_DELETE;
    type Request = Request;
    type Response = Response;
    type Codec = Json;
}

#[derive(Serialize, Deserialize)]
struct Request {
    author: PublicKey,
    bucket: String,
    key: String,
    /// The oldest epoch that may have listed the object. An author whose bucket is a directory confirms the delete
    /// only if it knows which drives were mounted in that epoch.
    epoch: u64,
    /// How many more replicas may relay it.
    hops: u8,
}

#[derive(Serialize, Deserialize)]
struct Response {
    is_deleted: bool,
    /// A replica before 0.7 lacks it, and may have answered from its own bucket.
    #[serde(default)]
    is_relayed: bool,
}

/// Fails unless the object may be deleted. `epoch` is the oldest that may have listed it.
pub async fn confirm(
    cx: &Context,
    subscription: &BucketSubscription,
    key: &ObjectKey,
    epoch: u64,
) -> Result<(), TransferError> {
    match is_deleted(cx, subscription, key, epoch, MAX_HOPS).await? {
        Some(true) => Ok(()),
        Some(false) if cx.replication.links.get(&subscription.author).is_some() => {
            Err(TransferError::Retry("the author's catalog omits the object, but its bucket still has it"))
        }
        Some(false) | None => Err(TransferError::Retry(UNCONFIRMED)),
    }
}

/// Queries the author, or else the replica that provides its catalog. `None` without a response.
async fn is_deleted(
    cx: &Context,
    subscription: &BucketSubscription,
    key: &ObjectKey,
    epoch: u64,
    hops: u8,
) -> Result<Option<bool>, TransferError> {
    if let Some(author) = cx.replication.links.get(&subscription.author) {
        let exists = source_query::exists(&author, &subscription.remote, key, Some(epoch)).await?;
        return Ok(exists.map(|exists| !exists));
    }
    let replica = subscription.provider().filter(|provider| *provider != subscription.author);
    let Some((replica, hops)) = replica.zip(hops.checked_sub(1)) else { return Ok(None) };
    let bucket = subscription.remote.clone();
    let request = Request { author: subscription.author, bucket, key: key.as_str().to_owned(), epoch, hops };
    match ConfirmDelete::call(&cx.replication, &replica, &request).await {
        Ok(Response { is_deleted, is_relayed: true }) => Ok(Some(is_deleted)),
        Ok(Response { is_relayed: false, .. }) => Err(TransferError::Retry(OLD_REPLICA)),
        Err(_) => Ok(None),
    }
}

pub fn route(cx: Arc<Context>) -> Route {
    ConfirmDelete::route(cx, serve)
}

/// Relays the query of a subscriber that the author's signed list of readers admits.
async fn serve(cx: Arc<Context>, peer: PublicKey, request: Request) -> Option<Response> {
    let Request { author, bucket, key, epoch, hops } = request;
    let key = ObjectKey::new(key).ok()?;
    let grants = cx.replication.grants.governing(author, &Interest::Bucket(bucket.clone()).into(), &peer);
    if !cx.replication.forwarding.enabled || grants.is_empty() {
        return None;
    }
    let subscriptions = cx.registry.subscriptions().into_iter().filter(|it| it.author == author && it.remote == bucket);
    let subscription = subscriptions.max_by_key(|it| it.is_full_replica())?;
    // A query is never relayed back to the peer that sent it.
    let hops = if subscription.provider() == Some(peer) { 0 } else { hops.min(MAX_HOPS) };
    let confirmed = Box::pin(is_deleted(&cx, &subscription, &key, epoch, hops)).await;
    // It responds in any case, because a replica before 0.7 would otherwise decide from its own bucket.
    Some(Response { is_deleted: matches!(confirmed, Ok(Some(true))), is_relayed: true })
}
