//! MinIO's own bucket notifications, with the author's requests counted by a proxy.

use std::sync::Arc;
use std::time::{Duration, Instant};

use common::buckets::{Kind, cluster, delete, get, keys, put, wait_for_object, wait_until_gone};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, entries, expect_nats_outage, expect_restarts, finish, start, stream};
use futures_util::TryStreamExt;
use parking_lot::Mutex;
use serde_json::json;
use testkit::{Cluster, Gate, LogEvent, NatsOptions, ObjectServer, eventually};

const SUBJECT: &str = "minio.events";
const MISSING: &str = "s3-events-missing";
/// The default delay between listings after a change.
const MIN_DELAY: Duration = Duration::from_secs(5);

/// An author on MinIO, the proxy in between, and a subscriber that follows deletes.
async fn sites(a: Cluster, poll_interval: &str) -> (Cluster, S3Proxy, Cluster) {
    let address = a.nats.address();
    sites_notifying(a, poll_interval, &address).await
}

/// Like `sites`, with the address at which MinIO reaches NATS.
async fn sites_notifying(mut a: Cluster, poll_interval: &str, address: &str) -> (Cluster, S3Proxy, Cluster) {
    let (minio, mut b) = tokio::join!(ObjectServer::minio_notifying(address, SUBJECT), cluster("b", Kind::Folder));
    ObjectServer::enable_notifications(&minio.create_bucket("out").await).await;
    let endpoint = minio.endpoint();
    a.keep_in(minio);
    let proxy = S3Proxy::between(&mut a, &endpoint).await;
    a.rhio.rewrite_config(|config| {
        let s3 = config.s3.as_mut().expect("a section");
        s3.poll_interval = poll_interval.to_owned();
        s3.events = Some(SUBJECT.to_owned());
    });
    testkit::link(&mut a, &mut b);
    expect_restarts(&mut b);
    b.create_bucket("inbox").await;
    a.publish_bucket("out");
    b.subscribe_bucket_with("out", "inbox", &a, Some("follow"));
    (a, proxy, b)
}

fn prefix(asked: &Asked) -> String {
    asked.param("prefix").unwrap_or_default()
}

/// Whether it is a listing, other than a health check or the one check for side files.
pub fn is_scan(asked: &Asked) -> bool {
    asked.is_listing() && asked.param("max-keys").as_deref() != Some("1") && !prefix(asked).starts_with(".rhio")
}

/// The prefix of each listing so far.
fn listings(proxy: &S3Proxy) -> Vec<String> {
    proxy.requests().into_iter().filter(is_scan).map(|asked| prefix(&asked)).collect()
}

/// Starts both nodes, and returns the time of the listing that follows the first delay. The next delay is 40 s.
async fn start_until_listed_again(a: &mut Cluster, proxy: &S3Proxy, b: &mut Cluster) -> Instant {
    let times = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&times);
    proxy.set(move |asked| {
        recorded.lock().extend(is_scan(asked).then(Instant::now));
        Fate::Pass
    });
    start(a, b).await;
    eventually!(SOON, "a periodic listing", {
        let times = times.lock().clone();
        times.windows(2).find(|pair| pair[1] - pair[0] >= MIN_DELAY).map(|pair| pair[1])
    })
}

async fn replicate(a: &Cluster, b: &Cluster, key: &str) {
    put(a, "out", key, key).await;
    wait_for_object(b, "inbox", key, key.as_bytes()).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn changes_arrive_without_a_listing() {
    let (mut a, proxy, mut b) = sites(Cluster::new("a").await, "").await;
    b.rhio.allow_event("deletes-held");
    let listed_at = start_until_listed_again(&mut a, &proxy, &mut b).await;
    let before = listings(&proxy).len();

    replicate(&a, &b, "a/b c+d%2F\u{e9}").await;
    let many: Vec<String> = (0..20).map(|number| format!("many/{number}")).collect();
    futures_util::future::join_all(many.iter().map(|key| replicate(&a, &b, key))).await;
    put(&a, "out", "many/0", "again").await;
    wait_for_object(&b, "inbox", "many/0", b"again").await;
    // Not the last put, which becomes the witness of the deletes.
    let put_at = Instant::now();
    replicate(&a, &b, "single").await;
    println!("one put arrived after {:?}", put_at.elapsed());
    replicate(&a, &b, "t/part").await;
    replicate(&a, &b, "t/_SUCCESS").await;
    delete(&a, "out", "many/0").await;
    wait_until_gone(&b, "inbox", "many/0").await;
    for key in &many[1..] {
        delete(&a, "out", key).await;
    }
    b.rhio.wait_for_event("deletes-held", SOON).await;

    // Elapsed time is the subject: a reset backoff would have caused a listing by then.
    tokio::time::sleep_until((listed_at + MIN_DELAY + Duration::from_secs(1)).into()).await;
    assert_eq!(listings(&proxy)[before..], ["t/"]);
    assert!(keys(&b, "inbox").await.len() > 10, "the mass delete is held");
    // The last HEAD is the recheck, which a late read does not need. MinIO reports these reads too.
    let requests = proxy.requests().into_iter().filter(|asked| asked.path == "/out/single");
    let methods: Vec<_> = requests.map(|asked| asked.method).collect();
    assert!(methods == ["HEAD", "GET", "HEAD"] || methods == ["HEAD", "GET"], "{methods:?}");
    assert_eq!(proxy.count(|asked| asked.path.contains("many%252F")), 0, "only the decoded key is requested");
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn a_key_that_is_written_during_its_move_arrives_without_a_listing() {
    let (mut a, proxy, mut b) = sites(Cluster::new("a").await, "1h").await;
    let move_after = |a: &mut Cluster, b: &Cluster, min_age: &str| {
        let entry = json!({"bucket": "out", "move": {"nodes": ["b"], "min_age": min_age}, "exclusive": true});
        entries::configure(a, &[b], &json!({"publish": {"s3_buckets": [entry]}}));
    };
    a.rhio.rewrite_config(|config| {
        config.nodes.clear();
        config.publish_buckets.clear();
    });
    move_after(&mut a, &b, "1h");
    start_until_listed_again(&mut a, &proxy, &mut b).await;
    // The first batch has one object, so the other two share the next.
    for key in ["alone", "rewritten", "slow"] {
        replicate(&a, &b, key).await;
    }
    a.rhio.cli_ok(&["wait", "out", "--strict=false", "--node", "b"]).await;

    let is_slow_delete = |asked: &Asked| asked.method == "DELETE" && asked.path == "/out/slow";
    proxy.set(move |asked| if is_scan(asked) || is_slow_delete(asked) { Fate::Hold } else { Fate::Pass });
    move_after(&mut a, &b, "0s");
    a.rhio.reload();
    eventually!(SOON, "the HEAD that confirms the delete", {
        let requests = proxy.requests().into_iter().filter(|asked| asked.path == "/out/rewritten");
        requests.skip_while(|asked| asked.method != "DELETE").any(|asked| asked.method == "HEAD")
    });
    eventually!(SOON, "its response", proxy.while_idle(async {}).await.is_some());
    put(&a, "out", "rewritten", "again").await;
    replicate(&a, &b, "notified-later").await;

    proxy.set(|asked| if is_scan(asked) { Fate::Hold } else { Fate::Pass });
    wait_for_object(&b, "inbox", "rewritten", b"again").await;
    proxy.heal();
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn a_stream_fills_the_gaps_of_a_disconnect_and_a_restart() {
    let (mut a, proxy, mut b) = sites(Cluster::new("a").await, "1h").await;
    a.create_stream("EVENTS", &[SUBJECT]).await;
    let gate = Gate::to(a.nats.port()).await;
    a.rhio.rewrite_config(|config| config.nats_endpoint = format!("127.0.0.1:{}", gate.port()));
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    start_until_listed_again(&mut a, &proxy, &mut b).await;
    a.rhio.wait_for_event(LogEvent::code("s3_events_durable"), SOON).await;
    replicate(&a, &b, "first").await;
    let before = listings(&proxy).len();

    let stored = a.stream_len("EVENTS").await;
    gate.shut();
    put(&a, "out", "disconnected", "1").await;
    eventually!(SOON, "its notification", a.stream_len("EVENTS").await > stored);
    gate.open();
    wait_for_object(&b, "inbox", "disconnected", b"1").await;
    replicate(&a, &b, "connected").await;
    assert_eq!(listings(&proxy).len(), before);

    // The next process cannot list, so only the consumer can find this object.
    a.rhio.terminate().await;
    proxy.set(|asked| if is_scan(asked) { Fate::Hold } else { Fate::Pass });
    let stored = a.stream_len("EVENTS").await;
    put(&a, "out", "stopped", "2").await;
    eventually!(SOON, "its notification", a.stream_len("EVENTS").await > stored);
    a.start().await;
    wait_for_object(&b, "inbox", "stopped", b"2").await;
    proxy.heal();

    let consumers: Vec<_> = stream(&a, "EVENTS").await.consumers().try_collect().await.unwrap();
    assert_eq!(consumers.len(), 1);
    assert_eq!(consumers[0].config.inactive_threshold, Duration::from_secs(24 * 3600));
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn without_the_consumers_permissions_a_gap_causes_a_listing() {
    let run = async |denied: &str| {
        let server = NatsOptions::new().config(&format!(
            "no_auth_user: app\nauthorization {{ users: [\n  {{ user: app, password: app }}\n  \
             {{ user: rhio, password: rhio, permissions: {{ publish: {{ deny: [\"{denied}\"] }} }} }}\n] }}"
        ));
        let a = Cluster::with("a", server, |rhio| {
            rhio.configure(|config| config.nats_lines.push_str("  credentials: { username: rhio, password: rhio }\n"))
        });
        let (mut a, proxy, mut b) = sites(a.await, "1h").await;
        a.create_stream("EVENTS", &[SUBJECT]).await;
        let gate = Gate::to(a.nats.port()).await;
        a.rhio.rewrite_config(|config| config.nats_endpoint = format!("127.0.0.1:{}", gate.port()));
        put(&a, "out", "listed", "1").await;
        start(&mut a, &mut b).await;
        wait_for_object(&b, "inbox", "listed", b"1").await;
        replicate(&a, &b, "notified").await;
        a.rhio.wait_for_event(LogEvent::code("s3_events_not_durable"), SOON).await;
        eventually!(SOON, "no consumer", stream(&a, "EVENTS").await.cached_info().state.consumer_count == 0);
        assert!(a.rhio.loud_lines().is_empty(), "{:?}", a.rhio.loud_lines());

        [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
        let before = listings(&proxy).len();
        let stored = a.stream_len("EVENTS").await;
        gate.shut();
        put(&a, "out", "missed", "2").await;
        eventually!(SOON, "its notification", a.stream_len("EVENTS").await > stored);
        assert_eq!(get(&b, "inbox", "missed").await, None);
        gate.open();
        wait_for_object(&b, "inbox", "missed", b"2").await;
        assert!(listings(&proxy).len() > before);
        finish(a, b).await;
    };
    tokio::join!(run("$JS.API.STREAM.NAMES"), run("$JS.ACK.>"));
}

/// The author lists hourly, and MinIO reaches NATS through the gate.
async fn gated_sites() -> (Cluster, S3Proxy, Cluster, Gate) {
    let a = Cluster::new("a").await;
    let gate = Gate::to(a.nats.port()).await;
    let (a, proxy, b) = sites_notifying(a, "1h", &format!("127.0.0.1:{}", gate.port())).await;
    (a, proxy, b, gate)
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn changes_arrive_while_the_server_reconnects_later_than_the_author() {
    let (mut a, _proxy, mut b, gate) = gated_sites().await;
    [&mut a, &mut b].into_iter().for_each(expect_nats_outage);
    a.rhio.allow_event(MISSING);
    start(&mut a, &mut b).await;
    replicate(&a, &b, "notified").await;
    gate.shut();
    a.nats.restart().await;
    // Each is written after the listing that has found the one before.
    for key in ["first", "second", "third"] {
        replicate(&a, &b, key).await;
    }
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn missing_notifications_are_reported_and_bring_the_listings_forward() {
    let (mut a, proxy, mut b, gate) = gated_sites().await;
    start_until_listed_again(&mut a, &proxy, &mut b).await;
    replicate(&a, &b, "notified").await;
    b.rhio.cli_ok(&["verify", "inbox"]).await;
    assert!(!a.rhio.has_event(MISSING));

    a.rhio.allow_event(MISSING);
    gate.shut();
    put(&a, "out", "unreported", "1").await;
    b.rhio.cli_ok(&["verify", "inbox"]).await;
    assert_eq!(get(&b, "inbox", "unreported").await.as_deref(), Some(&b"1"[..]));
    let line = a.rhio.wait_for_event(MISSING, SOON).await;
    assert!(line.message.contains("'unreported'"), "{}", line.message);
    let is_failing = async || {
        let status = a.rhio.get("/api/v1/status").await.json();
        status["publications"][0]["obstacles"].to_string().contains(MISSING)
    };
    assert!(is_failing().await);
    replicate(&a, &b, "listed").await;

    gate.open();
    eventually!(SOON, "a notification to end the report", {
        put(&a, "out", "notified", "again").await;
        !is_failing().await
    });
    finish(a, b).await;
}
