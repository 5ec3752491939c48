//! Serves the `bucket-listing` service, which `rhio verify` at a subscriber calls before it relies on the catalog.

use std::sync::Arc;

use rhio_core::id::PublicKey;
use rhio_objects_proto::succession::SiteRole;
use rhio_replication::services::{Route, Service};

use crate::context::Context;
use crate::publication::BucketPublication;
use crate::publication::listing_request::{BucketListing, ListingRequest, ListingResponse, ListingState};
use crate::subscription::BucketSubscription;

pub fn route(cx: Arc<Context>) -> Route {
    BucketListing::route(cx, serve)
}

/// A refusal looks like any other failure, so it does not disclose whether the bucket exists.
async fn serve(cx: Arc<Context>, peer: PublicKey, request: ListingRequest) -> Option<ListingResponse> {
    let publication = cx.registry.publication(&request.bucket).filter(|found| found.access_list.admits(&peer))?;
    let response = publication.poll_listing(request.ticket).await?;
    let is_done = matches!(response.state, ListingState::Published { .. });
    Some(match is_done && may_claim_replicas(&cx, &publication, peer) {
        true => ListingResponse { state: ListingState::Publishing { changes: 1, is_reading: false }, ..response },
        false => response,
    })
}

/// Whether a replica of the peer's in a bucket with `mirror` may yet turn out to be an object that the catalog lacks.
fn may_claim_replicas(cx: &Context, publication: &BucketPublication, peer: PublicKey) -> bool {
    let role = cx.registry.role();
    let is_undecided = |subscription: &Arc<BucketSubscription>| {
        let is_counterpart = subscription.author == peer && subscription.bucket.name() == publication.bucket.name();
        let mirror = subscription.mirror.as_ref().filter(|_| is_counterpart);
        let has_deletes = role == SiteRole::Demoted && subscription.backlog.borrow().removals > 0;
        mirror.is_some_and(|mirror| has_deletes || mirror.unexamined(publication).is_some())
    };
    (role.sends_successors() || !role.is_known()) && cx.registry.subscriptions().iter().any(is_undecided)
}
