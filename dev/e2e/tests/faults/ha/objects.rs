//! Objects across failovers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use common::SOON;
use common::admin::api;
use common::buckets::{
    Kind, content, delete, get, pair_of, put, sync, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::ha::{FAILOVER, Fault, Site, site, sites};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use serde_json::json;
use testkit::{Cluster, LogEvent, eventually};
use tokio::sync::Notify;

/// An author, and a subscriber with two replicas that reach their S3 server through a proxy.
async fn proxied() -> (Cluster, Site, S3Proxy) {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let proxy = S3Proxy::of(&mut b).await;
    // Requests of former leaders are held, and arrive late.
    b.rhio.allow_events(["bucket-unavailable", "object-changing", "object-key-taken", "object_repaired"]);
    let b = site(b, 2, &mut a).await;
    (a, b, proxy)
}

fn is(asked: &Asked, method: &str, key: &str) -> bool {
    asked.method == method && asked.path == format!("/inbox/{key}")
}

/// What a server without conditional writes does.
fn unconditional() -> Fate {
    Fate::without(&["if-match", "if-none-match"])
}

/// Waits for each of these requests after the first `skip`, and then holds only them. All others get the fate `rest`.
async fn hold_only(proxy: &S3Proxy, skip: usize, requests: &[(&str, &str)], rest: Fate) {
    let mut held = Vec::new();
    for (method, key) in requests {
        let find = || proxy.requests().into_iter().skip(skip).find(|asked| is(asked, method, key));
        held.push(eventually!(SOON, format!("{method} {key}"), find()).headers);
    }
    proxy.set(move |asked| if held.contains(&asked.headers) { Fate::Hold } else { rest.clone() });
}

/// Replicates a version from `out` to `inbox`.
async fn replicate(a: &Cluster, b: &Cluster, key: &str, version: &str) {
    put(a, "out", key, version).await;
    wait_for_object(b, "inbox", key, version.as_bytes()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_requests_of_a_dead_leader_are_repaired_after_a_further_failover() {
    let (mut a, mut b, proxy) = proxied().await;
    proxy.set(|_| unconditional());
    tokio::join!(a.start(), b.start());
    for key in ["outdated", "missing", "taken", "consumed"] {
        replicate(&a, &b, key, "first").await;
    }
    // The first overwrite probes for stale metadata, and those writes must not be held.
    replicate(&a, &b, "outdated", "first, again").await;

    let skip = proxy.requests().len();
    proxy.set(|asked| if matches!(&*asked.method, "PUT" | "DELETE") { Fate::Hold } else { unconditional() });
    delete(&a, "out", "missing").await;
    for key in ["outdated", "resurrected", "taken", "consumed"] {
        put(&a, "out", key, "late").await;
    }
    let late = [("PUT", "outdated"), ("PUT", "resurrected"), ("DELETE", "missing")];
    hold_only(&proxy, skip, &[&late[..], &[("PUT", "taken"), ("PUT", "consumed")]].concat(), unconditional()).await;
    let start = Instant::now();
    let (old, _) = b.fail_over(Fault::Kill).await;
    // These two take effect at once, and leave their keys suspect.
    hold_only(&proxy, skip, &late, unconditional()).await;
    wait_until_gone(&b, "inbox", "missing").await;
    println!("deletes resumed {:?} after SIGKILL", start.elapsed());
    for key in ["outdated", "resurrected", "taken", "consumed"] {
        wait_for_object(&b, "inbox", key, b"late").await;
    }
    delete(&a, "out", "resurrected").await;
    for key in ["outdated", "missing", "taken", "consumed"] {
        replicate(&a, &b, key, "newest").await;
    }
    wait_until_gone(&b, "inbox", "resurrected").await;

    b.replicas[old].recover().await;
    let (_, leader) = b.fail_over(Fault::Terminate).await;
    replicate(&a, &b, "sync", "resumed").await;
    put(&b, "inbox", "taken", "the application's").await;
    delete(&b, "inbox", "consumed").await;
    let skip = proxy.requests().len();
    proxy.set(|_| unconditional());

    let leader = &b.replicas[leader];
    for (key, damage) in [("outdated", "outdated"), ("missing", "missing"), ("resurrected", "resurrected")] {
        let event = LogEvent::code("object_repaired").field("key", key).field("damage", damage);
        leader.wait_for_event(event, FAILOVER).await;
    }
    // A second check starts only after the first has ended.
    for key in ["taken", "consumed"] {
        let checks = || proxy.requests().iter().skip(skip).filter(|asked| is(asked, "HEAD", key)).count();
        eventually!(FAILOVER, format!("two checks of {key}"), checks() >= 2);
    }
    wait_for_keys(&b, "inbox", &["missing", "outdated", "sync", "taken"]).await;
    for (key, version) in [("missing", "newest"), ("outdated", "newest"), ("taken", "the application's")] {
        assert_eq!(get(&b, "inbox", key).await.unwrap(), version.as_bytes(), "{key}");
    }
    assert!(leader.get("/metrics").await.body.contains("\nrhio_ha_object_repairs_total 3\n"));
    tokio::join!(a.rhio.finish(), b.finish());
}

/// A subscriber without a standby has restarted. The proxy still holds its PUT of an object that the author has deleted.
async fn restarted_with_a_held_put() -> (Cluster, Cluster, S3Proxy) {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let proxy = S3Proxy::of(&mut b).await;
    common::expect_restarts(&mut a);
    b.rhio.allow_event("object_repaired");
    common::start(&mut a, &mut b).await;
    for key in ["stays", "witness"] {
        replicate(&a, &b, key, "first").await;
    }

    let skip = proxy.requests().len();
    proxy.set(|asked| if is(asked, "PUT", "deleted") { Fate::Hold } else { Fate::Pass });
    put(&a, "out", "deleted", "late").await;
    hold_only(&proxy, skip, &[("PUT", "deleted")], Fate::Pass).await;
    b.rhio.kill();
    delete(&a, "out", "deleted").await;
    b.start().await;
    b.rhio.wait_for_event("object_missed", SOON).await;
    (a, b, proxy)
}

/// Waits until the late PUT has brought the object back, and until it is gone again.
async fn assert_deleted_again(b: &Cluster) {
    let repair = || LogEvent::code("object_repaired").field("key", "deleted").field("damage", "resurrected");
    eventually!(SOON, "the late PUT", b.rhio.has_event(repair()) || get(b, "inbox", "deleted").await.is_some());
    wait_until_gone(b, "inbox", "deleted").await;
    b.rhio.wait_for_event(repair(), SOON).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_request_across_a_restart_is_repaired_without_a_standby() {
    let (a, b, proxy) = restarted_with_a_held_put().await;
    // The subscriber would remove the object if it followed the delete only after the PUT.
    delete(&a, "out", "witness").await;
    wait_until_gone(&b, "inbox", "witness").await;
    sync(&a, &b, "deleted").await;
    proxy.set(|_| unconditional());
    assert_deleted_again(&b).await;
    common::finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_request_is_repaired_also_after_the_first_rechecks() {
    let (a, b, proxy) = restarted_with_a_held_put().await;
    // The delete sends one, and the rechecks follow it.
    let checks = || proxy.count(|asked| is(asked, "HEAD", "deleted"));
    let before = checks();
    eventually!(SOON, "two rechecks", checks() >= before + 3);
    proxy.set(|_| unconditional());
    assert_deleted_again(&b).await;
    common::finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_request_whose_retry_has_succeeded_is_repaired() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let proxy = S3Proxy::of(&mut b).await;
    b.rhio.allow_event("object_repaired");
    common::start(&mut a, &mut b).await;
    replicate(&a, &b, "stays", "first").await;

    let release = Arc::new(Notify::new());
    let late = Fate::Late(Arc::clone(&release));
    let is_first = AtomicBool::new(true);
    proxy.set(move |asked| match is(asked, "PUT", "deleted") && is_first.swap(false, Ordering::SeqCst) {
        true => late.clone(),
        false => Fate::Pass,
    });
    replicate(&a, &b, "deleted", "late").await;
    delete(&a, "out", "deleted").await;
    wait_until_gone(&b, "inbox", "deleted").await;
    release.notify_one();
    assert_deleted_again(&b).await;
    common::finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_leader_cannot_overwrite_and_reports_what_it_had_in_flight() {
    let (mut a, mut b, proxy) = proxied().await;
    tokio::join!(a.start(), b.start());
    for version in ["first", "second"] {
        replicate(&a, &b, "key", version).await;
    }

    // The lease is still valid by the clock when the HEAD returns. Only the state stream can stop the PUT.
    let (skip, old) = (proxy.requests().len(), b.leader().await);
    proxy.set(|asked| if is(asked, "HEAD", "key") { Fate::Hold } else { Fate::Pass });
    put(&a, "out", "key", "unrecorded").await;
    hold_only(&proxy, skip, &[("HEAD", "key")], Fate::Pass).await;
    b.replicas[old].inject(Fault::Cut).await;
    proxy.set(|asked| if is(asked, "PUT", "key") { Fate::Hold } else { Fate::Pass });
    b.replicas[old].wait_for_event("leadership_lost", FAILOVER).await;
    let frozen = b.leader().await;
    hold_only(&proxy, skip, &[("PUT", "key")], Fate::Pass).await;
    assert_eq!(proxy.requests().iter().skip(skip).filter(|asked| is(asked, "PUT", "key")).count(), 1);

    // The successor freezes with its own PUT in flight.
    b.replicas[frozen].inject(Fault::Freeze).await;
    b.replicas[old].recover().await;
    b.leader().await;
    wait_for_object(&b, "inbox", "key", b"unrecorded").await;
    replicate(&a, &b, "key", "newest").await;
    // As if the time for rechecks had passed.
    let (client, suspects) = (b.client().await, format!("$RHIO.{}.suspects.*", b.rhio.public_key()));
    api(&client, "STREAM.PURGE.RHIO", json!({ "filter": suspects })).await;
    let skip = proxy.requests().len();
    proxy.heal();
    b.replicas[frozen].recover().await;
    eventually!(FAILOVER, "the woken leader's report", {
        api(&client, "STREAM.INFO.RHIO", json!({ "subjects_filter": suspects })).await["state"]["subjects"].is_object()
    });
    let since = || proxy.requests().into_iter().skip(skip);
    eventually!(FAILOVER, "two rechecks", since().filter(|asked| is(asked, "HEAD", "key")).count() >= 2);
    assert_eq!(get(&b, "inbox", "key").await.unwrap(), b"newest");
    assert!(!since().any(|asked| is(&asked, "PUT", "key")));
    let is_conditional = |asked: &Asked| asked.header("if-match").or(asked.header("if-none-match")).is_some();
    assert_eq!(proxy.count(|asked| is(asked, "PUT", "key") && !is_conditional(asked)), 0);
    tokio::join!(a.rhio.finish(), b.finish());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_multipart_upload_resumes_after_failovers_of_both_sides() {
    let (a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let proxy = S3Proxy::of(&mut b).await;
    let (mut a, mut b) = sites((a, b), 2).await;
    b.replicas.iter_mut().for_each(|replica| replica.set_env("RHIO_TEST_LARGEST_PUT", "1000000"));
    tokio::join!(a.start(), b.start());
    proxy.set(|asked| if asked.part() == Some(2) { Fate::Hold } else { Fate::Pass });
    let large = content(1, 9 << 20);
    put(&a, "out", "large", large.clone()).await;
    let uploads = format!("$RHIO.{}.upload.*", b.rhio.public_key());
    let state = common::stream(&b, "RHIO").await;
    eventually!(SOON, "the first part's checkpoint", {
        let record = state.get_last_raw_message_by_subject(&uploads).await;
        record.is_ok_and(|record| String::from_utf8_lossy(&record.payload).contains(r#""confirmed":{"1""#))
    });

    // Each successor fetches the second part again. The author's has to rebuild the outboard first.
    let attempts = || proxy.count(|asked| asked.part() == Some(2));
    eventually!(SOON, "the second part", attempts() > 0);
    for site in [&mut a, &mut b] {
        let (before, start) = (attempts(), Instant::now());
        site.fail_over(Fault::Terminate).await;
        eventually!(FAILOVER, "the upload to resume", attempts() > before);
        println!("the upload resumed {:?} after SIGTERM at {}", start.elapsed(), site.rhio.name());
    }
    proxy.heal();
    wait_for_object(&b, "inbox", "large", &large).await;
    assert_eq!((proxy.count(Asked::is_creation), proxy.count(|asked| asked.part() == Some(1))), (1, 1));
    tokio::join!(a.finish(), b.finish());
}
