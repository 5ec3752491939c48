//! What new NATS or S3 settings have to reach, so that patterns keep working after a reload.

use std::fmt::Display;
use std::time::Duration;

use rhio_api::model::EntryState;
use rhio_router::Status;
use tokio::time::timeout;

const LISTING_TIMEOUT: Duration = Duration::from_secs(30);

/// The local side of an entry that a pattern has expanded to.
pub struct Expanded {
    pub stream: Option<String>,
    pub bucket: Option<String>,
    /// What its keys in the bucket start with.
    pub prefix: String,
    pub is_active: bool,
}

pub fn expanded(status: Status) -> impl Iterator<Item = Expanded> {
    let published = status.publications.into_iter().filter(|entry| entry.pattern.is_some()).map(|entry| Expanded {
        prefix: entry.prefix.unwrap_or_default(),
        stream: entry.stream,
        bucket: entry.bucket,
        is_active: entry.state == EntryState::Active,
    });
    let subscribed = status.subscriptions.into_iter().filter(|entry| entry.pattern.is_some()).map(|entry| Expanded {
        prefix: entry.local_scope(),
        stream: entry.stream,
        bucket: entry.bucket,
        is_active: entry.state == EntryState::Active,
    });
    published.chain(subscribed)
}

/// Fails if the new settings cannot list streams or buckets, although the current ones can.
pub async fn test_listing<T, E: Display, F: Future<Output = Result<T, E>>>(new: F, current: F) -> Result<(), String> {
    let error = match timeout(LISTING_TIMEOUT, new).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("timed out after {} s", LISTING_TIMEOUT.as_secs()),
    };
    match timeout(LISTING_TIMEOUT, current).await {
        Ok(Ok(_)) => Err(format!("the listing for patterns fails: {error}")),
        _ => Ok(()),
    }
}
