//! The `bucket-listing` service, with which a subscriber has the author list its bucket and publish the
//! changes. That may take longer than a request, so the subscriber polls with the ticket from the first response.

use rhio_core::id::LogId;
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
    /// The sender's own catalog, if it has to know whether the receiver has applied the deletes in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut: Option<CatalogCut>,
}

/// The first entries of the sender's catalog.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CatalogCut {
    pub log: LogId,
    pub entries: u64,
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
    #[serde(default)]
    pub deletes: UnappliedDeletes,
    #[serde(flatten)]
    pub state: ListingState,
}

/// The requester's deletes that a bucket with `mirror` has not applied. Its catalog does not show the copies that remain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnappliedDeletes {
    /// How many await confirmation as a mass delete.
    pub held: u64,
    /// Whether any before the request's `cut` is not applied or not received yet.
    pub are_pending: bool,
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
