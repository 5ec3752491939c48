//! A frozen subscriber applies no outdated entry after a second process with its key has gone further.

use common::buckets::{Kind, delete, get, keys, pair_of, put, wait_for_object, wait_until_gone};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, expect_takeovers, finish, start};
use testkit::{Cluster, Rhio, eventually};

const KEY: &str = "contested";

fn is_head(asked: &Asked) -> bool {
    asked.method == "HEAD" && asked.path.ends_with(KEY)
}

/// The subscriber has `KEY`, and holds each HEAD that precedes a change of it.
struct Scene {
    a: Cluster,
    b: Cluster,
    second: Rhio,
    proxy: S3Proxy,
    earlier_heads: usize,
}

impl Scene {
    async fn new() -> Self {
        let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
        [&mut a, &mut b].into_iter().for_each(expect_takeovers);
        a.rhio.allow_event("peer-key-duplicated");
        // It does not use the proxy.
        let second = b.rhio.replica("second").build();
        let proxy = S3Proxy::of(&mut b).await;
        start(&mut a, &mut b).await;
        for key in [KEY, "other", "gone"] {
            put(&a, "out", key, key).await;
            wait_for_object(&b, "inbox", key, key.as_bytes()).await;
        }
        // The first delete probes the server. That must not stand between the held HEAD and the outdated request.
        delete(&a, "out", "gone").await;
        wait_until_gone(&b, "inbox", "gone").await;
        proxy.set(|asked| if is_head(asked) { Fate::Hold } else { Fate::Pass });
        let earlier_heads = proxy.count(is_head);
        Self { a, b, second, proxy, earlier_heads }
    }

    /// Freezes the first process once it has begun to change `KEY`.
    async fn freeze(&mut self) {
        eventually!(SOON, "the HEAD", self.proxy.count(is_head) > self.earlier_heads);
        self.b.rhio.pause();
    }

    async fn replicate(&self, key: &str) {
        put(&self.a, "out", key, key).await;
        wait_for_object(&self.b, "inbox", key, key.as_bytes()).await;
    }

    /// Lets the first process go on alone, and asserts that it leaves `KEY` as the author has it.
    async fn resume(mut self) {
        self.second.terminate().await;
        let is_change = |asked: &Asked| matches!(&*asked.method, "PUT" | "DELETE") && asked.path.ends_with(KEY);
        let before = self.proxy.count(is_change);
        self.proxy.heal();
        self.b.rhio.resume();
        self.replicate("resumed").await;
        assert_eq!(self.proxy.count(is_change), before);
        assert_eq!(keys(&self.b, "inbox").await, keys(&self.a, "out").await);
        assert_eq!(get(&self.b, "inbox", KEY).await, get(&self.a, "out", KEY).await);
        finish(self.a, self.b).await;
    }
}

#[tokio::test]
async fn an_outdated_delete_spares_an_object_that_was_written_again() {
    let mut scene = Scene::new().await;
    delete(&scene.a, "out", KEY).await;
    scene.freeze().await;
    // The same content has the same ETag, so the delete's condition would hold.
    put(&scene.a, "out", KEY, KEY).await;
    scene.second.start().await;
    scene.replicate("later").await;
    wait_for_object(&scene.b, "inbox", KEY, KEY.as_bytes()).await;
    scene.resume().await;
}

#[tokio::test]
async fn an_outdated_write_does_not_bring_back_a_deleted_object() {
    let mut scene = Scene::new().await;
    // The subscriber has this content, so it can write it without the author.
    put(&scene.a, "out", KEY, "other").await;
    scene.freeze().await;
    delete(&scene.a, "out", KEY).await;
    scene.second.start().await;
    wait_until_gone(&scene.b, "inbox", KEY).await;
    scene.resume().await;
}
