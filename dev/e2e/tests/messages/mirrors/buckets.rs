//! Buckets with `mirror` move with their site. The oracle is a map of what the applications have written.

use std::collections::BTreeMap;

use common::buckets::{self, Kind, content, delete, get, keys, put, put_in_a_later_second};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, counted, entries, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, eventually};

use super::sites::{has_problem, health_is, identical, refusal, role_is, send, use_leaf_ports};

mod collected;
mod rollbacks;

const FILES: &str = "files";
const KEPT: &str = ".rhio-kept/";

#[derive(Clone, Default)]
struct Model(BTreeMap<String, Vec<u8>>);

impl Model {
    async fn put(&mut self, site: &Cluster, key: &str, content: impl Into<Vec<u8>>) {
        let content = content.into();
        put(site, FILES, key, content.clone()).await;
        self.0.insert(key.to_owned(), content);
    }

    async fn put_many(&mut self, site: &Cluster, prefix: &str, count: usize, text: &str) {
        for number in 0..count {
            self.put(site, &format!("{prefix}{number}"), format!("{text} {prefix}{number}")).await;
        }
    }

    async fn delete(&mut self, site: &Cluster, key: &str) {
        delete(site, FILES, key).await;
        self.0.remove(key);
    }

    async fn compare(&self, site: &Cluster) -> Result<(), String> {
        let mut found = keys(site, FILES).await;
        found.retain(|key| !key.starts_with(".rhio"));
        if !found.iter().eq(self.0.keys()) {
            return Err(format!("{found:?} instead of {:?}", self.0.keys()));
        }
        for (key, content) in &self.0 {
            if get(site, FILES, key).await.as_ref() != Some(content) {
                return Err(format!("'{key}' has other content"));
            }
        }
        Ok(())
    }

    async fn reaches(&self, site: &Cluster) {
        eventually!(SOON, format!("the bucket of {}", site.rhio.name()), self.compare(site).await);
    }
}

fn sections(peer: &Cluster, has_streams: bool) -> Value {
    let node = peer.rhio.name();
    let bucket = json!({
        "node": node, "remote_bucket": "*", "local_bucket": "{bucket}", "create": true, "mirror": true, "deletes": "follow",
    });
    let mut sections = json!({"publish": {"s3_buckets": [{"bucket": "*"}]}, "subscribe": {"s3_buckets": [bucket]}});
    if has_streams {
        sections["publish"]["streams"] = json!([{"match": "*", "mirror": true}]);
        sections["subscribe"]["streams"] = json!([{"name": "all", "node": node, "match": "*", "mirror": true}]);
    }
    sections
}

fn configure(site: &mut Cluster, peer: &Cluster, has_streams: bool) {
    entries::configure(site, &[peer], &sections(peer, has_streams));
}

async fn site(name: &str) -> Cluster {
    let mut site = Cluster::try_with_s3(name, NatsOptions::new().leaf_listener(), |rhio| rhio).await.unwrap();
    use_leaf_ports(&mut site);
    site
}

/// `a` is active, with a stream and 15 objects, and `b` is its standby.
async fn running() -> (Cluster, Cluster, Model) {
    let (mut a, mut b) = tokio::join!(site("a"), site("b"));
    configure(&mut a, &b, true);
    configure(&mut b, &a, true);
    a.create_stream("S", &["s"]).await;
    a.create_bucket(FILES).await;
    let mut model = Model::default();
    model.put_many(&a, "a", 15, "first").await;
    start(&mut a, &mut b).await;
    has_bucket(&b).await;
    is_ready(&b, &a, &model).await;
    (a, b, model)
}

async fn has_bucket(site: &Cluster) {
    eventually!(SOON, "the bucket", get(site, FILES, "a0").await.is_some());
}

async fn is_ready(standby: &Cluster, primary: &Cluster, model: &Model) {
    identical(primary, standby, "S").await;
    model.reaches(standby).await;
    role_is(standby, "standby").await;
    standby.rhio.cli_ok(&["promote", "--all", "--dry-run"]).await;
    assert_eq!(model.compare(primary).await, Ok(()));
}

async fn claims_readiness(site: &Cluster) -> bool {
    site.rhio.get("/api/v1/status").await.json()["site"]["ready"] == true
}

/// The buckets must be equal as soon as the second command returns.
async fn move_site(from: &Cluster, to: &Cluster, model: &Model) {
    from.rhio.cli_ok(&["demote", "--all"]).await;
    let report = to.rhio.cli_ok(&["promote", "--all"]).await;
    assert!(report.contains("compared 1 bucket with the source: equal"), "{report}");
    assert_eq!((model.compare(to).await, model.compare(from).await), (Ok(()), Ok(())));
}

#[tokio::test]
async fn edits_and_deletes_of_the_other_sites_objects_move_there_and_back() {
    let (mut a, b, mut model) = running().await;
    a.rhio.allow_event("overwrites-held");
    move_site(&a, &b, &model).await;

    // The primary logs a delete for each original that is replaced, and these are more than a mass delete.
    model.put_many(&b, "a", 12, "later").await;
    has_problem(&a, "new versions of").await;
    a.rhio.cli_ok(&["confirm-deletes", FILES]).await;
    model.delete(&b, "a12").await;
    model.put_many(&b, "b", 3, "first").await;
    let bucket = b.bucket(FILES).unwrap();
    put_in_a_later_second(&bucket, "a14", &model.0["a14"], &[("x-amz-meta-owner", "b")]).await;
    is_ready(&a, &b, &model).await;
    assert_eq!(a.bucket(FILES).unwrap().head("a14").await.unwrap().0["x-amz-meta-owner"], "b");

    model.put(&b, "a13", content(1, 3 << 20)).await;
    move_site(&b, &a, &model).await;
    model.put(&a, "a0", "back").await;
    model.put(&a, "a12", "again").await;
    model.delete(&a, "b0").await;
    is_ready(&b, &a, &model).await;

    model.delete(&a, "b1").await;
    model.put(&a, "b2", "last").await;
    move_site(&a, &b, &model).await;
    is_ready(&a, &b, &model).await;
    for site in [&a, &b] {
        health_is(site, "Running").await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_standby_verifies_the_objects_of_both_sites() {
    let (a, b, mut model) = running().await;
    send(&a.client().await, "s", 0..3).await;
    // The catalog then has two entries with the same size and ETag.
    let bucket = a.bucket(FILES).unwrap();
    put_in_a_later_second(&bucket, "a14", &model.0["a14"], &[("x-amz-meta-owner", "a")]).await;
    refusal(&a, &["verify", "--all"], "if this site is active, verify at the standby").await;
    move_site(&a, &b, &model).await;
    is_ready(&a, &b, &model).await;
    let report = a.rhio.cli_ok(&["verify", "--all"]).await;
    assert!(report.contains("b:files: equal (15 compared)"), "{report}");

    model.put(&b, "a0", "edited").await;
    model.delete(&b, "a1").await;
    model.put_many(&b, "b", 2, "first").await;
    let report = a.rhio.cli_ok(&["verify", "--all"]).await;
    assert!(report.contains("b:files: equal (16 compared)"), "{report}");
    assert_eq!(model.compare(&a).await, Ok(()));
    for site in [&a, &b] {
        health_is(site, "Running").await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn verify_fails_while_the_other_site_lacks_an_object_that_was_written_here() {
    let (mut a, mut b, mut model) = running().await;
    eventually!(SOON, "the subscription back", a.rhio.cli(&["verify", FILES]).await.status.success());
    b.rhio.cli_ok(&["pause", FILES]).await;
    model.put(&a, "unsent", "first").await;
    refusal(&a, &["verify", FILES], "the other site has not confirmed: 1, such as 'unsent'").await;
    b.rhio.cli_ok(&["resume", FILES]).await;
    let report = a.rhio.cli_ok(&["verify", FILES]).await;
    assert!(report.contains("equal (16 compared)"), "{report}");
    assert_eq!(model.compare(&b).await, Ok(()));

    // The standby has signed a receipt for these copies. It fetches a deleted one again, and keeps an edited one.
    delete(&b, FILES, "a3").await;
    a.rhio.cli_ok(&["verify", FILES]).await;
    assert_eq!(model.compare(&b).await, Ok(()));
    a.rhio.allow_event("object-key-taken");
    b.rhio.allow_event("object-key-taken");
    put(&b, FILES, "a4", "altered at the standby").await;
    refusal(&a, &["verify", FILES], "the other site has not confirmed: 1, such as 'a4'").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_standby_is_not_equal_while_the_active_site_holds_its_deletes() {
    let (mut a, b, mut model) = running().await;
    a.rhio.allow_event("deletes-held");
    model.put_many(&b, "b", 40, "first").await;
    model.reaches(&a).await;
    b.rhio.cli_ok(&["verify", FILES]).await;
    for number in 0..40 {
        model.delete(&b, &format!("b{number}")).await;
    }
    // Usually the standby has not noticed these deletes before the first command.
    refusal(&b, &["promote", "--all", "--dry-run"], "the other site keeps as a mass delete").await;
    // If it has listed the bucket meanwhile, the first few were no mass delete yet.
    let kept = keys(&a, FILES).await.iter().filter(|key| key.starts_with('b')).count();
    assert!(kept >= 29, "{kept}");
    let reason = &format!("the other site keeps as a mass delete: {kept}");
    refusal(&b, &["verify", FILES], reason).await;
    has_problem(&b, reason).await;
    assert!(!claims_readiness(&b).await);

    a.rhio.cli_ok(&["confirm-deletes", FILES]).await;
    eventually!(SOON, "a ready standby", claims_readiness(&b).await);
    b.rhio.cli_ok(&["verify", FILES]).await;
    assert_eq!(model.compare(&a).await, Ok(()));
    move_site(&a, &b, &model).await;
    finish(a, b).await;
}

/// An operator removes the buckets from `section` of the configuration.
async fn remove_buckets(site: &mut Cluster, peer: &Cluster, section: &str) {
    let mut sections = sections(peer, true);
    sections[section]["s3_buckets"] = json!([]);
    entries::configure(site, &[peer], &sections);
    site.rhio.restart().await;
}

/// The active site has a copy of the object `b0`, which the standby has written.
async fn with_a_copy_at_the_active_site() -> (Cluster, Cluster, Model) {
    let (a, b, mut model) = running().await;
    model.put_many(&b, "b", 1, "first").await;
    model.reaches(&a).await;
    b.rhio.cli_ok(&["verify", FILES]).await;
    (a, b, model)
}

#[tokio::test]
async fn a_standby_is_not_equal_once_the_active_site_no_longer_subscribes() {
    let (mut a, b, mut model) = with_a_copy_at_the_active_site().await;
    remove_buckets(&mut a, &b, "subscribe").await;
    model.put(&a, "new", "after the restart").await;
    model.reaches(&b).await;
    model.delete(&b, "b0").await;
    let reason = "it does not subscribe to this bucket";
    refusal(&b, &["verify", FILES], reason).await;
    refusal(&b, &["promote", "--all", "--dry-run"], reason).await;
    has_problem(&b, reason).await;
    assert!(!claims_readiness(&b).await && get(&a, FILES, "b0").await.is_some());

    configure(&mut a, &b, true);
    a.rhio.restart().await;
    model.put(&a, "last", "after the restart").await;
    model.reaches(&a).await;
    is_ready(&b, &a, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_standby_is_not_equal_once_it_no_longer_publishes() {
    let (mut a, mut b, mut model) = with_a_copy_at_the_active_site().await;
    a.rhio.allow_event("not-published-for-us");
    remove_buckets(&mut b, &a, "publish").await;
    model.put(&a, "new", "after the restart").await;
    model.reaches(&b).await;
    model.delete(&b, "b0").await;
    refusal(&b, &["verify", FILES], "this site does not publish the bucket").await;
    assert!(get(&a, FILES, "b0").await.is_some());

    configure(&mut b, &a, true);
    b.rhio.restart().await;
    model.put(&a, "last", "after the restart").await;
    model.reaches(&a).await;
    is_ready(&b, &a, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_active_site_without_copies_needs_no_subscription() {
    let (mut a, b, model) = running().await;
    remove_buckets(&mut a, &b, "subscribe").await;
    eventually!(SOON, "an equal bucket", b.rhio.cli(&["verify", FILES]).await.status.success());
    assert_eq!((model.compare(&a).await, model.compare(&b).await), (Ok(()), Ok(())));
    finish(a, b).await;
}

#[tokio::test]
async fn neither_site_warns_about_the_pattern_that_awaits_a_move() {
    let (a, b, model) = running().await;
    for (from, to) in [(&a, &b), (&b, &a)] {
        for site in [from, to] {
            eventually!(SOON, "a status without warnings", {
                let status = site.rhio.cli_ok(&["status"]).await;
                let is_quiet = status.matches("idle until a move").count() == 1 && !status.contains("matches nothing");
                if is_quiet { Ok(()) } else { Err(status) }
            });
        }
        move_site(from, to, &model).await;
        is_ready(from, to, &model).await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_move_names_the_hold_that_keeps_deleted_objects_at_the_standby() {
    let (a, mut b, mut model) = running().await;
    b.rhio.allow_event("deletes-held");
    for number in 1..15 {
        model.delete(&a, &format!("a{number}")).await;
    }
    has_problem(&b, "confirm-deletes").await;
    refusal(&b, &["promote", "--all", "--dry-run"], "run: rhio confirm-deletes 'files'").await;
    b.rhio.cli_ok(&["confirm-deletes", FILES]).await;
    is_ready(&b, &a, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_deep_verify_finds_bit_rot_in_an_object_that_was_written_here() {
    let (mut a, b, mut model) = running().await;
    let proxy = S3Proxy::of(&mut a).await;
    a.rhio.restart().await;
    let deep = ["verify", FILES, "--deep"];
    eventually!(SOON, "the subscription back", a.rhio.cli(&deep).await.status.success());

    proxy.set(|request| match request.method == "GET" && request.path.ends_with("/a3") {
        true => Fate::Damaged,
        false => Fate::Pass,
    });
    a.rhio.cli_ok(&["verify", FILES]).await;
    let output = a.rhio.cli(&deep).await;
    let report = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.code() == Some(1) && report.contains("written here: 1, such as 'a3'"), "{report}");
    assert!(!report.contains("delete the copy"), "that would delete the intact copy too: {report}");

    proxy.heal();
    model.put(&a, "a3", get(&b, FILES, "a3").await.unwrap()).await;
    let report = a.rhio.cli_ok(&deep).await;
    assert!(report.contains("equal (15 compared)"), "{report}");
    is_ready(&b, &a, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn the_active_site_fetches_a_copy_again_that_is_deleted_during_a_pause() {
    let (a, b, mut model) = running().await;
    move_site(&a, &b, &model).await;
    b.rhio.cli_ok(&["pause", FILES]).await;
    delete(&b, FILES, "a0").await;
    // This has the site list its bucket, and so notice the delete.
    refusal(&b, &["verify", FILES], "1 missing").await;
    b.rhio.cli_ok(&["resync", FILES]).await;
    b.rhio.cli_ok(&["resume", FILES]).await;
    model.reaches(&b).await;
    // A later delete arrives, so the first one would have too.
    model.delete(&b, "a1").await;
    is_ready(&a, &b, &model).await;
    finish(a, b).await;
}

/// Writes an object with the metadata that a copy had, as a server-side copy from a backup of it does.
async fn undo(site: &Cluster, key: &str, saved: &[(String, String)], content: &[u8]) {
    let headers: Vec<_> = saved.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    site.bucket(FILES).unwrap().put_with(key, content.to_vec(), &headers).await;
}

async fn metadata(site: &Cluster, bucket: &str, key: &str) -> Vec<(String, String)> {
    let (headers, _) = site.bucket(bucket).unwrap().head(key).await.unwrap();
    let metadata: Vec<_> = headers.into_iter().filter(|(name, _)| name.starts_with("x-amz-meta-")).collect();
    assert!(metadata.iter().any(|(name, _)| name.contains("rhio")), "{metadata:?}");
    metadata
}

#[tokio::test]
async fn a_change_that_is_undone_with_rhios_metadata_loses_nothing() {
    let (a, mut b, mut model) = running().await;
    move_site(&a, &b, &model).await;
    let mut saved = BTreeMap::new();
    for key in ["a0", "a1", "a2", "a3"] {
        saved.insert(key, (metadata(&b, FILES, key).await, model.0[key].clone()));
    }
    // These are undone after the echo.
    model.delete(&b, "a0").await;
    model.put(&b, "a1", "edited").await;
    is_ready(&a, &b, &model).await;
    // These before it, while rhio does not run.
    model.delete(&b, "a2").await;
    model.put(&b, "a3", "edited").await;
    model.reaches(&a).await;
    b.rhio.kill();
    for (key, (metadata, content)) in saved {
        undo(&b, key, &metadata, &content).await;
        model.0.insert(key.to_owned(), content);
    }
    b.start().await;
    is_ready(&a, &b, &model).await;
    move_site(&b, &a, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_rename_of_many_copies_needs_no_confirmation() {
    let (a, b, mut model) = equals().await;
    for number in 0..15 {
        let key = format!("a{number}");
        model.put(&b, &format!("renamed/{key}"), model.0[&key].clone()).await;
        model.delete(&b, &key).await;
    }
    move_site(&b, &a, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_mistake_at_the_standby_never_reaches_the_primarys_objects() {
    let (mut a, mut b, mut model) = running().await;
    b.rhio.cli_ok(&["pause", FILES]).await;
    model.put(&a, "new", "while paused").await;
    eventually!(
        SOON,
        "writes at risk",
        b.rhio.get("/api/v1/status").await.json()["site"]["seconds_at_risk"].as_f64() > Some(0.5)
    );
    b.rhio.cli_ok(&["resume", FILES]).await;

    a.rhio.allow_event("object-key-taken");
    b.rhio.allow_event("object-key-taken");
    delete(&b, FILES, "a1").await;
    model.reaches(&b).await;

    put(&b, FILES, "a2", "a mistake").await;
    has_problem(&a, "'a2'").await;
    a.rhio.cli_ok(&["demote", "--all"]).await;
    refusal(&b, &["promote", "--all"], "a2").await;
    assert_eq!(model.compare(&a).await, Ok(()));

    delete(&b, FILES, "a2").await;
    model.reaches(&b).await;
    move_site(&a, &b, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn after_a_forced_move_both_versions_of_a_conflict_stay() {
    let (mut a, mut b, mut model) = running().await;
    for site in [&mut a, &mut b] {
        site.rhio.allow_events(["sites-both-active", "object-key-taken"]);
    }
    a.rhio.kill();
    put(&a, FILES, "a0", "only at the primary").await;
    put(&a, FILES, "a1", "also only at the primary").await;
    b.rhio.cli_ok(&["promote", "--all", "--force"]).await;
    model.put(&b, "a0", "at the standby").await;
    model.delete(&b, "a1").await;
    model.put(&b, "a2", "edited").await;
    model.delete(&b, "a3").await;
    b.rhio.restart().await;

    a.start().await;
    has_problem(&a, "'a").await;
    assert_eq!(get(&a, FILES, "a2").await.unwrap(), b"first a2", "an active site's original was replaced");
    a.rhio.cli_ok(&["demote", "--all"]).await;
    model.0.insert("a1".to_owned(), b"also only at the primary".to_vec());
    model.reaches(&b).await;
    let mut at_primary = model.clone();
    at_primary.0.insert("a0".to_owned(), b"only at the primary".to_vec());
    at_primary.reaches(&a).await;
    has_problem(&a, "'a0'").await;
    eventually!(SOON, "a standby that is not ready", {
        let site = a.rhio.get("/api/v1/status").await.json()["site"].take();
        let is_unready = site["ready"] == false && site["reason"].as_str().is_some_and(|it| it.contains(FILES));
        if is_unready { Ok(()) } else { Err(site) }
    });

    delete(&a, FILES, "a0").await;
    a.rhio.cli_ok(&["resync", FILES]).await;
    is_ready(&a, &b, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_drill_leaves_no_trace_at_the_primary_and_its_objects_are_kept() {
    let (mut a, mut b, mut model) = running().await;
    for site in [&mut a, &mut b] {
        site.rhio.allow_event("sites-both-active");
    }
    move_site(&a, &b, &model).await;
    model.put_many(&b, "b", 2, "first").await;
    is_ready(&a, &b, &model).await;
    move_site(&b, &a, &model).await;
    is_ready(&b, &a, &model).await;

    assert!(b.rhio.cli_ok(&["promote", "--all", "--force"]).await.contains("this is a drill"));
    for key in ["a0", "b0", "new"] {
        put(&b, FILES, key, format!("drill {key}")).await;
    }
    for key in ["a1", "b1"] {
        delete(&b, FILES, key).await;
    }
    refusal(&b, &["verify", FILES], "because of a drill").await;
    b.rhio.terminate().await;
    b.rhio.set_env("RHIO_FAILPOINTS", "drill-object-kept:1");
    b.start().await;
    b.rhio.remove_env("RHIO_FAILPOINTS");
    model.put(&a, "during", "the drill").await;
    buckets::wait_for_object(&b, FILES, "during", b"the drill").await;
    role_is(&b, "drill").await;
    tokio::select! {
        output = b.rhio.cli(&["demote", "--all"]) => assert!(!output.status.success(), "it does not crash"),
        () = async { eventually!(SOON, "a kept object", keys(&b, FILES).await.iter().any(|key| key.starts_with(KEPT))) } => {}
    }
    b.rhio.wait_exit(SOON).await.expect("the crash");
    b.start().await;
    let report = eventually!(SOON, "the end of the drill", {
        let output = b.rhio.cli(&["demote", "--all"]).await;
        if output.status.success() { Ok(String::from_utf8(output.stdout).unwrap()) } else { Err(format!("{output:?}")) }
    });
    assert!(report.contains("of the drill to '.rhio-kept/"), "{report}");

    is_ready(&b, &a, &model).await;
    let kept: Vec<_> = keys(&b, FILES).await.into_iter().filter(|key| key.starts_with(KEPT)).collect();
    for key in ["a0", "b0", "new"] {
        let name = kept.iter().find(|name| name.ends_with(&format!("/{key}"))).expect("it is kept");
        assert_eq!(get(&b, FILES, name).await.unwrap(), format!("drill {key}").as_bytes());
    }
    assert!(keys(&a, FILES).await.iter().filter(|key| !key.contains("-stamp-")).eq(model.0.keys()));
    assert!(!a.rhio.get("/api/v1/status").await.body.contains("object-missed"));
    finish(a, b).await;
}

#[tokio::test]
async fn a_primary_that_has_lost_everything_gets_its_objects_back() {
    let (mut a, mut b, mut model) = running().await;
    a.rhio.kill();
    b.rhio.cli_ok(&["promote", "--all", "--force"]).await;
    model.put(&b, "a0", "edited").await;
    let mut rebuilt = site("a").await;
    configure(&mut rebuilt, &b, true);
    configure(&mut b, &rebuilt, true);
    b.rhio.restart().await;
    rebuilt.start().await;
    has_bucket(&rebuilt).await;
    is_ready(&rebuilt, &b, &model).await;
    move_site(&b, &rebuilt, &model).await;
    finish(rebuilt, b).await;
}

/// Sites without streams are both active. Both have the same object `same` from the start.
async fn equals() -> (Cluster, Cluster, Model) {
    let (mut a, mut b) = tokio::join!(buckets::cluster("a", Kind::Folder), buckets::cluster("b", Kind::Folder));
    configure(&mut a, &b, false);
    configure(&mut b, &a, false);
    let mut model = Model::default();
    for site in [&a, &b] {
        site.create_bucket(FILES).await;
        model.put(site, "same", "at both").await;
    }
    model.put_many(&a, "a", 15, "first").await;
    start(&mut a, &mut b).await;
    model.reaches(&b).await;
    eventually!(SOON, "both subscriptions", a.rhio.cli(&["verify", FILES]).await.status.success());
    move_site(&a, &b, &model).await;
    (a, b, model)
}

#[tokio::test]
async fn a_site_with_only_buckets_shows_whether_it_is_ready_to_take_over() {
    let (a, mut b, mut model) = equals().await;
    let shown = async |site: &Cluster| site.rhio.get("/api/v1/status").await.json()["site"].take();
    for site in [&a, &b] {
        let expected = json!({"role": "active", "ready": true, "seconds_at_risk": 0.0, "reason": null});
        eventually!(SOON, "a ready site", shown(site).await == expected);
    }
    let line = "Site: active, ready to take over; a forced move would lose 0 s of writes";
    assert!(b.rhio.cli_ok(&["status"]).await.contains(line));
    assert_eq!(counted(&b, "rhio_site_ready").await, 1.0);

    b.rhio.cli_ok(&["pause", FILES]).await;
    model.put(&a, "new", "while paused").await;
    eventually!(SOON, "writes at risk", shown(&b).await["seconds_at_risk"].as_f64() > Some(0.5));
    b.rhio.cli_ok(&["resume", FILES]).await;
    model.reaches(&b).await;

    common::expect_departures(&mut b);
    a.rhio.finish().await;
    eventually!(SOON, "a site that is not ready", {
        let site = shown(&b).await;
        site["ready"] == false && site["seconds_at_risk"].is_null()
    });
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_standby_is_not_ready_while_the_primary_withholds_a_bucket() {
    let (mut a, mut b, _) = running().await;
    let mut withholding = sections(&b, true);
    withholding["publish"]["s3_buckets"] = json!([{"bucket": "secret", "allow": []}, {"bucket": "*"}]);
    entries::configure(&mut a, &[&b], &withholding);
    a.rhio.terminate().await;
    a.create_bucket("secret").await;
    a.rhio.start().await;
    b.rhio.allow_event("standby-incomplete");
    refusal(&b, &["promote", "--all", "--dry-run"], "secret").await;
    let site = b.rhio.get("/api/v1/status").await.json()["site"].take();
    assert!(site["ready"] == false && site["reason"].as_str().unwrap().contains("secret"), "{site}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_mass_delete_of_copies_needs_one_confirmation_and_can_be_undone() {
    let (mut a, b, mut model) = equals().await;
    a.rhio.allow_event("deletes-held");
    let delete_most = async |model: &mut Model| {
        b.rhio.cli_ok(&["pause", FILES]).await;
        for number in 0..14 {
            model.delete(&b, &format!("a{number}")).await;
        }
        eventually!(SOON, "a listing", b.rhio.cli(&["verify", FILES]).await.status.code() == Some(1));
        b.rhio.cli_ok(&["resume", FILES]).await;
        has_problem(&a, "copies of 14 of").await;
    };
    delete_most(&mut model.clone()).await;
    assert_eq!(model.compare(&a).await, Ok(()));
    b.rhio.cli_ok(&["resync", FILES]).await;
    model.reaches(&b).await;
    health_is(&a, "Running").await;

    delete_most(&mut model).await;
    a.rhio.cli_ok(&["confirm-deletes", FILES]).await;
    model.reaches(&a).await;
    move_site(&b, &a, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_object_that_both_sites_wrote_follows_either_and_survives_a_crash() {
    let (mut a, b, mut model) = equals().await;
    model.put(&b, "same", "edited").await;
    model.reaches(&a).await;
    model.put(&a, "same", "edited again").await;
    model.reaches(&b).await;
    // A copy that is deleted before its write is recorded is written again.
    a.rhio.cli_ok(&["wait", FILES, "--node", b.rhio.name(), "--strict=false"]).await;

    a.rhio.terminate().await;
    for key in ["same", "a0", "a1"] {
        model.delete(&b, key).await;
    }
    a.rhio.set_env("RHIO_FAILPOINTS", "original-removed:1");
    a.rhio.spawn().unwrap();
    a.rhio.wait_exit(SOON).await.expect("the crash");
    a.rhio.remove_env("RHIO_FAILPOINTS");
    a.start().await;
    model.reaches(&a).await;
    move_site(&b, &a, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn equal_buckets_do_not_excuse_a_stream_pattern_that_matches_nothing() {
    let (mut a, mut b) = tokio::join!(site("a"), site("b"));
    configure(&mut a, &b, true);
    configure(&mut b, &a, true);
    a.create_bucket(FILES).await;
    Model::default().put_many(&a, "a", 1, "first").await;
    start(&mut a, &mut b).await;
    has_bucket(&b).await;
    refusal(&b, &["promote", "--all"], "pattern 'all' matches nothing").await;
    finish(a, b).await;
}
