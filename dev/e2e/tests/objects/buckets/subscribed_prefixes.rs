//! `prefix` and `local_prefix` on bucket subscriptions.

use std::sync::atomic::{AtomicBool, Ordering};

use common::buckets::{
    Heard, Kind, arrivals, cluster, content, delete, get, keep_arrivals, keys, lines_with, linked, put, wait_for_keys,
    wait_for_object, wait_until_gone,
};
use common::s3_proxy::{Asked, Fate, Rest, S3Proxy};
use common::{SOON, expect_departures, finish, start, waits_with};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

const PART: usize = 8 << 20;

/// `a` publishes the folder `out`, and `b` has an `inbox` of this kind.
async fn nodes(destination: Kind) -> (Cluster, Cluster) {
    let (mut a, b) = linked(Kind::Folder, destination).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    (a, b)
}

/// Replaces the subscriptions, in one write of the file. Each is `(author, prefix, local_prefix)` and follows deletes.
fn subscribe(reader: &mut Cluster, entries: &[(&Cluster, &str, &str)]) {
    // Some tests use a prefix without a trailing slash.
    reader.rhio.allow_event("config_warning");
    reader.rhio.rewrite_config(|config| {
        config.subscribe_buckets.clear();
        config.subscribe_bucket_options.clear();
        for (index, (author, prefix, local_prefix)) in entries.iter().enumerate() {
            config.subscribe_buckets.push(testkit::SubscribeBucket {
                remote_bucket: "out".into(),
                local_bucket: "inbox".into(),
                public_key: author.rhio.public_key(),
                deletes: Some("follow".into()),
            });
            let options = [("prefix", *prefix), ("local_prefix", *local_prefix), ("name", &format!("entry{index}"))];
            let options = options.into_iter().filter(|(_, value)| !value.is_empty());
            config.subscribe_bucket_options.extend(options.map(|(key, value)| (index, format!("{key}: {value:?}"))));
        }
    });
}

/// Puts objects whose content is their key.
async fn fill(author: &Cluster, keys: &[&str]) {
    for key in keys {
        put(author, "out", key, *key).await;
    }
}

/// Waits until the subscriptions have these lags, and returns them.
async fn lags(reader: &Cluster, objects: &[u64]) -> Vec<Value> {
    eventually!(SOON, format!("lags of {objects:?}"), {
        let entries = reader.rhio.get("/api/v1/subscriptions").await.json().as_array().unwrap().clone();
        let lags = entries.iter().map(|entry| entry["lag"]["objects"].as_u64());
        if lags.eq(objects.iter().copied().map(Some)) { Ok(entries) } else { Err(json!(entries).to_string()) }
    })
}

/// Waits until the checkpoints are stored: a resync replies after that when it finds an object missing.
async fn checkpoint(reader: &Cluster, key: &str) {
    let bytes = get(reader, "inbox", key).await.unwrap();
    delete(reader, "inbox", key).await;
    reader.rhio.cli_ok(&["resync", "inbox"]).await;
    wait_for_object(reader, "inbox", key, &bytes).await;
}

#[tokio::test]
async fn two_sites_feed_one_bucket_and_resume_their_uploads_after_a_kill() {
    let ((mut a, mut b), mut c) = tokio::join!(nodes(Kind::S3), cluster("c", Kind::Folder));
    testkit::link(&mut c, &mut b);
    c.create_bucket("out").await;
    c.publish_bucket("out");
    subscribe(&mut b, &[(&a, "", "hamburg/"), (&c, "", "berlin/")]);
    keep_arrivals(&b).await;
    put(&b, "inbox", "same", "an app's").await;
    let sites = [("hamburg", content(1, PART + 1000)), ("berlin", content(2, PART + 1000))];
    for (author, (site, large)) in [&a, &c].into_iter().zip(&sites) {
        put(author, "out", "same", *site).await;
        put(author, "out", "large", large.clone()).await;
    }
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|request| if request.part() == Some(2) { Fate::Stuck(Rest::Real) } else { Fate::Pass });
    tokio::join!(start(&mut a, &mut b), c.start());
    let inbox = b.s3().bucket("inbox");
    for (site, _) in &sites {
        wait_for_object(&b, "inbox", &format!("{site}/same"), site.as_bytes()).await;
        eventually!(SOON, "the first part to be stored", inbox.parts(&format!("{site}/large")).await == 1);
    }
    eventually!(SOON, "the last parts to be stuck", proxy.stuck() == 2);
    let mut uploads = inbox.uploads().await;

    b.rhio.kill();
    eventually!(SOON, "the requests to end", proxy.stuck() == 0);
    proxy.heal();
    b.start().await;
    for (site, large) in &sites {
        wait_for_object(&b, "inbox", &format!("{site}/large"), large).await;
    }
    uploads.retain(|(key, _)| proxy.count(|request| request.is_creation() && request.path.ends_with(key)) == 1);
    assert_eq!(uploads.len(), 2, "neither subscription aborts the other's upload");
    assert_eq!(inbox.uploads().await, []);

    delete(&a, "out", "same").await;
    wait_for_keys(&b, "inbox", &["berlin/large", "berlin/same", "hamburg/large", "same"]).await;
    let entries = lags(&b, &[0, 0]).await;
    assert_eq!((&entries[1]["local_prefix"], &entries[1]["prefix"]), (&json!("berlin/"), &Value::Null));
    let events = arrivals(&b).await;
    let event = events.iter().find(|event| event["key"] == "berlin/large").unwrap();
    assert_eq!((&event["remote_key"], &event["author"]), (&json!("large"), &json!(c.rhio.public_key())));
    let listed = b.rhio.get("/api/v1/blobs").await.json().to_string();
    assert!(listed.contains("\"hamburg/large\"") && !listed.contains("\"large\""), "{listed}");
    finish(a, b).await;
    c.rhio.finish().await;
}

#[tokio::test]
async fn one_remote_bucket_is_subscribed_several_times_and_each_is_controlled_separately() {
    let (mut a, mut b) = nodes(Kind::Folder).await;
    subscribe(&mut b, &[(&a, "a/", ""), (&a, "b/", ""), (&a, "a/", "copy-")]);
    keep_arrivals(&b).await;
    fill(&a, &["a/1", "b/1", "c/1"]).await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["a/1", "b/1", "copy-a/1"]).await;
    eventually!(SOON, "an event for each", arrivals(&b).await.len() == 3);

    assert_eq!(b.rhio.cli_ok(&["pause", "inbox"]).await.lines().count(), 3);
    fill(&a, &["c/2", "c/3", "a/2", "b/2", "b/3"]).await;
    let entries = lags(&b, &[1, 2, 1]).await;
    assert_eq!((&entries[2]["prefix"], &entries[2]["lag"]["bytes"]), (&json!("a/"), &json!(3)));
    assert!(b.rhio.cli(&["status"]).await.stdout.windows(20).any(|text| text == b"bucket inbox/copy-a/"));
    eventually!(SOON, "a series for each", {
        let metrics = b.rhio.get("/metrics").await.body;
        let lines: Vec<_> = metrics.lines().filter(|line| line.starts_with("rhio_subscription_lag_objects{")).collect();
        lines.len() == 3 && lines.iter().any(|line| line.contains("local=\"inbox/b/\"") && line.ends_with(" 2"))
    });

    b.rhio.cli_ok(&["resume", "inbox/b/"]).await;
    wait_for_keys(&b, "inbox", &["a/1", "b/1", "b/2", "b/3", "copy-a/1"]).await;
    b.rhio.kill();
    b.start().await;
    lags(&b, &[1, 0, 1]).await;
    b.rhio.cli_ok(&["resume", "inbox"]).await;
    let all = ["a/1", "a/2", "b/1", "b/2", "b/3", "copy-a/1", "copy-a/2"];
    wait_for_keys(&b, "inbox", &all).await;
    lags(&b, &[0, 0, 0]).await;

    delete(&b, "inbox", "copy-a/1").await;
    let reply = b.rhio.cli_ok(&["resync", "entry2"]).await;
    assert!(
        reply.starts_with("1 object is missing from bucket 'inbox/copy-a/'") || reply.contains("queued"),
        "{reply}"
    );
    wait_for_keys(&b, "inbox", &all).await;

    // Every subscription notices that the bucket is a new one.
    b.rhio.allow_events(["destination_bucket_deleted", "bucket-missing"]);
    b.rhio.kill();
    std::fs::remove_dir_all(b.folder().join("inbox")).unwrap();
    b.create_bucket("inbox").await;
    b.start().await;
    wait_for_keys(&b, "inbox", &all).await;
    finish(a, b).await;
}

#[tokio::test]
async fn changing_a_prefix_fetches_what_is_newly_wanted_and_deletes_nothing() {
    let (mut a, mut b) = nodes(Kind::Folder).await;
    subscribe(&mut b, &[(&a, "a/", "")]);
    fill(&a, &["a/1", "a/consumed", "b/1", "c/1"]).await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["a/1", "a/consumed"]).await;
    lags(&b, &[0]).await;
    checkpoint(&b, "a/1").await;
    delete(&b, "inbox", "a/consumed").await;

    let received = Heard::at(&b).await;
    subscribe(&mut b, &[(&a, "", "")]);
    b.rhio.reload();
    received.wait_for("b/1").await;
    received.wait_for("c/1").await;
    lags(&b, &[0]).await;
    assert_eq!(keys(&b, "inbox").await, ["a/1", "b/1", "c/1"], "what an app has consumed stays deleted");

    b.rhio.terminate().await;
    subscribe(&mut b, &[(&a, "b/", "")]);
    b.start().await;
    delete(&a, "out", "a/1").await;
    put(&a, "out", "c/2", "unwanted").await;
    delete(&a, "out", "b/1").await;
    wait_until_gone(&b, "inbox", "b/1").await;
    put(&a, "out", "b/2", "b/2").await;
    wait_for_keys(&b, "inbox", &["a/1", "b/2", "c/1"]).await;

    subscribe(&mut b, &[(&a, "b/", "site/")]);
    b.rhio.reload();
    wait_for_keys(&b, "inbox", &["a/1", "b/2", "c/1", "site/b/2"]).await;
    delete(&a, "out", "b/2").await;
    wait_for_keys(&b, "inbox", &["a/1", "b/2", "c/1"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn held_deletes_are_confirmed_for_one_subscription() {
    let (mut a, mut b) = nodes(Kind::Folder).await;
    b.rhio.allow_event("deletes-held");
    subscribe(&mut b, &[(&a, "", "x/"), (&a, "", "y/")]);
    for number in 0..12 {
        put(&a, "out", &format!("dir/{number}"), "x").await;
    }
    fill(&a, &["stays"]).await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "all objects", keys(&b, "inbox").await.len() == 26);
    std::fs::rename(a.folder().join("out/dir"), a.folder().join("removed")).unwrap();
    eventually!(SOON, "both to hold", lags(&b, &[12, 12]).await.iter().all(|entry| entry["held_deletes"] == true));
    let verified = b.rhio.cli(&["verify", "inbox/y/", "--json"]).await;
    let note = "held as a mass delete: 12; to apply them, run: rhio confirm-deletes 'inbox/y/'";
    assert!(String::from_utf8_lossy(&verified.stdout).contains(note), "{verified:?}");
    let refusal = b.rhio.cli(&["confirm-deletes", "inbox"]).await;
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("'inbox/x/', 'inbox/y/'"), "{refusal:?}");
    b.rhio.cli_ok(&["confirm-deletes", "inbox/y/"]).await;
    lags(&b, &[12, 0]).await;
    let left = keys(&b, "inbox").await;
    assert_eq!((left.len(), left.last().unwrap().as_str()), (14, "y/stays"));

    // A new subscription has nothing to delete.
    subscribe(&mut b, &[(&a, "", "z/")]);
    b.rhio.reload();
    wait_for_object(&b, "inbox", "z/stays", b"stays").await;
    assert_eq!(lags(&b, &[0]).await[0]["held_deletes"], false);
    finish(a, b).await;
}

#[tokio::test]
async fn a_key_that_becomes_too_long_or_invalid_is_reported_and_blocks_nothing() {
    let (mut a, mut b) = nodes(Kind::S3).await;
    b.rhio.allow_text("failed to replicate '");
    subscribe(&mut b, &[(&a, "", "hamburg/.")]);
    let long = vec!["k".repeat(203); 5].join("/");
    // The local key of the second has `..` as a segment.
    let dotted = "./k";
    fill(&a, &[&long, "z"]).await;
    put(&a, "out", ".rhio~%2E/k", "k").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["hamburg/.z"]).await;
    eventually!(SOON, "both keys to be reported", {
        let entry = lags(&b, &[2]).await.remove(0);
        let problem = |key: &str| {
            let found = entry["obstacles"].as_array().unwrap().iter().find(|one| one["name"] == key);
            found.map(|one| one["problem"].to_string()).unwrap_or_default()
        };
        let is_reported = problem(&long).contains("exceeds 1024 bytes") && problem(dotted).contains("cannot store");
        if is_reported { Ok(()) } else { Err(entry.to_string()) }
    });
    delete(&a, "out", &long).await;
    delete(&a, "out", ".rhio~%2E/k").await;
    eventually!(SOON, "the reports to go", lags(&b, &[0]).await[0]["obstacle_count"] == 0);
    finish(a, b).await;
}

#[tokio::test]
async fn a_policy_for_the_prefix_is_enough() {
    let (mut a, mut b) = nodes(Kind::S3).await;
    let arn = |path: &str| format!("arn:aws:s3:::inbox{path}");
    let objects = ["s3:GetObject", "s3:GetObjectTagging", "s3:PutObject", "s3:DeleteObject"];
    let statements = json!([
        { "Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": [arn(""), arn("/*")] },
        { "Effect": "Deny", "Principal": "*", "Action": objects, "NotResource": arn("/site/team/*") },
        { "Effect": "Deny", "Principal": "*", "Action": "s3:ListBucket", "Resource": arn(""),
          "Condition": { "StringNotLike": { "s3:prefix": "site/team/*" } } },
    ]);
    let policy = json!({ "Version": "2012-10-17", "Statement": statements });
    b.s3().bucket("inbox").set(None, "policy", &policy.to_string()).await;
    let large = content(1, PART + 1000);
    fill(&a, &["other", "team/small"]).await;
    put(&a, "out", "team/large", large.clone()).await;

    // The server enforces the policy.
    b.rhio.allow_event("s3-permission");
    subscribe(&mut b, &[(&a, "", "")]);
    a.start().await;
    b.rhio.spawn().unwrap();
    eventually!(SOON, "the API", b.rhio.try_get("/api/v1/status").await.is_some_and(|response| response.status == 200));
    waits_with(&b, "s3-permission", "policy").await;
    b.rhio.terminate().await;

    let proxy = S3Proxy::of(&mut b).await;
    subscribe(&mut b, &[(&a, "team/", "site/")]);
    b.start().await;
    wait_for_object(&b, "inbox", "site/team/large", &large).await;
    wait_for_object(&b, "inbox", "site/team/small", b"team/small").await;
    put(&a, "out", "team/copy", "team/small").await;
    wait_for_object(&b, "inbox", "site/team/copy", b"team/small").await;
    put(&a, "out", "team/small", "newer").await;
    wait_for_object(&b, "inbox", "site/team/small", b"newer").await;
    delete(&a, "out", "team/copy").await;
    wait_until_gone(&b, "inbox", "site/team/copy").await;
    // A key below a former object needs extra checks.
    put(&a, "out", "team/copy/below", "below").await;
    wait_for_object(&b, "inbox", "site/team/copy/below", b"below").await;
    lags(&b, &[0]).await;
    checkpoint(&b, "site/team/small").await;
    eventually!(SOON, "a healthy node", b.rhio.get("/health").await.json()["status"] == "Running");
    let report = b.rhio.cli_ok(&["check"]).await;
    assert!(report.contains("destination of entry 'entry0' under prefix 'site/team/'"), "{report}");

    // New S3 settings are tested under the prefix.
    let second = S3Proxy::of(&mut b).await;
    b.rhio.reload();
    b.rhio.wait_for_event("config_reloaded", SOON).await;
    let is_inside = |request: &Asked| {
        request.path.starts_with("/inbox/site/team/")
            || request.param("prefix").is_some_and(|prefix| prefix.starts_with("site/team/"))
    };
    let requests = proxy.requests().into_iter().chain(second.requests());
    let outside: Vec<_> = requests.filter(|request| !is_inside(request)).map(|one| (one.path, one.query)).collect();
    assert_eq!(outside, []);
    finish(a, b).await;
}

#[tokio::test]
async fn a_seeded_object_outside_the_published_prefix_of_its_bucket_follows_its_author() {
    let (mut a, mut b) = nodes(Kind::Folder).await;
    b.publish_bucket("inbox");
    b.rhio.rewrite_config(|config| config.publish_bucket_options.push((0, "prefix: own/".into())));
    put(&a, "out", "key", "seeded").await;
    put(&b, "inbox", "site/key", "seeded").await;
    subscribe(&mut b, &[(&a, "", "site/")]);
    start(&mut a, &mut b).await;
    b.rhio.wait_for_event("object_adopted", SOON).await;
    put(&a, "out", "key", "changed").await;
    wait_for_object(&b, "inbox", "site/key", b"changed").await;
    finish(a, b).await;
}

/// AWS grants ListMultipartUploads only for a whole bucket.
#[tokio::test]
async fn an_upload_that_failed_to_start_is_retried_without_listing_uploads() {
    let (mut a, mut b) = nodes(Kind::S3).await;
    let (proxy, is_first) = (S3Proxy::of(&mut b).await, AtomicBool::new(true));
    let lists_uploads = |request: &Asked| request.method == "GET" && request.param("uploads").is_some();
    proxy.set(move |request| {
        let is_denied = lists_uploads(request) || request.is_creation() && is_first.swap(false, Ordering::Relaxed);
        if is_denied { Fate::refusal(403, "AccessDenied") } else { Fate::Pass }
    });
    b.rhio.allow_event("s3-permission");
    let large = content(1, 33 << 20);
    put(&a, "out", "team/large", large.clone()).await;
    subscribe(&mut b, &[(&a, "team/", "site/")]);
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "site/team/large", &large).await;
    assert!(proxy.requests().iter().any(lists_uploads));
    finish(a, b).await;
}

#[tokio::test]
async fn only_a_replica_of_the_whole_bucket_serves_other_readers() {
    let ((mut a, mut b), mut c) = tokio::join!(nodes(Kind::Folder), cluster("c", Kind::Folder));
    testkit::link(&mut a, &mut c);
    testkit::link(&mut b, &mut c);
    expect_departures(&mut c);
    c.create_bucket("inbox").await;
    a.rhio.rewrite_config(|config| config.publish_bucket_options.push((0, "max_direct: 1".into())));
    subscribe(&mut b, &[(&a, "a/", "")]);
    subscribe(&mut c, &[(&a, "", "site/")]);
    let large = content(1, 16 << 20);
    fill(&a, &["a/1", "b/1"]).await;
    put(&a, "out", "b/large", large.clone()).await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["a/1"]).await;
    c.start().await;
    wait_for_keys(&c, "inbox", &["site/a/1", "site/b/1", "site/b/large"]).await;
    assert_eq!(lines_with(&a, "object_redirected") + lines_with(&a, "subscriber_fell_back"), 0);

    // A local prefix does not keep a replica from serving.
    eventually!(SOON, "the grant", !lags(&c, &[0]).await[0]["forwardable_until"].is_null());
    a.rhio.terminate().await;
    subscribe(&mut b, &[(&a, "", "")]);
    b.rhio.reload();
    wait_for_object(&b, "inbox", "b/large", &large).await;
    wait_for_keys(&b, "inbox", &["a/1", "b/1", "b/large"]).await;
    finish(b, c).await;
}

#[tokio::test]
async fn a_prefix_that_matches_nothing_gets_a_notice() {
    let (mut a, mut b) = nodes(Kind::Folder).await;
    fill(&a, &["team/1"]).await;
    subscribe(&mut b, &[(&a, "taem/", "")]);
    start(&mut a, &mut b).await;
    eventually!(SOON, "the notice", lags(&b, &[0]).await[0]["notices"][0]["code"] == "prefix-matches-nothing");
    for command in ["status", "check"] {
        let output = b.rhio.cli_ok(&[command]).await;
        assert!(output.contains("has the prefix 'taem/'") && !output.contains("Degraded"), "{output}");
    }
    fill(&a, &["taem/1"]).await;
    eventually!(SOON, "the notice to go", lags(&b, &[0]).await[0]["notices"] == json!([]));
    finish(a, b).await;
}
