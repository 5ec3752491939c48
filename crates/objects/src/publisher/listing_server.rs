//! Serves the `bucket-listing` service, which `rhio verify` at a subscriber calls before it relies on the catalog.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::objects::subscriber::transfer_plan::TransferPlan;
use rhio_core::objects::succession::SiteRole;
use rhio_replication::services::{Route, Service};
use tokio::time::timeout;

use crate::context::Context;
use crate::integrity::query_with_log;
use crate::publication::BucketPublication;
use crate::publication::listing_request::{
    BucketListing, CatalogCut, ListingRequest, ListingResponse, ListingState, UnappliedDeletes,
};
use crate::subscription::BucketSubscription;

/// Shorter than the timeout of the request.
const PLAN_TIMEOUT: Duration = Duration::from_secs(2);

pub fn route(cx: Arc<Context>) -> Route {
    BucketListing::route(cx, serve)
}

/// A refusal looks like any other failure, so it does not disclose whether the bucket exists.
async fn serve(cx: Arc<Context>, peer: PublicKey, request: ListingRequest) -> Option<ListingResponse> {
    let publication = cx.registry.publication(&request.bucket).filter(|found| found.readership.admits(&peer))?;
    let ListingResponse { ticket, state, .. } = publication.poll_listing(request.ticket).await?;
    let mut counterparts = cx.registry.subscriptions();
    counterparts.retain(|it| it.mirror.is_some() && it.author == peer && it.bucket.name() == publication.bucket.name());
    let is_done = matches!(state, ListingState::Published { .. });
    let state = match is_done && may_claim_replicas(&cx, &publication, &counterparts) {
        true => ListingState::Publishing { changes: 1, is_reading: false },
        false => state,
    };
    Some(ListingResponse { ticket, deletes: unapplied_deletes(&counterparts, request.cut).await, state })
}

/// Whether a replica of the peer's in a bucket with `mirror` may yet turn out to be an object that the catalog lacks.
fn may_claim_replicas(cx: &Context, publication: &BucketPublication, counterparts: &[Arc<BucketSubscription>]) -> bool {
    let role = cx.registry.role();
    let is_undecided = |subscription: &Arc<BucketSubscription>| {
        let has_deletes = role == SiteRole::Demoted && subscription.backlog.borrow().removals > 0;
        subscription.mirror.as_ref().is_some_and(|mirror| has_deletes || mirror.unexamined(publication).is_some())
    };
    (role.sends_successors() || !role.is_known()) && counterparts.iter().any(is_undecided)
}

async fn unapplied_deletes(counterparts: &[Arc<BucketSubscription>], cut: Option<CatalogCut>) -> UnappliedDeletes {
    let mut deletes = UnappliedDeletes::default();
    for subscription in counterparts.iter().filter(|it| it.follows_deletes()) {
        if subscription.mirror.as_ref().is_some_and(|mirror| mirror.holds_real_deletes.load(Ordering::Relaxed)) {
            deletes.held += subscription.backlog.borrow().removals;
        }
        if let Some(cut) = cut {
            deletes.are_pending |= !has_applied_deletes(subscription, cut).await;
        }
    }
    deletes
}

async fn has_applied_deletes(subscription: &BucketSubscription, cut: CatalogCut) -> bool {
    let read = move |plan: &TransferPlan| {
        plan.received() >= cut.entries && (plan.lag().removals == 0 || plan.progress().low() >= cut.entries)
    };
    let response = timeout(PLAN_TIMEOUT, query_with_log(subscription, read)).await;
    matches!(response, Ok(Ok((Some(log), true))) if log == cut.log)
}
