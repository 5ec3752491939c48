//! A bucket and its replica across a change of version.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use data_encoding::BASE64;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Cluster, ObjectServer, eventually};

use super::store;
use crate::buckets::{Heard, delete, get, keys, put, sync, wait_for_keys, wait_for_object, wait_until_gone};
use crate::{SOON, counted, finish, start};

/// A cluster with one bucket, on an S3 server whose files can be given a modification time.
pub(super) struct Site {
    pub cluster: Cluster,
    bucket: &'static str,
    data: TempDir,
}

impl Site {
    pub async fn new(mut cluster: Cluster, bucket: &'static str) -> Self {
        let data = TempDir::with_prefix("rhio-objects-").expect("a temporary folder");
        cluster.keep_in(ObjectServer::versity_at(data.path()).await);
        cluster.create_bucket(bucket).await;
        Self { cluster, bucket, data }
    }

    fn file(&self, key: &str) -> File {
        File::open(self.data.path().join(self.bucket).join(key)).expect("the object's file")
    }

    /// Saves the streams, and the objects with their metadata and times.
    pub async fn save(&mut self, folder: &Path) {
        store::save(&mut self.cluster, folder).await;
        let mut objects = read_objects(&self.cluster, self.bucket).await;
        for object in &mut objects {
            let modified = self.file(text(&object["key"])).metadata().and_then(|file| file.modified()).expect("a time");
            object["modified_ns"] = (modified.duration_since(UNIX_EPOCH).expect("after 1970").as_nanos() as u64).into();
        }
        save_objects(&objects, self.bucket, folder);
    }

    pub async fn restore(&mut self, folder: &Path) {
        store::restore(&mut self.cluster, folder).await;
        for object in restore_objects(&self.cluster, self.bucket, folder).await {
            let modified = UNIX_EPOCH + Duration::from_nanos(object["modified_ns"].as_u64().expect("a time"));
            self.file(text(&object["key"])).set_modified(modified).expect("the time can be set");
        }
    }
}

/// Each object's key, metadata and content.
pub(super) async fn read_objects(cluster: &Cluster, bucket: &str) -> Vec<Value> {
    let bucket = cluster.bucket(bucket).expect("an S3 server");
    let mut objects = Vec::new();
    for key in bucket.keys().await {
        let (mut headers, _) = bucket.head(&key).await.expect("it is listed");
        headers.retain(|name, _| name == "content-type" || name.starts_with("x-amz-meta-"));
        let content = bucket.get(&key).await.expect("it is listed");
        objects.push(match str::from_utf8(&content) {
            Ok(text) => json!({ "key": key, "text": text, "headers": headers }),
            Err(_) => json!({ "key": key, "base64": BASE64.encode(&content), "headers": headers }),
        });
    }
    objects
}

pub(super) fn save_objects(objects: &[Value], bucket: &str, folder: &Path) {
    let text = serde_json::to_string_pretty(objects).expect("JSON") + "\n";
    fs::write(folder.join(format!("{bucket}.json")), text).expect("it can be written");
}

/// Writes the saved objects into the bucket, and returns them.
pub(super) async fn restore_objects(cluster: &Cluster, bucket: &str, folder: &Path) -> Vec<Value> {
    let saved = fs::read(folder.join(format!("{bucket}.json"))).expect("the saved objects");
    let objects: Vec<Value> = serde_json::from_slice(&saved).expect("JSON");
    let bucket = cluster.bucket(bucket).expect("an S3 server");
    for object in &objects {
        let headers = object["headers"].as_object().expect("headers");
        let headers: Vec<_> = headers.iter().map(|(name, value)| (name.as_str(), text(value))).collect();
        let content = match object["text"].as_str() {
            Some(text) => text.into(),
            None => BASE64.decode(text(&object["base64"]).as_bytes()).expect("Base64"),
        };
        bucket.put_with(text(&object["key"]), content, &headers).await;
    }
    objects
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

async fn sites(binary: Option<&Path>) -> (Site, Site) {
    let (a, b) = store::pair(binary).await;
    let (mut a, mut b) = tokio::join!(Site::new(a, "out"), Site::new(b, "inbox"));
    a.cluster.publish_bucket("out");
    b.cluster.subscribe_bucket_with("out", "inbox", &a.cluster, Some("follow"));
    (a, b)
}

/// The first half, with a released `binary`. It leaves replicated objects, and one that is signed but not replicated.
pub async fn record(binary: &Path, fixture: &Path) {
    let (mut author, mut subscriber) = sites(Some(binary)).await;
    let (a, b) = (&mut author.cluster, &mut subscriber.cluster);
    let replicated = ["changed", "consumed", "deleted", "kept"];
    for key in replicated {
        put(a, "out", key, key).await;
    }
    start(a, b).await;
    wait_for_keys(b, "inbox", &replicated).await;
    // A second operation, so that the catalog is a chain.
    put(a, "out", "later", "later").await;
    wait_for_object(b, "inbox", "later", b"later").await;
    let entries = replicated.len() as u64 + 2;
    eventually!(SOON, "all entries to be noted as settled", settled(b).await == Some(entries));
    b.rhio.terminate().await;
    let signed = counted(a, "rhio_sealed_operations_total").await;
    put(a, "out", "signed", "signed").await;
    eventually!(SOON, "it to be signed", counted(a, "rhio_sealed_operations_total").await > signed);
    a.rhio.terminate().await;
    for site in [&mut author, &mut subscriber] {
        site.save(&fixture.join("buckets")).await;
    }
}

/// How many catalog entries the subscriber's state stream records as settled.
async fn settled(cluster: &Cluster) -> Option<u64> {
    let notes = format!("$RHIO.{}.landed.>", cluster.rhio.public_key());
    let note = crate::stream(cluster, "RHIO").await.get_last_raw_message_by_subject(&notes).await.ok()?;
    Some(rhio_core::log::catalog::progress::Progress::decode(note.payload).expect("a progress").count())
}

/// The second half, with the current version: changes made while no node ran arrive, and nothing arrives twice.
pub async fn resume(fixture: &Path) {
    let (mut author, mut subscriber) = sites(None).await;
    let folder = fixture.join("buckets");
    tokio::join!(author.restore(&folder), subscriber.restore(&folder));
    let (a, b) = (&mut author.cluster, &mut subscriber.cluster);
    put(a, "out", "changed", "after").await;
    delete(a, "out", "deleted").await;
    delete(b, "inbox", "consumed").await;
    let heard = Heard::at(b).await;
    start(a, b).await;
    wait_for_object(b, "inbox", "changed", b"after").await;
    wait_for_object(b, "inbox", "signed", b"signed").await;
    wait_until_gone(b, "inbox", "deleted").await;
    sync(a, b, "after").await;
    heard.wait_for("sync-after-2").await;
    let mut arrived = heard.keys();
    arrived.sort();
    assert_eq!(arrived, ["changed", "signed", "sync-after-1", "sync-after-2"]);
    store::assert_old_logs_purged(a).await;
    store::assert_old_logs_purged(b).await;

    b.rhio.restart().await;
    sync(a, b, "restart").await;
    let mut expected = keys(a, "out").await;
    expected.retain(|key| key != "consumed");
    assert_eq!(keys(b, "inbox").await, expected);
    assert_eq!(get(b, "inbox", "kept").await.as_deref(), Some(&b"kept"[..]));
    finish(author.cluster, subscriber.cluster).await;
}
