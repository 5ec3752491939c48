//! Limits and work-queue streams across a change of version.

use std::path::Path;
use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, pull};
use futures_util::StreamExt;
use serde_json::json;
use testkit::checker::Record;
use testkit::{Cluster, eventually};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::store;
use crate::{SOON, counted, finish, publish, start, stream, texts, wait_for_commits};

/// Longer than any test, so that a paused worker gets no redelivery.
const NEVER: Duration = Duration::from_secs(3600);

/// A stream that has the same name at the author and at the subscriber.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// The name.
    pub stream: &'static str,
    /// The only subject.
    pub subject: &'static str,
    /// The retention at the author.
    pub source: &'static str,
    /// The retention at the subscriber.
    pub destination: &'static str,
}

/// Each pairing of limits and work-queue retention.
pub const ROUTES: [Route; 4] = [
    Route { stream: "LOG", subject: "log", source: "limits", destination: "limits" },
    Route { stream: "JOBS", subject: "jobs", source: "limits", destination: "workqueue" },
    Route { stream: "OUTBOX", subject: "outbox", source: "workqueue", destination: "limits" },
    Route { stream: "QUEUE", subject: "queue", source: "workqueue", destination: "workqueue" },
];

/// Creates the streams of all routes.
pub async fn create(a: &Cluster, b: &Cluster) {
    for route in ROUTES {
        a.create_stream_with(route.stream, &[route.subject], json!({ "retention": route.source })).await;
        b.create_stream_with(route.stream, &[route.subject], json!({ "retention": route.destination })).await;
    }
}

/// Configures `a` to publish all routes and `b` to subscribe to them.
pub fn configure(a: &mut Cluster, b: &mut Cluster) {
    for route in ROUTES {
        a.publish(route.subject, route.stream);
        b.subscribe(route.subject, route.stream, a);
    }
}

/// An app that consumes a stream with a durable consumer. A work queue drops each message that it has acknowledged.
#[derive(Debug)]
pub struct Worker {
    done: watch::Receiver<Vec<Record>>,
    paused: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Worker {
    /// One for each route.
    pub async fn start_all(cluster: &Cluster) -> Vec<Self> {
        futures_util::future::join_all(ROUTES.map(|route| Self::start(cluster, route.stream))).await
    }

    pub(super) async fn start(cluster: &Cluster, name: &str) -> Self {
        let config = pull::Config {
            durable_name: Some("worker".into()),
            ack_policy: AckPolicy::Explicit,
            ack_wait: NEVER,
            ..Default::default()
        };
        let consumer = stream(cluster, name).await.create_consumer(config).await.expect("a consumer");
        let mut messages = consumer.messages().await.expect("it pulls");
        let (sender, done) = watch::channel(Vec::new());
        let (paused, mut is_paused) = watch::channel(false);
        let task = tokio::spawn(async move {
            while let Some(Ok(message)) = messages.next().await {
                is_paused.wait_for(|paused| !paused).await.expect("the worker exists");
                let mut record =
                    Record::new(message.subject.as_str(), message.headers.as_ref(), message.payload.clone());
                record.sequence = message.info().expect("a JetStream message").stream_sequence;
                message.double_ack().await.expect("the server confirms");
                sender.send_modify(|done| done.push(record));
            }
        });
        Self { done, paused, task }
    }

    /// While it is paused it acknowledges nothing.
    pub fn set_paused(&self, paused: bool) {
        self.paused.send_replace(paused);
    }

    /// How many messages it has acknowledged.
    pub fn count(&self) -> usize {
        self.done.borrow().len()
    }

    /// Waits until it has acknowledged a message with this payload, and returns all that it has acknowledged.
    pub async fn until(&self, payload: &[u8]) -> Vec<Record> {
        eventually!(SOON, "the worker to get the last message", {
            let done = self.done.borrow();
            match done.iter().any(|record| record.payload == payload) {
                true => Ok(done.clone()),
                false => Err(format!("it has {} others", done.len())),
            }
        })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Publishes a message on each route.
pub async fn publish_all(a: &Cluster, text: &'static str) {
    for route in ROUTES {
        publish(a, route.subject, &[], text).await;
    }
}

/// Waits until the author's work queues are empty, and asserts that neither node reports a loss.
pub async fn assert_drained(a: &Cluster, b: &Cluster) {
    for route in ROUTES.iter().filter(|route| route.source == "workqueue") {
        eventually!(SOON, format!("{} to be empty", route.stream), a.stream_len(route.stream).await == 0);
    }
    for (cluster, list) in [(a, "publications"), (b, "subscriptions")] {
        let entries = cluster.rhio.get(&format!("/api/v1/{list}")).await.json();
        let of_streams = entries.as_array().expect("a list").iter().filter(|entry| entry["stream"].is_string());
        let lost: Vec<_> = of_streams.map(|entry| entry["losses"]["at_most"].as_u64()).collect();
        assert_eq!(lost, [Some(0); ROUTES.len()], "{entries}");
    }
}

/// The first half, with a released `binary`. It leaves finished jobs on each route, and a message that is signed but not
/// replicated.
pub async fn record(binary: &Path, fixture: &Path) {
    let (mut a, mut b) = store::pair(Some(binary)).await;
    create(&a, &b).await;
    configure(&mut a, &mut b);
    start(&mut a, &mut b).await;
    let workers = Worker::start_all(&b).await;
    publish_all(&a, "first").await;
    publish_all(&a, "finished").await;
    for worker in workers {
        assert_eq!(texts(&worker.until(b"finished").await), ["first", "finished"]);
    }
    wait_for_commits(&b, 2 * ROUTES.len() as u32).await;
    b.rhio.terminate().await;
    publish_all(&a, "signed").await;
    eventually!(SOON, "all to be signed", counted(&a, "rhio_sealed_messages_total").await >= 3.0 * ROUTES.len() as f64);
    a.rhio.terminate().await;
    for cluster in [&mut a, &mut b] {
        store::save(cluster, &fixture.join("streams")).await;
    }
}

/// The second half, with the current version: the workers get each remaining message once, and no finished one.
pub async fn resume(fixture: &Path) {
    let (mut a, mut b) = store::pair(None).await;
    let folder = fixture.join("streams");
    tokio::join!(store::restore(&mut a, &folder), store::restore(&mut b, &folder));
    resume_restored(a, b).await;
}

/// Like [`resume`], for a pair whose servers have the saved streams already.
pub async fn resume_restored(mut a: Cluster, mut b: Cluster) {
    configure(&mut a, &mut b);
    publish_all(&a, "unsigned").await;
    // Lets the subscriber purge superseded checkpoints without waiting for the server to sync.
    b.rhio.set_env("RHIO_TEST_CERTAIN_SECONDS", "0");
    start(&mut a, &mut b).await;
    let workers = Worker::start_all(&b).await;
    for worker in &workers {
        assert_eq!(texts(&worker.until(b"unsigned").await), ["signed", "unsigned"]);
    }
    wait_for_commits(&b, 2 * ROUTES.len() as u32).await;
    assert_drained(&a, &b).await;

    // The first restart purges the migrated checkpoints, and the second has to do without them.
    let mut expected = vec!["signed", "unsigned"];
    for text in ["restarted", "restarted again"] {
        b.rhio.restart().await;
        publish_all(&a, text).await;
        expected.push(text);
        for worker in &workers {
            assert_eq!(texts(&worker.until(text.as_bytes()).await), expected);
        }
        assert_drained(&a, &b).await;
    }
    store::assert_old_logs_purged(&a).await;
    store::assert_old_logs_purged(&b).await;
    finish(a, b).await;
}
