//! A camera and a logger reuse three names at an edge with `move`.

use std::fs::File;
use std::io::Write;

use common::buckets::{content, put, wait_until_gone};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, entries, finish, start};
use serde_json::json;
use testkit::{Cluster, eventually};

use super::storage::{Backup, FILES, Storage, contents};

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    CrashEdge,
    CrashHub,
    /// A file stays open while another one moves.
    Log,
    /// The hub's PUT arrives after its restart, and after the name was used again.
    LatePut,
    /// The edge's storage is restored after the name was used again.
    RollBack,
}

struct Run {
    edge: Cluster,
    hub: Cluster,
    rng: fastrand::Rng,
    written: Vec<Vec<u8>>,
}

impl Run {
    fn next_version(&mut self) -> Vec<u8> {
        let version = content(self.rng.u64(..), self.rng.usize(100..3000));
        self.written.push(version.clone());
        version
    }

    /// The application replaces nothing, because it waits until the name is free.
    async fn write(&mut self, key: &str) {
        wait_until_gone(&self.edge, FILES, key).await;
        let version = self.next_version();
        put(&self.edge, FILES, key, version).await;
    }

    async fn write_and_move(&mut self, key: &str) {
        self.write(key).await;
        wait_until_gone(&self.edge, FILES, key).await;
    }

    async fn log(&mut self, key: &str) {
        wait_until_gone(&self.edge, FILES, key).await;
        let version = self.next_version();
        let mut file = File::create_new(self.edge.folder().join(FILES).join(key)).unwrap();
        file.write_all(&version[..50]).unwrap();
        self.write_and_move("other").await;
        file.write_all(&version[50..]).unwrap();
    }

    async fn late_put(&mut self, proxy: &S3Proxy, key: &str) {
        wait_until_gone(&self.edge, FILES, key).await;
        let path = format!("/{FILES}/{key}");
        let is_put = move |asked: &Asked| asked.method == "PUT" && asked.path == path;
        let skip = proxy.requests().len();
        let holds = is_put.clone();
        proxy.set(move |asked| if holds(asked) { Fate::Hold } else { Fate::Pass });
        self.write(key).await;
        let held = eventually!(SOON, "the PUT", proxy.requests().into_iter().skip(skip).find(&is_put));
        self.hub.rhio.kill();
        // The repeated request differs in its signature once a second has passed.
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        proxy.set(move |asked| if asked.headers == held.headers { Fate::Hold } else { Fate::Pass });
        self.hub.start().await;
        self.write_and_move(key).await;
        // An edited request is completed although its sender is gone.
        proxy.set(|_| Fate::without(&[]));
    }

    async fn roll_back(&mut self, key: &str) {
        wait_until_gone(&self.edge, FILES, key).await;
        self.edge.rhio.terminate().await;
        self.write(key).await;
        let backup = Backup::take(&self.edge).await;
        self.edge.start().await;
        self.write(key).await;
        self.drain().await;
        self.edge.rhio.kill();
        backup.restore(&self.edge).await;
        self.edge.start().await;
    }

    async fn drain(&self) {
        eventually!(SOON, "an empty edge", contents(&self.edge, FILES).await.is_empty());
    }
}

pub async fn run(source: Storage, destination: Storage) {
    let (mut edge, mut hub) = tokio::join!(source.site("edge"), destination.site("hub"));
    let published = source.entry(json!({"bucket": FILES, "move": {"nodes": ["hub"]}}));
    let subscribed = destination.entry(json!({
        "node": "edge", "remote_bucket": FILES, "local_bucket": FILES, "deletes": "follow",
    }));
    entries::configure(&mut edge, &[&hub], &json!({"publish": {"s3_buckets": [published]}}));
    entries::configure(&mut hub, &[&edge], &json!({"subscribe": {"s3_buckets": [subscribed]}}));
    let mut proxy = None;
    if destination != Storage::Folder {
        let endpoint = hub.rhio.config.s3.as_ref().unwrap().endpoint.clone();
        proxy = Some(S3Proxy::between(&mut hub, &endpoint).await);
    }
    edge.rhio.allow_event("move-blocked");
    hub.rhio.allow_events(["object_repaired", "object-missed"]);
    start(&mut edge, &mut hub).await;

    let mut run = Run { edge, hub, rng: super::rng(), written: Vec::new() };
    // Nothing moves before the first scan has ended, which an open file delays.
    run.write_and_move("other").await;
    let steps = [Step::Write, Step::CrashEdge, Step::CrashHub, Step::Log, Step::LatePut, Step::RollBack];
    for step in super::script(&mut run.rng, &steps) {
        let key = &format!("000{}.JPG", run.rng.u8(..3));
        println!("{step:?} {key}");
        match (step, &proxy) {
            (Step::Log, _) if source == Storage::Folder => run.log(key).await,
            (Step::LatePut, Some(proxy)) => run.late_put(proxy, key).await,
            (Step::RollBack, _) => run.roll_back(key).await,
            (Step::CrashEdge | Step::CrashHub, _) => {
                run.write(key).await;
                // The crash comes at a random point of the move.
                tokio::time::sleep(std::time::Duration::from_millis(run.rng.u64(..800))).await;
                let site = if matches!(step, Step::CrashEdge) { &mut run.edge } else { &mut run.hub };
                site.rhio.kill();
                site.start().await;
            }
            (Step::Write | Step::Log | Step::LatePut, _) => run.write(key).await,
        }
    }
    run.write_and_move("other").await;
    run.drain().await;
    let stored = contents(&run.hub, FILES).await;
    for (number, version) in run.written.iter().enumerate() {
        assert!(stored.values().any(|content| content == version), "version {number} is not in {:?}", stored.keys());
    }
    finish(run.edge, run.hub).await;
}
