//! Serves the requests of the other site's subscription with `mirror`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::id::PublicKey;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::subscriber::transfer_plan::{Expectation, TransferPlan};
use rhio_replication::services::{Route, Service};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::given_up;
use super::superseded::{self, stored_copy};
use crate::context::Context;
use crate::integrity::{query, query_with_log};
use crate::publication::BucketPublication;
use crate::stamping;
use crate::subscription::BucketSubscription;
use crate::subscription::mirror::{
    BucketPair, BucketStamp, CatalogCut, CopiesDeleted, CopiesQuery, CopiesRequest, CopiesResponse, DeleteStatus,
    DeleteStatusRequest, DeleteStatusResponse, DeletesRequest, DeletesResponse, MAX_COPIES, MAX_DELETES, Original,
    Predecessor, PredecessorRequest, PredecessorResponse, StampRequest, StampResponse, StoredCopies, UnappliedDeletes,
    version_id,
};
use crate::writer::claims;

/// Shorter than the timeout of a request.
const PLAN_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CONCURRENT: usize = 16;

pub fn predecessor_route(cx: Arc<Context>) -> Route {
    Predecessor::route(cx, serve_predecessor)
}

pub fn deletes_route(cx: Arc<Context>) -> Route {
    CopiesDeleted::route(cx, serve_deletes)
}

pub fn delete_status_route(cx: Arc<Context>) -> Route {
    DeleteStatus::route(cx, serve_delete_status)
}

pub fn stamp_route(cx: Arc<Context>) -> Route {
    BucketStamp::route(cx, serve_stamp)
}

pub fn copies_route(cx: Arc<Context>) -> Route {
    StoredCopies::route(cx, serve_copies)
}

async fn serve_stamp(cx: Arc<Context>, peer: PublicKey, request: StampRequest) -> Option<StampResponse> {
    let publication = cx.registry.publication(&request.bucket).filter(|found| found.access_list.admits(&peer))?;
    let mut subscriptions = cx.registry.subscriptions().into_iter();
    let mirror =
        subscriptions.find(|it| it.author == peer && it.mirror.is_some() && it.bucket.name() == request.bucket);
    let response = stamping::compare(&cx, &publication, peer, request.known, mirror.is_some()).await.ok()?;
    // The peer's subscription is new, so it had no serial for this node before.
    if let (Some(mirror), 0, StampResponse::Intact { serial: 1.., .. }) = (mirror, request.known, response) {
        mirror.queries.notify();
    }
    Some(response)
}

async fn serve_copies(cx: Arc<Context>, peer: PublicKey, request: CopiesRequest) -> Option<CopiesResponse> {
    let mut subscriptions = cx.registry.subscriptions().into_iter();
    let subscription =
        subscriptions.find(|it| it.author == peer && it.remote == request.bucket && it.mirror.is_some())?;
    match request.query {
        CopiesQuery::After(after) => {
            let after = after.map(ObjectKey::new).transpose().ok()?;
            let page = move |plan: &TransferPlan| plan.expectations(after.as_ref(), MAX_COPIES, 0);
            let (expectations, next) = query(&subscription, page).await.ok()?;
            let puts: Vec<_> = expectations
                .into_iter()
                .filter_map(|(key, expectation)| match expectation {
                    Expectation::Present(version) if !key.as_str().ends_with('/') => Some(version.put(key)),
                    _ => None,
                })
                .collect();
            let checks: Vec<_> = puts.into_iter().map(|put| stored_copy(&cx, &subscription, put)).collect();
            let checked: Vec<_> = stream::iter(checks).buffered(MAX_CONCURRENT).try_collect().await.ok()?;
            let stored = checked.into_iter().flatten().collect();
            Some(CopiesResponse { stored, next: next.map(|key| key.to_string()), ..CopiesResponse::default() })
        }
        CopiesQuery::Absent(keys) if keys.len() <= MAX_COPIES => {
            let mut keys: Vec<_> = keys.into_iter().filter_map(|key| ObjectKey::new(key).ok()).collect();
            keys.retain(|key| subscription.keys.wants(key));
            let checks: Vec<_> = keys.into_iter().map(|key| if_given_up(&cx, &subscription, key)).collect();
            let checked: Vec<_> = stream::iter(checks).buffered(MAX_CONCURRENT).try_collect().await.ok()?;
            Some(CopiesResponse { absent: checked.into_iter().flatten().collect(), ..CopiesResponse::default() })
        }
        CopiesQuery::Absent(_) => None,
        CopiesQuery::Superseded(from) => superseded::page(&cx, &subscription, from).await.ok(),
    }
}

async fn if_given_up(
    cx: &Context,
    subscription: &BucketSubscription,
    key: ObjectKey,
) -> anyhow::Result<Option<String>> {
    Ok(given_up::is_given_up(cx, subscription, &key).await?.then(|| key.to_string()))
}

fn subscriptions_to(cx: &Context, peer: PublicKey, buckets: &BucketPair) -> Vec<Arc<BucketSubscription>> {
    let mut subscriptions = cx.registry.subscriptions();
    subscriptions.retain(|it| {
        it.author == peer && it.remote == buckets.sender_bucket && it.bucket.name() == buckets.receiver_bucket
    });
    subscriptions
}

/// The subscription with `mirror` that copies the sender's bucket. The outer `None` is a refusal, or a node that starts.
fn counterpart(cx: &Context, peer: PublicKey, buckets: &BucketPair) -> Option<Option<Arc<BucketSubscription>>> {
    cx.registry.publication(&buckets.receiver_bucket).filter(|found| found.access_list.admits(&peer))?;
    match subscriptions_to(cx, peer, buckets).into_iter().next() {
        None if cx.store.is_mirrored(&buckets.receiver_bucket) => None,
        found => Some(found.filter(|it| it.mirror.is_some())),
    }
}

async fn serve_predecessor(
    cx: Arc<Context>,
    peer: PublicKey,
    request: PredecessorRequest,
) -> Option<PredecessorResponse> {
    let key = ObjectKey::new(request.key).ok()?;
    let subscription = counterpart(&cx, peer, &request.buckets)?;
    let role = Some(cx.registry.role()).filter(|role| role.is_known())?;
    let is_published = cx.registry.publishes(&request.buckets.receiver_bucket, &key);
    let Some(subscription) = subscription.filter(|_| is_published) else {
        return Some(PredecessorResponse { predecessor: None, is_original: false });
    };
    let queried = key.clone();
    let is_original = query(&subscription, move |plan| plan.tracked(&queried).is_none()).await.ok()?;
    let none = PredecessorResponse { predecessor: None, is_original };
    if !role.sends_successors() {
        return Some(none);
    }
    let began = Instant::now();
    let Some(copy) = subscription.queries.settled_copy(key.clone()).await? else { return Some(none) };
    // The copy was stored before this HEAD, so an object that is there now was written over it.
    subscription.bucket.head(&key).await.ok()?.filter(|current| version_id(current) == request.successor)?;
    stamping::verify(&cx, subscription.bucket.name(), began).await.ok().filter(|is_intact| *is_intact)?;
    claims::release(&cx, &subscription, &key, copy.version.hash()).await.ok()?;
    let predecessor = Original { key: key.to_string(), hash: copy.version.hash(), version: (&copy.version).into() };
    Some(PredecessorResponse { predecessor: Some(predecessor), is_original: false })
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

async fn serve_delete_status(
    cx: Arc<Context>,
    peer: PublicKey,
    request: DeleteStatusRequest,
) -> Option<DeleteStatusResponse> {
    let publication =
        cx.registry.publication(&request.buckets.receiver_bucket).filter(|found| found.access_list.admits(&peer))?;
    let subscriptions = subscriptions_to(&cx, peer, &request.buckets);
    let Some(cut) = request.cut.filter(|_| !subscriptions.is_empty()) else {
        return Some(DeleteStatusResponse { unapplied: has_no_copies(&publication).then(UnappliedDeletes::default) });
    };
    let following = subscriptions.iter().filter(|it| it.follows_deletes());
    let each = join_all(following.map(|it| unapplied_deletes(it, cut))).await;
    let held = each.iter().map(|deletes| deletes.held).sum();
    let are_pending = each.iter().any(|deletes| deletes.are_pending);
    Some(DeleteStatusResponse { unapplied: Some(UnappliedDeletes { held, are_pending }) })
}

/// The inventory does not record the authors of copies, so those of every peer count. A listed object that is not
/// examined yet may be one too.
fn has_no_copies(publication: &BucketPublication) -> bool {
    let is_examined = publication.view().borrow().as_ref().is_some_and(|end| end.pending == Some(0));
    is_examined && publication.read_inventory(|inventory| inventory.foreign_count()) == Some(0)
}

async fn unapplied_deletes(subscription: &BucketSubscription, cut: CatalogCut) -> UnappliedDeletes {
    let is_held = subscription.mirror.as_ref().is_some_and(|mirror| mirror.holds_real_deletes.load(Ordering::Relaxed));
    let held = if is_held { subscription.backlog.borrow().removals } else { 0 };
    let has_applied = move |plan: &TransferPlan| {
        plan.received() >= cut.entries && (plan.lag().removals == 0 || plan.progress().low() >= cut.entries)
    };
    let response = timeout(PLAN_TIMEOUT, query_with_log(subscription, has_applied)).await;
    UnappliedDeletes { held, are_pending: !matches!(response, Ok(Ok((Some(log), true))) if log == cut.log) }
}
