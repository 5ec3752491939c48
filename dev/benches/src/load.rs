//! Publishing, and waiting until something has arrived.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use async_nats::jetstream::consumer::DeliverPolicy;
use async_nats::jetstream::consumer::push::{Ordered, OrderedConfig};
use async_nats::{Client, Subject, jetstream};
use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::Value;

/// The default payload size in bytes.
pub const SIZE: usize = 256;
/// What the measured streams capture.
pub const FILTER: &str = "bench.>";
/// Payloads repeat after this many bytes, which is too far apart for compression to find them.
const PAYLOAD_BYTES: usize = 64 * 1024 * 1024;
/// Messages and bytes in flight. JetStream drops what exceeds its ingest queue.
const WINDOW: u64 = 4_000;
const WINDOW_BYTES: u64 = 16 * 1024 * 1024;
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(30);
/// Polling interval for a stream's message count.
const POLL: Duration = Duration::from_millis(5);

/// The shape of the load.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Bytes of each payload.
    pub size: usize,
    /// Subjects, used round-robin.
    pub subjects: usize,
    /// Publications that share them: the first token after [`FILTER`]'s, see [`publication`].
    pub publications: usize,
}

impl Default for Shape {
    fn default() -> Self {
        Self { size: SIZE, subjects: 16, publications: 1 }
    }
}

/// The filter of publication `number` out of `of`.
pub fn publication(number: usize, of: usize) -> String {
    if of == 1 { FILTER.to_owned() } else { format!("bench.p{number}.>") }
}

/// The kind of payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Payload {
    /// Incompressible random bytes
    Random,
    /// JSON as sensors send it
    Json,
}

impl Payload {
    fn make(self, number: u64, size: usize, random: &mut fastrand::Rng) -> Bytes {
        match self {
            Self::Random => {
                let mut bytes = vec![0; size];
                random.fill(&mut bytes);
                bytes.into()
            }
            Self::Json => {
                let mut text = serde_json::json!({
                    "device": format!("sensor-{:04}", random.u32(..500)),
                    "site": "plant-7/hall-2/line-11",
                    "time": format!("2026-11-27T10:{:02}:{:02}.{:03}Z", number / 60 % 60, number % 60, random.u32(..1000)),
                    "temperature": f64::from(random.u32(15_000..35_000)) / 1000.0,
                    "humidity": f64::from(random.u32(3000..7000)) / 100.0,
                    "vibration": [random.u32(..4096), random.u32(..4096), random.u32(..4096)],
                    "state": "running",
                    "alarms": [],
                })
                .to_string();
                while text.len() < size {
                    text.push(' ');
                }
                text.into()
            }
        }
    }
}

/// Publishes as fast as a server takes it.
pub struct Load {
    client: Client,
    subjects: Vec<Subject>,
    payloads: Vec<Bytes>,
    /// One message in this many requests an ack, which covers all earlier ones.
    chunk: u64,
    /// Messages in flight.
    window: u64,
    /// Messages so far. A message's number selects its subject and payload.
    published: AtomicUsize,
    publications: usize,
}

impl Load {
    /// A publisher of random bytes on some subjects below the filter.
    pub fn new(client: Client, shape: Shape) -> Self {
        let different = (PAYLOAD_BYTES / shape.size.max(SIZE)).max(1);
        Self::of(client, shape, Payload::Random, different as u64)
    }

    /// Like `new`, with a number of distinct payloads of one kind, used round-robin.
    pub fn of(client: Client, shape: Shape, payload: Payload, different: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(7);
        let payloads = (0..different).map(|number| payload.make(number, shape.size, &mut random)).collect();
        let subject = |n: usize| Subject::from(format!("bench.p{}.s{n}", n % shape.publications));
        let subjects = (0..shape.subjects.max(shape.publications)).map(subject).collect();
        let window = (WINDOW_BYTES / shape.size.max(1) as u64).clamp(8, WINDOW);
        Self {
            client,
            subjects,
            payloads,
            chunk: window / 8,
            window,
            published: AtomicUsize::new(0),
            publications: shape.publications,
        }
    }

    /// Publishes `count` messages, and returns when all of them are acknowledged.
    pub async fn publish(&self, count: u64) -> anyhow::Result<()> {
        let inbox = self.client.new_inbox();
        let mut answers = self.client.subscribe(inbox.clone()).await.context("cannot subscribe to acknowledgements")?;
        let mut waiting = 0;
        for number in 1..=count {
            let turn = self.published.fetch_add(1, Ordering::Relaxed);
            let subject = self.subjects[turn % self.subjects.len()].clone();
            let payload = self.payloads[turn % self.payloads.len()].clone();
            if !number.is_multiple_of(self.chunk) && number != count {
                self.client.publish(subject, payload).await.context("cannot publish")?;
                continue;
            }
            self.client.publish_with_reply(subject, inbox.clone(), payload).await.context("cannot publish")?;
            waiting += 1;
            while waiting >= self.window / self.chunk || (waiting > 0 && number == count) {
                let answer = tokio::time::timeout(ACKNOWLEDGED_WITHIN, answers.next()).await;
                let answer = answer.context("the server does not acknowledge")?.context("the connection is closed")?;
                let answer: Value = serde_json::from_slice(&answer.payload).context("an acknowledgement in JSON")?;
                ensure!(answer.get("error").is_none(), "the stream did not take a message: {answer}");
                waiting -= 1;
            }
        }
        Ok(())
    }

    /// Checks that a stream holds each published message once and unchanged, in order within its publication.
    pub async fn verify(&self, client: &Client, stream: &str) -> anyhow::Result<()> {
        let published = self.published.load(Ordering::Relaxed);
        let publication_of = |number: usize| number % self.subjects.len() % self.publications;
        let by_subject: HashMap<_, _> =
            self.subjects.iter().map(Subject::as_str).zip((0..).map(publication_of)).collect();
        let mut next_numbers = vec![0; self.publications];
        let mut messages = consume(client, stream, DeliverPolicy::All).await?;
        for sequence in 1..=published {
            let message = tokio::time::timeout(ACKNOWLEDGED_WITHIN, messages.next()).await.ok().flatten();
            let message = message.with_context(|| format!("cannot read message {sequence} of {published}"))??;
            let publication = *by_subject.get(message.subject.as_str()).context("a subject was never published")?;
            let number = (next_numbers[publication]..published).find(|number| publication_of(*number) == publication);
            let number = number.with_context(|| format!("message {sequence} is one too many of its publication"))?;
            ensure!(
                message.subject == self.subjects[number % self.subjects.len()]
                    && message.payload == self.payloads[number % self.payloads.len()],
                "message {sequence} is changed or out of order"
            );
            next_numbers[publication] = number + 1;
        }
        let held = stream_size(client, stream).await?.0;
        ensure!(held == published as u64, "{held} messages arrived instead of {published}");
        Ok(())
    }
}

/// Reads a stream with an ordered push consumer.
pub async fn consume(client: &Client, stream: &str, deliver_policy: DeliverPolicy) -> anyhow::Result<Ordered> {
    let stream = jetstream::new(client.clone()).get_stream(stream).await.context("cannot find the stream")?;
    let config = OrderedConfig { deliver_subject: client.new_inbox(), deliver_policy, ..OrderedConfig::default() };
    let consumer = stream.create_consumer(config).await.context("cannot create a consumer")?;
    consumer.messages().await.context("cannot consume")
}

/// A stream's info.
pub async fn stream_info(client: &Client, stream: &str) -> anyhow::Result<Value> {
    let request = client.request(format!("$JS.API.STREAM.INFO.{stream}"), Bytes::new());
    let answer = tokio::time::timeout(Duration::from_secs(20), request).await;
    let answer = answer.with_context(|| format!("no word about stream {stream}"))??;
    let answer: Value = serde_json::from_slice(&answer.payload).context("the server answers in JSON")?;
    ensure!(answer.get("error").is_none(), "stream {stream}: {}", answer["error"]);
    Ok(answer)
}

/// Messages and bytes that a stream holds.
pub async fn stream_size(client: &Client, stream: &str) -> anyhow::Result<(u64, u64)> {
    let info = stream_info(client, stream).await?;
    let number = |name: &str| info["state"][name].as_u64().with_context(|| format!("{name} of stream {stream}"));
    Ok((number("messages")?, number("bytes")?))
}

/// Waits until a stream holds `before + count` messages. Returns when a poll first saw them all.
pub async fn wait_for(client: &Client, stream: &str, before: u64, count: u64) -> anyhow::Result<Instant> {
    let deadline = Instant::now() + time_for(count);
    let mut ticks = tokio::time::interval(POLL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let messages = stream_size(client, stream).await.map_or(0, |(messages, _)| messages);
        let (now, arrived) = (Instant::now(), messages.saturating_sub(before));
        if arrived >= count {
            ensure!(arrived == count, "{arrived} messages arrived instead of {count}");
            return Ok(now);
        }
        if now > deadline {
            bail!("after {} s only {arrived} of {count} messages have arrived", time_for(count).as_secs());
        }
    }
}

/// Waits until a stream has not changed for half a second.
pub async fn wait_until_quiet(client: &Client, stream: &str, deadline: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + deadline;
    let (mut seen, mut since) = (None, Instant::now());
    while since.elapsed() < Duration::from_millis(500) {
        ensure!(Instant::now() < deadline, "stream {stream} does not come to rest");
        let last = stream_info(client, stream).await?["state"]["last_seq"].as_u64();
        if last != seen {
            (seen, since) = (last, Instant::now());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// The stall timeout for `count` messages.
pub fn time_for(count: u64) -> Duration {
    Duration::from_secs(30 + count / 5_000)
}
