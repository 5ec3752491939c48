//! This version's `rhio check` at nodes that run 0.6.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use common::admin::{api, holds, info, send};
use common::buckets::{keys, put, wait_for_object};
use common::entries::{self, finding, findings};
use common::{SOON, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, LogEvent, eventually};

use crate::compat::versions::{Version, link, site_of_0_6};

const STANDBY_STEPS: [&str; 5] = ["validators", "replaced_parts", "overwrites", "consumed_copies", "shared_hub"];

/// `b` mirrors the stream of `a`, and has three of its buckets. Only `tables` has a `_SUCCESS`.
async fn running_sites() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(site_of_0_6("a"), site_of_0_6("b"));
    a.create_stream("S", &["s.>"]).await;
    for bucket in ["tables", "docs", "scans"] {
        tokio::join!(a.create_bucket(bucket), b.create_bucket(bucket));
    }
    let published = json!({"streams": [{"match": "*", "mirror": true}], "s3_buckets": ["tables", "docs", "scans"]});
    let subscribed = json!({
        "streams": [{"name": "all", "node": "a", "match": "*", "mirror": true}],
        "s3_buckets": [
            {"node": "a", "remote_bucket": "tables", "local_bucket": "tables"},
            {"node": "a", "remote_bucket": "docs", "local_bucket": "docs", "backup_prefix": ".old/"},
            {"node": "a", "remote_bucket": "scans", "local_bucket": "scans", "require": "valid"},
        ],
    });
    entries::configure(&mut a, &[&b], &json!({"publish": published}));
    entries::configure(&mut b, &[&a], &json!({"subscribe": subscribed, "validation": {"voters": ["b"]}, "name": "b"}));
    start(&mut a, &mut b).await;
    send(&a, 0..3).await;
    put(&a, "tables", "t/_SUCCESS", "done").await;
    holds(&b, 0..3).await;
    wait_for_object(&b, "tables", "t/_SUCCESS", b"done").await;
    eventually!(SOON, "the first segment of the restore journal", !keys(&b, "docs").await.is_empty());
    (a, b)
}

fn steps(found: &[Value]) -> Vec<&str> {
    found.iter().filter(|one| one["check"] == "upgrade").map(|one| one["name"].as_str().unwrap()).collect()
}

/// The content and the modification time of each file and folder.
fn files(folder: &Path) -> BTreeMap<PathBuf, (Option<blake3::Hash>, SystemTime)> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        let metadata = fs::symlink_metadata(&path).unwrap();
        if metadata.is_dir() {
            all.extend(files(&path));
        }
        let content = metadata.is_file().then(|| blake3::hash(&fs::read(&path).unwrap()));
        all.insert(path, (content, metadata.modified().unwrap()));
    }
    all
}

/// A stream's settings and extent.
async fn described(site: &Cluster, stream: &str) -> Value {
    let info = info(site, stream).await;
    json!([info["config"], info["state"]["messages"], info["state"]["last_seq"]])
}

/// The names of the streams, the mirror, and each bucket's keys.
async fn data(site: &Cluster) -> Value {
    let names = api(&site.client().await, "STREAM.NAMES", Value::Null).await;
    let buckets = [keys(site, "tables").await, keys(site, "docs").await, keys(site, "scans").await];
    json!([names["streams"], described(site, "S").await, buckets])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn beside_a_running_daemon_it_names_the_steps_until_the_upgrade() {
    let (mut a, mut b) = running_sites().await;
    let connections = |site: &Cluster| site.rhio.logs().iter().filter(|line| line.code() == "peer_connected").count();
    let connected = [connections(&a), connections(&b)];
    let replicated = data(&b).await;
    for (site, expected) in [(&mut a, &["wait"][..]), (&mut b, &STANDBY_STEPS)] {
        link(site, Version::Current);
        // Without HTTP, it reaches the daemon over NATS, as it does from another host.
        for port in ["0".to_owned(), site.rhio.config.http_bind_port.to_string()] {
            site.rhio.set_env("RHIO_HTTP_BIND_PORT", &port);
            let found = findings(site).await;
            assert_eq!(steps(&found), expected, "{}", json!(found));
            finding(&found, "api", "warn", "is open without a token");
            finding(&found, "node", "ok", "the daemon is connected");
            assert!(found.iter().all(|one| one["result"] != "fail"), "{}", json!(found));
        }
    }
    finding(&findings(&b).await, "upgrade", "warn", "'.rhio-replaced/' ('tables')");
    assert_eq!(data(&b).await, replicated);
    send(&a, 3..4).await;
    holds(&b, 0..4).await;
    assert_eq!([connections(&a), connections(&b)], connected);

    for site in [&mut a, &mut b] {
        site.rhio.restart().await;
        assert_eq!(steps(&findings(site).await), [""; 0]);
    }
    // The step for a shared hub.
    b.rhio.allow_event(LogEvent::code("stream-failed").text("stream not found"));
    common::delete_stream(&b, "S").await;
    holds(&b, 0..4).await;
    let origin = info(&b, "S").await["config"]["mirror"]["external"]["api"].to_string();
    assert!(origin.contains(&b.rhio.public_key()), "{origin}");
    finish(a, b).await;
}

/// The daemon is stopped, so that every change would be the command's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn it_changes_no_file_and_no_state() {
    let (a, mut b) = running_sites().await;
    b.rhio.terminate().await;
    link(&b, Version::Current);
    let files_before = files(b.rhio.folder());
    let stored_before = [data(&b).await, described(&b, "RHIO").await];
    finding(&findings(&b).await, "node", "ok", "accepts this node");
    assert_eq!(files(b.rhio.folder()), files_before);
    assert_eq!([data(&b).await, described(&b, "RHIO").await], stored_before);

    link(&b, Version::V0_6);
    b.start().await;
    put(&a, "docs", "later", "content").await;
    wait_for_object(&b, "docs", "later", b"content").await;
    finish(a, b).await;
}
