//! Serves the `bucket-listing` service, which `rhio verify` at a subscriber calls before it relies on the catalog.

use std::sync::Arc;

use rhio_core::id::PublicKey;
use rhio_replication::services::{Route, Service};

use crate::context::Context;
use crate::publication::listing_request::{BucketListing, ListingRequest, ListingResponse};

pub fn route(cx: Arc<Context>) -> Route {
    BucketListing::route(cx, serve)
}

/// A refusal looks like any other failure, so it does not disclose whether the bucket exists.
async fn serve(cx: Arc<Context>, peer: PublicKey, request: ListingRequest) -> Option<ListingResponse> {
    let publication = cx.registry.publication(&request.bucket).filter(|found| found.readership.admits(&peer))?;
    publication.poll_listing(request.ticket).await
}
