//! Sources whose listings and reads deviate from S3's.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use common::buckets::{Kind, content, delete, keys, pair_of, put, wait_for_keys, wait_for_object, wait_until_gone};
use common::s3_proxy::{Asked, Fate, Provider, S3Proxy};
use common::{SOON, finish, start};
use serde_json::Value;
use testkit::{Cluster, LogEvent, eventually};

/// An author on S3 behind a proxy, and a subscriber that follows deletes.
async fn proxied_source(destination: Kind) -> (Cluster, Cluster, S3Proxy) {
    let (mut a, b) = pair_of(Kind::S3, destination, Some("follow")).await;
    let proxy = S3Proxy::of(&mut a).await;
    (a, b, proxy)
}

async fn wait_for_subscription(b: &Cluster, what: &str, holds: impl Fn(&Value) -> bool) {
    eventually!(SOON, what, {
        let entry = b.rhio.get("/api/v1/status").await.json()["subscriptions"][0].clone();
        if holds(&entry) { Ok(()) } else { Err(entry.to_string()) }
    });
}

async fn wait_for_listings(proxy: &S3Proxy, count: usize) {
    let before = proxy.count(Asked::is_listing);
    eventually!(SOON, "more listings", proxy.count(Asked::is_listing) >= before + count);
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn the_stored_bytes_arrive_from_a_provider_that_transcodes_gzip() {
    let (mut a, mut b, proxy) = proxied_source(Kind::Versity).await;
    proxy.emulate(Provider::R2);
    let out = a.bucket("out").unwrap();
    let gzip = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x4b\x04\0\x43\xbe\xb7\xe8\x01\0\0\0";
    out.put_with("gzip", &gzip[..], &[("content-encoding", "gzip"), ("content-type", "text/plain")]).await;
    out.put_with("text", "plain", &[("content-type", "text/plain")]).await;
    start(&mut a, &mut b).await;
    for (key, stored, encoding) in [("gzip", &gzip[..], Some("gzip")), ("text", b"plain", None)] {
        wait_for_object(&b, "inbox", key, stored).await;
        let (headers, _) = b.bucket("inbox").unwrap().head(key).await.unwrap();
        assert_eq!(headers.get("content-encoding").map(String::as_str), encoding);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn an_unlisted_object_is_not_deleted_after_the_author_has_lost_its_state() {
    let (mut a, mut b, proxy) = proxied_source(Kind::Folder).await;
    common::expect_nats_outage(&mut b);
    b.rhio.allow_text("but its bucket still has it");
    for key in ["deleted", "listed", "unlisted"] {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["deleted", "listed", "unlisted"]).await;
    a.rhio.terminate().await;
    common::delete_stream(&a, "RHIO").await;
    delete(&a, "out", "deleted").await;
    proxy.set(|asked| match asked.is_listing() {
        true => Fate::rewrite(|response| {
            let mut listing = response.text();
            if let Some(key) = listing.find("<Key>unlisted<") {
                let start = listing[..key].rfind("<Contents>").unwrap();
                let end = key + listing[key..].find("</Contents>").unwrap() + "</Contents>".len();
                listing.replace_range(start..end, "");
            }
            response.body = listing.into();
        }),
        false => Fate::Pass,
    });
    let heads = || proxy.count(|asked| asked.method == "HEAD" && asked.path.ends_with("/unlisted"));
    let before = heads();
    a.start().await;
    wait_until_gone(&b, "inbox", "deleted").await;
    eventually!(SOON, "the delete to be refused and retried", {
        assert_eq!(keys(&b, "inbox").await, ["listed", "unlisted"]);
        heads() >= before + 2
    });

    proxy.heal();
    put(&a, "out", "unlisted", "second").await;
    wait_for_object(&b, "inbox", "unlisted", b"second").await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_empty_bucket_deletes_nothing_after_the_author_has_lost_its_state() {
    let (mut a, mut b, proxy) = proxied_source(Kind::Folder).await;
    common::expect_nats_outage(&mut b);
    b.rhio.allow_text("has not confirmed the delete");
    put(&a, "out", "only", "copy").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["only"]).await;
    a.rhio.terminate().await;
    common::delete_stream(&a, "RHIO").await;
    delete(&a, "out", "only").await;
    let heads = || proxy.count(|asked| asked.method == "HEAD" && asked.path.ends_with("/only"));
    let before = heads();
    a.start().await;
    eventually!(SOON, "the delete to be refused and retried", {
        assert_eq!(keys(&b, "inbox").await, ["only"]);
        heads() >= before + 3
    });

    put(&a, "out", "other", "the bucket is there").await;
    wait_for_keys(&b, "inbox", &["other"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn objects_arrive_from_listings_without_etags_and_are_read_once() {
    let (mut a, mut b, proxy) = proxied_source(Kind::Folder).await;
    proxy.set(|asked| match asked.is_listing() {
        true => Fate::rewrite(|response| {
            response.set_elements("ETag", "");
            response.body = response.text().replace("ListBucketResult", "ListObjectResult").into();
        }),
        false => Fate::Pass,
    });
    let names: Vec<_> = (0..30).map(|number| format!("k{number:02}")).collect();
    for name in &names {
        put(&a, "out", name, "one").await;
    }
    start(&mut a, &mut b).await;
    eventually!(SOON, "all objects", keys(&b, "inbox").await == names);
    let report = a.rhio.cli(&["check"]).await;
    let report = String::from_utf8_lossy(&report.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(report.contains("(30 objects"), "{report}");

    let reads = || proxy.count(|asked| asked.method == "GET" && !asked.is_listing());
    let heads = || proxy.count(|asked| asked.method == "HEAD");
    let read = reads();
    // The metadata rescan sends ten HEADs after a listing.
    eventually!(SOON, "listings without a HEAD for each object", {
        let before = heads();
        wait_for_listings(&proxy, 3).await;
        heads() - before < 2 * names.len()
    });
    assert_eq!(reads(), read);

    put(&a, "out", "k00", "two").await;
    wait_for_object(&b, "inbox", "k00", b"two").await;
    delete(&a, "out", "k01").await;
    wait_until_gone(&b, "inbox", "k01").await;
    finish(a, b).await;
}

#[tokio::test]
async fn objects_arrive_from_a_server_without_any_etag() {
    let (mut a, mut b, proxy) = proxied_source(Kind::Folder).await;
    // A listing and the GET after it may fall on either side of the second in which the object was written.
    a.rhio.allow_event("object-changing");
    proxy.set(|asked| match asked.is_listing() {
        true => Fate::rewrite(|response| response.set_elements("ETag", "")),
        false => Fate::rewrite(|response| drop(response.headers.remove("etag"))),
    });
    start(&mut a, &mut b).await;
    // Of one size, and most likely within one second.
    for version in ["one", "two", "six"] {
        put(&a, "out", "k", version).await;
        wait_for_object(&b, "inbox", "k", version.as_bytes()).await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_listing_that_repeats_its_token_continues_after_its_last_key() {
    let (mut a, mut b, proxy) = proxied_source(Kind::Folder).await;
    // Pages of two keys, and one token that leads back to the first page.
    proxy.set(|asked| match asked.is_listing() {
        true => Fate::edit(
            |asked| {
                let pairs = asked.query.split('&').filter(|pair| !pair.starts_with("continuation-token="));
                asked.query = pairs.collect::<Vec<_>>().join("&").replace("max-keys=1000", "max-keys=2");
            },
            |response| response.set_elements("NextContinuationToken", "same"),
        ),
        false => Fate::Pass,
    });
    let names = ["a", "b c", "d/1", "d/2", "e", "f", "g"];
    for name in names {
        put(&a, "out", name, content(1, 10)).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &names).await;
    assert!(proxy.count(|asked| asked.param("start-after").as_deref() == Some("b c")) > 0);
    wait_for_subscription(&b, "no lag", |entry| entry["lag"]["objects"] == 0).await;
    delete(&a, "out", "f").await;
    wait_until_gone(&b, "inbox", "f").await;
    finish(a, b).await;
}

#[tokio::test]
async fn the_lag_is_unknown_while_the_author_cannot_list() {
    let (mut a, mut b, proxy) = proxied_source(Kind::Folder).await;
    a.rhio.allow_event("s3-permission");
    b.rhio.set_env("RHIO_TEST_LISTING_SECONDS", "1");
    let deny = |asked: &Asked| if asked.is_listing() { Fate::refusal(403, "AccessDenied") } else { Fate::Pass };
    let is_unknown = |entry: &Value| {
        let problem = entry["obstacles"][0]["problem"].as_str().unwrap_or_default();
        entry["lag"]["objects"].is_null() && problem.contains("not been able to list")
    };
    let is_current = |entry: &Value| entry["lag"]["objects"] == 0 && entry["obstacle_count"] == 0;
    put(&a, "out", "k", "signed").await;
    proxy.set(deny);
    start(&mut a, &mut b).await;
    wait_for_subscription(&b, "an unknown lag before the first listing", is_unknown).await;
    proxy.heal();
    wait_for_subscription(&b, "no lag", is_current).await;

    proxy.set(deny);
    wait_for_subscription(&b, "an unknown lag", is_unknown).await;
    eventually!(SOON, "degraded health", b.rhio.get("/health").await.json()["status"] == "Degraded");
    // What is signed is still served.
    delete(&b, "inbox", "k").await;
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    wait_for_object(&b, "inbox", "k", b"signed").await;
    proxy.heal();
    wait_for_subscription(&b, "no lag", is_current).await;
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn an_object_waits_for_its_tags_unless_they_are_unreadable_for_good() {
    let (mut a, mut b, proxy) = proxied_source(Kind::Versity).await;
    a.rhio.allow_events(["s3_tags_unreadable", "object-unread"].map(LogEvent::code));
    b.rhio.allow_event("object-unread");
    let opened = Arc::new(AtomicUsize::new(0));
    proxy.set(move |asked| match (asked.path.rsplit('/').next(), asked.has("tagging")) {
        (Some("unimplemented"), true) => Fate::refusal(501, "NotImplemented"),
        (Some("denied"), true) => Fate::refusal(403, "AccessDenied"),
        // It outlasts the client's retries, until the object is opened again.
        (Some("flaky"), true) if opened.load(Ordering::SeqCst) < 2 => Fate::refusal(500, "InternalError"),
        (Some("flaky"), false) if asked.method == "GET" => {
            opened.fetch_add(1, Ordering::SeqCst);
            Fate::Pass
        }
        _ => Fate::Pass,
    });
    for key in ["denied", "flaky", "unimplemented"] {
        a.bucket("out").unwrap().put_with(key, key, &[("x-amz-tagging", "colour=red")]).await;
    }
    start(&mut a, &mut b).await;
    // versitygw shows an object before it has stored its tags, so only the end of the PUT counts.
    wait_for_subscription(&b, "three stored objects", |entry| entry["applied"]["messages"].as_u64() >= Some(3)).await;
    for (key, tags) in [("denied", 0), ("unimplemented", 0), ("flaky", 1)] {
        wait_for_object(&b, "inbox", key, key.as_bytes()).await;
        let (headers, _) = b.bucket("inbox").unwrap().head(key).await.unwrap();
        assert_eq!(headers.get("x-amz-tagging-count").map_or(0, |count| count.parse().unwrap()), tags, "{key}");
    }
    a.rhio.wait_for_text("failed to read object tags", SOON).await;
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn a_key_with_control_characters_arrives_from_versitygw() {
    let (mut a, mut b) = pair_of(Kind::Versity, Kind::Versity, Some("follow")).await;
    let key = "\u{1b}[1mbold\u{1b}[0m";
    put(&a, "out", key, "content").await;
    put(&a, "out", "other", "content").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", key, b"content").await;
    delete(&a, "out", key).await;
    wait_until_gone(&b, "inbox", key).await;
    finish(a, b).await;
}
