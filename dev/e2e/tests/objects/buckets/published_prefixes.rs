//! `prefix` and `exclude` on publications.

use std::os::unix::fs::symlink;

use common::blob_peer::{all, ask as ask_for_content, request};
use common::buckets::{Kind, ask, delete, get, keys, pair_of, put, wait_for_keys, wait_for_object};
use common::peer::Peer;
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, delete_stream, expect_restarts, finish, start, waits_with};
use rhio_core::id::{BlobHash, LogId, OpSeq};
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::operation::Operation;
use rhio_core::peers::grant::SignedGrant;
use rhio_core::wire::{Frame, Interest, LogState, Pull, Want};
use rhio_net::connection::Connection;
use rhio_net::stream::{self, FrameReader, FrameWriter};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Cluster, Node, eventually};

const TEAM: &[&str] = &["prefix: team/", "exclude: ['*.tmp']"];
/// Each object's content is its key.
const KEYS: [&str; 6] = ["secret/a", "team/a", "team/b", "team/c", "team/d.tmp", "teams"];

/// An author that has [`KEYS`], a subscriber that follows deletes, and a reader that the test controls.
async fn nodes(kind: Kind, filter: &[&str]) -> (Cluster, Cluster, Peer) {
    let (mut a, mut b) = pair_of(kind, Kind::Folder, Some("follow")).await;
    let reader = Peer::beside(&a).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.rewrite_config(|config| config.nodes.push(Node { endpoints: Vec::new(), ..reader.as_node() }));
    }
    set_filter(&mut a, filter);
    for key in KEYS {
        put(&a, "out", key, key).await;
    }
    (a, b, reader)
}

fn set_filter(a: &mut Cluster, filter: &[&str]) {
    // Some tests use a prefix without a trailing slash.
    a.rhio.allow_event("config_warning");
    let options = filter.iter().map(|option| (0, (*option).to_owned())).collect();
    a.rhio.rewrite_config(|config| config.publish_bucket_options = options);
}

fn without<'a>(keys: &[&'a str], gone: &[&str]) -> Vec<&'a str> {
    keys.iter().copied().filter(|key| !gone.contains(key)).collect()
}

/// Waits until the subscriber has applied the author's whole catalog, which has this many objects.
async fn wait_for_sync(a: &Cluster, b: &Cluster, objects: usize) {
    eventually!(SOON, "lag 0", {
        let publication = a.rhio.get("/api/v1/publications").await.json()[0].clone();
        let subscription = b.rhio.get("/api/v1/subscriptions").await.json()[0].clone();
        let listed = b.rhio.get("/api/v1/blobs").await.json();
        let is_idle = |entry: &Value| entry["lag"]["objects"] == 0 && entry["obstacle_count"] == 0;
        let is_synced = is_idle(&publication)
            && is_idle(&subscription)
            && publication["position"]["log"] == subscription["position"]["log"]
            && listed.as_array().is_some_and(|listed| listed.len() == objects);
        if is_synced { Ok(()) } else { Err(format!("{publication} {subscription} {listed}")) }
    });
}

async fn send(connection: &Connection, frame: Frame) -> (FrameWriter, FrameReader) {
    let (mut writer, reader) = stream::open(connection).await.unwrap();
    writer.send(&frame).await.unwrap();
    (writer, reader)
}

async fn next(reader: &mut FrameReader) -> Option<Frame> {
    tokio::time::timeout(SOON, reader.next()).await.unwrap().ok().flatten()
}

async fn pull(connection: &Connection, log: LogId) -> (FrameWriter, FrameReader) {
    send(connection, Frame::Pull(Pull { log, next: OpSeq(0), previous: None, want: Want::Bucket })).await
}

async fn log_state(connection: &Connection) -> LogState {
    let (_writer, mut reader) = send(connection, Frame::Watch(Interest::Bucket("out".into()))).await;
    loop {
        if let Frame::Logs(mut logs) = next(&mut reader).await.unwrap()
            && let Some(state) = logs.pop()
        {
            return state;
        }
    }
}

/// The current catalog up to its end mark: the keys that it puts, and those that it deletes. It may contain nothing
/// else: released subscribers delete what a `Complete` entry implies.
async fn catalog(connection: &Connection) -> (Vec<String>, Vec<String>) {
    let (_writer, mut reader) = pull(connection, log_state(connection).await.descriptor.id()).await;
    let (mut puts, mut deletes) = (Vec::new(), Vec::new());
    loop {
        let Frame::Batch(batch) = next(&mut reader).await.unwrap() else { continue };
        for entry in Operation::verify(batch.operation).unwrap().entries() {
            match (ScopeMark::of(entry), entry) {
                (Some(ScopeMark::Begin(_)), _) => {}
                (Some(ScopeMark::End(_)), _) => {
                    puts.sort();
                    return (puts, deletes);
                }
                (_, CatalogEntry::Put(put)) => puts.push(put.key.to_string()),
                (_, CatalogEntry::Delete(key)) => deletes.push(key.to_string()),
                _ => panic!("unexpected {entry:?}"),
            }
        }
    }
}

async fn serves_log(connection: &Connection, log: LogId) -> bool {
    let (_writer, mut reader) = pull(connection, log).await;
    matches!(next(&mut reader).await, Some(Frame::Batch(_)))
}

async fn serves_content(connection: &Connection, content: &str) -> bool {
    let hash = BlobHash::from_bytes(*blake3::hash(content.as_bytes()).as_bytes());
    let (_send, mut recv) = ask_for_content(connection, &request(hash, &[0, 1])).await;
    all(&mut recv).await.is_ok_and(|response| response.ends_with(content.as_bytes()))
}

#[tokio::test]
async fn a_reader_learns_only_the_published_keys() {
    let (mut a, mut b, reader) = nodes(Kind::Folder, TEAM).await;
    // Published, each of these would be reported, and named in the catalog.
    for link in ["link", "secret/link", "team/link.tmp"] {
        symlink("nowhere", a.folder().join("out").join(link)).unwrap();
    }
    start(&mut a, &mut b).await;
    wait_for_sync(&a, &b, 3).await;
    let connection = reader.dial(&a).await;
    assert_eq!(catalog(&connection).await, (["team/a", "team/b", "team/c"].map(String::from).into(), Vec::new()));
    for key in KEYS {
        assert_eq!(serves_content(&connection, key).await, ["team/a", "team/b", "team/c"].contains(&key), "{key}");
    }
    let status = a.rhio.get("/api/v1/publications").await.json();
    assert_eq!((&status[0]["prefix"], &status[0]["exclude"]), (&json!("team/"), &json!(["*.tmp"])));

    for key in ["secret/new", "team/new.tmp", "team/sub/new"] {
        put(&a, "out", key, key).await;
    }
    wait_for_object(&b, "inbox", "team/sub/new", b"team/sub/new").await;
    delete(&a, "out", "team/a").await;
    wait_for_keys(&b, "inbox", &["team/b", "team/c", "team/sub/new"]).await;

    // A restart under the same filter continues the epoch.
    let before = log_state(&connection).await.descriptor;
    a.rhio.restart().await;
    assert_eq!(log_state(&reader.dial(&a).await).await.descriptor, before);

    // The excluded objects show that the bucket is not empty.
    for key in ["team/b", "team/c", "team/sub/new"] {
        delete(&a, "out", key).await;
    }
    wait_for_keys(&b, "inbox", &[]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_prefix_may_end_within_a_name() {
    let (mut a, mut b, _reader) = nodes(Kind::Folder, &["prefix: team"]).await;
    start(&mut a, &mut b).await;
    wait_for_sync(&a, &b, 5).await;
    assert_eq!(keys(&b, "inbox").await, without(&KEYS, &["secret/a"]));
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn narrowing_hides_the_old_epoch_and_deletes_nothing() {
    let (mut a, mut b, reader) = nodes(Kind::Versity, &[]).await;
    let endpoint = a.rhio.config.s3.as_ref().unwrap().endpoint.clone();
    let proxy = S3Proxy::between(&mut a, &endpoint).await;
    start(&mut a, &mut b).await;
    wait_for_sync(&a, &b, KEYS.len()).await;
    let (author, replica) = (reader.dial(&a).await, reader.dial(&b).await);
    let old = log_state(&author).await.descriptor;
    eventually!(SOON, "the replica to forward the catalog", serves_log(&replica, old.id()).await);
    assert!(serves_content(&replica, "secret/a").await);
    let reads =
        || proxy.count(|asked| asked.method == "GET" && !asked.is_listing() && !asked.query.contains("tagging"));
    let reads_before = reads();

    // The old epoch is withdrawn before the new one is complete.
    proxy.set(|asked| if asked.is_listing() { Fate::Hold } else { Fate::Pass });
    set_filter(&mut a, TEAM);
    a.rhio.reload();
    eventually!(SOON, "the replica to stop forwarding it", !serves_log(&replica, old.id()).await);
    assert!(!serves_log(&author, old.id()).await);
    assert!(!serves_content(&author, "secret/a").await);
    let (_writer, mut watch) = send(&author, Frame::Watch(Interest::Bucket("out".into()))).await;
    let Some(Frame::Charter(grant)) = next(&mut watch).await else { panic!("no grant") };
    assert!(SignedGrant::read(grant).unwrap().statement().logs.iter().all(|log| log.epoch > old.epoch));

    proxy.heal();
    wait_for_sync(&a, &b, 3).await;
    assert_eq!(catalog(&author).await, (["team/a", "team/b", "team/c"].map(String::from).into(), Vec::new()));
    assert_eq!(reads(), reads_before);
    for key in ["secret/a", "team/d.tmp"] {
        assert!(!serves_content(&author, key).await && !serves_content(&replica, key).await, "{key}");
    }

    delete(&a, "out", "secret/a").await;
    delete(&a, "out", "team/a").await;
    wait_for_keys(&b, "inbox", &without(&KEYS, &["team/a"])).await;

    // Widening publishes the rest.
    put(&a, "out", "teams", "changed").await;
    set_filter(&mut a, &["prefix: team"]);
    a.rhio.reload();
    wait_for_object(&b, "inbox", "teams", b"changed").await;
    wait_for_sync(&a, &b, 4).await;
    assert_eq!(keys(&b, "inbox").await, without(&KEYS, &["team/a"]));
    finish(a, b).await;
}

#[tokio::test]
async fn a_subscriber_that_missed_the_narrowing_gets_only_the_real_deletes() {
    let (mut a, mut b, reader) = nodes(Kind::Folder, &[]).await;
    start(&mut a, &mut b).await;
    wait_for_sync(&a, &b, KEYS.len()).await;
    b.rhio.terminate().await;
    delete(&a, "out", "team/a").await;
    delete(&a, "out", "teams").await;
    eventually!(SOON, "the deletes to be signed", {
        a.rhio.get("/api/v1/blobs").await.json().as_array().unwrap().len() == KEYS.len() - 2
    });
    a.rhio.terminate().await;
    delete(&a, "out", "team/b").await;

    // The author crashes twice during the first filtered epoch.
    set_filter(&mut a, TEAM);
    for failpoint in ["catalog-described:1", "catalog-stored:2"] {
        a.rhio.set_env("RHIO_FAILPOINTS", failpoint);
        a.rhio.spawn().unwrap();
        assert!(a.rhio.wait_exit(SOON).await.is_some(), "{failpoint}");
    }
    a.rhio.remove_env("RHIO_FAILPOINTS");
    let expected = (vec!["team/c".to_owned()], vec!["team/a".to_owned(), "team/b".to_owned()]);
    a.start().await;
    let connection = reader.dial(&a).await;
    assert_eq!(catalog(&connection).await, expected);
    let first = log_state(&connection).await.descriptor;

    // A restart of NATS starts another epoch.
    a.rhio.wait_for_event("catalog_complete", SOON).await;
    a.rhio.terminate().await;
    a.nats.restart().await;
    start(&mut a, &mut b).await;
    let connection = reader.dial(&a).await;
    assert_eq!(catalog(&connection).await, expected);
    assert_ne!(log_state(&connection).await.descriptor, first);
    wait_for_sync(&a, &b, 1).await;
    assert_eq!(keys(&b, "inbox").await, without(&KEYS, &["team/a", "team/b"]));

    b.rhio.restart().await;
    wait_for_sync(&a, &b, 1).await;
    assert_eq!(keys(&b, "inbox").await, without(&KEYS, &["team/a", "team/b"]));
    finish(a, b).await;
}

#[tokio::test]
async fn without_the_authors_state_only_an_unchanged_filter_implies_deletes() {
    let (mut a, mut b, _reader) = nodes(Kind::Folder, &["prefix: team"]).await;
    start(&mut a, &mut b).await;
    wait_for_sync(&a, &b, 5).await;

    a.rhio.terminate().await;
    delete_stream(&a, "RHIO").await;
    set_filter(&mut a, TEAM);
    a.start().await;
    wait_for_sync(&a, &b, 3).await;
    assert_eq!(keys(&b, "inbox").await, without(&KEYS, &["secret/a"]));

    a.rhio.terminate().await;
    delete_stream(&a, "RHIO").await;
    delete(&a, "out", "team/a").await;
    a.start().await;
    wait_for_sync(&a, &b, 2).await;
    wait_for_keys(&b, "inbox", &without(&KEYS, &["secret/a", "team/a"])).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_link_above_the_prefix_is_not_followed_and_deletes_nothing() {
    let (mut a, mut b, reader) = nodes(Kind::Folder, &["prefix: team/sub/x"]).await;
    a.rhio.allow_event("not-an-object");
    put(&a, "out", "team/sub/x1", "published").await;
    put(&a, "out", "team/sub/y", "outside").await;
    put(&a, "out", "secret/sub/x2", "behind the link").await;
    start(&mut a, &mut b).await;
    wait_for_sync(&a, &b, 1).await;

    a.rhio.terminate().await;
    delete_stream(&a, "RHIO").await;
    let out = a.folder().join("out");
    std::fs::remove_dir_all(out.join("team")).unwrap();
    symlink("secret", out.join("team")).unwrap();
    let mark = a.rhio.log_mark();
    a.start().await;
    a.rhio.wait_for_event_after(mark, "catalog_complete", SOON).await;
    let connection = reader.dial(&a).await;
    let log = log_state(&connection).await.descriptor.id().to_string();
    eventually!(SOON, "the new epoch to be applied", {
        let subscription = b.rhio.get("/api/v1/subscriptions").await.json()[0].clone();
        let is_applied = subscription["position"]["log"] == log && subscription["lag"]["objects"] == 0;
        if is_applied { Ok(()) } else { Err(subscription.to_string()) }
    });
    assert!(!serves_content(&connection, "behind the link").await);
    assert_eq!(keys(&b, "inbox").await, ["team/sub/x1"]);
    finish(a, b).await;
}

#[tokio::test]
async fn an_import_outside_the_filter_is_refused() {
    let (mut a, mut b, _reader) = nodes(Kind::Folder, TEAM).await;
    let folder = TempDir::with_prefix("rhio-import-").unwrap();
    let path = folder.path().join("file");
    std::fs::write(&path, "imported").unwrap();
    a.rhio.rewrite_config(|config| config.import_dirs = vec![folder.path().display().to_string()]);
    start(&mut a, &mut b).await;
    let import = async |key: &str| ask(&a, "rhio.import", &json!({ "path": path, "key": key }).to_string()).await;
    for (key, reason) in [("file", "prefix 'team/'"), ("team/file.tmp", "'exclude'")] {
        let (code, message) = import(key).await.unwrap_err();
        assert!(code == 400 && message.contains(reason), "{code} {message}");
        assert_eq!(get(&a, "out", key).await, None);
    }
    import("team/file").await.unwrap();
    wait_for_object(&b, "inbox", "team/file", b"imported").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_policy_for_the_prefix_is_enough() {
    let (mut a, mut b, _reader) = nodes(Kind::S3, &[]).await;
    let statement = |effect, action, resource: &str| json!({ "Effect": effect, "Principal": "*", "Action": action, "Resource": format!("arn:aws:s3:::out{resource}") });
    let mut no_listing = statement("Deny", "s3:ListBucket", "");
    no_listing["Condition"] = json!({ "StringNotLike": { "s3:prefix": "team/*" } });
    let mut no_objects = json!({ "Effect": "Deny", "Principal": "*", "NotResource": "arn:aws:s3:::out/team/*" });
    no_objects["Action"] = json!(["s3:GetObject", "s3:GetObjectTagging", "s3:PutObject", "s3:DeleteObject"]);
    let statements = [statement("Allow", "s3:*", ""), statement("Allow", "s3:*", "/*"), no_listing, no_objects];
    let policy = json!({ "Version": "2012-10-17", "Statement": statements });
    a.bucket("out").unwrap().set(None, "policy", &policy.to_string()).await;

    // The server enforces it.
    a.rhio.allow_event("s3-permission");
    a.rhio.spawn().unwrap();
    eventually!(SOON, "the API", a.rhio.try_get("/api/v1/status").await.is_some_and(|response| response.status == 200));
    waits_with(&a, "s3-permission", "policy").await;
    a.rhio.terminate().await;

    set_filter(&mut a, TEAM);
    start(&mut a, &mut b).await;
    wait_for_sync(&a, &b, 3).await;
    delete(&a, "out", "team/a").await;
    put(&a, "out", "team/new", "new").await;
    wait_for_keys(&b, "inbox", &["team/b", "team/c", "team/new"]).await;
    eventually!(SOON, "a healthy author", a.rhio.get("/health").await.json()["status"] == "Running");
    assert!(a.rhio.cli_ok(&["check"]).await.contains("3 objects"));
    finish(a, b).await;
}

/// The index of the author's load since its start, the entries that it replayed, and its objects.
async fn loaded(a: &Cluster) -> (String, u64, u64) {
    let event = a.rhio.wait_for_event("catalog_loaded", SOON).await;
    let number = |name| event.field(name).and_then(Value::as_u64).unwrap();
    (event.field("index").and_then(Value::as_str).unwrap().to_owned(), number("replayed"), number("objects"))
}

#[tokio::test]
async fn a_restart_replays_only_the_tail_unless_the_filter_has_changed() {
    let (mut a, mut b, _reader) = nodes(Kind::Folder, TEAM).await;
    [&mut a, &mut b].into_iter().for_each(expect_restarts);
    start(&mut a, &mut b).await;
    wait_for_sync(&a, &b, 3).await;
    a.rhio.restart().await;
    assert_eq!(loaded(&a).await, ("saved".to_owned(), 0, 3));

    put(&a, "out", "team/new", "team/new").await;
    wait_for_object(&b, "inbox", "team/new", b"team/new").await;
    a.rhio.kill();
    a.start().await;
    // A periodic save may have come before the crash.
    let (index, replayed, objects) = loaded(&a).await;
    assert!(index == "saved" && replayed <= 1 && objects == 4, "{index} {replayed} {objects}");

    // Only the entries that the index covers show that the epoch has keys outside this filter.
    a.rhio.terminate().await;
    set_filter(&mut a, &["prefix: team/a"]);
    a.start().await;
    a.rhio.wait_for_event("catalog_started", SOON).await;
    wait_for_sync(&a, &b, 1).await;
    assert_eq!(keys(&b, "inbox").await, ["team/a", "team/b", "team/c", "team/new"]);
    finish(a, b).await;
}
