//! Announces stored objects to local applications.

use std::sync::atomic::Ordering;

use rhio_core::log::catalog::Put;
use rhio_core::sources::balancer::WantedContent;
use serde::Serialize;

use crate::objects::events;
use crate::objects::transfer::error::TransferError;
use crate::objects::writer::destination::Destination;

pub const SUBJECT: &str = "rhio.events.object";

/// The event's payload. Fields may be added.
#[derive(Debug, Serialize)]
struct Arrival<'a> {
    bucket: &'a str,
    key: &'a str,
    size: u64,
    hash: String,
    /// Public key of the author.
    author: String,
    /// The author's bucket.
    remote_bucket: &'a str,
    /// The author's key, if it differs.
    #[serde(skip_serializing_if = "Option::is_none")]
    remote_key: Option<&'a str>,
    /// When it was stored, RFC 3339.
    time: String,
}

/// Announces that an object is whole and readable. A repeat after a crash has the same message id. An object that was found
/// missing and is restored gets a new id, although its catalog entry is the same. `put` has the local key.
pub(crate) async fn publish(destination: &Destination, put: &Put, wanted: WantedContent) -> Result<(), TransferError> {
    let subscription = &destination.subscription;
    let key = put.key.as_str();
    let local_prefix = &subscription.keys.local_prefix;
    let arrival = Arrival {
        bucket: subscription.bucket.name(),
        key,
        size: put.size,
        hash: put.hash.to_string(),
        author: subscription.author.to_string(),
        remote_bucket: &subscription.remote,
        remote_key: key.strip_prefix(local_prefix).filter(|_| !local_prefix.is_empty()),
        time: events::now(),
    };
    let missing_at = destination.missing_at.load(Ordering::Relaxed);
    let id = format!("{} {} {} {missing_at}", subscription.destination(), wanted.log, wanted.entry);
    Ok(events::publish(&destination.cx, SUBJECT, &id, &arrival).await?)
}
