//! Parses a bucket notification in MinIO's format, which follows S3's.

use percent_encoding::percent_decode_str;
use rhio_objects_proto::publisher::scan::NotifiedChange;
use serde::Deserialize;

/// The size limit in bytes. A notification about one object has about 1 KiB.
const MAX_LEN: usize = 256 * 1024;
/// A longer ETag is ignored, which bounds the memory of waiting notifications.
const MAX_ETAG_LEN: usize = 128;
/// The `eventSource` of MinIO, which always form-encodes keys.
const MINIO: &str = "minio:s3";

#[derive(Debug, Deserialize)]
struct Notification {
    #[serde(rename = "Records", default)]
    records: Vec<Record>,
}

#[derive(Debug, Deserialize)]
struct Record {
    #[serde(rename = "eventName", default)]
    event: String,
    #[serde(rename = "eventSource")]
    source: Option<String>,
    s3: Entity,
}

#[derive(Debug, Deserialize)]
struct Entity {
    bucket: Bucket,
    object: Option<Object>,
}

#[derive(Debug, Deserialize)]
struct Bucket {
    name: String,
}

#[derive(Debug, Default, Deserialize)]
struct Object {
    #[serde(default)]
    key: String,
    #[serde(rename = "eTag")]
    etag: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub bucket: String,
    /// The object's key, if any. Only some servers form-encode it, so there may be a decoded and a literal form.
    pub keys: Vec<String>,
    pub change: NotifiedChange,
}

impl From<Record> for Change {
    fn from(record: Record) -> Self {
        let Object { key, etag } = record.s3.object.unwrap_or_default();
        let mut keys: Vec<String> = decoded(&key).into_iter().chain([key]).filter(|key| !key.is_empty()).collect();
        keys.dedup();
        if record.source.as_deref() == Some(MINIO) {
            keys.truncate(1);
        }
        let change = match record.event.as_str() {
            // `ObjectTagging:Put` or `ObjectCreated:PutTagging`, and the same with `Delete`.
            event if event.contains("Tagging") => NotifiedChange::Tagged,
            // One form is wrong, and must not be retried.
            _ if keys.len() > 1 => NotifiedChange::Unknown,
            event if event.contains("ObjectCreated") => {
                let etag = etag.map(|etag| etag.trim_matches('"').to_owned());
                NotifiedChange::Written(etag.filter(|etag| (1..=MAX_ETAG_LEN).contains(&etag.len())))
            }
            event if event.contains("ObjectRemoved") => NotifiedChange::Deleted,
            _ => NotifiedChange::Unknown,
        };
        Self { bucket: record.s3.bucket.name, keys, change }
    }
}

/// Decodes a form-encoded key.
fn decoded(key: &str) -> Option<String> {
    let key = key.replace('+', " ");
    percent_decode_str(&key).decode_utf8().ok().map(|key| key.into_owned())
}

pub(super) fn parse(payload: &[u8]) -> Result<Vec<Change>, String> {
    if payload.len() > MAX_LEN {
        return Err(format!("the notification exceeds {MAX_LEN} bytes"));
    }
    let notification: Notification = serde_json::from_slice(payload).map_err(|error| error.to_string())?;
    // MinIO can report reads, rhio's own too, so a check would cause the next one without end.
    let writes = notification.records.into_iter().filter(|record| !record.event.contains("ObjectAccessed"));
    let mut changes: Vec<Change> = writes.map(Change::from).collect();
    changes.dedup();
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_notification_yields_its_bucket_keys_and_change() {
        let written = NotifiedChange::Written(Some("5a10".to_owned()));
        let either = ["a/b c+", "a%2Fb+c%2B"];
        for (source, event, key, keys, change) in [
            (MINIO, "s3:ObjectCreated:Put", either[1], &either[..1], written.clone()),
            (MINIO, "s3:ObjectCreated:PutTagging", either[1], &either[..1], NotifiedChange::Tagged),
            (MINIO, "s3:ObjectRemoved:DeleteMarkerCreated", "a", &["a"][..], NotifiedChange::Deleted),
            (MINIO, "s3:BucketRemoved:*", "", &[][..], NotifiedChange::Unknown),
            ("aws:s3", "ObjectCreated:Copy", "a/b", &["a/b"][..], written.clone()),
            ("aws:s3", "ObjectCreated:Copy", "a%ff", &["a%ff"][..], written),
            ("aws:s3", "ObjectCreated:Copy", either[1], &either[..], NotifiedChange::Unknown),
            ("aws:s3", "ObjectTagging:Delete", either[1], &either[..], NotifiedChange::Tagged),
        ] {
            let s3 = json!({ "bucket": { "name": "out" }, "object": { "key": key, "eTag": "\"5a10\"" } });
            let payload = json!({ "Records": [{ "eventSource": source, "eventName": event, "s3": s3 }] }).to_string();
            let keys = keys.iter().map(|key| (*key).to_owned()).collect();
            assert_eq!(parse(payload.as_bytes()), Ok(vec![Change { bucket: "out".to_owned(), keys, change }]));
            assert_eq!(parse(payload.replace(event, "s3:ObjectAccessed:Head").as_bytes()), Ok(Vec::new()));
        }
        assert!(parse(b"hello").is_err());
    }
}
