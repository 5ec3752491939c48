//! Hears what the S3 server tells of changes over NATS, in the shape that MinIO sends.
//!
//! A notification only makes rhio look at once. Whatever it misses or gets wrong, the next listing finds, but for changes of
//! tags alone: of these nothing else tells.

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
use crate::runtime::supervisor::Job;

/// Longest notification that is read; one about one object has about 1 KiB.
const MAX_LEN: usize = 256 * 1024;
/// Waits before it is subscribed again.
const RETRY: Duration = Duration::from_secs(5);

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

/// What a server tells of a bucket.
#[derive(Debug, PartialEq, Eq)]
struct Told {
    bucket: String,
    /// The object's key, if there is one. Some servers encode it and some do not, so it may be one of two.
    keys: Vec<String>,
    /// Only its tags have changed, which no listing shows.
    is_tagging: bool,
}

impl From<Record> for Told {
    fn from(record: Record) -> Self {
        let key = record.s3.object.map(|object| object.key);
        let mut keys: Vec<String> = key.iter().filter_map(|key| decoded(key)).chain(key.clone()).collect();
        keys.dedup();
        // `ObjectTagging:Put` or `ObjectCreated:PutTagging`, and the same with `Delete`.
        Self { bucket: record.s3.bucket.name, keys, is_tagging: record.event.contains("Tagging") }
    }
}

/// A key that is encoded as forms are.
fn decoded(key: &str) -> Option<String> {
    let key = key.replace('+', " ");
    percent_decode_str(&key).decode_utf8().ok().map(|key| key.into_owned())
}

/// What a notification tells.
fn read(payload: &[u8]) -> Result<Vec<Told>, String> {
    if payload.len() > MAX_LEN {
        return Err(format!("the notification exceeds {MAX_LEN} bytes"));
    }
    let notification: Notification = serde_json::from_slice(payload).map_err(|error| error.to_string())?;
    let mut told: Vec<Told> = notification.records.into_iter().map(Told::from).collect();
    told.dedup();
    Ok(told)
}

/// Listens until stopped.
pub fn run(cx: Arc<Context>, subject: Filter, stop: CancellationToken) -> Job {
    Box::pin(async move {
        let mut connects = cx.client.connects();
        while !stop.is_cancelled() {
            let subscribed = tokio::select! {
                () = stop.cancelled() => return,
                subscribed = cx.client.subscribe(subject.as_str().to_owned()) => subscribed,
            };
            match subscribed {
                Ok(mut messages) => {
                    let mut tick = tokio::time::interval(RETRY);
                    loop {
                        tokio::select! {
                            () = stop.cancelled() => return,
                            message = messages.next() => match message {
                                Some(message) => hear(&cx, &message.payload),
                                None => break,
                            },
                            _ = tick.tick() => {
                                // Notifications sent while disconnected are lost, and the next listing may be hours away.
                                if std::mem::replace(&mut connects, cx.client.connects()) != connects {
                                    cx.registry.publications().iter().for_each(|publication| publication.look());
                                }
                            }
                        }
                    }
                }
                Err(error) => {
                    warn!(
                        code = "s3_events_subscribe_failed",
                        %error,
                        subject = subject.as_str(),
                        "failed to subscribe to bucket notifications; retrying in 5s"
                    )
                }
            }
            tokio::select! {
                () = stop.cancelled() => {}
                () = tokio::time::sleep(RETRY) => {}
            }
        }
    })
}

fn hear(cx: &Context, payload: &[u8]) {
    let told = match read(payload) {
        Ok(told) => told,
        Err(error) => return debug!(%error, "ignoring an invalid bucket notification"),
    };
    for Told { bucket, keys, is_tagging } in told {
        let Some(publication) = cx.registry.publication(&bucket) else { continue };
        if is_tagging && !keys.is_empty() {
            publication.hint(keys.into_iter().filter_map(|key| ObjectKey::new(key).ok()).collect());
        } else if keys.is_empty() || keys.iter().any(|key| publication.filter.admits(key)) {
            publication.look();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As MinIO sends it.
    fn event(name: &str) -> String {
        let start = format!(r#"{{"EventName": "{name}", "Key": "out/a/b c.txt", "Records": [{{"eventVersion": "2.0","#);
        let about = r#"{"s3SchemaVersion": "1.0", "bucket": {"name": "out", "arn": "arn:aws:s3:::out"},
            "object": {"key": "a%2Fb+c.txt", "size": 6, "eTag": "5a105e8b9d40e1329780d62ea2265d8a"}}"#;
        format!(r#"{start} "eventSource": "minio:s3", "eventName": "{name}", "s3": {about}}}]}}"#)
    }

    fn told(keys: &[&str], is_tagging: bool) -> Result<Vec<Told>, String> {
        let keys = keys.iter().map(|key| (*key).to_owned()).collect();
        Ok(vec![Told { bucket: "out".to_owned(), keys, is_tagging }])
    }

    #[test]
    fn a_notification_names_its_bucket_and_what_was_tagged() {
        let either = ["a/b c.txt", "a%2Fb+c.txt"];
        assert_eq!(read(event("s3:ObjectCreated:Put").as_bytes()), told(&either, false));
        assert_eq!(read(event("s3:ObjectCreated:PutTagging").as_bytes()), told(&either, true));
        assert_eq!(read(event("ObjectTagging:Delete").as_bytes()), told(&either, true));
        let plain = event("s3:ObjectTagging:Put").replace("a%2Fb+c.txt", "a/b");
        assert_eq!(read(plain.as_bytes()), told(&["a/b"], true));
        assert!(read(b"hello").is_err());
    }
}
