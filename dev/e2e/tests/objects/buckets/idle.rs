//! What idle buckets cost, and that health still shows failures and retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use common::buckets::{Kind, bucket_pair, pair_of, put, wait_for_object};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, counted, finish, start};
use parking_lot::Mutex;
use serde_json::Value;
use testkit::{Cluster, eventually};

/// How long a successful listing stands in for a health check.
const MAX_CHECK_AGE: Duration = Duration::from_secs(30);

fn use_default_polling(cluster: &mut Cluster) {
    cluster.rhio.rewrite_config(|config| config.s3.as_mut().expect("a section").poll_interval.clear());
}

fn is_check(asked: &Asked) -> bool {
    asked.is_listing() && asked.param("max-keys").as_deref() == Some("1")
}

async fn is_ready(cluster: &Cluster) -> bool {
    cluster.rhio.get("/readyz").await.status == 200
}

async fn problem(cluster: &Cluster, code: &str) -> Option<Value> {
    let health = cluster.rhio.get("/health").await.json();
    health["problems"].as_array().expect("a list").iter().find(|problem| problem["code"] == code).cloned()
}

#[tokio::test]
async fn idle_buckets_get_few_requests() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    let (at_a, at_b) = (S3Proxy::of(&mut a).await, S3Proxy::of(&mut b).await);
    use_default_polling(&mut a);
    use_default_polling(&mut b);
    let listings = Arc::new(Mutex::new(Vec::new()));
    let times = Arc::clone(&listings);
    at_a.set(move |asked| {
        if asked.is_listing() && !is_check(asked) {
            times.lock().push(Instant::now());
        }
        Fate::Pass
    });
    put(&a, "out", "first", "first").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "first", b"first").await;
    eventually!(SOON, "both to be ready", is_ready(&a).await && is_ready(&b).await);

    let (since, checks_a, listings_b) = (Instant::now(), at_a.count(is_check), at_b.count(Asked::is_listing));
    eventually!(SOON * 2, "polling to back off", {
        let times = listings.lock().clone();
        let gaps: Vec<_> = times.windows(2).map(|pair| (pair[1] - pair[0]).as_secs()).collect();
        assert!(gaps.iter().all(|gap| *gap >= 5), "{gaps:?}");
        gaps.len() >= 2 && gaps.last() >= Some(&10)
    });
    assert_eq!(at_a.count(is_check), checks_a, "the publisher's health check reuses its listings");
    let allowed = 1 + since.elapsed().as_secs() / MAX_CHECK_AGE.as_secs();
    let sent = at_b.count(Asked::is_listing) - listings_b;
    assert!(sent as u64 <= allowed, "the subscriber sent {sent} listings in {:?}", since.elapsed());
    assert!(is_ready(&a).await && is_ready(&b).await);

    for (cluster, proxy) in [(&a, &at_a), (&b, &at_b)] {
        eventually!(SOON, "the metric to count what the server saw", {
            let metric = counted(cluster, r#"rhio_s3_requests_total{operation="ListObjectsV2"}"#).await;
            let seen = proxy.count(Asked::is_listing);
            if metric == seen as f64 { Ok(()) } else { Err(format!("{metric} instead of {seen}")) }
        });
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_failed_write_makes_the_health_check_send_a_request() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let proxy = S3Proxy::of(&mut b).await;
    use_default_polling(&mut b);
    b.rhio.allow_text("AccessDenied");
    put(&a, "out", "first", "first").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "first", b"first").await;
    eventually!(SOON, "it to be ready", is_ready(&b).await);

    proxy.set(|_| Fate::refusal(403, "AccessDenied"));
    put(&a, "out", "second", "second").await;
    eventually!(MAX_CHECK_AGE / 2, "the failure to show before the last result expires", !is_ready(&b).await);
    assert_eq!(problem(&b, "s3-permission").await.expect("the cause")["what"], "bucket 'inbox'");
    proxy.heal();
    eventually!(MAX_CHECK_AGE / 2, "a failing bucket to be checked again", is_ready(&b).await);
    wait_for_object(&b, "inbox", "second", b"second").await;
    finish(a, b).await;
}

#[tokio::test]
async fn ongoing_throttling_shows_in_health_and_metrics() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    let proxy = S3Proxy::of(&mut a).await;
    a.rhio.allow_event(testkit::LogEvent::code("s3_request_retried"));
    let is_refused = AtomicBool::new(false);
    proxy.set(move |asked| match asked.is_listing() && !is_check(asked) && is_refused.fetch_not(Ordering::Relaxed) {
        true => Fate::refusal(503, "SlowDown"),
        false => Fate::Pass,
    });
    start(&mut a, &mut b).await;
    let shown = eventually!(SOON * 2, "the retries to show", problem(&a, "s3-retrying").await.ok_or("no problem"));
    let text = shown["problem"].as_str().unwrap();
    assert!(text.contains("throttled to") && text.contains("SlowDown"), "{text}");
    assert!(is_ready(&a).await);
    assert!(counted(&a, "rhio_s3_retries_total").await >= 2.0);
    assert!(counted(&a, "rhio_s3_throttled_total").await >= 2.0);
    assert!(counted(&a, "rhio_s3_concurrency_limit").await >= 1.0);
    proxy.heal();
    eventually!(SOON, "the problem to clear", problem(&a, "s3-retrying").await.is_none());
    finish(a, b).await;
}
