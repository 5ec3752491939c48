//! Tells local apps that an object has landed.

use std::sync::atomic::Ordering;

use rhio_core::catalog::Put;
use serde::Serialize;

use crate::objects::events;
use crate::objects::writer::error::WriteError;
use crate::objects::writer::fetcher::Fetcher;

/// The subject.
pub const SUBJECT: &str = "rhio.events.object";

/// The message. Fields may be added.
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
    /// When it landed, RFC 3339.
    time: String,
}

/// Says that an object is whole and readable. After a crash it may be said again; the message id is the same then, unless objects
/// were found to be gone before it. One that was gone and comes back has another id, although the author's entry is the same.
pub(crate) async fn landed(landing: &Fetcher, put: &Put) -> Result<(), WriteError> {
    let (subscription, wanted) = (&landing.subscription, landing.wanted);
    let arrival = Arrival {
        bucket: subscription.bucket.name(),
        key: put.key.as_str(),
        size: put.size,
        hash: put.hash.to_string(),
        author: subscription.author.to_string(),
        remote_bucket: &subscription.remote,
        time: events::now(),
    };
    let missed = subscription.missed.load(Ordering::Relaxed);
    let same = format!("{} {} {} {missed}", arrival.bucket, wanted.log, wanted.entry);
    Ok(events::tell(&landing.cx, SUBJECT, &same, &arrival).await?)
}
