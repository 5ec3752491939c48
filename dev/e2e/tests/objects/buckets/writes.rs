//! Adoption without a rewrite, the settings for writes, and servers with limits.

use std::sync::atomic::{AtomicBool, Ordering};

use common::buckets::{Kind, content, delete, get, lines_with, pair_of, put, sync, wait_for_object, wait_until_gone};
use common::s3_proxy::{Asked, Fate, Response, S3Proxy};
use common::{SOON, finish, start};
use testkit::{Cluster, eventually};

const MIB: usize = 1 << 20;
const CONDITIONS: &[&str] = &["if-match", "if-none-match"];
const OPTIONS: &[&str] = &["x-amz-server-side-encryption", "x-amz-storage-class"];

async fn wait_for_failure(b: &Cluster, key: &str, code: &str) -> String {
    eventually!(SOON, format!("'{key}' to be reported as {code}"), {
        let entry = b.rhio.get("/api/v1/status").await.json()["subscriptions"][0].clone();
        let failures = entry["obstacles"].as_array().cloned().unwrap_or_default();
        let failure = failures.iter().find(|one| one["name"] == key && one["code"] == code);
        failure.map(|one| one["problem"].to_string()).ok_or_else(|| entry.to_string())
    })
}

fn part_sizes(proxy: &S3Proxy) -> Vec<usize> {
    let parts = proxy.requests().into_iter().filter(|asked| asked.part().is_some());
    let mut sizes: Vec<_> = parts.map(|asked| asked.len as usize / MIB).collect();
    sizes.sort_unstable();
    sizes
}

#[tokio::test]
async fn a_seeded_versioned_bucket_is_adopted_in_place_and_follows_after_a_restart() {
    const KEYS: [&str; 4] = ["changed", "deleted", "taken", "untouched"];
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    b.rhio.allow_event("object-key-taken");
    let inbox = b.s3().bucket("inbox");
    inbox.keep_versions().await;
    for key in KEYS {
        put(&a, "out", key, key).await;
        inbox.put_with(key, key, &[("x-amz-storage-class", "STANDARD_IA")]).await;
    }
    let identity = async || {
        let (headers, _) = inbox.head("untouched").await.expect("it exists");
        (headers["x-amz-version-id"].clone(), headers["x-amz-storage-class"].clone())
    };
    let seeded = identity().await;
    let proxy = S3Proxy::of(&mut b).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "all to be adopted", lines_with(&b, "object_adopted") == KEYS.len());
    assert_eq!(proxy.count(Asked::is_write), 0);

    b.rhio.kill();
    inbox.put("taken", "the application's").await;
    put(&a, "out", "changed", "second version").await;
    put(&a, "out", "taken", "second version").await;
    delete(&a, "out", "deleted").await;
    b.start().await;
    wait_for_object(&b, "inbox", "changed", b"second version").await;
    wait_until_gone(&b, "inbox", "deleted").await;
    wait_for_failure(&b, "taken", "object-key-taken").await;
    assert_eq!(get(&b, "inbox", "taken").await.unwrap(), b"the application's");
    assert_eq!(identity().await, seeded);
    finish(a, b).await;
}

#[tokio::test]
async fn a_reload_applies_the_settings() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|asked| if asked.is_write() { Fate::without(OPTIONS) } else { Fate::Pass });
    common::expect_departures(&mut a);
    start(&mut a, &mut b).await;
    for (key, encryption) in [("encrypted", Some("AES256")), ("plain", None)] {
        let mark = b.rhio.log_mark();
        let options = encryption.map(|mode| format!("encryption: {mode}"));
        b.rhio.rewrite_config(|config| config.s3_options = Vec::from_iter(options));
        b.rhio.wait_for_event_after(mark, "config_reloaded", SOON).await;
        put(&a, "out", key, key).await;
        wait_for_object(&b, "inbox", key, key.as_bytes()).await;
        let write = proxy.requests().into_iter().find(|asked| asked.is_write() && asked.path.ends_with(key));
        assert_eq!(write.expect("a PUT").header(OPTIONS[0]), encryption);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn the_settings_apply_to_every_write() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let options = ["encryption: AES256", "storage_class: STANDARD_IA", "part_size: 5MiB"];
    b.rhio.rewrite_config(|config| config.s3_options = options.map(String::from).into());
    let proxy = S3Proxy::of(&mut b).await;
    // A policy that requires both headers.
    proxy.set(|asked| {
        let creates = asked.is_creation() || asked.is_copy() || asked.is_write() && asked.part().is_none();
        let values = [asked.header(OPTIONS[0]), asked.header(OPTIONS[1])];
        match creates && values != [Some("AES256"), Some("STANDARD_IA")] {
            true => Fate::refusal(403, "AccessDenied"),
            false if creates => Fate::without(OPTIONS),
            false => Fate::Pass,
        }
    });
    start(&mut a, &mut b).await;
    let large = content(1, 11 * MIB);
    for (key, bytes) in [("small", &b"first"[..]), ("small", b"second"), ("copy", b"second"), ("large", &large)] {
        put(&a, "out", key, bytes).await;
        wait_for_object(&b, "inbox", key, bytes).await;
    }
    assert_eq!(part_sizes(&proxy), [1, 5, 5]);
    assert_eq!(proxy.count(Asked::is_copy), 1);
    let is_probe = |asked: &Asked| asked.is_write() && asked.path.contains(".rhio-probe");
    assert!(proxy.count(is_probe) > 0);
    assert_eq!(proxy.count(|asked| is_probe(asked) && asked.header(OPTIONS[0]).is_none()), 0);
    finish(a, b).await;
}

#[tokio::test]
async fn parts_shrink_to_a_body_limit_and_a_lower_limit_is_reported() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    b.rhio.allow_event("object-unsuitable");
    let proxy = S3Proxy::of(&mut b).await;
    let limit = |mib: u64| {
        proxy.set(move |asked| match asked.len > mib << 20 {
            true => Fate::Respond(Response::new(413, "<html>")),
            false => Fate::Pass,
        });
    };
    limit(6);
    start(&mut a, &mut b).await;
    put(&a, "out", "large", content(1, 9 * MIB)).await;
    wait_for_object(&b, "inbox", "large", &content(1, 9 * MIB)).await;
    assert!(part_sizes(&proxy).ends_with(&[4, 5, 8]), "{:?}", part_sizes(&proxy));
    assert_eq!(b.s3().bucket("inbox").uploads().await, []);

    limit(1);
    put(&a, "out", "medium", content(2, 2 * MIB)).await;
    let problem = wait_for_failure(&b, "medium", "object-unsuitable").await;
    assert!(problem.contains("raise the body size limit"), "{problem}");
    proxy.heal();
    wait_for_object(&b, "inbox", "medium", &content(2, 2 * MIB)).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_streamed_put_spares_an_object_that_appears_where_conditions_are_ignored() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    b.rhio.allow_event("object-key-taken");
    b.rhio.set_env("RHIO_TEST_LARGEST_PUT", &(32 * MIB).to_string());
    let proxy = S3Proxy::of(&mut b).await;
    proxy.include_probes();
    b.declare_exclusive();
    let is_streaming = AtomicBool::new(false);
    proxy.set(move |asked| {
        if asked.is_write() {
            is_streaming.store(asked.path.ends_with("/k"), Ordering::Relaxed);
            return Fate::without(CONDITIONS);
        }
        if asked.method == "HEAD" && is_streaming.load(Ordering::Relaxed) { Fate::Hold } else { Fate::Pass }
    });
    start(&mut a, &mut b).await;
    put(&a, "out", "k", content(1, 17 * MIB)).await;
    eventually!(SOON, "a HEAD during the PUT", {
        let requests = proxy.requests();
        let is_streamed = |asked: &Asked| asked.is_write() && asked.path.ends_with("/k") && asked.query.is_empty();
        requests.iter().skip_while(|asked| !is_streamed(asked)).any(|asked| asked.method == "HEAD")
    });
    put(&b, "inbox", "k", "the application's").await;
    proxy.heal();
    wait_for_failure(&b, "k", "object-key-taken").await;
    sync(&a, &b, "later").await;
    assert_eq!(get(&b, "inbox", "k").await.unwrap(), b"the application's");
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn check_names_an_unknown_storage_class() {
    let mut node = common::buckets::cluster("b", Kind::Versity).await;
    for (class, is_named) in [("STANDARD_1A", true), ("STANDARD_IA", false)] {
        node.rhio.rewrite_config(|config| config.s3_options = vec![format!("storage_class: {class}")]);
        let report = String::from_utf8(node.rhio.cli(&["check"]).await.stdout).unwrap();
        assert_eq!(report.contains("unknown storage class") && report.contains(class), is_named, "{report}");
    }
}
