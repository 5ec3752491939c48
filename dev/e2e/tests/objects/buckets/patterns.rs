//! Buckets and nodes that are selected by pattern.

use std::fs;

use common::admin::api;
use common::buckets::{Heard, Kind, ask, cluster, content, keys, lines_with, put, wait_for_keys, wait_for_object};
use common::entries::{configure, documented_permissions, finding, findings, wait_for_match, wait_for_pattern};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, counted, finish, start};
use serde_json::{Value, json};
use testkit::gateway::Gateway;
use testkit::{Cluster, S3Section, eventually};

use crate::buckets::create::{DELETED, created, remove_bucket};

const PUBLISH: &str = "publish.s3_buckets";
const SUBSCRIBE: &str = "subscribe.s3_buckets";

fn publish() -> Value {
    json!({ "s3_buckets": ["cam-*"] })
}

fn subscribe(node: &str) -> Value {
    json!({ "s3_buckets": [
        { "node": node, "remote_bucket": "cam-*", "local_bucket": "{bucket}", "create": true, "deletes": "follow" }
    ] })
}

/// `b` copies the buckets `cam-*` of `a`.
async fn pair(source: Kind, destination: Kind) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(cluster("a", source), cluster("b", destination));
    configure(&mut a, &[&b], &json!({ "publish": publish() }));
    configure(&mut b, &[&a], &json!({ "subscribe": subscribe("a") }));
    (a, b)
}

/// Creates a bucket whose object `k` holds the bucket's name.
async fn add(cluster: &Cluster, name: &str) {
    cluster.create_bucket(name).await;
    put(cluster, name, "k", name).await;
}

#[tokio::test]
async fn a_new_bucket_arrives_with_the_documented_policies() {
    let (mut a, mut b) = pair(Kind::S3, Kind::S3).await;
    let restrict = async |cluster: &mut Cluster, position| {
        let keys = cluster.s3_mut().add_user(documented_permissions("## S3", position)).await;
        cluster.rhio.rewrite_config(|config| config.s3.as_mut().unwrap().credentials = Some(keys));
    };
    tokio::join!(restrict(&mut a, 0), restrict(&mut b, 1));
    add(&a, "cam-1").await;
    add(&a, "other").await;
    start(&mut a, &mut b).await;
    created(&b, 1).await;
    add(&a, "cam-2").await;
    created(&b, 2).await;
    for name in ["cam-1", "cam-2"] {
        wait_for_object(&b, name, "k", name.as_bytes()).await;
    }
    let found = findings(&a).await;
    finding(&found, "configuration", "ok", "1 publication");
    finding(&found, "publish_pattern", "ok", "(cam-1, cam-2)");
    finding(&findings(&b).await, "subscribe_pattern", "ok", "(cam-1, cam-2)");

    // The server enforces the policy.
    a.rhio.terminate().await;
    configure(&mut a, &[&b], &json!({ "publish": { "s3_buckets": ["other"] } }));
    finding(&findings(&a).await, "publish_bucket", "fail", "access denied");
    finish(a, b).await;
}

#[tokio::test]
async fn verify_covers_a_new_bucket_and_fails_for_one_that_is_left_out() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    add(&a, "cam-1").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "cam-1", &["k"]).await;
    add(&a, "cam-2").await;
    // The author may still be scanning it, which fails the command.
    let verified = b.rhio.cli(&["verify", "cam-*"]).await;
    assert!(String::from_utf8_lossy(&verified.stdout).contains("a:cam-2"), "{verified:?}");
    assert!(!verified.status.success() || keys(&b, "cam-2").await == ["k"], "{verified:?}");

    put(&a, "cam-3 old", "k", "k").await;
    let verified = b.rhio.cli(&["verify", "cam-*"]).await;
    let is_named = String::from_utf8_lossy(&verified.stderr).contains("incomplete without 'cam-3 old'");
    assert!(is_named && !verified.status.success(), "{verified:?}");

    b.rhio.allow_event("not-published-for-us");
    configure(&mut a, &[&b], &json!({ "publish": { "s3_buckets": ["other-*"] } }));
    a.rhio.reload();
    wait_for_pattern(&b, SUBSCRIBE, |pattern| pattern["code"] == "not-published-for-us").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_pattern_is_equal_with_an_empty_bucket_unless_all_are_empty() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    a.create_bucket("cam-empty").await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the refusal", {
        let verified = b.rhio.cli(&["verify", "cam-*"]).await;
        assert!(!verified.status.success(), "{verified:?}");
        String::from_utf8_lossy(&verified.stderr).contains("nothing was compared")
    });
    add(&a, "cam-1").await;
    wait_for_keys(&b, "cam-1", &["k"]).await;
    assert!(b.rhio.cli_ok(&["verify", "cam-*"]).await.contains("cam-empty: equal"));
    finish(a, b).await;
}

#[tokio::test]
async fn a_denied_listing_is_reported_and_other_entries_continue() {
    let (mut a, mut b) = pair(Kind::S3, Kind::Folder).await;
    configure(&mut a, &[&b], &json!({ "publish": { "s3_buckets": ["cam-1", "cam-*"] } }));
    let proxy = S3Proxy::of(&mut a).await;
    proxy.set(|asked| if asked.has("max-buckets") { Fate::refusal(403, "AccessDenied") } else { Fate::Pass });
    a.rhio.allow_event("s3-permission");
    add(&a, "cam-1").await;
    add(&a, "cam-2").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "cam-1", &["k"]).await;
    wait_for_pattern(&a, PUBLISH, |pattern| pattern["code"] == "s3-permission").await;
    wait_for_pattern(&b, SUBSCRIBE, |pattern| pattern["is_current"] == false).await;
    finding(&findings(&a).await, "publish_pattern", "fail", "s3:ListAllMyBuckets");
    proxy.heal();
    wait_for_keys(&b, "cam-2", &["k"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn each_edge_gets_its_prefix() {
    let node = |name| cluster(name, Kind::Folder);
    let (mut hub, mut one, mut two) = tokio::join!(node("hub"), node("edge-1"), node("edge-2"));
    let entry = json!({
        "node": "edge-*", "remote_bucket": "scans", "local_bucket": "archive", "local_prefix": "{node}/", "create": true
    });
    configure(&mut hub, &[&one, &two], &json!({ "subscribe": { "s3_buckets": [entry] } }));
    for edge in [&mut one, &mut two] {
        configure(edge, &[&hub], &json!({ "publish": { "s3_buckets": ["scans"] } }));
        put(edge, "scans", "k", edge.rhio.name()).await;
    }
    start(&mut one, &mut two).await;
    let found = findings(&hub).await;
    finding(&found, "subscribe_pattern", "ok", "2 nodes (edge-1, edge-2)");
    finding(&found, "subscribe_bucket", "ok", "will be created");
    assert!(!found.iter().any(|it| it["result"] == "fail" || it["check"] == "node" && it["name"] == "edge-*"));
    assert_eq!(fs::read_dir(hub.folder()).unwrap().count(), 0);
    hub.start().await;
    for name in ["edge-1", "edge-2"] {
        wait_for_object(&hub, "archive", &format!("{name}/k"), name.as_bytes()).await;
    }
    assert_eq!(lines_with(&hub, "bucket_created"), 1);
    hub.rhio.finish().await;
    finish(one, two).await;
}

#[tokio::test]
async fn the_same_entries_at_both_sites_neither_echo_nor_bring_back_a_bucket() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    let sections = json!({ "publish": publish(), "subscribe": subscribe("*") });
    configure(&mut a, &[&b], &sections);
    configure(&mut b, &[&a], &sections);
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_events(DELETED);
    }
    let at_a = Heard::at(&a).await;
    add(&a, "cam-1").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "cam-1", &["k"]).await;
    wait_for_match(&a, SUBSCRIBE, "cam-1", Some("matched")).await;

    remove_bucket(&b, "cam-1").await;
    wait_for_keys(&b, "cam-1", &["k"]).await;
    put(&b, "cam-1", "reply", "reply").await;
    at_a.wait_for("reply").await;
    assert_eq!(at_a.keys(), ["reply"]);
    assert_eq!(counted(&b, "rhio_bucket_objects").await, 1.0);

    remove_bucket(&a, "cam-1").await;
    wait_for_match(&b, SUBSCRIBE, "cam-1", Some("gone")).await;
    a.rhio.restart().await;
    wait_for_match(&a, SUBSCRIBE, "cam-1", Some("skipped")).await;
    assert!(!a.folder().join("cam-1").exists());
    assert_eq!(keys(&b, "cam-1").await, ["k", "reply"]);
    finish(a, b).await;
}

#[tokio::test]
async fn renamed_copies_do_not_multiply_between_two_sites() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    let mut sections = json!({ "publish": publish(), "subscribe": subscribe("*") });
    sections["subscribe"]["s3_buckets"][0]["local_bucket"] = json!("{bucket}-copy");
    configure(&mut a, &[&b], &sections);
    configure(&mut b, &[&a], &sections);
    add(&a, "cam-1").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "cam-1-copy", &["k"]).await;
    wait_for_match(&a, SUBSCRIBE, "cam-1-copy", Some("skipped")).await;
    assert!(!a.folder().join("cam-1-copy-copy").exists());
    finish(a, b).await;
}

/// Whether a node has an index or a folder watch open.
fn has_open_files(cluster: &Cluster) -> bool {
    let open = fs::read_dir(format!("/proc/{}/fd", cluster.rhio.process_id())).unwrap().flatten();
    let mut targets = open.filter_map(|entry| fs::read_link(entry.path()).ok());
    targets.any(|target| {
        ["/index/", "inotify"].iter().any(|it| target.to_string_lossy().contains(it)) && !target.ends_with("lock")
    })
}

#[tokio::test]
async fn a_deleted_source_leaves_its_copy_and_nothing_else() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_events(DELETED);
    }
    add(&a, "cam-1").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "cam-1", &["k"]).await;
    assert!(has_open_files(&a) && has_open_files(&b));
    fs::remove_dir_all(a.folder().join("cam-1")).unwrap();
    wait_for_match(&b, SUBSCRIBE, "cam-1", Some("gone")).await;
    assert_eq!(keys(&b, "cam-1").await, ["k"]);
    for cluster in [&a, &b] {
        eventually!(SOON, "its files to be closed", !has_open_files(cluster));
        eventually!(SOON, "its metrics to go", !cluster.rhio.get("/metrics").await.body.contains("cam-1"));
    }

    remove_bucket(&b, "cam-1").await;
    put(&a, "cam-1", "k", "second").await;
    wait_for_object(&b, "cam-1", "k", b"second").await;
    finish(a, b).await;
}

/// Follows the remedy of `stale_state`, which must leave one catalog.
async fn purge_catalog(cluster: &mut Cluster, bucket: &str) {
    cluster.rhio.terminate().await;
    let found = findings(cluster).await;
    let client = cluster.client().await;
    for subject in finding(&found, "stale_state", "ok", &format!("({bucket})"))["subjects"].as_array().unwrap() {
        api(&client, "STREAM.PURGE.RHIO", json!({ "filter": subject })).await;
    }
    assert_eq!([state_subjects(cluster, "ops").await, state_subjects(cluster, "log").await], [1, 1]);
    cluster.start().await;
}

async fn state_subjects(cluster: &Cluster, kind: &str) -> usize {
    let filter = json!({ "subjects_filter": format!("$RHIO.*.{kind}.>") });
    let info = api(&cluster.client().await, "STREAM.INFO.RHIO", filter).await;
    info["state"]["subjects"].as_object().map_or(0, |subjects| subjects.len())
}

#[tokio::test]
async fn the_catalog_of_a_deleted_bucket_can_be_removed() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_events(DELETED);
        common::expect_departures(cluster);
    }
    tokio::join!(add(&a, "cam-1"), add(&a, "cam-2"));
    start(&mut a, &mut b).await;
    tokio::join!(wait_for_keys(&b, "cam-1", &["k"]), wait_for_keys(&b, "cam-2", &["k"]));
    remove_bucket(&a, "cam-1").await;
    wait_for_match(&b, SUBSCRIBE, "cam-1", Some("gone")).await;
    b.rhio.wait_for_text("no longer publishes", SOON).await;
    purge_catalog(&mut a, "cam-1").await;
    purge_catalog(&mut b, "cam-1").await;

    for name in ["cam-1", "cam-2"] {
        put(&a, name, "new", name).await;
    }
    tokio::join!(wait_for_keys(&b, "cam-1", &["k", "new"]), wait_for_keys(&b, "cam-2", &["k", "new"]));
    finish(a, b).await;
}

#[tokio::test]
async fn content_that_an_emptied_bucket_had_is_served_from_another() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    // A pattern's entry would report the empty bucket only after a grace period.
    configure(&mut a, &[&b], &json!({ "publish": { "s3_buckets": ["cam-1", "cam-2"] } }));
    a.create_bucket("cam-2").await;
    a.rhio.allow_event("bucket-lists-empty");
    let names: Vec<_> = (0..20).map(|number| format!("k{number}")).collect();
    for name in &names {
        put(&a, "cam-1", name, "same").await;
    }
    start(&mut a, &mut b).await;
    for name in &names {
        wait_for_object(&b, "cam-1", name, b"same").await;
    }
    b.rhio.terminate().await;
    put(&a, "cam-2", "k", "same").await;
    eventually!(SOON, "both catalogs", counted(&a, "rhio_bucket_objects").await == 21.0);
    // The restart also drops the cached content.
    a.rhio.terminate().await;
    names.iter().for_each(|name| fs::remove_file(a.folder().join("cam-1").join(name)).unwrap());
    a.start().await;
    common::waits_with(&a, "bucket-lists-empty", "").await;
    b.start().await;
    wait_for_object(&b, "cam-2", "k", b"same").await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_unmounted_root_is_an_error_and_no_empty_list() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    let root = a.folder().join("root");
    a.rhio.rewrite_config(|config| config.s3 = Some(S3Section::folder(&root)));
    configure(&mut a, &[&b], &json!({ "publish": { "s3_buckets": ["*"] } }));
    a.rhio.allow_event("bucket-root");
    // The subscriber may ask while the root is unmounted.
    b.rhio.allow_event("peer-unavailable");
    for name in ["cam-1", ".hidden", "lost+found", "two words"] {
        put(&a, &format!("root/{name}"), "k", name).await;
    }
    fs::write(root.join("file"), "").unwrap();
    std::os::unix::fs::symlink(root.join(".hidden"), root.join("link")).unwrap();
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "cam-1", &["k"]).await;
    wait_for_pattern(&a, PUBLISH, |pattern| pattern["matches"].as_array().unwrap().len() == 2).await;
    wait_for_match(&a, PUBLISH, "two words", Some("skipped")).await;

    a.rhio.terminate().await;
    fs::rename(&root, a.folder().join("drive")).unwrap();
    finding(&findings(&a).await, "publish_pattern", "fail", "failed to list");
    fs::create_dir(&root).unwrap();
    a.start().await;
    wait_for_pattern(&a, PUBLISH, |pattern| pattern["code"] == "bucket-root").await;
    put(&a, "drive/cam-1", "later", "later").await;
    fs::rename(a.folder().join("drive"), &root).unwrap();
    wait_for_keys(&b, "cam-1", &["k", "later"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_subscriber_that_asks_before_the_pattern_has_listed_is_not_refused() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    let root = a.folder().join("root");
    a.rhio.rewrite_config(|config| config.s3 = Some(S3Section::folder(&root)));
    let entry = json!({ "node": "a", "remote_bucket": "cam-1", "local_bucket": "copy", "create": true });
    configure(&mut b, &[&a], &json!({ "subscribe": { "s3_buckets": [entry] } }));
    a.rhio.allow_event("bucket-root");
    b.rhio.allow_event("peer-unavailable");
    put(&a, "drive/cam-1", "k", "v").await;
    start(&mut a, &mut b).await;
    common::waits_with(&b, "peer-unavailable", "").await;
    fs::rename(a.folder().join("drive"), &root).unwrap();
    wait_for_keys(&b, "copy", &["k"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_restart_without_the_author_keeps_the_index_and_the_gateway() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::Folder).await;
    let gateway = Gateway::configure(&mut b, &[("films", "a/cam-1")]);
    let file = a.folder().join("film");
    fs::write(&file, "film").unwrap();
    a.rhio.rewrite_config(|config| {
        config.import_dirs = vec![file.parent().unwrap().display().to_string()];
        config.extra.push_str("\napi: { token: a-token-for-uploads-0123456789abcdef }");
    });
    a.create_bucket("cam-1").await;
    a.create_bucket("cam-2").await;
    start(&mut a, &mut b).await;
    created(&b, 2).await;
    let path = file.to_str().unwrap();
    assert!(ask(&a, "rhio.import", path).await.unwrap_err().1.contains("import.bucket"));
    ask(&a, "rhio.import", &json!({ "path": path, "bucket": "cam-1", "key": "imported" }).to_string()).await.unwrap();
    a.rhio.cli_ok(&["put", path, "cam-2/uploaded"]).await;
    wait_for_object(&b, "cam-1", "imported", b"film").await;
    wait_for_object(&b, "cam-2", "uploaded", b"film").await;
    finding(&findings(&b).await, "s3_gateway_bucket", "ok", "a/cam-1");
    eventually!(SOON, "both saved indexes", crate::buckets::indexes::index_files(&b).count() == 2);

    a.rhio.terminate().await;
    b.rhio.restart().await;
    rhio_tls::install_provider();
    let client = reqwest::Client::builder().timeout(SOON).no_proxy().tls_certs_only([]).build().unwrap();
    eventually!(SOON, "the object from the gateway", {
        client.get(gateway.presign_get("films", "imported")).send().await.unwrap().text().await.unwrap() == "film"
    });
    a.start().await;
    put(&a, "cam-1", "later", "later").await;
    wait_for_object(&b, "cam-1", "later", b"later").await;
    for cluster in [&a, &b] {
        assert!(cluster.rhio.get("/metrics").await.body.contains("\nrhio_index_rebuilds_total 0\n"));
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_multipart_upload_resumes_after_a_crash() {
    let (mut a, mut b) = pair(Kind::Folder, Kind::S3).await;
    let large = content(1, 17 << 20);
    put(&a, "cam-1", "large", large.clone()).await;
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|asked| if asked.part() > Some(1) { Fate::Hold } else { Fate::Pass });
    start(&mut a, &mut b).await;
    eventually!(SOON, "the second part", proxy.count(|asked| asked.part() == Some(2)) > 0);
    b.rhio.kill();
    proxy.heal();
    b.start().await;
    wait_for_object(&b, "cam-1", "large", &large).await;
    assert_eq!(proxy.count(|asked| asked.is_creation() && asked.path.ends_with("/large")), 1);
    finish(a, b).await;
}
