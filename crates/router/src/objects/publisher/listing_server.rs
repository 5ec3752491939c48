//! Serves the `bucket-listing` service, which `rhio verify` at a subscriber calls before it relies on the catalog.

use bytes::Bytes;
use rhio_core::id::PublicKey;

use crate::objects::context::Context;
use crate::objects::publication::listing_request::ListingRequest;

/// A refusal looks like any other failure, so it does not disclose whether the bucket exists.
pub async fn serve(cx: &Context, peer: PublicKey, body: Bytes) -> Option<Bytes> {
    let ListingRequest { bucket, ticket } = serde_json::from_slice(&body).ok()?;
    let publication = cx.registry.publication(&bucket).filter(|found| found.readership.admits(&peer))?;
    let response = publication.poll_listing(ticket).await?;
    serde_json::to_vec(&response).ok().map(Bytes::from)
}
