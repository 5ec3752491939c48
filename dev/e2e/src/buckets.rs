//! Clusters with buckets.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use parking_lot::Mutex;
use serde_json::Value;
use testkit::{Bucket, Cluster, LogEvent, ObjectServer, eventually};

use super::{SOON, expect_departures};

use crate::s3_proxy::CONDITIONS_PROBE;

/// An object size that takes a multipart upload even in a release build, which ignores the tests' lower threshold.
pub const ALWAYS_MULTIPART: usize = (64 << 20) + 5;

/// The storage backend of a cluster's buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A real S3 server: SeaweedFS.
    S3,
    /// versitygw.
    Versity,
    /// MinIO.
    Minio,
    /// Plain folders.
    Folder,
}

/// A cluster whose buckets are of this kind.
pub async fn cluster(name: &str, kind: Kind) -> Cluster {
    match kind {
        Kind::S3 => Cluster::with_s3(name).await,
        Kind::Versity => Cluster::with_other(name, ObjectServer::versity(&[]).await).await,
        Kind::Minio => Cluster::with_other(name, ObjectServer::minio().await).await,
        Kind::Folder => Cluster::with_folder(name).await,
    }
}

/// Two clusters: what is put into bucket `out` of `a` goes into bucket `inbox` of `b`.
pub async fn bucket_pair(kind: Kind) -> (Cluster, Cluster) {
    pair_of(kind, kind, None).await
}

/// Like `bucket_pair`, with a backend for each side and a `deletes` policy.
pub async fn pair_of(source: Kind, destination: Kind, deletes: Option<&str>) -> (Cluster, Cluster) {
    let (mut a, mut b) = linked(source, destination).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket_with("out", "inbox", &a, deletes);
    // MinIO has no conditional DELETE.
    if destination == Kind::Minio && deletes == Some("follow") {
        b.declare_exclusive();
    }
    (a, b)
}

/// Two clusters that know each other, without buckets.
pub async fn linked(source: Kind, destination: Kind) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(cluster("a", source), cluster("b", destination));
    testkit::link(&mut a, &mut b);
    expect_departures(&mut b);
    (a, b)
}

fn path(cluster: &Cluster, bucket: &str, key: &str) -> PathBuf {
    cluster.folder().join(bucket).join(key)
}

/// Overwrites an object until its time has changed, because S3 times have whole seconds.
pub async fn put_in_a_later_second(bucket: &Bucket, key: &str, content: &[u8], headers: &[(&str, &str)]) {
    let modified = async || bucket.head(key).await.map(|(headers, _)| headers["last-modified"].clone());
    let before = modified().await;
    eventually!(SOON, "a write in a later second", {
        bucket.put_with(key, content.to_vec(), headers).await;
        modified().await != before
    });
}

/// Puts an object. In folders, keys must be ordinary file names.
pub async fn put(cluster: &Cluster, bucket: &str, key: &str, content: impl Into<Vec<u8>>) {
    let content = content.into();
    match cluster.bucket(bucket) {
        Some(bucket) => bucket.put(key, content).await,
        None => {
            static NEXT: AtomicU64 = AtomicU64::new(0);
            let path = path(cluster, bucket, key);
            std::fs::create_dir_all(path.parent().expect("a folder")).expect("the folder can be made");
            // Write atomically, by rename.
            let beside = cluster.folder().join(format!(".test-{}", NEXT.fetch_add(1, Ordering::Relaxed)));
            std::fs::write(&beside, content).expect("it can be written");
            std::fs::rename(&beside, &path).expect("it can be moved");
        }
    }
}

/// The current time, as `rhio restore --at` takes it.
pub fn now() -> String {
    jiff::Timestamp::now().to_string()
}

/// Copies a folder's content with these flags of `cp`, as an operator's backup or restore does.
pub fn copy_files(flags: &str, from: &Path, to: &Path) {
    assert!(Command::new("cp").arg(flags).arg(from.join(".")).arg(to).status().expect("cp starts").success());
}

/// Gets an object's content.
pub async fn get(cluster: &Cluster, bucket: &str, key: &str) -> Option<Vec<u8>> {
    match cluster.bucket(bucket) {
        Some(bucket) => bucket.get(key).await,
        None => std::fs::read(path(cluster, bucket, key)).ok(),
    }
}

/// Deletes an object.
pub async fn delete(cluster: &Cluster, bucket: &str, key: &str) {
    match cluster.bucket(bucket) {
        Some(bucket) => bucket.delete(key).await,
        None => std::fs::remove_file(path(cluster, bucket, key)).expect("it can be deleted"),
    }
}

/// Waits until an object has this content.
pub async fn wait_for_object(cluster: &Cluster, bucket: &str, key: &str, content: &[u8]) {
    let what = format!("'{key}' in bucket {bucket} of {}", cluster.rhio.name());
    eventually!(SOON, what, {
        match get(cluster, bucket, key).await {
            Some(found) if found == content => Ok(()),
            Some(found) => Err(format!("it has {} bytes of something else", found.len())),
            None => Err("it is not there".to_owned()),
        }
    });
}

/// The name of rhio's own object in a destination of `move`.
pub const MOVE_STAMP: &str = ".rhio-probe-bucket-moves";

/// All keys of a bucket but the [`MOVE_STAMP`], sorted. In folders, keys must be ordinary file names.
///
/// It waits for the deletes and probes in flight, which have temporary objects. Those that stay are part of the result.
pub async fn keys(cluster: &Cluster, bucket: &str) -> Vec<String> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    const POLL_INTERVAL: Duration = Duration::from_millis(10);
    const TEMPORARY: [&str; 3] = [".rhio~deleting~", ".rhio~checked~", CONDITIONS_PROBE];
    let is_temporary = |key: &String| TEMPORARY.iter().any(|name| key.contains(name));
    let started = Instant::now();
    loop {
        let mut keys = match cluster.bucket(bucket) {
            Some(objects) => objects.keys().await,
            None => files(&cluster.folder().join(bucket)),
        };
        if !keys.iter().any(is_temporary) || started.elapsed() >= TIMEOUT {
            keys.retain(|key| !key.ends_with(MOVE_STAMP));
            return keys;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn files(root: &Path) -> Vec<String> {
    let mut keys = Vec::new();
    walk(root, root, &mut keys);
    keys.sort();
    keys
}

fn walk(root: &Path, folder: &Path, keys: &mut Vec<String>) {
    // Ignore entries that vanish during the walk.
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        match path.is_dir() {
            true => walk(root, &path, keys),
            false => keys.push(path.strip_prefix(root).expect("below").to_str().expect("UTF-8").to_owned()),
        }
    }
}

/// Waits until a bucket has exactly these keys, in this order.
pub async fn wait_for_keys(cluster: &Cluster, bucket: &str, wanted: &[&str]) {
    eventually!(SOON, format!("the keys of bucket {bucket} of {}", cluster.rhio.name()), {
        let keys = keys(cluster, bucket).await;
        if keys == wanted { Ok(()) } else { Err(format!("{keys:?} instead of {wanted:?}")) }
    });
}

/// Waits until an object is deleted.
pub async fn wait_until_gone(cluster: &Cluster, bucket: &str, key: &str) {
    let what = format!("'{key}' to go from bucket {bucket} of {}", cluster.rhio.name());
    eventually!(SOON, what, get(cluster, bucket, key).await.is_none());
}

/// Puts marker objects into `out` of `a` until `b` has every earlier change. Deletes are logged at the end of a
/// listing, so this also waits for a marker from the next listing.
pub async fn sync(a: &Cluster, b: &Cluster, name: &str) {
    for round in ["1", "2"] {
        let key = format!("sync-{name}-{round}");
        put(a, "out", &key, key.clone()).await;
        wait_for_object(b, "inbox", &key, key.as_bytes()).await;
    }
}

/// Creates a stream that stores this cluster's arrival events, deduplicated by message id.
pub async fn keep_arrivals(cluster: &Cluster) {
    cluster.create_stream("ARRIVALS", &["rhio.events.object"]).await;
}

/// The events in that stream.
pub async fn arrivals(cluster: &Cluster) -> Vec<Value> {
    let records = super::records(cluster, "ARRIVALS").await;
    records.iter().map(|record| serde_json::from_slice(&record.payload).expect("JSON")).collect()
}

/// Every arrival event since it subscribed, including duplicates.
pub struct Heard(Arc<Mutex<Vec<Value>>>);

impl Heard {
    /// Subscribes to a cluster's arrival events.
    pub async fn at(cluster: &Cluster) -> Self {
        let client = cluster.client().await;
        let mut messages = client.subscribe("rhio.events.object").await.expect("a subscription");
        client.flush().await.expect("the server has it");
        let heard = Arc::new(Mutex::new(Vec::new()));
        let list = Arc::clone(&heard);
        tokio::spawn(async move {
            // The client must live as long as its subscription.
            let _client = client;
            while let Some(message) = messages.next().await {
                let arrival = serde_json::from_slice(&message.payload).expect("JSON");
                list.lock().push(arrival);
            }
        });
        Self(heard)
    }

    /// The keys, in the order of their arrival.
    pub fn keys(&self) -> Vec<String> {
        let list = self.0.lock();
        list.iter().map(|arrival| arrival["key"].as_str().expect("a key").to_owned()).collect()
    }

    /// Waits for the events of the [`sync`] with this name. Returns the keys, without those of other syncs.
    ///
    /// A sync returns once its objects are readable, which precedes their events and their checkpoint. Those events can
    /// therefore reach a later listener, or repeat after a restart.
    pub async fn keys_through_sync(&self, name: &str) -> Vec<String> {
        let own = [1, 2].map(|round| format!("sync-{name}-{round}"));
        for key in &own {
            self.wait_for(key).await;
        }
        self.keys().into_iter().filter(|key| !key.starts_with("sync-") || own.contains(key)).collect()
    }

    /// Waits until a key has arrived.
    pub async fn wait_for(&self, key: &str) {
        eventually!(SOON, format!("the arrival of '{key}'"), self.keys().iter().any(|heard| heard == key));
    }
}

/// Sends a request to the NATS service. Returns the response, or the error code and message.
pub async fn ask(cluster: &Cluster, subject: &str, payload: &str) -> Result<String, (u16, String)> {
    let client = cluster.client().await;
    let answer = eventually!(SOON, format!("an answer on {subject}"), {
        // There are no responders until the service is registered.
        let request = async_nats::Request::new().payload(payload.to_owned().into()).timeout(Some(SOON));
        client.send_request(subject.to_owned(), request).await
    });
    let text = String::from_utf8(answer.payload.to_vec()).expect("UTF-8");
    let header = |name: &str| answer.headers.as_ref()?.get(name).map(|value| value.as_str().to_owned());
    match (header("Nats-Service-Error-Code"), header("Nats-Service-Error")) {
        (None, None) => Ok(text),
        (Some(code), Some(reason)) => {
            assert_eq!(reason, text, "the header says what the payload says");
            Err((code.parse().expect("a number"), text))
        }
        other => panic!("half an error: {other:?} {text}"),
    }
}

/// How many lines of its log match this event, over all starts.
pub fn lines_with<'a>(cluster: &Cluster, event: impl Into<LogEvent<'a>>) -> usize {
    let event = event.into();
    cluster.rhio.logs().iter().filter(|line| event.matches(line)).count()
}

/// Distinct content for each `number`.
pub fn content(number: u64, len: usize) -> Vec<u8> {
    let mut out = vec![0; len];
    let mut hasher = blake3::Hasher::new();
    hasher.update(&number.to_be_bytes());
    hasher.finalize_xof().fill(&mut out);
    out
}
