//! Publishes JSON events about stored objects to local applications, over NATS.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use rhio_net::stream::StreamError;
use serde::Serialize;

use super::context::Context;

const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

pub fn now() -> String {
    rhio_dates::rfc3339(SystemTime::now())
}

/// Publishes an event and waits until a NATS server has read it, not for a JetStream ack. Events with one `dedup_key`
/// get one message id, by which a stream deduplicates them.
pub async fn publish(cx: &Context, subject: &str, dedup_key: &str, event: &impl Serialize) -> Result<(), StreamError> {
    let payload = serde_json::to_vec(event).unwrap_or_default();
    let id = blake3::hash(dedup_key.as_bytes()).to_hex();
    let publishing = Box::pin(cx.client.publish_confirmed(subject, Some(id.as_str()), Bytes::from(payload)));
    let timed_out = |_| format!("timeout: failed to publish an event to NATS within {} s", PUBLISH_TIMEOUT.as_secs());
    let published = tokio::time::timeout(PUBLISH_TIMEOUT, publishing).await.map_err(timed_out);
    published.and_then(|result| result.map_err(|error| error.to_string())).map_err(StreamError::Lost)
}
