//! The `bucket-listing` service, with which a subscriber has the author list its bucket and publish the
//! changes. That may take longer than a request, so the subscriber polls with the ticket from the first response.

use rhio_net::protocol::service::BUCKET_LISTING;
use rhio_replication::services::{Json, Service};
use serde::{Deserialize, Serialize};

pub struct BucketListing;

impl Service for BucketListing {
    const NAME: &'static str = BUCKET_LISTING;
    type Request = ListingRequest;
    type Response = ListingResponse;
    type Codec = Json;
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ListingRequest {
    pub bucket: String,
    /// Without one that the author knows, it starts a listing.
    pub ticket: Option<Ticket>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The random id of the scan that has issued it. A restart or a reload starts another.
    pub scan: u64,
    pub number: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ListingResponse {
    pub ticket: Ticket,
    #[serde(flatten)]
    pub state: ListingState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum ListingState {
    /// `pages` counts those of all listings of the scan.
    Listing { pages: u64 },
    /// `changes` are not in the catalog yet.
    Publishing { changes: u64, is_reading: bool },
    /// The catalog has every change from before the ticket, except `skipped` entries that cannot be objects.
    Published { skipped: u64 },
    /// The bucket cannot be listed, or its listing cannot be trusted.
    Failed,
}
