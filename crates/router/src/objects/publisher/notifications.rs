//! Receives bucket notifications over NATS, in MinIO's format.
//!
//! A notification only triggers an early listing or check. The next periodic listing finds whatever notifications miss
//! or get wrong, except changes of tags alone, which no listing shows.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use percent_encoding::percent_decode_str;
use rhio_core::object::ObjectKey;
use rhio_core::subject::Filter;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::objects::context::Context;
use crate::runtime::supervisor::BoxedTask;

/// The size limit in bytes. A notification about one object has about 1 KiB.
const MAX_LEN: usize = 256 * 1024;
/// The delay before subscribing again, and the interval of checks for a reconnect.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Deserialize)]
struct Notification {
    #[serde(rename = "Records", default)]
    records: Vec<Record>,
}

#[derive(Debug, Deserialize)]
struct Record {
    #[serde(rename = "eventName", default)]
    event: String,
    s3: Entity,
}

#[derive(Debug, Deserialize)]
struct Entity {
    bucket: Name,
    object: Option<Key>,
}

#[derive(Debug, Deserialize)]
struct Name {
    name: String,
}

#[derive(Debug, Deserialize)]
struct Key {
    key: String,
}

#[derive(Debug, PartialEq, Eq)]
struct Change {
    bucket: String,
    /// The object's key, if any. Only some servers form-encode it, so both the decoded and the literal form are kept.
    keys: Vec<String>,
    /// Only the tags have changed. No listing shows that, so `hint` schedules a check of the object's metadata.
    is_tagging: bool,
}

impl From<Record> for Change {
    fn from(record: Record) -> Self {
        let key = record.s3.object.map(|object| object.key);
        let mut keys: Vec<String> = key.iter().filter_map(|key| decoded(key)).chain(key.clone()).collect();
        keys.dedup();
        // `ObjectTagging:Put` or `ObjectCreated:PutTagging`, and the same with `Delete`.
        Self { bucket: record.s3.bucket.name, keys, is_tagging: record.event.contains("Tagging") }
    }
}

/// Decodes a form-encoded key.
fn decoded(key: &str) -> Option<String> {
    let key = key.replace('+', " ");
    percent_decode_str(&key).decode_utf8().ok().map(|key| key.into_owned())
}

fn parse(payload: &[u8]) -> Result<Vec<Change>, String> {
    if payload.len() > MAX_LEN {
        return Err(format!("the notification exceeds {MAX_LEN} bytes"));
    }
    let notification: Notification = serde_json::from_slice(payload).map_err(|error| error.to_string())?;
    let mut changes: Vec<Change> = notification.records.into_iter().map(Change::from).collect();
    changes.dedup();
    Ok(changes)
}

pub fn run(cx: Arc<Context>, subject: Filter, stop: CancellationToken) -> BoxedTask {
    Box::pin(async move { _ = stop.run_until_cancelled(listen(&cx, &subject)).await })
}

async fn listen(cx: &Context, subject: &Filter) {
    let mut connects = cx.client.connects();
    loop {
        match cx.client.subscribe(subject.as_str().to_owned()).await {
            Ok(mut messages) => {
                let mut tick = tokio::time::interval(RETRY_INTERVAL);
                loop {
                    tokio::select! {
                        message = messages.next() => match message {
                            Some(message) => handle(cx, &message.payload),
                            None => break,
                        },
                        _ = tick.tick() => {
                            // Notifications sent while disconnected are lost, and the next listing may be hours away.
                            if std::mem::replace(&mut connects, cx.client.connects()) != connects {
                                cx.registry.publications().iter().for_each(|publication| publication.request_listing());
                            }
                        }
                    }
                }
            }
            Err(error) => warn!(
                code = "s3_events_subscribe_failed",
                %error,
                subject = subject.as_str(),
                "failed to subscribe to bucket notifications; retrying in 5s"
            ),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn handle(cx: &Context, payload: &[u8]) {
    let changes = match parse(payload) {
        Ok(changes) => changes,
        Err(error) => return debug!(%error, "ignoring an invalid bucket notification"),
    };
    for Change { bucket, keys, is_tagging } in changes {
        let Some(publication) = cx.registry.publication(&bucket) else { continue };
        if is_tagging && !keys.is_empty() {
            publication.hint(keys.into_iter().filter_map(|key| ObjectKey::new(key).ok()).collect());
        } else if keys.is_empty() || keys.iter().any(|key| publication.filter.admits(key)) {
            publication.request_listing();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(name: &str) -> String {
        let start = format!(r#"{{"EventName": "{name}", "Key": "out/a/b c.txt", "Records": [{{"eventVersion": "2.0","#);
        let about = r#"{"s3SchemaVersion": "1.0", "bucket": {"name": "out", "arn": "arn:aws:s3:::out"},
            "object": {"key": "a%2Fb+c.txt", "size": 6, "eTag": "5a105e8b9d40e1329780d62ea2265d8a"}}"#;
        format!(r#"{start} "eventSource": "minio:s3", "eventName": "{name}", "s3": {about}}}]}}"#)
    }

    fn expected(keys: &[&str], is_tagging: bool) -> Result<Vec<Change>, String> {
        let keys = keys.iter().map(|key| (*key).to_owned()).collect();
        Ok(vec![Change { bucket: "out".to_owned(), keys, is_tagging }])
    }

    #[test]
    fn a_notification_yields_its_bucket_keys_and_whether_tags_changed() {
        let either = ["a/b c.txt", "a%2Fb+c.txt"];
        assert_eq!(parse(event("s3:ObjectCreated:Put").as_bytes()), expected(&either, false));
        assert_eq!(parse(event("s3:ObjectCreated:PutTagging").as_bytes()), expected(&either, true));
        assert_eq!(parse(event("ObjectTagging:Delete").as_bytes()), expected(&either, true));
        let plain = event("s3:ObjectTagging:Put").replace("a%2Fb+c.txt", "a/b");
        assert_eq!(parse(plain.as_bytes()), expected(&["a/b"], true));
        assert!(parse(b"hello").is_err());
    }
}
