//! A chain from an author through a hub to a subscriber that cannot reach the author.

use async_nats::jetstream::{self, kv};
use common::buckets::{Kind, delete, keys, put, sync, wait_for_object, wait_until_gone};
use common::{SOON, publish, texts, wait_for_commits, wait_for_records, waits_with};
use testkit::{Cluster, LogEvent, eventually};

use crate::peers::bucket_replicas;
use crate::peers::forwarding::{chain, finish, wait_for_grant};

async fn wait_for_health(cluster: &Cluster, status: &str) {
    eventually!(2 * SOON, format!("health {status}"), {
        let health = cluster.rhio.get("/health").await.json();
        if health["status"] == status { Ok(()) } else { Err(health.to_string()) }
    });
}

async fn kv_bucket(cluster: &Cluster) -> kv::Store {
    let config = kv::Config { bucket: "K".into(), history: 1, ..Default::default() };
    jetstream::new(cluster.client().await).create_key_value(config).await.unwrap()
}

/// A chain that also replicates a KV bucket. The author and the hub are running.
async fn kv_chain() -> ([Cluster; 3], [kv::Store; 3]) {
    let [mut a, mut b, mut c] = chain().await;
    let stores = [kv_bucket(&a).await, kv_bucket(&b).await, kv_bucket(&c).await];
    a.publish("$KV.K.>", "KV_K");
    b.subscribe("$KV.K.>", "KV_K", &a);
    c.subscribe("$KV.K.>", "KV_K", &a);
    a.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
    b.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
    common::start(&mut a, &mut b).await;
    ([a, b, c], stores)
}

/// Puts a key `times` times, and waits for the last value in `copy`.
async fn overwrite(source: &kv::Store, copy: &kv::Store, key: &str, times: u32) {
    for number in 0..times {
        source.put(key, number.to_string().into()).await.unwrap();
    }
    let value = format!("after revision {}", source.put(key, "next".into()).await.unwrap());
    source.put(key, value.clone().into()).await.unwrap();
    eventually!(SOON, "the newest value", copy.get(key).await.unwrap().is_some_and(|found| found == value));
}

#[tokio::test]
async fn overwritten_keys_pass_through_a_hub() {
    let ([a, b, mut c], [source, hub, copy]) = kv_chain().await;
    for _ in 0..5 {
        overwrite(&source, &hub, "hot", 10).await;
    }
    // The author and the hub prune their logs while the late subscriber waits for the author. Pruning between
    // two of its attempts costs a retry.
    c.rhio.allow_event("held-by-nobody");
    c.start().await;
    overwrite(&source, &copy, "hot", 50).await;

    // This key pins the stream's first sequence, so no grant can excuse the gaps after it.
    source.put("untouched", "1".into()).await.unwrap();
    overwrite(&source, &copy, "hot", 50).await;
    c.rhio.kill();
    for _ in 0..5 {
        overwrite(&source, &hub, "hot", 10).await;
    }
    c.start().await;
    overwrite(&source, &copy, "hot", 0).await;
    assert_eq!(copy.get("untouched").await.unwrap().unwrap(), "1");
    wait_for_health(&c, "Running").await;

    // Repairs need the author, and do not hold up replication meanwhile.
    let pruned = c.rhio.cli(&["resync", "KV_K", "--prune", "--json"]).await;
    assert_eq!(pruned.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&pruned.stdout).contains("needs a direct connection"), "{pruned:?}");
    assert!(c.rhio.cli_ok(&["resync", "KV_K"]).await.contains("waits for a direct connection"));
    overwrite(&source, &copy, "hot", 0).await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_message_that_the_hub_lost_is_skipped_only_once_the_author_has_deleted_it() {
    let [mut a, mut b, mut c] = chain().await;
    for text in ["one", "two", "three"] {
        publish(&a, "s.x", &[], text).await;
    }
    common::start(&mut a, &mut b).await;
    wait_for_grant(&b).await;
    wait_for_commits(&b, 3).await;
    common::stream(&b, "S").await.delete_message(2).await.unwrap();
    c.rhio.allow_event("held-by-nobody");
    c.rhio.allow_event("messages-lost");
    c.start().await;
    waits_with(&c, "held-by-nobody", "start the author").await;
    assert!(common::records(&c, "S").await.len() <= 1);
    common::stream(&a, "S").await.delete_message(2).await.unwrap();
    assert_eq!(texts(&wait_for_records(&c, "S", 2).await), ["one", "three"]);
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_bucket_subscriber_behind_a_hub_is_running() {
    let [mut a, mut b, mut c] = bucket_replicas::chain(Kind::Folder, None).await;
    put(&a, "out", "key", "content").await;
    common::start(&mut a, &mut b).await;
    c.start().await;
    wait_for_object(&c, "inbox", "key", b"content").await;
    wait_for_health(&c, "Running").await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_subscriber_behind_a_hub_deletes_omitted_objects_only_once_the_author_confirms() {
    let [mut a, mut b, mut c] = bucket_replicas::chain(Kind::Folder, Some("follow")).await;
    a.rhio.allow_event("source-folder-replaced");
    // The author's new grant no longer lists the lost catalog.
    c.rhio.allow_event("not-published-for-us");
    for cluster in [&mut a, &mut b, &mut c] {
        common::expect_nats_outage(cluster);
        cluster.rhio.allow_text("has not confirmed the delete");
    }
    put(&a, "out", "key", "content").await;
    common::start(&mut a, &mut b).await;
    c.start().await;
    wait_for_object(&c, "inbox", "key", b"content").await;

    // The author loses its drive, its state stream and `blobs_dir`.
    a.rhio.terminate().await;
    common::delete_stream(&a, "RHIO").await;
    std::fs::remove_dir_all(a.rhio.config.blobs_dir.as_ref().unwrap()).unwrap();
    std::fs::remove_file(a.folder().join("out/key")).unwrap();
    put(&a, "out", "job", "job").await;
    a.start().await;
    sync(&a, &c, "lost").await;
    waits_with(&a, "source-folder-replaced", "confirm-deletes").await;
    assert_eq!(keys(&c, "inbox").await, ["job", "key", "sync-lost-1", "sync-lost-2"]);

    a.rhio.cli_ok(&["confirm-deletes", "out"]).await;
    wait_until_gone(&c, "inbox", "key").await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_hub_that_lacks_an_omitted_object_does_not_confirm_its_delete() {
    const UNCONFIRMED: &str = "has not confirmed the delete";
    let [mut a, mut b, mut c] = bucket_replicas::chain(Kind::Folder, None).await;
    a.rhio.allow_event("source-folder-replaced");
    c.rhio.allow_event("not-published-for-us");
    c.rhio.allow_text(UNCONFIRMED);
    c.rhio.rewrite_config(|config| config.log_level = Some("DEBUG".into()));
    [&mut a, &mut b, &mut c].into_iter().for_each(common::expect_nats_outage);
    put(&a, "out", "key", "content").await;
    common::start(&mut a, &mut b).await;
    c.start().await;
    wait_for_object(&c, "inbox", "key", b"content").await;
    c.rhio.terminate().await;

    // The subscriber is left with the only copy.
    a.rhio.terminate().await;
    common::delete_stream(&a, "RHIO").await;
    std::fs::remove_dir_all(a.rhio.config.blobs_dir.as_ref().unwrap()).unwrap();
    delete(&a, "out", "key").await;
    delete(&b, "inbox", "key").await;
    put(&a, "out", "job", "job").await;
    a.start().await;
    sync(&a, &b, "lost").await;
    a.rhio.terminate().await;

    c.start().await;
    eventually!(SOON, "a refused delete", {
        assert!(keys(&c, "inbox").await.contains(&"key".to_owned()));
        c.rhio.has_event(LogEvent::containing(UNCONFIRMED))
    });
    wait_for_object(&c, "inbox", "job", b"job").await;
    a.start().await;
    finish([a, b, c]).await;
}

mod release {
    use std::time::{Duration, Instant};

    use super::*;

    #[tokio::test]
    #[ignore = "outlasts the idle timeout of a minute"]
    async fn an_idle_subscriber_behind_a_hub_is_running_until_the_author_dies() {
        let [mut a, mut b, mut c] = chain().await;
        publish(&a, "s.x", &[], "one").await;
        common::start(&mut a, &mut b).await;
        c.start().await;
        wait_for_records(&c, "S", 1).await;
        wait_for_health(&c, "Running").await;
        let (begun, mut samples) = (Instant::now(), tokio::time::interval(Duration::from_millis(250)));
        while begun.elapsed() < Duration::from_secs(70) {
            samples.tick().await;
            let health = c.rhio.get("/health").await.json();
            assert_eq!(health["status"], "Running", "{health}");
        }
        a.rhio.kill();
        wait_for_health(&c, "Degraded").await;
        a.start().await;
        wait_for_health(&c, "Running").await;
        finish([a, b, c]).await;
    }
}
