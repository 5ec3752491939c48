//! Settings that restart the router inside the running process.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use common::buckets::{Kind, content, linked, pair_of, put, wait_for_object};
use common::collector::Collector;
use common::{SOON, counted, expect_departures, expect_nats_outage, finish, replicating_pair, start};
use testkit::{Cluster, LogEvent, NatsOptions, NatsServer, PortLease, S3Section, eventually};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::{PENDING, RELOADED, RESTARTING, count, flows, wait_for_pending, wait_until_healthy};

/// A second address of a server, which counts its connections.
struct Proxy {
    address: String,
    accepted: Arc<AtomicUsize>,
    open: Arc<AtomicUsize>,
    /// Closes every connection, now and from then on.
    cut: CancellationToken,
}

impl Proxy {
    async fn to(server: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let proxy = Self { address, accepted: Arc::default(), open: Arc::default(), cut: CancellationToken::new() };
        let (accepted, open, cut) = (Arc::clone(&proxy.accepted), Arc::clone(&proxy.open), proxy.cut.clone());
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                accepted.fetch_add(1, Relaxed);
                open.fetch_add(1, Relaxed);
                let (server, open, cut) = (server.clone(), Arc::clone(&open), cut.clone());
                tokio::spawn(async move {
                    let copy = async {
                        tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server).await?).await
                    };
                    cut.run_until_cancelled(copy).await;
                    open.fetch_sub(1, Relaxed);
                });
            }
        });
        proxy
    }
}

/// Changes the configuration, and waits until the change is in effect.
async fn reconfigure(cluster: &mut Cluster, change: impl FnOnce(&mut testkit::RhioConfig)) {
    let mark = cluster.rhio.log_mark();
    cluster.rhio.rewrite_config(change);
    cluster.rhio.reload();
    cluster.rhio.wait_for_event_after(mark, RELOADED, SOON).await;
}

#[tokio::test]
async fn both_nodes_move_to_other_nats_endpoints_under_load_and_leave_nothing_behind() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    let mut proxies = Vec::new();
    for cluster in [&mut a, &mut b] {
        cluster.create_stream("S", &["s.>"]).await;
        expect_departures(cluster);
        let proxy = Proxy::to(cluster.nats.address()).await;
        cluster.rhio.rewrite_config(|config| config.nats_endpoint.clone_from(&proxy.address));
        proxies.push(proxy);
    }
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    put(&a, "out", "before", "one").await;
    start(&mut a, &mut b).await;
    let (load, destination) = (a.publisher(&["s.x", "s.y"]).await.run(300), b.client().await);
    flows(&load, &destination).await;
    wait_for_object(&b, "inbox", "before", b"one").await;

    for (cluster, proxy) in [&mut a, &mut b].into_iter().zip(&proxies) {
        let (direct, transfers) = (cluster.nats.address(), counted(cluster, "rhio_transfers_total").await);
        reconfigure(cluster, |config| config.nats_endpoint.clone_from(&direct)).await;
        let moved = Instant::now();
        flows(&load, &destination).await;
        assert!(moved.elapsed() < Duration::from_secs(10), "no timeout is waited for: {:?}", moved.elapsed());
        eventually!(SOON, "the old connections to close", {
            let open = proxy.open.load(Relaxed);
            if open == 0 { Ok(()) } else { Err(format!("{open} are open")) }
        });
        assert_eq!(cluster.rhio.get("/health").await.json()["nats"]["name"], direct);
        assert!(counted(cluster, "rhio_transfers_total").await >= transfers);
        assert_eq!([RESTARTING, "running"].map(|code| count(cluster, code)), [1, 1]);
    }
    put(&a, "out", "after", "two").await;
    wait_for_object(&b, "inbox", "after", b"two").await;

    // A crash while the router restarts.
    for (cluster, proxy) in [&mut a, &mut b].into_iter().zip(&proxies) {
        let mark = cluster.rhio.log_mark();
        cluster.rhio.rewrite_config(|config| config.nats_endpoint.clone_from(&proxy.address));
        cluster.rhio.reload();
        cluster.rhio.wait_for_event_after(mark, RESTARTING, SOON).await;
        cluster.rhio.kill();
        cluster.start().await;
    }
    let sent = load.stop().await.sent();
    assert_eq!(a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.arrived as u64, sent);
    finish(a, b).await;
}

#[tokio::test]
async fn an_endpoint_that_was_dead_when_the_node_left_it_is_not_dialled_again() {
    let (mut a, mut b) = replicating_pair().await;
    expect_nats_outage(&mut b);
    let (proxy, direct) = (Proxy::to(b.nats.address()).await, b.nats.address());
    b.rhio.rewrite_config(|config| config.nats_endpoint.clone_from(&proxy.address));
    start(&mut a, &mut b).await;
    let (load, destination) = (a.publisher(&["s.x"]).await.run(100), b.client().await);
    flows(&load, &destination).await;
    proxy.cut.cancel();
    b.rhio.wait_for_event("nats_disconnected", SOON).await;
    reconfigure(&mut b, |config| config.nats_endpoint = direct).await;
    flows(&load, &destination).await;
    // The longest backoff is 2 s, and 300 messages take 3 s.
    eventually!(SOON, "the dialling to stop", {
        let (accepted, sent) = (proxy.accepted.load(Relaxed), load.sent());
        eventually!(SOON, "more messages", load.sent() > sent + 300);
        proxy.accepted.load(Relaxed) == accepted
    });
    let sent = load.stop().await.sent();
    assert_eq!(a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.arrived as u64, sent);
    finish(a, b).await;
}

#[tokio::test]
async fn nats_settings_that_do_not_work_leave_the_node_running_on_the_old_ones() {
    let (mut a, mut b) = replicating_pair().await;
    b.rhio.allow_event(PENDING);
    start(&mut a, &mut b).await;
    let (load, destination) = (a.publisher(&["s.x"]).await.run(100), b.client().await);
    wait_until_healthy(&b).await;

    // Another key of the same edit applies.
    let nobody = PortLease::take();
    let address = format!("127.0.0.1:{}", nobody.port());
    reconfigure(&mut b, |config| (config.nats_endpoint, config.access) = (address.clone(), Some("open".into()))).await;
    assert!(wait_for_pending(&b).await.contains(&address));
    flows(&load, &destination).await;

    let stranger = NatsServer::start(NatsOptions::new()).await;
    b.rhio.rewrite_config(|config| config.nats(&stranger));
    b.rhio.reload();
    eventually!(SOON, "the missing stream to be named", wait_for_pending(&b).await.contains("stream 'S'"));
    let account = async_nats::jetstream::new(stranger.client().await).query_account().await.expect("an account");
    assert_eq!(account.streams, 0, "nothing is created on the wrong server");

    b.rhio.rewrite_config(|config| config.nats(&b.nats));
    b.rhio.reload();
    wait_until_healthy(&b).await;
    assert_eq!([RESTARTING, "peer_disconnected"].map(|code| count(&b, code)), [0, 0]);
    let sent = load.stop().await.sent();
    assert_eq!(a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.arrived as u64, sent);
    finish(a, b).await;
}

#[tokio::test]
async fn an_s3_section_can_be_added_and_moved_while_the_node_runs() {
    let (mut a, mut b) = linked(Kind::Folder, Kind::S3).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    put(&a, "out", "first", "one").await;
    b.rhio.rewrite_config(|config| config.s3 = None);
    b.rhio.allow_events([PENDING, "config_empty"].map(LogEvent::code));
    start(&mut a, &mut b).await;

    let section = S3Section::server(b.s3());
    b.rhio.rewrite_config(|config| config.s3 = Some(section));
    b.subscribe_bucket("out", "inbox", &a);
    b.rhio.reload();
    wait_for_object(&b, "inbox", "first", b"one").await;
    wait_until_healthy(&b).await;

    let nobody = PortLease::take();
    b.rhio.rewrite_config(|config| config.s3 = Some(S3Section::at(format!("http://127.0.0.1:{}", nobody.port()))));
    b.rhio.reload();
    assert!(wait_for_pending(&b).await.contains("'s3'"));

    // The move interrupts a multipart upload.
    reconfigure(&mut a, |config| config.extra = "network: { max_rate: 1MB/s }".into()).await;
    let large = content(1, 40 << 20);
    put(&a, "out", "large", large.clone()).await;
    eventually!(SOON, "the transfer", b.rhio.get("/api/v1/transfers").await.json()[0].is_object());
    let proxy = Proxy::to(b.s3().endpoint().replace("http://", "")).await;
    reconfigure(&mut b, |config| config.s3 = Some(S3Section::at(format!("http://{}", proxy.address)))).await;
    reconfigure(&mut a, |config| config.extra.clear()).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    wait_until_healthy(&b).await;
    assert!(proxy.accepted.load(Relaxed) > 1, "more than the test of the settings went to the new endpoint");
    assert_eq!([&a, &b].map(|cluster| count(cluster, RESTARTING)), [0, 2]);
    finish(a, b).await;
}

#[tokio::test]
async fn forwarding_and_tracing_apply_and_repeated_restarts_lose_nothing() {
    let (mut a, mut b) = replicating_pair().await;
    [&mut a, &mut b].into_iter().for_each(expect_departures);
    start(&mut a, &mut b).await;
    let (load, destination) = (a.publisher(&["s.x", "s.y"]).await.run(500), b.client().await);
    for days in 1..=5 {
        for cluster in [&mut a, &mut b] {
            reconfigure(cluster, |config| config.extra = format!("forwarding: {{ valid_for: {days}d }}")).await;
            assert_eq!(cluster.rhio.get("/livez").await.status, 200);
        }
        flows(&load, &destination).await;
    }
    let collector = Collector::start().await;
    let endpoint = collector.endpoint();
    reconfigure(&mut b, |config| config.extra = format!("tracing: {{ otlp_endpoint: '{endpoint}' }}")).await;
    eventually!(SOON, "spans", !collector.spans().is_empty());
    let sent = load.stop().await.sent();
    assert_eq!(a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.arrived as u64, sent);
    assert_eq!([&a, &b].map(|cluster| count(cluster, RESTARTING)), [5, 6]);
    finish(a, b).await;
}
