//! Serves the requests of the other site's subscription with `mirror`.

use std::sync::Arc;

use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;
use rhio_replication::services::{Route, Service};
use tokio::sync::oneshot;

use crate::context::Context;
use crate::subscription::BucketSubscription;
use crate::subscription::mirror::{
    BucketPair, CopiesDeleted, DeletesRequest, DeletesResponse, MAX_DELETES, Original, Predecessor, PredecessorRequest,
    PredecessorResponse, version_id,
};
use crate::writer::claims;

pub fn predecessor_route(cx: Arc<Context>) -> Route {
    Predecessor::route(cx, serve_predecessor)
}

pub fn deletes_route(cx: Arc<Context>) -> Route {
    CopiesDeleted::route(cx, serve_deletes)
}

/// The subscription with `mirror` that copies the sender's bucket. The outer `None` is a refusal, or a node that starts.
fn counterpart(cx: &Context, peer: PublicKey, buckets: &BucketPair) -> Option<Option<Arc<BucketSubscription>>> {
    cx.registry.publication(&buckets.receiver_bucket).filter(|found| found.readership.admits(&peer))?;
    let found = cx.registry.subscriptions().into_iter().find(|it| {
        it.author == peer && it.remote == buckets.sender_bucket && it.bucket.name() == buckets.receiver_bucket
    });
    match found {
        None if cx.store.is_mirrored(&buckets.receiver_bucket) => None,
        found => Some(found.filter(|it| it.mirror.is_some())),
    }
}

async fn serve_predecessor(
    cx: Arc<Context>,
    peer: PublicKey,
    request: PredecessorRequest,
) -> Option<PredecessorResponse> {
    let none = PredecessorResponse { predecessor: None };
    let key = ObjectKey::new(request.key).ok()?;
    let subscription = counterpart(&cx, peer, &request.buckets)?;
    let role = Some(cx.registry.role()).filter(|role| role.is_known())?;
    let is_published = cx.registry.publishes(&request.buckets.receiver_bucket, &key);
    let Some(subscription) = subscription.filter(|_| is_published && role.sends_successors()) else {
        return Some(none);
    };
    let Some(copy) = subscription.queries.settled_copy(key.clone()).await? else { return Some(none) };
    // The copy was stored before this HEAD, so an object that is there now was written over it.
    subscription.bucket.head(&key).await.ok()?.filter(|current| version_id(current) == request.successor)?;
    claims::release(&cx, &subscription, &key, copy.version.hash()).await.ok()?;
    let predecessor = Original { key: key.to_string(), hash: copy.version.hash(), version: (&copy.version).into() };
    Some(PredecessorResponse { predecessor: Some(predecessor) })
}

async fn serve_deletes(cx: Arc<Context>, peer: PublicKey, request: DeletesRequest) -> Option<DeletesResponse> {
    if request.originals.len() > MAX_DELETES {
        return None;
    }
    let Some(subscription) = counterpart(&cx, peer, &request.buckets)? else { return Some(DeletesResponse::NoMirror) };
    let (respond, response) = oneshot::channel();
    if subscription.mirror.as_ref()?.deletes.try_send((request, respond)).is_err() {
        return Some(DeletesResponse::Later);
    }
    response.await.ok()
}
