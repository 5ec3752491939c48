//! Content is fetched from several providers at once.

use common::SOON;
use common::buckets::{Heard, Kind, cluster, content, put, wait_for_object};
use futures_util::future::join_all;
use testkit::{Cluster, eventually};

/// Objects by key.
type Objects = [(String, Vec<u8>)];

/// An author of bucket `out`, its full replicas, and a subscriber that can reach all of them and does not run yet.
struct Scene {
    providers: Vec<Cluster>,
    reader: Cluster,
}

impl Scene {
    /// `rate` limits each provider.
    async fn new(replicas: usize, rate: &str, objects: &Objects) -> Self {
        let names: Vec<_> = (0..replicas + 2).map(|number| format!("n{number}")).collect();
        let mut linked: Vec<Cluster> = Vec::new();
        for mut node in join_all(names.iter().map(|name| cluster(name, Kind::Folder))).await {
            node.create_bucket(if linked.is_empty() { "out" } else { "inbox" }).await;
            linked.iter_mut().for_each(|other| testkit::link(other, &mut node));
            match linked.first() {
                None => node.publish_bucket("out"),
                Some(author) => {
                    node.subscribe_bucket("out", "inbox", author);
                    common::expect_departures(&mut node);
                }
            }
            linked.push(node);
        }
        let reader = linked.pop().expect("a reader");
        let mut scene = Self { providers: linked, reader };
        scene.fill(objects).await;
        for node in &mut scene.providers {
            node.rhio.kill();
            node.rhio.rewrite_config(|config| config.extra = format!("network: {{ max_rate: \"{rate}\" }}"));
            node.start().await;
        }
        scene
    }

    /// Waits until the replicas have every object and a forwarding grant.
    async fn fill(&mut self, objects: &Objects) {
        for (key, data) in objects {
            put(&self.providers[0], "out", key, data.clone()).await;
        }
        join_all(self.providers.iter_mut().map(|node| node.start())).await;
        for replica in &self.providers[1..] {
            all_stored(replica, objects).await;
            eventually!(SOON, "everything to be there", {
                let subscription = replica.rhio.get("/api/v1/subscriptions").await.json()[0].clone();
                subscription["lag"]["objects"] == 0 && subscription["forwardable_until"].is_string()
            });
        }
    }

    /// Bytes that the subscriber received from each provider.
    async fn received(&self) -> Vec<u64> {
        let peers = self.reader.rhio.get("/api/v1/peers").await.json();
        let peers = peers.as_array().expect("a list");
        let of = |from: &Cluster| {
            let peer = peers.iter().find(|peer| peer["public_key"] == from.rhio.public_key());
            peer.and_then(|peer| peer["received_bytes"].as_u64()).unwrap_or_default()
        };
        self.providers.iter().map(of).collect()
    }

    async fn finish(self) {
        join_all(self.providers.into_iter().chain([self.reader]).map(end)).await;
    }
}

/// Stops the rhio before its servers.
async fn end(node: Cluster) {
    node.rhio.finish().await;
}

async fn all_stored(at: &Cluster, objects: &Objects) {
    for (key, data) in objects {
        wait_for_object(at, "inbox", key, data).await;
    }
}

/// Four million bytes.
fn small_objects() -> Vec<(String, Vec<u8>)> {
    (0..200).map(|number| (format!("k{number}"), content(number, 20_000))).collect()
}

/// Waits until every object is stored, with one arrival event each.
async fn all_stored_once(at: &Cluster, heard: &Heard, objects: &Objects) {
    all_stored(at, objects).await;
    let mut expected: Vec<_> = objects.iter().map(|(key, _)| key.clone()).collect();
    expected.sort();
    eventually!(SOON, "every arrival", heard.keys().len() >= expected.len());
    let mut keys = heard.keys();
    keys.sort();
    assert_eq!(keys, expected);
}

#[tokio::test]
async fn a_large_object_comes_from_two_providers_and_survives_losing_one() {
    let large = [("large".to_owned(), content(1, 96 << 20))];
    let mut scene = Scene::new(1, "80Mbit/s", &large).await;
    scene.reader.start().await;
    eventually!(SOON, "much from both", scene.received().await.iter().all(|bytes| *bytes > 12 << 20));
    scene.providers[1].rhio.kill();
    all_stored(&scene.reader, &large).await;
    scene.finish().await;
}

#[tokio::test]
async fn small_objects_come_from_all_providers() {
    let objects = small_objects();
    let mut scene = Scene::new(2, "16Mbit/s", &objects).await;
    let heard = Heard::at(&scene.reader).await;
    scene.reader.start().await;
    all_stored_once(&scene.reader, &heard, &objects).await;
    let received = scene.received().await;
    assert!(received.iter().all(|bytes| *bytes > 500_000), "{received:?} from the author and two replicas");
    scene.finish().await;
}

#[tokio::test]
async fn small_objects_survive_losing_a_provider() {
    let objects = small_objects();
    let mut scene = Scene::new(2, "4Mbit/s", &objects).await;
    let heard = Heard::at(&scene.reader).await;
    scene.reader.start().await;
    eventually!(SOON, "something from everybody", scene.received().await.iter().all(|bytes| *bytes > 200_000));
    scene.providers[1].rhio.kill();
    assert!(heard.keys().len() < objects.len(), "it leaves in the middle");
    all_stored_once(&scene.reader, &heard, &objects).await;
    scene.finish().await;
}

#[tokio::test]
async fn an_object_lost_by_a_replica_comes_from_the_author() {
    let objects = small_objects();
    let mut scene = Scene::new(1, "16Mbit/s", &objects).await;
    // The replica reports the loss of half its copies, if an audit ends before the test does.
    scene.providers[1].rhio.allow_event("deletes-held");
    for (key, _) in objects.iter().step_by(2) {
        std::fs::remove_file(scene.providers[1].folder().join("inbox").join(key)).expect("it can be deleted");
    }
    let heard = Heard::at(&scene.reader).await;
    scene.reader.start().await;
    all_stored_once(&scene.reader, &heard, &objects).await;
    let received = scene.received().await;
    assert!(received.iter().sum::<u64>() < 6_000_000, "{received:?}: nothing comes twice");
    scene.finish().await;
}
