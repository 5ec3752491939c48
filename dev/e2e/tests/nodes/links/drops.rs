//! Objects on a link that drops. Every connection makes progress, so they cost little more than their size.

use std::time::Duration;

use common::buckets::{content, get, keys, put, wait_for_object};
use common::expect_restarts;
use testkit::wan::{Line, Wan};
use testkit::{Cluster, S3Section, WeedServer, eventually};
use tokio::net::{TcpListener, TcpStream};

use super::{SOON, pair_with_buckets};

const MIB: usize = 1 << 20;

/// The link is cut after each `window` bytes, for `outage` and until both nodes have given up the connection.
#[derive(Clone, Copy)]
struct Drops {
    window: usize,
    outage: Duration,
}

/// One break in a transfer of this size.
fn once(size: usize) -> Drops {
    Drops { window: size * 6 / 10, outage: Duration::ZERO }
}

struct Sites {
    a: Cluster,
    b: Cluster,
    wan: Wan,
}

impl Sites {
    async fn new() -> Self {
        let wan = Wan::new(2);
        wan.set_all(Line::new(10, 40_000_000));
        let (mut a, mut b) = pair_with_buckets(&wan).await;
        expect_restarts(&mut a);
        expect_restarts(&mut b);
        // Outages follow each other, and a slow link carries little between them.
        [&mut a, &mut b].into_iter().for_each(common::expect_stalls);
        Self { a, b, wan }
    }

    /// Returns when the link is back after its next drop.
    async fn drop_once(&self, drops: Drops) {
        self.wan.cut_after(0, 1, drops.window as u64);
        let marks = [&self.a, &self.b].map(|cluster| (cluster, cluster.rhio.log_mark()));
        eventually!(2 * SOON, "the window to be used", self.wan.is_cut(0, 1));
        // The length of the outage is the subject of the test.
        let outage = tokio::time::sleep(drops.outage);
        for (cluster, mark) in marks {
            cluster.rhio.wait_for_event_after(mark, "peer_disconnected", SOON).await;
        }
        outage.await;
    }

    /// Runs `transfer` while the link drops, and asserts that it needs at most 1.2 times `size` on the wire.
    async fn carry(&self, what: &str, size: usize, drops: Drops, transfer: impl Future<Output = ()>) {
        let before = self.wan.carried(0, 1).bytes;
        let check = || {
            let ratio = (self.wan.carried(0, 1).bytes - before) as f64 / size as f64;
            assert!(ratio <= 1.2, "{what} has cost {ratio:.2} times its size");
            ratio
        };
        let mut breaks = 0;
        let dropping = async {
            loop {
                self.drop_once(drops).await;
                breaks += 1;
                check();
            }
        };
        tokio::select! {
            biased;
            () = dropping => {}
            () = transfer => {}
        }
        println!("{what}: {:.3} times its size, with {breaks} breaks", check());
        assert!(breaks > 0, "{what} was not interrupted");
        self.wan.cut(0, 1, false);
    }

    async fn start(&mut self) {
        common::start(&mut self.a, &mut self.b).await;
    }

    async fn finish(self) {
        common::finish(self.a, self.b).await;
    }
}

/// [`Sites::carry`] fails first if nothing moves.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1200);

async fn into_a_folder(size: usize, drops: Drops) {
    let mut sites = Sites::new().await;
    let object = content(1, size);
    sites.start().await;
    let transfer = async {
        put(&sites.a, "out", "k", object.clone()).await;
        eventually!(TRANSFER_TIMEOUT, "the object", get(&sites.b, "inbox", "k").await.is_some());
    };
    sites.carry("a file", size, drops, transfer).await;
    wait_for_object(&sites.b, "inbox", "k", &object).await;
    sites.finish().await;
}

/// Makes an S3 server reachable at the subscriber's site, and returns its URL there.
fn forward(sites: &Sites, server: &WeedServer) -> String {
    let listener = sites.wan.site(1).inside(|| std::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let listener = TcpListener::from_std(listener).unwrap();
    let target = server.endpoint().trim_start_matches("http://").to_owned();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(&target).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    url
}

async fn into_s3(size: usize, drops: Drops) {
    let (mut sites, server) = tokio::join!(Sites::new(), WeedServer::start());
    let inbox = testkit::Bucket::new(&server.endpoint(), "inbox");
    inbox.create().await;
    let url = forward(&sites, &server);
    sites.b.rhio.rewrite_config(|config| config.s3 = Some(S3Section::at(url)));
    let object = content(1, size);
    sites.start().await;
    let transfer = async {
        put(&sites.a, "out", "k", object.clone()).await;
        eventually!(TRANSFER_TIMEOUT, "the object", inbox.keys().await == ["k"]);
    };
    sites.carry("an S3 object", size, drops, transfer).await;
    assert!(inbox.get("k").await == Some(object));
    // After a break, an object of several parts is a multipart upload, whatever the threshold.
    assert_eq!(inbox.is_multipart("k").await, size > 8 * MIB);
    sites.finish().await;
}

/// The second half of an object changes.
async fn as_a_delta(changed: usize, drops: Drops) {
    let mut sites = Sites::new().await;
    let old = content(1, 2 * changed);
    let new = [&old[..changed], &content(2, changed)].concat();
    put(&sites.a, "out", "k", old.clone()).await;
    sites.start().await;
    wait_for_object(&sites.b, "inbox", "k", &old).await;
    let transfer = async {
        put(&sites.a, "out", "k", new.clone()).await;
        eventually!(TRANSFER_TIMEOUT, "the new version", get(&sites.b, "inbox", "k").await.as_ref() == Some(&new));
    };
    sites.carry("a delta", changed, drops, transfer).await;
    sites.finish().await;
}

async fn as_small_objects(size: usize, drops: Drops) {
    const LEN: usize = 200 << 10;
    let mut sites = Sites::new().await;
    let objects: Vec<_> = (0..size / LEN).map(|number| (format!("{number:03}"), content(number as u64, LEN))).collect();
    sites.start().await;
    let transfer = async {
        for (key, object) in &objects {
            put(&sites.a, "out", key, object.clone()).await;
        }
        eventually!(TRANSFER_TIMEOUT, "the objects", keys(&sites.b, "inbox").await.len() == objects.len());
    };
    sites.carry("a queue of small objects", objects.len() * LEN, drops, transfer).await;
    for (key, object) in &objects {
        wait_for_object(&sites.b, "inbox", key, object).await;
    }
    sites.finish().await;
}

async fn with_get(size: usize, drops: Drops) {
    let mut sites = Sites::new().await;
    let object = content(1, size);
    sites.start().await;
    // A paused subscription has the catalog, and fetches nothing by itself.
    eventually!(SOON, "the pause", sites.b.rhio.cli(&["pause", "inbox"]).await.status.success());
    put(&sites.a, "out", "k", object.clone()).await;
    eventually!(SOON, "the catalog", sites.b.rhio.get("/api/v1/catalog").await.body.contains(r#""k""#));
    let address = format!("{}/out/k", sites.a.rhio.public_key());
    let file = sites.b.rhio.folder().join("k");
    let transfer = async {
        sites.b.rhio.cli_ok(&["get", &address, "-o", file.to_str().unwrap()]).await;
    };
    sites.carry("rhio get", size, drops, transfer).await;
    assert!(std::fs::read(&file).unwrap() == object);
    sites.finish().await;
}

async fn as_a_referenced_blob(size: usize, drops: Drops) {
    let mut sites = Sites::new().await;
    let blob = content(1, size);
    let hash = blake3::hash(&blob).to_hex().to_string();
    sites.b.rhio.rewrite_config(|config| {
        config.subscribe_buckets.clear();
        config.import_bucket = Some("inbox".into());
    });
    put(&sites.a, "out", "k", blob.clone()).await;
    sites.start().await;
    sites.a.rhio.wait_for_event("catalog_complete", SOON).await;
    let transfer = async {
        common::publish(&sites.a, "s.blob", &[("Rhio-Blob", &hash)], "").await;
        eventually!(TRANSFER_TIMEOUT, "the blob", get(&sites.b, "inbox", &hash).await.is_some());
    };
    sites.carry("a referenced blob", size, drops, transfer).await;
    wait_for_object(&sites.b, "inbox", &hash, &blob).await;
    sites.finish().await;
}

/// The cases run concurrently, because each waits for the idle timeout.
#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn nothing_is_fetched_twice_after_a_break() {
    tokio::join!(
        Box::pin(into_a_folder(20 * MIB, once(20 * MIB))),
        Box::pin(into_s3(4 * MIB, once(4 * MIB))),
        Box::pin(as_a_delta(3 * MIB, once(3 * MIB))),
        Box::pin(as_small_objects(8 * MIB, once(8 * MIB))),
        Box::pin(with_get(3 * MIB, once(3 * MIB))),
        Box::pin(as_a_referenced_blob(3 * MIB, once(3 * MIB))),
    );
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "slow, and needs root: make test-release"]
    async fn objects_arrive_through_windows_of_one_mebibyte() {
        let drops = Drops { window: MIB, outage: Duration::from_secs(14) };
        tokio::join!(
            Box::pin(into_a_folder(7 * MIB, drops)),
            Box::pin(into_s3(11 * MIB, drops)),
            Box::pin(as_a_delta(5 * MIB, drops)),
            Box::pin(as_small_objects(8 * MIB, drops)),
            Box::pin(with_get(7 * MIB, drops)),
        );
    }

    /// Four parts that share the link would all be incomplete at each crash.
    #[tokio::test]
    #[ignore = "slow, and needs root: make test-release"]
    async fn on_a_slow_link_a_crash_costs_about_one_part() {
        let mut sites = Sites::new().await;
        sites.wan.set_all(Line::new(50, 4_000_000));
        let object = content(1, 33 * MIB);
        put(&sites.a, "out", "k", object.clone()).await;
        sites.start().await;
        eventually!(4 * SOON, "half of the object", sites.wan.carried(0, 1).bytes > 22 * MIB as u64);
        sites.b.rhio.kill();
        sites.wan.set_all(Line::new(10, 40_000_000));
        sites.b.start().await;
        wait_for_object(&sites.b, "inbox", "k", &object).await;
        let carried = sites.wan.carried(0, 1).bytes;
        assert!(carried < (33 + 8 + 3) * MIB as u64, "{carried} bytes");
        sites.finish().await;
    }

    #[tokio::test]
    #[ignore = "slow, and needs root: make test-release"]
    async fn an_object_crosses_a_link_of_50_kbit_that_drops() {
        let mut sites = Sites::new().await;
        sites.wan.set_all(Line { queue: Duration::from_secs(2), ..Line::new(300, 50_000) });
        let object = content(1, 600_000);
        sites.start().await;
        put(&sites.a, "out", "k", object.clone()).await;
        let drops = Drops { window: 250_000, outage: Duration::from_secs(14) };
        for _ in 0..2 {
            sites.drop_once(drops).await;
        }
        // Less than the object. At this rate each connection also spends about 70 kB before it delivers steadily.
        sites.wan.cut_after(0, 1, 400_000);
        eventually!(3 * SOON, "the object", get(&sites.b, "inbox", "k").await.as_ref() == Some(&object));
        sites.wan.cut(0, 1, false);
        sites.finish().await;
    }
}
