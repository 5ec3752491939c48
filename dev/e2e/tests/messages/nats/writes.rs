//! The fixture of the `order` and `once` tests.

use async_nats::jetstream::consumer::{PullConsumer, pull};
use common::{SOON, expect_nats_outage, stream, update_stream, wait_for_commits};
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use testkit::checker::{Publisher, Record, compare_allowing, expected_of};
use testkit::{Cluster, NatsProxy, PublishFault, Subscribe, eventually, link};
use tokio::time::timeout;

/// Messages per batch.
pub const BATCH: usize = 20;
/// The index of a message in the middle of a batch.
pub const MIDDLE: usize = BATCH / 2;

/// Declares one test per row.
macro_rules! cases {
    ($($name:ident: $scenario:expr;)*) => {$(
        #[tokio::test]
        async fn $name() {
            Box::pin($scenario).await;
        }
    )*};
}
pub(crate) use cases;

/// How the destination is written.
#[derive(Clone, Copy)]
pub struct Mode {
    options: fn(Subscribe) -> Subscribe,
    pub is_batched: bool,
}

pub const DEFAULT: Mode = Mode { options: std::convert::identity, is_batched: false };
pub const EXCLUSIVE: Mode = Mode { options: Subscribe::exclusive, ..DEFAULT };
pub const EXCLUSIVE_AND_STRICT: Mode = Mode { options: |entry| entry.exclusive().strict_order(), ..DEFAULT };
pub const DEDUPLICATE: Mode = Mode { options: Subscribe::deduplicate, ..DEFAULT };
pub const STRICT_ORDER: Mode = Mode { options: Subscribe::strict_order, ..DEFAULT };

impl Mode {
    /// Sets `allow_batched`, which needs NATS 2.14. `scripts/nats-matrix` skips modules named `batched`.
    pub fn batched(self) -> Self {
        Self { is_batched: true, ..self }
    }
}

/// Stream `S` replicates from `a` to `b`, where rhio writes through a proxy and a worker consumes.
pub struct Pair {
    pub a: Cluster,
    pub b: Cluster,
    pub proxy: NatsProxy,
    pub publisher: Publisher,
    /// What the worker has received, in order.
    pub consumed: Vec<Record>,
    foreign_writes: usize,
}

impl Pair {
    /// The destination has these stream settings. Neither rhio runs yet.
    pub async fn new(mode: Mode, settings: Value) -> Self {
        Self::with_destination(Cluster::new("b").await, mode, settings).await
    }

    pub async fn with_destination(mut b: Cluster, mode: Mode, settings: Value) -> Self {
        let mut a = Cluster::new("a").await;
        a.create_stream("S", &["s.>"]).await;
        b.create_stream_with("S", &["s.>"], settings).await;
        if mode.is_batched {
            update_stream(&b, "S", json!({"allow_batched": true})).await;
        }
        let worker = pull::Config { durable_name: Some("worker".into()), ..Default::default() };
        stream(&b, "S").await.create_consumer(worker).await.unwrap();
        let proxy = NatsProxy::to(b.nats.port()).await;
        b.rhio.config.nats_endpoint = proxy.address();
        b.rhio.config.subscribe.push((mode.options)(Subscribe::new("s.>", "S", a.rhio.public_key())));
        a.publish("s.>", "S");
        link(&mut a, &mut b);
        [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
        let publisher = a.publisher(&["s.a", "s.b"]).await;
        Self { a, b, proxy, publisher, consumed: Vec::new(), foreign_writes: 0 }
    }

    pub async fn start(&mut self) {
        common::start(&mut self.a, &mut self.b).await;
    }

    pub fn published(&self) -> usize {
        self.publisher.acknowledged.len()
    }

    /// Publishes a batch, with a fault for its message at an index. The author is frozen meanwhile, so that it reads
    /// the messages together.
    pub async fn publish(&mut self, fault: Option<(usize, PublishFault)>) {
        let first = self.published();
        self.a.rhio.pause();
        self.publisher.publish(BATCH as u64).await;
        assert!(self.publisher.uncertain.is_empty(), "the source acknowledges every message");
        if let Some((index, fault)) = fault {
            self.proxy.on_publish(self.publisher.acknowledged[first + index].payload.clone(), fault);
            self.foreign_writes += usize::from(fault == PublishFault::Replace);
        }
        self.a.rhio.resume();
    }

    /// Publishes a batch and waits for its checkpoint. Only for a subscriber that has not restarted.
    pub async fn replicate(&mut self, fault: Option<(usize, PublishFault)>) {
        self.publish(fault).await;
        wait_for_commits(&self.b, self.published() as u32).await;
        self.until_fault().await;
    }

    /// Writes to the destination as another client.
    pub async fn write_foreign(&mut self) {
        self.b.rhio.allow_events(["stream-not-exclusive"]);
        common::publish(&self.b, "s.foreign", &[], "foreign").await;
        self.foreign_writes += 1;
    }

    pub async fn until_fault(&self) {
        eventually!(SOON, "the fault to fire", !self.proxy.is_armed());
    }

    /// Waits until the destination has used one sequence per message. A repeat or a rewrite would use another.
    pub async fn until_stored(&self) {
        let expected = (self.published() + self.foreign_writes) as u64;
        let destination = stream(&self.b, "S").await;
        let last = eventually!(SOON, format!("sequence {expected}"), {
            let last = destination.get_info().await.unwrap().state.last_sequence;
            if last >= expected { Ok(last) } else { Err(last) }
        });
        assert_eq!(last, expected, "messages were written twice");
    }

    /// The worker consumes and acknowledges everything that the destination holds.
    pub async fn consume(&mut self) {
        let worker: PullConsumer = stream(&self.b, "S").await.get_consumer("worker").await.unwrap();
        let mut messages = worker.fetch().max_messages(1000).messages().await.unwrap();
        while let Some(message) = timeout(SOON, messages.try_next()).await.expect("the fetch ends").unwrap() {
            message.double_ack().await.unwrap();
            let record = Record::new(message.subject.as_str(), message.headers.as_ref(), message.payload.clone());
            self.consumed.push(record);
        }
    }

    /// The worker consumes until it has as many messages as were published. The timeout is for each next message.
    pub async fn consume_all(&mut self) {
        let expected = self.published() + self.foreign_writes;
        self.consume().await;
        while self.consumed.len() < expected {
            let before = self.consumed.len();
            eventually!(SOON, format!("the worker to receive more than {before} of {expected} messages"), {
                self.consume().await;
                self.consumed.len() > before
            });
        }
    }

    /// Asserts that the worker receives each publication's messages once, in order and unchanged.
    pub async fn assert_delivered(&mut self) {
        self.consume_all().await;
        let (author, added) = (self.a.rhio.public_key(), self.b.rhio.config.subscribe[0].added_headers());
        for publication in &self.a.rhio.config.publish {
            let expected = expected_of(&self.publisher.acknowledged, &publication.subject);
            compare_allowing(&expected, &self.consumed, &publication.subject, &author, &added).assert_clean();
        }
        self.until_stored().await;
    }

    /// Checks delivery after one more batch, which any late repeat would precede, and stops both nodes.
    pub async fn finish(mut self) {
        self.publish(None).await;
        self.assert_delivered().await;
        self.stop().await;
    }

    /// Stops both nodes, and asserts that rhio has not mistaken its own writes for another client's.
    pub async fn stop(self) {
        let is_reported = self.b.rhio.logs().iter().any(|line| line.code() == "stream-not-exclusive");
        assert!(!is_reported || self.foreign_writes > 0, "a foreign write was reported, but there was none");
        common::finish(self.a, self.b).await;
    }
}
