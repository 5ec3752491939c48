//! Serves the `bucket-listing` service, which `rhio verify` at a subscriber calls before it relies on the catalog.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_core::id::PublicKey;

use crate::context::Context;
use crate::publication::listing_request::ListingRequest;

/// A refusal looks like any other failure, so it does not disclose whether the bucket exists.
pub fn serve(cx: &Context, peer: PublicKey, body: Bytes) -> BoxFuture<'_, Option<Bytes>> {
    Box::pin(async move {
        let ListingRequest { bucket, ticket } = serde_json::from_slice(&body).ok()?;
        let publication = cx.registry.publication(&bucket).filter(|found| found.readership.admits(&peer))?;
        let response = publication.poll_listing(ticket).await?;
        serde_json::to_vec(&response).ok().map(Bytes::from)
    })
}
