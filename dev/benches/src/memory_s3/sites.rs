//! An author and a subscriber on loopback, each with a NATS server and a stand-in bucket.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use async_nats::Client;
use jiff::Timestamp;
use serde_json::{Value, json};
use testkit::{NatsOptions, NatsServer, Rhio, S3Section, create_stream};

use super::bucket::Object;
use super::server::{BUCKET, MemoryS3};
use crate::daemons;

/// The subject of the source's notifications, and the stream that captures it.
const EVENTS: &str = "S3_EVENTS";
/// No periodic listing falls into a measurement.
const LISTING_INTERVAL: &str = "1d";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(15);
/// A wait fails if the status, the index and the requests to the bucket stay the same for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);
const NEW_OBJECT_SIZE: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Author,
    Subscriber,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Author => "author",
            Self::Subscriber => "subscriber",
        }
    }

    /// The publication or subscription in a node's status.
    fn entry(self, status: &Value) -> &Value {
        &status[if self == Self::Author { "publications" } else { "subscriptions" }][0]
    }
}

pub struct Site {
    /// First, so that it is dropped before its servers.
    pub rhio: Rhio,
    pub nats: NatsServer,
    pub s3: MemoryS3,
    pub role: Role,
}

impl Site {
    async fn new(role: Role, binary: Option<&Path>) -> anyhow::Result<Self> {
        let nats = NatsServer::try_start(NatsOptions::new().name(role.name())).await?;
        let s3 = MemoryS3::start().await?;
        let events = (role == Role::Author).then(|| EVENTS.to_owned());
        let section = S3Section { poll_interval: LISTING_INTERVAL.into(), events, ..S3Section::at(s3.endpoint()) };
        let rhio = daemons::place(Rhio::builder(role.name()).nats(&nats).s3(section), binary, None).try_build()?;
        Ok(Self { rhio, nats, s3, role })
    }

    /// Waits until the status of the daemon's only entry satisfies `is_done`. Returns that status.
    pub async fn wait(&mut self, what: &str, is_done: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let role = self.role;
        let status = self.wait_for_status(what, |status| is_done(role.entry(status))).await?;
        Ok(role.entry(&status).clone())
    }

    /// Like [`wait`](Self::wait), for the status of the whole node.
    pub async fn wait_for_status(&mut self, what: &str, is_done: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let mut last = String::new();
        let mut changed = Instant::now();
        let mut logged = changed;
        loop {
            let answer = self.rhio.try_get("/api/v1/status").await.filter(|answer| answer.status == 200);
            let status = answer.map(|answer| answer.json()).unwrap_or_default();
            self.s3.check_requests()?;
            if is_done(&status) {
                return Ok(status);
            }
            let now = self.progress(self.role.entry(&status));
            if now != last {
                last = now;
                changed = Instant::now();
            }
            let rhio = &mut self.rhio;
            ensure!(rhio.is_running(), "{what}: the {} has exited:\n{}", rhio.name(), rhio.log_tail(10));
            ensure!(changed.elapsed() < STALL_TIMEOUT, "{what}: no progress at {status}\n{}", rhio.log_tail(10));
            if logged.elapsed() >= LOG_INTERVAL {
                logged = Instant::now();
                eprintln!("  {}, {what}: {last}, peak {} MiB", rhio.name(), rhio.rss_peak_bytes() >> 20);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn progress(&self, entry: &Value) -> String {
        let state = entry["state"].as_str().unwrap_or("no status");
        let entries = entry["replayed_entries"].as_u64().or(entry["position"]["messages"].as_u64()).unwrap_or(0);
        let lag = &entry["lag"]["objects"];
        let index = self.index_bytes() >> 20;
        format!("{state}, entries {entries}, lag {lag}, index {index} MiB, requests {:?}", self.s3.requests())
    }

    /// Waits until the entry has no lag. That of an author is unknown until it has listed its bucket.
    pub async fn wait_for_no_lag(&mut self, what: &str) -> anyhow::Result<Value> {
        self.wait(what, |entry| entry["lag"]["objects"] == 0).await
    }

    /// The folder of the daemon's index.
    pub fn blobs_dir(&self) -> PathBuf {
        self.rhio.config.blobs_dir.iter().collect()
    }

    /// The disk space of the index. The objects are too small to have hash trees beside it.
    pub fn index_bytes(&self) -> u64 {
        disk_usage(&self.blobs_dir())
    }

    /// The disk space of the NATS server's streams.
    pub fn state_bytes(&self) -> u64 {
        disk_usage(&self.nats.store_path())
    }
}

fn disk_usage(path: &Path) -> u64 {
    let children = std::fs::read_dir(path).into_iter().flatten().flatten();
    let own = path.metadata().map_or(0, |metadata| metadata.blocks() * 512);
    own + children.map(|child| disk_usage(&child.path())).sum::<u64>()
}

pub struct Sites {
    pub author: Site,
    pub subscriber: Site,
    /// A client of the author's NATS server.
    client: Client,
    /// The number of objects that [`put`](Self::put) has written.
    pub new_objects: u64,
}

impl Sites {
    /// Starts the servers, but no daemon. `binary` is a daemon to run instead of the one under test.
    pub async fn new(binary: Option<&Path>) -> anyhow::Result<Self> {
        let (mut author, mut subscriber) =
            tokio::try_join!(Site::new(Role::Author, binary), Site::new(Role::Subscriber, binary))?;
        let allow = Some(vec![subscriber.rhio.public_key()]);
        author.rhio.config.publish_buckets.push(testkit::PublishBucket { bucket: BUCKET.into(), allow });
        subscriber.rhio.config.nodes.push(author.rhio.as_node());
        subscriber.rhio.config.subscribe_buckets.push(testkit::SubscribeBucket {
            remote_bucket: BUCKET.into(),
            local_bucket: BUCKET.into(),
            public_key: author.rhio.public_key(),
            deletes: None,
        });
        let client = author.nats.client().await;
        create_stream(&client, EVENTS, &[EVENTS], json!({})).await?;
        Ok(Self { author, subscriber, client, new_objects: 0 })
    }

    pub fn site(&mut self, role: Role) -> &mut Site {
        match role {
            Role::Author => &mut self.author,
            Role::Subscriber => &mut self.subscriber,
        }
    }

    /// Starts both daemons, and replicates the source's real objects. Returns the time until the last one was stored.
    pub async fn replicate(&mut self) -> anyhow::Result<Duration> {
        let count = self.author.s3.bucket().objects.len() as u64;
        let started = Instant::now();
        self.author.rhio.try_start().await?;
        self.subscriber.rhio.try_start().await?;
        let is_done =
            |entry: &Value| entry["lag"]["objects"] == 0 && entry["applied"]["messages"].as_u64() >= Some(count);
        self.subscriber.wait("first replication", is_done).await?;
        let last = self.subscriber.s3.bucket().objects.values().map(|object| object.stored_at).max();
        Ok(last.context("the destination is empty")? - started)
    }

    /// Writes a new object to the source, and publishes its notification as MinIO does. Returns the time until the
    /// destination has it. Its key is the last in a listing.
    pub async fn put(&mut self) -> anyhow::Result<Duration> {
        let key = format!("uploads/{:06}", self.new_objects);
        self.new_objects += 1;
        let mut content = vec![0; NEW_OBJECT_SIZE];
        fastrand::fill(&mut content);
        let object = Arc::new(Object::new(content, Timestamp::now().as_second(), Vec::new()));
        self.author.s3.bucket().objects.insert(key.clone(), Arc::clone(&object));
        let s3 = json!({"bucket": {"name": BUCKET}, "object": {"key": key, "eTag": object.etag}});
        let event = json!({"Records": [{"eventSource": "minio:s3", "eventName": "s3:ObjectCreated:Put", "s3": s3}]});
        self.client.request(EVENTS, event.to_string().into()).await?;
        loop {
            let copy = self.subscriber.s3.bucket().get(&key);
            if let Some(copy) = copy {
                ensure!(copy.content == object.content, "the copy of '{key}' has other content");
                return Ok(copy.stored_at - object.stored_at);
            }
            let logs = || [&self.author, &self.subscriber].map(|site| site.rhio.log_tail(10)).join("\n");
            ensure!(object.stored_at.elapsed() < STALL_TIMEOUT, "'{key}' did not arrive:\n{}", logs());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails unless both buckets have the same real objects, and the stand-ins have served every request.
    pub fn check(&self) -> anyhow::Result<()> {
        self.author.s3.check_requests()?;
        self.subscriber.s3.check_requests()?;
        self.subscriber.s3.bucket().check_copy_of(&self.author.s3.bucket())
    }
}
