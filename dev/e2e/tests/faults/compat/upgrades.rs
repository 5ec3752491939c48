//! Upgrades and rollbacks while apps publish and workers consume.

use common::buckets::{Kind, arrivals, content, delete, keep_arrivals, keys, put, wait_for_object, wait_until_gone};
use common::formats::streams::{self, ROUTES, Worker};
use common::{SOON, finish, start};
use testkit::checker::{Record, Running, compare};
use testkit::{Cluster, eventually};

use crate::compat::versions::Version::{self, Current, V0_6};
use crate::compat::versions::{cluster, switch};

/// Messages per second on each route.
const RATE: u32 = 100;
/// Messages that each route must carry between two changes of version.
const PER_STEP: usize = 50;

/// An author and a subscriber under load.
struct Load {
    a: Cluster,
    b: Cluster,
    publishers: Vec<Running>,
    workers: Vec<Worker>,
    /// The objects put so far, each named by its index.
    objects: u64,
}

impl Load {
    async fn start(kind: Kind) -> Self {
        let (mut a, mut b) = tokio::join!(cluster("author", kind, V0_6), cluster("subscriber", kind, V0_6));
        testkit::link(&mut a, &mut b);
        tokio::join!(streams::create(&a, &b), a.create_bucket("out"), b.create_bucket("inbox"), keep_arrivals(&b));
        streams::configure(&mut a, &mut b);
        a.publish_bucket("out");
        b.subscribe_bucket_with("out", "inbox", &a, Some("follow"));
        start(&mut a, &mut b).await;
        let mut publishers = Vec::new();
        for route in ROUTES {
            publishers.push(a.publisher(&[route.subject]).await.run(RATE));
        }
        let workers = Worker::start_all(&b).await;
        let mut load = Self { a, b, publishers, workers, objects: 0 };
        load.put_object().await;
        load.wait_for_progress().await;
        load
    }

    async fn put_object(&mut self) {
        put(&self.a, "out", &self.objects.to_string(), object(self.objects)).await;
        self.objects += 1;
    }

    /// Waits until all objects have arrived, and each worker has consumed messages that are yet to be published.
    async fn wait_for_progress(&self) {
        let sent: Vec<_> = self.publishers.iter().map(|publisher| publisher.sent() as usize).collect();
        for ((route, worker), sent) in ROUTES.iter().zip(&self.workers).zip(sent) {
            eventually!(SOON, format!("more messages in {}", route.stream), worker.count() >= sent + PER_STEP);
        }
        for index in 0..self.objects {
            wait_for_object(&self.b, "inbox", &index.to_string(), &object(index)).await;
        }
    }

    /// Changes one node's version while an object is in flight.
    async fn switch(&mut self, end: End, version: Version) {
        self.put_object().await;
        match end {
            End::Author => switch(&mut self.a, version).await,
            End::Subscriber => switch(&mut self.b, version).await,
        }
    }

    /// Stops the load, and asserts that everything arrived once. Returns what was published and consumed on each route.
    async fn finish(self) -> Vec<(Vec<Record>, Vec<Record>)> {
        let Self { a, b, publishers, workers, .. } = self;
        let mut routes = Vec::new();
        for ((route, publisher), worker) in ROUTES.iter().zip(publishers).zip(&workers) {
            let publisher = publisher.stop().await;
            assert!(publisher.uncertain.is_empty(), "{} took everything", route.stream);
            let consumed = worker.until(&publisher.acknowledged.last().unwrap().payload).await;
            let (got, wanted) = (consumed.len(), publisher.acknowledged.len());
            let differs = consumed.iter().zip(&publisher.acknowledged).position(|(x, y)| x.payload != y.payload);
            assert_eq!((got, differs), (wanted, None), "messages in {}, and the first wrong one", route.stream);
            routes.push((publisher.acknowledged, consumed));
        }
        streams::assert_drained(&a, &b).await;

        let keys = keys(&a, "out").await;
        let events = eventually!(SOON, "an event for each object", {
            let events = arrivals(&b).await;
            keys.iter().all(|key| events.iter().any(|event| event["key"] == **key)).then_some(events)
        });
        for key in &keys {
            let count = events.iter().filter(|event| event["key"] == **key).count();
            assert_eq!(count, 1, "events for object {key}");
        }
        // An object that the first version replicated is still the author's.
        delete(&a, "out", "0").await;
        wait_until_gone(&b, "inbox", "0").await;
        finish(a, b).await;
        routes
    }
}

/// Large enough to need a hash tree.
fn object(index: u64) -> Vec<u8> {
    content(index, 300_000)
}

#[derive(Clone, Copy)]
enum End {
    Author,
    Subscriber,
}

/// Upgrades both nodes and rolls both back, in this order each time.
async fn upgrade_and_roll_back(kind: Kind, order: [End; 2]) {
    let mut load = Load::start(kind).await;
    for version in [Current, V0_6] {
        for end in order {
            load.switch(end, version).await;
            load.wait_for_progress().await;
        }
    }
    let author = load.a.rhio.public_key();
    for (route, (published, consumed)) in ROUTES.iter().zip(load.finish().await) {
        compare(&published, &consumed, route.subject, &author).assert_clean();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn upgrade_and_rollback_with_the_author_first() {
    upgrade_and_roll_back(Kind::Versity, [End::Author, End::Subscriber]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn upgrade_and_rollback_with_the_subscriber_first() {
    upgrade_and_roll_back(Kind::Folder, [End::Subscriber, End::Author]).await;
}
