//! `move` deletes an original only while another site has that version, and `include` selects keys.

mod files;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;

use common::buckets::{self, Kind, content, delete, get, keys, put, wait_for_keys, wait_for_object, wait_until_gone};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, delete_stream, entries, finish, start};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

fn publish(edge: &mut Cluster, hubs: &[&Cluster], settings: Value) {
    let mut entry = json!({"bucket": "out"});
    entry.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    entries::configure(edge, hubs, &json!({"publish": {"s3_buckets": [entry]}}));
}

async fn hub(name: &str, edge: &Cluster) -> Cluster {
    let mut hub = buckets::cluster(name, Kind::Folder).await;
    hub.create_bucket("inbox").await;
    let entry = json!({"node": edge.rhio.name(), "remote_bucket": "out", "local_bucket": "inbox", "deletes": "follow"});
    entries::configure(&mut hub, &[edge], &json!({"subscribe": {"s3_buckets": [entry]}}));
    hub
}

/// `a` publishes `out` with these settings, and `b` follows its deletes.
async fn sites(source: Kind, settings: Value) -> (Cluster, Cluster) {
    let mut a = buckets::cluster("a", source).await;
    a.create_bucket("out").await;
    let b = hub("b", &a).await;
    publish(&mut a, &[&b], settings);
    (a, b)
}

fn to_b(min_age: &str) -> Value {
    json!({"move": {"nodes": ["b"], "min_age": min_age}})
}

async fn progress_is(edge: &Cluster, holds: impl Fn(&Value) -> bool) {
    eventually!(SOON, "the move's progress", {
        let progress = edge.rhio.get("/api/v1/status").await.json()["publications"][0]["move"].clone();
        if holds(&progress) { Ok(()) } else { Err(progress) }
    });
}

/// Moves one more object, and waits until the hub tracks no copy. It has then applied every entry.
async fn assert_hub_has(a: &Cluster, b: &Cluster, model: &BTreeMap<String, Vec<u8>>) {
    put(a, "out", "last", fastrand::u64(..).to_string()).await;
    eventually!(SOON, "an empty source", keys(a, "out").await.is_empty());
    eventually!(SOON, "a hub that tracks nothing", {
        let job: Value = serde_json::from_slice(&b.rhio.cli(&["verify", "inbox", "--json"]).await.stdout).unwrap();
        let result = &job["verifications"][0];
        if result["compared"] == 0 && result["extra"] == 0 { Ok(()) } else { Err(job) }
    });
    for (key, content) in model {
        assert!(get(b, "inbox", key).await.as_ref() == Some(content), "'{key}' in {:?}", keys(b, "inbox").await);
    }
}

async fn write(a: &Cluster, model: &mut BTreeMap<String, Vec<u8>>, prefix: &str, count: usize) {
    for number in 0..count {
        let key = format!("{prefix}{number}");
        let bytes = content(fastrand::u64(..), 1000);
        put(a, "out", &key, bytes.clone()).await;
        model.insert(key, bytes);
    }
}

#[tokio::test]
async fn originals_wait_for_the_hub_and_are_then_freed() {
    for source in [Kind::Folder, Kind::S3] {
        let (mut a, mut b) = sites(source, to_b("0s")).await;
        let mut model = BTreeMap::new();
        write(&a, &mut model, "day/", 30).await;
        a.start().await;
        progress_is(&a, |it| it["waiting_objects"] == 30 && it["waiting_for"] == json!(["b"])).await;
        assert!(a.rhio.cli_ok(&["status"]).await.contains("waiting for b"));
        assert_eq!(keys(&a, "out").await.len(), 30);

        b.start().await;
        progress_is(&a, |it| it["freed_objects"] == 30 && it["freed_bytes"] == 30_000).await;
        let status = a.rhio.cli_ok(&["status"]).await;
        assert!(status.contains("30 objects") && !status.contains("60 objects"), "{status}");
        assert!(source != Kind::Folder || a.folder().join("out/day").is_dir(), "the writer's directory is gone");
        assert_hub_has(&a, &b, &model).await;
        finish(a, b).await;
    }
}

#[tokio::test]
async fn an_unknown_node_is_a_problem_until_its_name_is_corrected() {
    let (mut a, mut b) = sites(Kind::Folder, json!({"move": {"nodes": ["hub"]}})).await;
    a.rhio.allow_event("peer-not-joined");
    put(&a, "out", "scan", "scan").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["scan"]).await;
    let problems = a.rhio.get("/health").await.json()["problems"].to_string();
    assert!(problems.contains("'move.nodes'") && problems.contains("peer 'hub' has not joined"), "{problems}");
    assert_eq!(keys(&a, "out").await, ["scan"]);

    publish(&mut a, &[&b], to_b("0s"));
    wait_until_gone(&a, "out", "scan").await;
    assert_eq!(a.rhio.get("/health").await.json()["problems"], json!([]));
    eventually!(SOON, "verify to name the move", {
        let job = String::from_utf8(b.rhio.cli(&["verify", "inbox", "--json"]).await.stdout).unwrap();
        if job.contains("the source has moved or deleted") { Ok(()) } else { Err(job) }
    });
    finish(a, b).await;
}

#[tokio::test]
async fn a_young_object_stays_and_its_delete_is_followed() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("1s")).await;
    put(&a, "out", "old", "old").await;
    start(&mut a, &mut b).await;
    wait_until_gone(&a, "out", "old").await;
    publish(&mut a, &[&b], to_b("1h"));
    a.rhio.restart().await;
    for key in ["young", "deleted"] {
        put(&a, "out", key, key).await;
    }
    wait_for_keys(&b, "inbox", &["deleted", "old", "young"]).await;
    delete(&a, "out", "deleted").await;
    wait_for_keys(&b, "inbox", &["old", "young"]).await;
    progress_is(&a, |it| it["waiting_objects"] == 1 && it["waiting_for"] == json!([])).await;
    b.rhio.cli_ok(&["verify", "inbox"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn no_crash_compaction_or_lost_state_deletes_the_last_copy() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("0s")).await;
    a.rhio.set_env("RHIO_TEST_COMPACTION_SLACK", "5");
    a.rhio.set_env("RHIO_TEST_COMPACTION_SECONDS", "0");
    let mut model = BTreeMap::new();
    b.start().await;
    for point in ["move-marked", "move-checked", "move-deleted"] {
        write(&a, &mut model, point, 4).await;
        a.rhio.set_env("RHIO_FAILPOINTS", &format!("{point}:2"));
        a.rhio.spawn().unwrap();
        a.rhio.wait_exit(SOON).await.expect("the crash");
    }
    a.rhio.remove_env("RHIO_FAILPOINTS");
    a.start().await;
    assert_hub_has(&a, &b, &model).await;

    // The hub misses the mark, and next sees a catalog without `move` that lacks the key.
    write(&a, &mut model, "unseen", 1).await;
    a.rhio.terminate().await;
    publish(&mut a, &[&b], to_b("1h"));
    a.start().await;
    wait_for_object(&b, "inbox", "unseen0", &model["unseen0"]).await;
    b.rhio.cli_ok(&["verify", "inbox"]).await;
    a.rhio.terminate().await;
    b.rhio.terminate().await;
    delete(&a, "out", "unseen0").await;
    delete_stream(&a, "RHIO").await;
    publish(&mut a, &[&b], json!({}));
    put(&a, "out", "plain", "plain").await;
    put(&a, "out", "deleted", "deleted").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "deleted", b"deleted").await;
    delete(&a, "out", "deleted").await;
    wait_until_gone(&b, "inbox", "deleted").await;
    for (key, content) in &model {
        assert_eq!(get(&b, "inbox", key).await.as_ref(), Some(content), "{key}");
    }
    finish(a, b).await;
}

async fn signed_but_too_young_to_move() -> (Cluster, Cluster, BTreeMap<String, Vec<u8>>) {
    let (mut a, mut b) = sites(Kind::Folder, to_b("1h")).await;
    a.rhio.allow_event("move-blocked");
    let mut model = BTreeMap::new();
    write(&a, &mut model, "k", 12).await;
    start(&mut a, &mut b).await;
    a.rhio.cli_ok(&["wait", "out", "--node", "b", "--strict=false"]).await;
    (a, b, model)
}

#[tokio::test]
async fn an_original_stays_if_its_copy_was_deleted_or_altered() {
    let (mut a, b, model) = signed_but_too_young_to_move().await;
    delete(&b, "inbox", "k0").await;
    fs::write(b.folder().join("inbox/k1"), content(1, 1000)).unwrap();

    publish(&mut a, &[&b], to_b("0s"));
    a.rhio.reload();
    progress_is(&a, |it| it["freed_objects"] == 10 && it["waiting_for"] == json!(["b"])).await;
    assert_eq!(keys(&a, "out").await, ["k0", "k1"]);
    assert!(a.rhio.has_text("has lost or altered its copies"));

    delete(&b, "inbox", "k1").await;
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    assert_hub_has(&a, &b, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn every_original_stays_if_the_destination_was_wiped() {
    let (mut a, b, model) = signed_but_too_young_to_move().await;
    for key in model.keys() {
        delete(&b, "inbox", key).await;
    }

    publish(&mut a, &[&b], to_b("0s"));
    a.rhio.reload();
    eventually!(SOON, "the problem", a.rhio.has_text("has lost or altered its copies"));
    progress_is(&a, |it| it["freed_objects"] == 0 && it["waiting_objects"] == 12).await;
    assert_eq!(keys(&a, "out").await, model.keys().cloned().collect::<Vec<_>>());

    b.rhio.cli_ok(&["resync", "inbox"]).await;
    assert_hub_has(&a, &b, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_rewrite_during_the_delete_and_a_denied_delete_lose_nothing() {
    let (mut a, mut b) = sites(Kind::S3, to_b("0s")).await;
    a.rhio.allow_event("move-blocked");
    let proxy = S3Proxy::of(&mut a).await;
    put(&a, "out", "probed", "probed").await;
    start(&mut a, &mut b).await;
    progress_is(&a, |it| it["freed_objects"] == 1 && it["conditional_deletes"] == true).await;
    let is_delete = |request: &Asked| request.method == "DELETE" && request.path.ends_with("/k");
    proxy.set(move |request| if is_delete(request) { Fate::Hold } else { Fate::Pass });
    put(&a, "out", "k", "first").await;
    eventually!(SOON, "the delete", proxy.count(is_delete) > 0);
    put(&a, "out", "k", "second").await;
    proxy.heal();
    assert_hub_has(&a, &b, &BTreeMap::from([("k".to_owned(), b"second".to_vec())])).await;

    proxy.set(|request| {
        let is_denied = request.method == "DELETE" && request.path.ends_with("denied");
        if is_denied { Fate::refusal(403, "AccessDenied") } else { Fate::Pass }
    });
    put(&a, "out", "denied", "denied").await;
    eventually!(SOON, "the problem", a.rhio.get("/health").await.json()["problems"].to_string().contains("'denied'"));
    put(&a, "out", "later", "later").await;
    wait_for_keys(&a, "out", &["denied"]).await;
    proxy.heal();
    assert_hub_has(&a, &b, &BTreeMap::from([("denied".to_owned(), b"denied".to_vec())])).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_file_that_a_crash_has_left_aside_is_put_back_and_moved() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("0s")).await;
    fs::write(a.folder().join("out/.rhio~deleting~k"), "rewritten").unwrap();
    start(&mut a, &mut b).await;
    assert_hub_has(&a, &b, &BTreeMap::from([("k".to_owned(), b"rewritten".to_vec())])).await;
    finish(a, b).await;
}

#[tokio::test]
async fn copies_says_how_many_nodes_are_enough() {
    let (mut a, mut b) = sites(Kind::Folder, json!({})).await;
    let mut c = hub("c", &a).await;
    publish(&mut a, &[&b, &c], json!({"move": {"nodes": ["b", "c"]}}));
    put(&a, "out", "both", "both").await;
    start(&mut a, &mut b).await;
    progress_is(&a, |it| it["waiting_objects"] == 1 && it["waiting_for"] == json!(["c"])).await;
    c.start().await;
    wait_until_gone(&a, "out", "both").await;
    assert!(get(&b, "inbox", "both").await.is_some() && get(&c, "inbox", "both").await.is_some());

    c.rhio.terminate().await;
    publish(&mut a, &[&b, &c], json!({"move": {"nodes": ["b", "c"], "copies": 1}}));
    a.rhio.reload();
    assert_hub_has(&a, &b, &BTreeMap::new()).await;
    c.rhio.finish().await;
    finish(a, b).await;
}

#[tokio::test]
async fn include_selects_what_is_published_and_moved() {
    let settings = json!({"include": ["*.csv"], "exclude": ["tmp/"], "move": {"nodes": ["b"]}});
    let (mut a, mut b) = sites(Kind::Folder, settings).await;
    for key in ["a.csv", "d/b.csv", "notes.txt", "tmp/c.csv"] {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&a, "out", &["notes.txt", "tmp/c.csv"]).await;
    assert_eq!(keys(&b, "inbox").await, ["a.csv", "d/b.csv"]);
    finish(a, b).await;
}

#[tokio::test]
async fn include_hides_the_names_of_links_that_cannot_lead_to_a_selected_file() {
    let (mut a, mut b) = sites(Kind::Folder, json!({"include": ["shared/*.csv"]})).await;
    a.rhio.allow_event("not-an-object");
    for key in ["shared/a.csv", "private/plan"] {
        put(&a, "out", key, key).await;
    }
    for (link, target) in [("shared/link.csv", "a.csv"), ("shared/secret", "a.csv"), ("private/secret", "missing")] {
        std::os::unix::fs::symlink(target, a.folder().join("out").join(link)).unwrap();
    }
    start(&mut a, &mut b).await;
    put(&a, "out", "shared/later.csv", "later").await;
    wait_for_keys(&b, "inbox", &["shared/a.csv", "shared/later.csv"]).await;
    a.rhio.wait_for_event("catalog_complete", SOON).await;
    let catalog = common::records(&a, "RHIO").await;
    let names = |name: &str| catalog.iter().any(|record| String::from_utf8_lossy(&record.payload).contains(name));
    assert!(names("shared/link.csv"));
    assert!(!names("shared/secret") && !names("private/secret"));
    finish(a, b).await;
}

#[tokio::test]
async fn a_file_stays_until_its_writer_closes_it() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("0s")).await;
    a.rhio.set_env("RHIO_TEST_OPEN_FILE_SECONDS", "1");
    let mut recording = fs::File::create(a.folder().join("out/recording")).unwrap();
    recording.write_all(b"first").unwrap();
    start(&mut a, &mut b).await;
    a.rhio.cli_ok(&["wait", "out/recording", "--node", "b", "--strict=false"]).await;
    put(&a, "out", "later", "later").await;
    wait_for_keys(&a, "out", &["recording"]).await;
    recording.write_all(b", second").unwrap();
    drop(recording);
    assert_hub_has(&a, &b, &BTreeMap::from([("recording".to_owned(), b"first, second".to_vec())])).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_move_does_not_list_the_folder() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("0s")).await;
    a.rhio.rewrite_config(|config| config.s3.as_mut().unwrap().poll_interval = "1h".into());
    let elsewhere = a.folder().join("out/elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    put(&a, "out", "0", "first").await;
    start(&mut a, &mut b).await;
    progress_is(&a, |it| it["freed_objects"] == 1).await;
    let opens = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
    inotify::add_watch(&opens, &elsewhere, WatchFlags::OPEN).unwrap();
    let is_listed = || rustix::io::ioctl_fionread(&opens).unwrap() > 0;

    for number in 1..4 {
        put(&a, "out", &number.to_string(), "later").await;
        progress_is(&a, |it| it["freed_objects"] == number + 1).await;
    }
    assert!(!is_listed());
    fs::create_dir(a.folder().join("out/new")).unwrap();
    eventually!(SOON, "the listing for a new directory", is_listed());
    finish(a, b).await;
}

/// A full batch takes long enough that the watch reports these writes while their keys are still being moved.
#[tokio::test]
async fn a_file_that_takes_a_moved_name_at_once_is_moved_too() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("1h")).await;
    a.rhio.rewrite_config(|config| config.s3.as_mut().unwrap().poll_interval = "1h".into());
    let mut model = BTreeMap::new();
    write(&a, &mut model, "k", 400).await;
    start(&mut a, &mut b).await;
    a.rhio.cli_ok(&["wait", "out", "--node", "b", "--strict=false"]).await;

    publish(&mut a, &[&b], to_b("0s"));
    a.rhio.reload();
    let mut unmoved: Vec<_> = model.keys().map(|key| a.folder().join("out").join(key)).collect();
    eventually!(SOON, "the first moves", {
        unmoved.extract_if(.., |path| !path.exists()).for_each(|path| fs::write(path, "again").unwrap());
        unmoved.is_empty()
    });
    model.values_mut().for_each(|content| *content = b"again".to_vec());
    assert_hub_has(&a, &b, &model).await;
    finish(a, b).await;
}
