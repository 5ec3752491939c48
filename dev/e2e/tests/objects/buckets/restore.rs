//! `rhio restore` brings back earlier states, and a mass overwrite is kept from the copies.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use common::buckets::{self, Kind, content, delete, get, keys, now, put, wait_for_object, wait_until_gone};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, delete_stream, entries, finish, start, waits_with};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

type Model = BTreeMap<String, Vec<u8>>;

/// `b` subscribes to `out` with these settings, and has a bucket `restored`.
async fn sites(destination: Kind, settings: Value) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(buckets::cluster("a", Kind::Folder), buckets::cluster("b", destination));
    a.create_bucket("out").await;
    b.create_bucket("inbox").await;
    b.create_bucket("restored").await;
    let mut entry = json!({"name": "docs", "node": "a", "remote_bucket": "out", "local_bucket": "inbox"});
    entry.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    entries::configure(&mut a, &[&b], &json!({"publish": {"s3_buckets": ["out"]}}));
    entries::configure(&mut b, &[&a], &json!({"subscribe": {"s3_buckets": [entry]}}));
    (a, b)
}

fn with_backups() -> Value {
    json!({"deletes": "follow", "backup_prefix": ".old/"})
}

async fn replicate(a: &Cluster, b: &Cluster, key: &str, content: &[u8]) {
    put(a, "out", key, content).await;
    wait_for_object(b, "inbox", key, content).await;
}

async fn restored(b: &Cluster, folder: &str) -> Model {
    let mut found = Model::new();
    for key in keys(b, "restored").await {
        if let Some(name) = key.strip_prefix(&format!("{folder}/")) {
            found.insert(name.to_owned(), get(b, "restored", &key).await.unwrap());
        }
    }
    found
}

async fn fails(b: &Cluster, arguments: &[&str], reason: &str) {
    let output = b.rhio.cli(&[&["restore", "docs"], arguments].concat()).await;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.code() == Some(1) && text.contains(reason), "{text}");
}

async fn every_instant_is_restored(destination: Kind) {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let (mut a, mut b) = sites(destination, with_backups()).await;
    a.rhio.set_env("RHIO_TEST_COMPACTION_SLACK", "2");
    a.rhio.set_env("RHIO_TEST_COMPACTION_SECONDS", "0");
    b.rhio.set_env("RHIO_TEST_RESTORE_BYTES", "600");
    start(&mut a, &mut b).await;
    replicate(&a, &b, "stays", b"").await;
    let mut model = Model::from([("stays".to_owned(), Vec::new())]);
    let mut instants = Vec::new();
    for _ in 0..16 {
        let key = format!("d/{}", rng.u8(..3));
        if model.contains_key(&key) && rng.u8(..4) == 0 {
            delete(&a, "out", &key).await;
            wait_until_gone(&b, "inbox", &key).await;
            model.remove(&key);
        } else {
            // A key gets earlier content again.
            let bytes = content(rng.u64(..3), 500);
            if model.insert(key.clone(), bytes.clone()).as_ref() != Some(&bytes) {
                replicate(&a, &b, &key, &bytes).await;
            }
        }
        instants.push((now(), model.clone()));
    }
    b.rhio.cli_ok(&["restore", "docs", "--at", &now(), "--to", "restored/unused", "--dry-run"]).await;
    assert_eq!(keys(&b, "restored").await, [""; 0]);

    a.rhio.terminate().await;
    b.rhio.terminate().await;
    delete_stream(&b, "RHIO").await;
    b.start().await;
    for (number, (at, model)) in instants.iter().enumerate() {
        b.rhio.cli_ok(&["restore", "docs", "--at", at, "--to", &format!("restored/{number}")]).await;
        assert!(restored(&b, &number.to_string()).await == *model, "instant {number}");
    }
    finish(a, b).await;
}

#[tokio::test]
async fn every_instant_is_restored_in_a_folder_without_the_author_and_the_state() {
    every_instant_is_restored(Kind::Folder).await;
}

#[tokio::test]
async fn every_instant_is_restored_in_s3_without_the_author_and_the_state() {
    every_instant_is_restored(Kind::S3).await;
}

#[tokio::test]
async fn a_restore_resumes_overwrites_nothing_and_names_what_is_missing() {
    let (mut a, mut b) = sites(Kind::Folder, with_backups()).await;
    let before = now();
    b.rhio.set_env("RHIO_FAILPOINTS", "object-restored:2");
    start(&mut a, &mut b).await;
    let names = ["corrupt", "expired", "fine", "other", "taken"];
    for name in names {
        replicate(&a, &b, name, b"good").await;
    }
    let at = now();
    for name in names {
        replicate(&a, &b, name, b"evil").await;
    }
    let all = ["--at", at.as_str(), "--to", "restored/all"];
    let command = [&["restore", "docs"], &all[..]].concat();
    assert!(!b.rhio.cli(&command).await.status.success());
    b.rhio.wait_exit(SOON).await.expect("the crash");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    assert!(b.rhio.cli_ok(&command).await.contains("already there"));
    assert_eq!(restored(&b, "all").await, names.map(|name| (name.to_owned(), b"good".to_vec())).into());

    fs::write(b.folder().join("inbox/.old/corrupt"), "rust").unwrap();
    delete(&b, "inbox", ".old/expired").await;
    put(&b, "restored", "some/taken", "mine").await;
    for name in ["corrupt", "expired", "taken"] {
        fails(&b, &["--at", &at, "--to", "restored/dry", "--dry-run"], "2 missing").await;
        fails(&b, &["--at", &at, "--to", "restored/some"], &format!("missing '{name}'")).await;
    }
    let expected = [("fine", "good"), ("other", "good"), ("taken", "mine")];
    assert_eq!(restored(&b, "some").await, expected.map(|(key, text)| (key.to_owned(), text.into())).into());
    b.rhio.cli_ok(&["restore", "docs", "--at", &at, "--to", "restored/one", "--prefix", "fi"]).await;
    assert_eq!(restored(&b, "one").await.len(), 1);
    fails(&b, &["--at", &at, "--to", "restored/none", "--prefix", "x"], "no key had that prefix").await;
    fails(&b, &["--at", &before, "--to", "restored/none"], "begins after that time").await;
    fails(&b, &["--at", &before, "--to", "restored/none"], "the earliest time after it is 20").await;
    fails(&b, &["--at", &at, "--to", "absent"], "cannot restore to bucket 'absent'").await;

    let segment = keys(&b, "inbox").await.into_iter().find(|key| key.starts_with(".old/.journal/")).unwrap();
    fs::write(b.folder().join("inbox").join(&segment), "damaged").unwrap();
    fails(&b, &["--at", &at, "--to", "restored/none"], "expired or is damaged").await;
    delete(&b, "inbox", &segment).await;
    b.rhio.cli_ok(&["restore", "docs", "--at", &at, "--to", "restored/again", "--prefix", "fi"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_time_in_the_future_is_refused() {
    let (mut a, mut b) = sites(Kind::Folder, with_backups()).await;
    start(&mut a, &mut b).await;
    replicate(&a, &b, "k", b"damaged").await;
    fails(&b, &["--at", "2999-01-01T00:00:00Z", "--to", "restored/none"], "in the future").await;
    assert_eq!(restored(&b, "none").await, Model::new());
    finish(a, b).await;
}

#[tokio::test]
async fn a_restore_of_a_mirror_has_the_objects_of_both_sites() {
    let (mut a, mut b) = sites(Kind::Folder, json!({})).await;
    let sections = |peer: &str, local: &str, remote: &str| {
        let entry = json!({
            "name": "docs", "node": peer, "remote_bucket": remote, "local_bucket": local, "mirror": true,
            "deletes": "follow", "backup_prefix": ".old/",
        });
        json!({"publish": {"s3_buckets": [local]}, "subscribe": {"s3_buckets": [entry]}})
    };
    entries::configure(&mut a, &[&b], &sections("b", "out", "inbox"));
    entries::configure(&mut b, &[&a], &sections("a", "inbox", "out"));
    start(&mut a, &mut b).await;
    replicate(&a, &b, "theirs", b"good").await;
    for key in ["stays", "edited-there", "edited-here"] {
        put(&b, "inbox", key, "good").await;
        wait_for_object(&a, "out", key, b"good").await;
    }
    eventually!(SOON, "equal catalogs", a.rhio.cli(&["verify", "docs"]).await.status.success());
    let at = now();
    replicate(&a, &b, "edited-there", b"evil").await;
    b.rhio.cli_ok(&["restore", "docs", "--at", &at, "--to", "restored/whole"]).await;
    let names = ["theirs", "stays", "edited-there", "edited-here"];
    assert_eq!(restored(&b, "whole").await, names.map(|name| (name.to_owned(), b"good".to_vec())).into());

    delete(&b, "inbox", "edited-here").await;
    fails(&b, &["--at", &at, "--to", "restored/part"], "missing 'edited-here'").await;
    fails(&b, &["--at", &at, "--to", "restored/part"], "run 'rhio restore' there").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_restore_reaches_back_before_the_source_got_a_new_key() {
    let (mut a, mut b) = sites(Kind::Folder, with_backups()).await;
    start(&mut a, &mut b).await;
    replicate(&a, &b, "k", b"good").await;
    let at = now();
    b.rhio.cli_ok(&["restore", "docs", "--at", &at, "--to", "restored/unused", "--dry-run"]).await;
    a.rhio.terminate().await;
    b.rhio.terminate().await;

    let mut rebuilt = buckets::cluster("rebuilt", Kind::Folder).await;
    rebuilt.create_bucket("out").await;
    let entry = json!({
        "name": "docs", "node": "rebuilt", "remote_bucket": "out", "local_bucket": "inbox", "backup_prefix": ".old/",
    });
    entries::configure(&mut rebuilt, &[&b], &json!({"publish": {"s3_buckets": ["out"]}}));
    entries::configure(&mut b, &[&rebuilt], &json!({"subscribe": {"s3_buckets": [entry]}}));
    start(&mut rebuilt, &mut b).await;
    replicate(&rebuilt, &b, "k", b"evil").await;
    let report = b.rhio.cli_ok(&["restore", "docs", "--at", &at, "--to", "restored/old"]).await;
    assert!(report.contains("former key"), "{report}");
    assert_eq!(restored(&b, "old").await["k"], b"good");
    finish(rebuilt, b).await;
}

#[tokio::test]
async fn a_time_that_the_journal_has_not_reached_is_refused() {
    let (mut a, mut b) = sites(Kind::S3, with_backups()).await;
    b.rhio.allow_event("journal-failed");
    let proxy = S3Proxy::of(&mut b).await;
    start(&mut a, &mut b).await;
    replicate(&a, &b, "k", b"first").await;
    let report = b.rhio.cli_ok(&["restore", "docs", "--at", &now(), "--to", "restored/first", "--json"]).await;
    let report: Value = serde_json::from_str(&report).unwrap();
    let last_change = report["restored"][0]["last_change"].as_str().unwrap_or_else(|| panic!("{report}"));

    proxy.set(|request| {
        let is_denied = request.method == "PUT" && request.path.contains(".journal");
        if is_denied { Fate::refusal(403, "AccessDenied") } else { Fate::Pass }
    });
    replicate(&a, &b, "k", b"second").await;
    let at = now();
    fails(&b, &["--at", &at, "--to", "restored/second"], &format!("choose a time up to {last_change}")).await;
    b.rhio.cli_ok(&["restore", "docs", "--at", last_change, "--to", "restored/earlier"]).await;
    assert_eq!(restored(&b, "earlier").await["k"], b"first");

    proxy.heal();
    b.rhio.cli_ok(&["restore", "docs", "--at", &at, "--to", "restored/second"]).await;
    assert_eq!(restored(&b, "second").await["k"], b"second");
    finish(a, b).await;
}

#[tokio::test]
async fn a_mass_overwrite_is_held_through_restarts_until_it_is_confirmed() {
    let (mut a, mut b) = sites(Kind::Folder, json!({"backup_prefix": ".old/"})).await;
    b.rhio.allow_event("overwrites-held");
    let names: Vec<_> = (0..30).map(|number| format!("k{number}")).collect();
    for name in &names {
        put(&a, "out", name, "good").await;
    }
    start(&mut a, &mut b).await;
    a.rhio.cli_ok(&["wait", "out", "--node", "b"]).await;
    replicate(&a, &b, "k0", b"edited").await;

    a.rhio.terminate().await;
    for name in &names {
        put(&a, "out", name, "evil").await;
    }
    a.start().await;
    for loses_state in [false, false, true] {
        b.rhio.terminate().await;
        if loses_state {
            delete_stream(&b, "RHIO").await;
        }
        b.start().await;
        waits_with(&b, "overwrites-held", "confirm them").await;
        replicate(&a, &b, &format!("new{}", fastrand::u64(..)), b"new").await;
        for name in &names {
            assert_ne!(get(&b, "inbox", name).await.unwrap(), b"evil", "{name}");
        }
    }
    eventually!(SOON, "all to be counted", b.rhio.cli_ok(&["status"]).await.contains("new versions of 30 of"));
    b.rhio.cli_ok(&["confirm-deletes", "docs"]).await;
    for name in &names {
        wait_for_object(&b, "inbox", name, b"evil").await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_source_that_goes_back_in_time_is_held_without_backups() {
    let (mut a, mut b) = buckets::pair_of(Kind::S3, Kind::Folder, None).await;
    b.rhio.allow_event("overwrites-held");
    let names: Vec<_> = (0..12).map(|number| format!("k{number}")).collect();
    for name in &names {
        put(&a, "out", name, "restored").await;
    }
    let copy =
        |from: &Path, to: &Path| assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
    let backup = tempfile::tempdir().unwrap();
    let data = a.s3().data_path();
    a.s3_mut().stop().await;
    copy(&data, backup.path());
    a.s3_mut().restart().await;
    buckets::put_in_a_later_second(&a.bucket("out").unwrap(), "k11", b"current", &[]).await;
    for name in &names {
        put(&a, "out", name, "current").await;
    }
    start(&mut a, &mut b).await;
    a.rhio.cli_ok(&["wait", "out", "--node", &b.rhio.public_key()]).await;

    a.rhio.terminate().await;
    a.s3_mut().kill();
    fs::remove_dir_all(&data).unwrap();
    copy(backup.path(), &data);
    a.s3_mut().restart().await;
    a.start().await;
    waits_with(&b, "overwrites-held", "confirm them").await;
    b.rhio.cli_ok(&["confirm-deletes", "inbox"]).await;
    wait_for_object(&b, "inbox", "k0", b"restored").await;
    assert!(replaced_contents(&b).await.contains(&"current".to_owned()));
    finish(a, b).await;
}

/// Writes `count` files twice, and restores the first versions while the author is stopped.
async fn roll_back_folder(a: &mut Cluster, b: &mut Cluster, count: usize) {
    let names: Vec<_> = (0..count).map(|number| format!("k{number}")).collect();
    for name in &names {
        put(a, "out", name, "restored").await;
    }
    let backup = tempfile::tempdir().unwrap();
    buckets::copy_files("-a", &a.folder().join("out"), backup.path());
    start(a, b).await;
    for name in &names {
        put(a, "out", name, format!("current {name}")).await;
    }
    a.rhio.cli_ok(&["wait", "out", "--node", "b"]).await;
    a.rhio.terminate().await;
    buckets::copy_files("-a", backup.path(), &a.folder().join("out"));
    a.start().await;
}

async fn replaced_contents(b: &Cluster) -> Vec<String> {
    let mut contents = Vec::new();
    for key in keys(b, "inbox").await.iter().filter(|key| key.starts_with(".rhio-replaced/")) {
        contents.push(String::from_utf8(get(b, "inbox", key).await.unwrap()).unwrap());
    }
    contents
}

#[tokio::test]
async fn a_folder_that_goes_back_in_time_is_held_without_backups() {
    let (mut a, mut b) = sites(Kind::Folder, json!({})).await;
    b.rhio.allow_event("overwrites-held");
    roll_back_folder(&mut a, &mut b, 12).await;
    waits_with(&b, "overwrites-held", "confirm them").await;
    b.rhio.restart().await;
    waits_with(&b, "overwrites-held", "confirm them").await;
    b.rhio.cli_ok(&["confirm-deletes", "inbox"]).await;
    b.rhio.cli_ok(&["verify", "inbox"]).await;
    assert_eq!(replaced_contents(&b).await.len(), 12);
    finish(a, b).await;
}

#[tokio::test]
async fn the_few_versions_that_a_restored_source_has_lost_are_kept() {
    let (mut a, mut b) = sites(Kind::Folder, json!({})).await;
    roll_back_folder(&mut a, &mut b, 2).await;
    b.rhio.cli_ok(&["verify", "inbox"]).await;
    assert_eq!(get(&b, "inbox", "k0").await.unwrap(), b"restored");
    assert_eq!(replaced_contents(&b).await, ["current k0", "current k1"]);
    finish(a, b).await;
}

#[tokio::test]
async fn an_alarm_does_not_wait_behind_the_video_of_an_outage() {
    let (mut a, mut b) = sites(Kind::Folder, json!({"prefix": "camera/"})).await;
    a.rhio.rewrite_config(|config| config.extra += "\nnetwork: { max_rate: 2Mbit/s }");
    for number in 0..150 {
        let size = if number % 10 == 0 { 2_000_000 } else { 200_000 };
        put(&a, "out", &format!("camera/video/{number}"), content(number, size)).await;
    }
    a.start().await;
    let published = async |count: u64| {
        eventually!(SOON, "the catalog", {
            let status = a.rhio.get("/api/v1/status").await.json();
            status["publications"][0]["sealed"]["messages"] == count
        });
    };
    published(150).await;
    // These entries delay the alarm's, so that videos are in flight when it arrives.
    for number in 0..500 {
        let name: String = std::iter::repeat_with(fastrand::alphanumeric).take(200).collect();
        put(&a, "out", &format!("logs/{name}"), content(number, 8)).await;
    }
    published(650).await;
    put(&a, "out", "camera/z-alarm", "fire").await;
    published(651).await;
    b.start().await;
    wait_for_object(&b, "inbox", "camera/z-alarm", b"fire").await;
    // Behind the requests in flight, about 30 videos would arrive first, and in the log's order more than half.
    let arrived = keys(&b, "inbox").await.len();
    assert!(arrived < 15, "{arrived}");
    finish(a, b).await;
}
