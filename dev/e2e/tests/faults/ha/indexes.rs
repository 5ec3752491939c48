//! The bucket indexes of standbys.

use std::path::PathBuf;
use std::time::SystemTime;

use common::SOON;
use common::buckets::{Kind, delete, get, keys, pair_of, put, sync, wait_for_object, wait_until_gone};
use common::ha::{FAILOVER, Fault, Instance, site, sites};
use serde_json::{Value, json};
use testkit::{LogEvent, PublishBucket, eventually};

const PAUSE: &str = "RHIO_TEST_FOLLOWER_PAUSE_MILLIS";
const OPERATOR_PROBE: &str = "/livez?require=indexes";

async fn indexes(replica: &Instance) -> Value {
    replica.get("/api/v1/status").await.json()["ha"]["indexes"].take()
}

fn all_current(count: u64) -> Value {
    json!({ "current": count, "building": 0, "failed": 0, "error": null, "code": null })
}

fn rebuilds(replica: &Instance) -> usize {
    replica.logs_since_start().iter().filter(|line| line.code() == "index_rebuilding").count()
}

fn index_dir(replica: &Instance) -> PathBuf {
    replica.folder().join("blobs").join(common::INDEX_DIR)
}

/// When each saved index was last written.
fn saved_at(replica: &Instance) -> Vec<SystemTime> {
    let list = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let saved = list(index_dir(replica)).flat_map(list).filter(|path| path.extension().is_some_and(|it| it == "redb"));
    saved.filter_map(|path| path.metadata().ok()?.modified().ok()).collect()
}

async fn start_until_ready(replica: &mut Instance) {
    replica.start().await;
    eventually!(SOON, "readiness", replica.get("/readyz").await.status == 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn standbys_of_an_author_and_a_subscriber_take_over_without_a_rebuild() {
    let (mut a, mut b) = sites(pair_of(Kind::Folder, Kind::Folder, Some("follow")).await, 2).await;
    a.replicas.iter_mut().chain(&mut b.replicas).for_each(|replica| replica.set_env(PAUSE, "100"));
    for number in 0..50 {
        put(&a, "out", &format!("old/{number}"), number.to_string()).await;
    }
    tokio::join!(a.replicas[0].start(), b.replicas[0].start());
    sync(&a, &b, "initial").await;
    let state = common::stream(&b, "RHIO").await;
    let checkpoints = format!("$RHIO.{}.landed.>", b.rhio.public_key());
    eventually!(SOON, "a checkpoint", state.get_last_raw_message_by_subject(&checkpoints).await.is_ok());

    // A rolling update relies on readiness alone: the operator's probe at one site, and the chart's at the other.
    a.replicas[1].start().await;
    eventually!(SOON, "the operator's probe", a.replicas[1].get(OPERATOR_PROBE).await.status == 200);
    assert_eq!(indexes(&a.replicas[1]).await, all_current(1));
    assert_eq!(a.replicas[0].get(OPERATOR_PROBE).await.status, 200, "the leader");
    assert_eq!(a.replicas[0].get("/livez?require=index").await.status, 400, "a misspelled requirement");
    start_until_ready(&mut b.replicas[1]).await;
    for site in [&a, &b] {
        assert_eq!((saved_at(&site.replicas[1]).len(), rebuilds(&site.replicas[1])), (1, 1), "{}", site.rhio.name());
        assert_eq!(indexes(&site.replicas[1]).await, all_current(1));
        assert_eq!(indexes(&site.replicas[0]).await, Value::Null);
    }

    let before = [&a, &b].map(|site| saved_at(&site.replicas[1]));
    put(&a, "out", "old/0", "overwritten").await;
    delete(&a, "out", "old/1").await;
    sync(&a, &b, "followed").await;
    for (site, before) in [&a, &b].into_iter().zip(before) {
        eventually!(SOON, "the standby to follow", saved_at(&site.replicas[1]) > before);
    }

    put(&a, "out", "during", "the takeover").await;
    tokio::join!(a.fail_over(Fault::Terminate), b.fail_over(Fault::Freeze));
    b.replicas[0].recover().await;
    put(&a, "out", "new", "after the takeover").await;
    delete(&a, "out", "old/2").await;
    wait_for_object(&b, "inbox", "new", b"after the takeover").await;
    wait_until_gone(&b, "inbox", "old/2").await;
    sync(&a, &b, "final").await;
    let source = keys(&a, "out").await;
    assert_eq!(keys(&b, "inbox").await, source);
    for key in &source {
        assert_eq!(get(&b, "inbox", key).await, get(&a, "out", key).await, "{key}");
    }
    for site in [&a, &b] {
        assert_eq!(rebuilds(&site.replicas[1]), 1, "{}", site.rhio.name());
        assert_eq!(indexes(&site.replicas[1]).await, Value::Null);
    }
    assert!(a.replicas[1].has_event(LogEvent::code("catalog_loaded").field("index", "saved")));

    eventually!(FAILOVER, "the former leader to follow", indexes(&b.replicas[0]).await == all_current(1));
    tokio::join!(a.finish(), b.finish());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_follows_reloads_and_without_a_disk_is_ready_and_takes_over() {
    let (a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    a.create_bucket("more").await;
    let mut a = site(a, 3, &mut b).await;
    a.replicas[1].set_env(PAUSE, "100");
    a.replicas[2].allow_event("index-disk");
    let blocked = index_dir(&a.replicas[2]);
    std::fs::create_dir_all(blocked.parent().unwrap()).unwrap();
    std::fs::write(blocked, "not a folder").unwrap();
    tokio::join!(a.replicas[0].start(), b.start());
    sync(&a, &b, "initial").await;

    start_until_ready(&mut a.replicas[1]).await;
    put(&a, "more", "key", "content").await;
    a.configure(|config| config.publish_buckets.push(PublishBucket { bucket: "more".into(), allow: None }));
    a.replicas[..2].iter_mut().for_each(|replica| replica.reload());
    eventually!(SOON, "the added bucket's index", saved_at(&a.replicas[1]).len() == 2);
    eventually!(SOON, "both to be current", indexes(&a.replicas[1]).await == all_current(2));
    a.replicas[1].inject(Fault::Terminate).await;

    start_until_ready(&mut a.replicas[2]).await;
    let failed = indexes(&a.replicas[2]).await;
    assert_eq!((&failed["failed"], &failed["code"]), (&json!(2), &json!("index-disk")), "{failed}");
    assert_eq!(rebuilds(&a.replicas[2]), 0, "it replayed a catalog into memory");
    a.fail_over(Fault::Terminate).await;
    sync(&a, &b, "in memory").await;
    tokio::join!(a.finish(), b.rhio.finish());
}
