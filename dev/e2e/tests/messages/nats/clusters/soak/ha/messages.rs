//! The stream, the queue and the KV bucket.
//!
//! Message n is published with the expected last sequence n - 1, so the source stores it at sequence n however often it
//! is retried. The destination must have it at sequence n too. A loss, a duplicate or a reordering breaks that, and a
//! redelivery by NATS does not.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_nats::{Client, HeaderMap, Request, jetstream};
use common::admin::api;
use common::buckets::content;
use common::ha::{FAILOVER, Site};
use futures_util::StreamExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use testkit::{Cluster, Subscribe, eventually};
use tokio::time::{Instant, sleep, timeout_at};

use super::jetstream::{last_sequence, request};
use super::workloads::{Progress, Workloads};

pub const STREAM: &str = "EVENTS";
pub const QUEUE: &str = "JOBS";
pub const KV: &str = "KV_settings";

/// The queue runs in the other direction, so each site both publishes and subscribes.
pub const FLOWS: [Flow; 3] = [
    Flow { stream: STREAM, prefix: "events", source: 0, burst: 8, workers: 1 },
    Flow { stream: QUEUE, prefix: "jobs", source: 1, burst: 8, workers: 3 },
    Flow { stream: KV, prefix: "$KV.settings", source: 0, burst: 2, workers: 1 },
];

const CONSUMER: &str = "app";
/// Also the KV bucket's history, so that no revision is replaced before it is replicated.
const MESSAGES_PER_SUBJECT: u64 = 64;
const BURST_INTERVAL: Duration = Duration::from_millis(50);
const PULL_EXPIRY: Duration = Duration::from_millis(500);
const ACK_WAIT: Duration = Duration::from_secs(1);

/// A stream that one site replicates to the other.
#[derive(Clone, Copy)]
pub struct Flow {
    stream: &'static str,
    prefix: &'static str,
    /// The index of the publishing site.
    source: usize,
    /// Messages that the publisher has in flight.
    burst: u64,
    /// Clients that share the consumer at the destination.
    workers: usize,
}

impl Flow {
    fn stream_config(self) -> Value {
        let mut config = match self.stream {
            // Without `allow_batched`, so that its order rests on `exclusive` alone.
            QUEUE => json!({"retention": "workqueue"}),
            KV => json!({
                "allow_batched": true, "deny_delete": true, "allow_direct": true, "allow_rollup_hdrs": true,
                "discard": "new", "max_msgs_per_subject": MESSAGES_PER_SUBJECT,
            }),
            _ => json!({"allow_batched": true, "deny_delete": true}),
        };
        config["name"] = json!(self.stream);
        config["subjects"] = json!([self.filter()]);
        config["num_replicas"] = json!(3);
        config
    }

    fn filter(self) -> String {
        format!("{}.>", self.prefix)
    }

    fn subject(self, number: u64) -> String {
        format!("{}.{}", self.prefix, number / MESSAGES_PER_SUBJECT)
    }

    pub async fn configure(self, clusters: &mut [Cluster; 2]) {
        for cluster in clusters.iter() {
            api(&cluster.client().await, &format!("STREAM.CREATE.{}", self.stream), self.stream_config()).await;
        }
        clusters[self.source].publish(&self.filter(), self.stream);
        let entry = Subscribe::new(self.filter(), self.stream, clusters[self.source].rhio.public_key());
        let entry = if self.stream == QUEUE { entry.exclusive() } else { entry };
        clusters[1 - self.source].rhio.config.subscribe.push(entry);
    }

    pub async fn start(self, sites: &[Site; 2], workloads: &mut Workloads) {
        let (source, destination) = (&sites[self.source], &sites[1 - self.source]);
        let config = json!({"durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": nanos(ACK_WAIT)});
        let create = format!("CONSUMER.CREATE.{}.{CONSUMER}", self.stream);
        api(&destination.client().await, &create, json!({"stream_name": self.stream, "config": config})).await;

        let progress = workloads.register(self.stream);
        let deliveries = Arc::new(Deliveries { progress: Arc::clone(&progress), ahead: Mutex::default() });
        for _ in 0..self.workers {
            workloads.readers.spawn(self.consume(destination.client().await, Arc::clone(&deliveries)));
        }
        workloads.writers.spawn(self.publish(source.client().await, progress));
    }

    async fn publish(self, client: Client, progress: Arc<Progress>) {
        loop {
            let next = progress.written.load(Relaxed) + 1;
            let burst: Vec<_> = (next..next + self.burst).map(|number| self.send(&client, number)).collect();
            let acks = join_all(burst).await;
            let stored = match acks.last().copied().flatten() {
                Some(sequence) => sequence,
                // A stale answer is safe: NATS rejects the messages that it already has.
                None => last_sequence(&client, self.stream).await.unwrap_or(0),
            };
            progress.written.fetch_max(stored, Relaxed);
            sleep(BURST_INTERVAL).await;
        }
    }

    /// Returns the acknowledged sequence.
    async fn send(self, client: &Client, number: u64) -> Option<u64> {
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Expected-Last-Sequence", (number - 1).to_string());
        let message = Request::new().headers(headers).payload(payload(number).into());
        let sequence = request(client, self.subject(number), message).await.ok()?["seq"].as_u64()?;
        assert_eq!(sequence, number, "NATS ignored an expected sequence at the source of {}", self.stream);
        Some(sequence)
    }

    /// Renews its pull request on a timer, because a server that fails drops it silently.
    async fn consume(self, client: Client, deliveries: Arc<Deliveries>) {
        let (context, inbox) = (jetstream::new(client.clone()), client.new_inbox());
        let mut messages = client.subscribe(inbox.clone()).await.unwrap();
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{CONSUMER}", self.stream);
        let pull = json!({"batch": 10_000, "expires": nanos(PULL_EXPIRY)}).to_string();
        loop {
            client.publish_with_reply(subject.clone(), inbox.clone(), pull.clone().into()).await.unwrap();
            let expiry = Instant::now() + PULL_EXPIRY;
            while let Ok(message) = timeout_at(expiry, messages.next()).await {
                let message = message.expect("the subscription survives reconnects");
                // Status messages have no ack subject.
                let Some(ack) = message.reply.clone() else { continue };
                deliveries.record(self.verify(&jetstream::Message { message, context: context.clone() }));
                client.publish(ack, "+ACK".into()).await.unwrap();
            }
        }
    }

    /// Returns the message's stream sequence.
    fn verify(self, message: &jetstream::Message) -> u64 {
        let sequence = message.info().unwrap().stream_sequence;
        let number = message.payload.first_chunk::<8>().copied().map(u64::from_be_bytes);
        let (stream, headers) = (self.stream, &message.headers);
        assert_eq!(number, Some(sequence), "{stream} has the wrong message at sequence {sequence}: {headers:?}");
        assert_eq!(message.subject.as_str(), self.subject(sequence));
        assert_eq!(message.payload, payload(sequence), "message {sequence} of {stream} was altered");
        sequence
    }

    /// After the publisher has stopped: both streams end at the same sequence. A queue is empty, others are complete.
    pub async fn until_equal(self, sites: &[Site; 2]) {
        let clients = [sites[0].client().await, sites[1].client().await];
        let info = format!("STREAM.INFO.{}", self.stream);
        eventually!(FAILOVER, format!("{} to be equal at both sites", self.stream), {
            let a = api(&clients[0], &info, Value::Null).await["state"].clone();
            let b = api(&clients[1], &info, Value::Null).await["state"].clone();
            let held = if self.stream == QUEUE { 0 } else { a["last_seq"].as_u64().unwrap() };
            let is_equal = a["last_seq"] == b["last_seq"] && a["messages"] == held && b["messages"] == held;
            if is_equal { Ok(()) } else { Err(format!("a has {a}, b has {b}")) }
        });
    }
}

/// The sequences that a consumer's workers have verified. Workers and redeliveries report them in any order.
struct Deliveries {
    progress: Arc<Progress>,
    /// Those after the first gap.
    ahead: Mutex<BTreeSet<u64>>,
}

impl Deliveries {
    fn record(&self, sequence: u64) {
        let mut ahead = self.ahead.lock();
        let mut verified = self.progress.verified.load(Relaxed);
        if sequence > verified {
            ahead.insert(sequence);
        }
        while ahead.remove(&(verified + 1)) {
            verified += 1;
        }
        self.progress.verified.store(verified, Relaxed);
    }
}

fn payload(number: u64) -> Vec<u8> {
    [number.to_be_bytes().to_vec(), content(number, number as usize % 200)].concat()
}

fn nanos(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}
