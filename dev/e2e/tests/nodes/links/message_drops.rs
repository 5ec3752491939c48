//! Batches that a break of the link interrupts, and buckets that share a slow link.

use std::time::Duration;

use common::buckets::{content, keys, put, wait_for_object};
use testkit::wan::{Line, Wan};
use testkit::{Cluster, NatsOptions, eventually};

use super::{SOON, introduce, pair_with_buckets};

/// A backlog, and the link over which it is replicated.
struct Case {
    count: u64,
    size: usize,
    /// The bytes after which the link breaks, each time.
    window: u64,
    line: Line,
    /// Half of each message is padding, so that batches are sent compressed.
    is_compressible: bool,
}

impl Case {
    fn new(count: u64, size: usize, window: u64) -> Self {
        Self { count, size, window, line: Line::new(10, 20_000_000), is_compressible: false }
    }

    /// Asserts that every message arrives once and in order, for at most 1.2 times its size.
    async fn run(self) {
        let wan = Wan::new(2);
        let (mut a, mut b) = introduce(cluster("a", &wan, 0).await, cluster("b", &wan, 1).await).await;
        let mut publisher = a.publisher(&["s.x"]).await.size(self.size);
        if self.is_compressible {
            for number in 0..self.count {
                let payload = [content(number, self.size), vec![b' '; self.size]].concat();
                publisher.publish_message("s.x", Default::default(), payload).await;
            }
        } else {
            publisher.publish(self.count).await;
        }
        a.start().await;
        eventually!(
            SOON,
            "all to be signed",
            common::counted(&a, "rhio_sealed_messages_total").await >= self.count as f64
        );
        wan.set_all(self.line);
        wan.cut_after(0, 1, self.window);
        b.start().await;
        let size = self.count * self.size as u64;
        let max_bytes = size * 12 / 10;
        let transit = Duration::from_secs(self.window * 8 / self.line.rate.unwrap());
        let mut breaks = 0;
        while b.stream_len("S").await < self.count && wan.carried(0, 1).bytes <= max_bytes {
            let has_ended = async || wan.is_cut(0, 1) || b.stream_len("S").await == self.count;
            eventually!(SOON + 2 * transit, "a break or the last message", has_ended().await);
            if wan.is_cut(0, 1) {
                breaks += 1;
                let disconnects = || b.rhio.logs().iter().filter(|line| line.code() == "peer_disconnected").count();
                eventually!(SOON, "the connection to time out", disconnects() >= breaks);
                wan.cut_after(0, 1, self.window);
            }
        }
        let carried = wan.carried(0, 1).bytes;
        println!("{} messages of {} bytes: {carried} bytes after {breaks} breaks", self.count, self.size);
        assert!(breaks > 0 && carried <= max_bytes, "{carried} bytes for {size}, after {breaks} breaks");
        wan.cut(0, 1, false);
        if self.size < 4096 {
            let saved = &b.rhio.get("/api/v1/peers").await.json()[0]["saved_bytes"];
            assert!(saved["compact"].as_u64().unwrap() > 0, "the batches are compact: {saved}");
        }
        a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
        common::finish(a, b).await;
    }
}

async fn cluster(name: &str, wan: &Wan, site: usize) -> Cluster {
    let site = wan.site(site);
    Cluster::with(name, NatsOptions::new().max_payload(8 << 20).at(site), |rhio| rhio.at(site)).await
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn plain_compressed_and_compact_batches_resume_after_a_break() {
    // Each break comes late in a batch.
    let plain = Case::new(1, 1_000_000, 800_000);
    let compressed = Case { is_compressible: true, ..Case::new(2, 600_000, 1_200_000) };
    let compact = Case::new(600, 2000, 1_050_000);
    tokio::join!(Box::pin(plain.run()), Box::pin(compressed.run()), Box::pin(compact.run()));
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_small_object_does_not_wait_for_the_backlog_of_another_bucket() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair_with_buckets(&wan).await;
    tokio::join!(a.create_bucket("notes"), b.create_bucket("notes"));
    a.publish_bucket("notes");
    // More objects than a peer is served at once.
    for number in 0..40 {
        put(&a, "out", &format!("bulk-{number}"), content(number, 300_000)).await;
    }
    put(&a, "notes", "small", "urgent").await;
    wan.set_all(Line::new(20, 2_000_000));
    common::start(&mut a, &mut b).await;
    eventually!(SOON, "the backlog to fill the link", wan.carried(0, 1).bytes > 300_000);
    // A new subscription has the priority of a backlog, as after an outage.
    b.subscribe_bucket("notes", "notes", &a);
    b.rhio.reload();
    let before = wan.carried(0, 1).bytes;
    wait_for_object(&b, "notes", "small", b"urgent").await;
    let passed = wan.carried(0, 1).bytes - before;
    println!("{passed} bytes went first");
    assert!(passed < 3_000_000, "{passed} bytes went first");
    wan.set_all(Line::default());
    eventually!(SOON, "the backlog", keys(&b, "inbox").await.len() == 40);
    common::finish(a, b).await;
}

mod release {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[tokio::test]
    #[ignore = "slow, and needs root: make test-release"]
    async fn messages_of_any_size_arrive_through_windows_of_one_mebibyte() {
        let [huge, large, small] = [(1, 8_000_000), (6, 1_000_000), (4000, 1500)]
            .map(|backlog| Box::pin(Case::new(backlog.0, backlog.1, MIB).run()));
        tokio::join!(huge, large, small);
    }

    #[tokio::test]
    #[ignore = "slow, and needs root: make test-release"]
    async fn a_large_message_crosses_a_link_of_50_kilobits() {
        let line = Line { queue: Duration::from_secs(1), ..Line::new(150, 50_000) };
        Case { line, ..Case::new(1, 600_000, 400_000) }.run().await;
    }
}
