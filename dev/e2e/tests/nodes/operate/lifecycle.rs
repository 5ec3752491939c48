//! Starting, stopping, and servers that come and go.

use std::net::UdpSocket;
use std::time::Duration;

use common::{SOON, expect_nats_outage, finish, publish, replicating_pair, start, texts, wait_for_records};
use testkit::{Cluster, LogEvent, NatsOptions, PortLease, Rhio, eventually};

/// Replicates while `disturb` happens, and asserts that everything arrived once and in order.
async fn survives(disturb: impl AsyncFnOnce(&mut Cluster, &mut Cluster)) {
    let (mut a, mut b) = replicating_pair().await;
    for cluster in [&mut a, &mut b] {
        expect_nats_outage(cluster);
    }
    start(&mut a, &mut b).await;
    let running = a.publisher(&["s.x", "s.y"]).await.run(300);
    let check = a.check("S", "s.>", &b, "S").await;
    eventually!(SOON, "the transfer to run", check.now().await.is_ok_and(|report| report.arrived > 30));
    disturb(&mut a, &mut b).await;
    let before = running.sent();
    eventually!(SOON, "more to be published", running.sent() > before + 50);
    running.stop().await;
    check.until_clean(Duration::from_secs(60)).await.assert_clean();
    finish(a, b).await;
}

#[tokio::test]
async fn a_subscriber_stops_in_time_and_resumes() {
    let (mut a, mut b) = replicating_pair().await;
    common::expect_departures(&mut b);
    let mut publisher = a.publisher(&["s.x"]).await.size(2000);
    publisher.publish(10_000).await;
    start(&mut a, &mut b).await;
    let check = a.check("S", "s.>", &b, "S").await;
    eventually!(SOON, "a part to arrive", b.stream_len("S").await > 0);
    let ended = b.rhio.terminate().await;
    assert_eq!(ended.code(), Some(0));
    assert!(ended.took < Duration::from_secs(10), "{:?}", ended.took);
    publisher.publish(10).await;
    b.start().await;
    assert_eq!(check.until_clean(SOON).await.arrived, 10_010);
    finish(a, b).await;
}

#[tokio::test]
async fn an_author_stops_in_time_and_resumes() {
    let (mut a, mut b) = replicating_pair().await;
    common::expect_departures(&mut b);
    let mut publisher = a.publisher(&["s.x"]).await.size(2000);
    publisher.publish(10_000).await;
    start(&mut a, &mut b).await;
    let check = a.check("S", "s.>", &b, "S").await;
    eventually!(SOON, "a part to arrive", b.stream_len("S").await > 0);
    let ended = a.rhio.terminate().await;
    assert_eq!(ended.code(), Some(0));
    assert!(ended.took < Duration::from_secs(10), "{:?}", ended.took);
    publisher.publish(10).await;
    a.start().await;
    assert_eq!(check.until_clean(SOON).await.arrived, 10_010);
    finish(a, b).await;
}

#[tokio::test]
async fn a_port_that_is_taken_is_an_error_with_status_1() {
    let mut b = Cluster::new("b").await;
    b.rhio.allow_events([LogEvent::code("startup_failed").text("UDP port"), LogEvent::code("config_empty")]);
    let _taken = UdpSocket::bind(("0.0.0.0", b.rhio.port())).expect("the port is free");
    b.rhio.spawn().expect("it can be started");
    let status = b.rhio.wait_exit(SOON).await.expect("it ends");
    assert_eq!(status.code(), Some(1));
    let words = format!("cannot bind UDP port {}", b.rhio.port());
    assert!(b.rhio.has_text(&words) && b.rhio.has_text("--bind-port"), "{}", b.rhio.log_tail(5));
}

#[tokio::test]
async fn a_nats_that_is_down_at_the_start_is_waited_for() {
    let (mut a, mut b) = replicating_pair().await;
    for cluster in [&mut a, &mut b] {
        expect_nats_outage(cluster);
    }
    publish(&a, "s.x", &[], "one").await;
    a.nats.stop().await;
    b.nats.stop().await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.spawn().expect("it can be started");
        let line = cluster.rhio.wait_for_event("nats-unreachable", SOON).await;
        assert!(line.message.contains(&cluster.nats.address()), "{}", line.message);
        cluster.nats.restart().await;
        cluster.rhio.wait_for_event("running", SOON).await;
    }
    wait_for_records(&b, "S", 1).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_reload_while_nats_is_down_applies_at_startup() {
    let (mut a, mut b) = replicating_pair().await;
    for cluster in [&mut a, &mut b] {
        expect_nats_outage(cluster);
        cluster.create_stream("T", &["t.>"]).await;
    }
    b.subscribe("t.>", "T", &a);
    publish(&a, "t.x", &[], "one").await;
    a.nats.stop().await;
    a.rhio.spawn().expect("it can be started");
    a.rhio.wait_for_event("nats-unreachable", SOON).await;
    a.publish("t.>", "T");
    a.rhio.wait_for_event("config_reload_deferred", SOON).await;
    a.nats.restart().await;
    a.rhio.wait_for_event("config_reloaded", SOON).await;
    b.start().await;
    wait_for_records(&b, "T", 1).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_rhio_that_waits_for_nats_takes_corrected_settings() {
    let (mut a, mut b) = replicating_pair().await;
    expect_nats_outage(&mut b);
    publish(&a, "s.x", &[], "one").await;
    a.start().await;
    let nobody = PortLease::take();
    b.rhio.rewrite_config(|config| config.nats_endpoint = format!("127.0.0.1:{}", nobody.port()));
    b.rhio.spawn().expect("it can be started");
    b.rhio.wait_for_event("nats-unreachable", SOON).await;
    b.rhio.rewrite_config(|config| config.nats(&b.nats));
    wait_for_records(&b, "S", 1).await;
    assert_eq!(b.rhio.get("/health").await.json()["nats"]["name"], b.nats.address());
    b.rhio.wait_for_event("nats_settings_changed", SOON).await;
    assert!(!b.rhio.has_event("router_restarting"));
    finish(a, b).await;
}

#[tokio::test]
async fn a_rhio_that_waits_for_nats_can_be_stopped() {
    let mut b = Cluster::new("b").await;
    expect_nats_outage(&mut b);
    b.rhio.allow_event("config_empty");
    b.nats.stop().await;
    b.rhio.spawn().expect("it can be started");
    b.rhio.wait_for_event("nats-unreachable", SOON).await;
    assert_eq!(b.rhio.terminate().await.code(), Some(0));
}

#[tokio::test]
async fn a_subscriber_that_starts_first_waits_for_its_author() {
    let (mut a, mut b) = replicating_pair().await;
    common::expect_departures(&mut b);
    publish(&a, "s.x", &[], "one").await;
    b.start().await;
    let line = b.rhio.wait_for_event("peer-not-connected", SOON).await;
    assert!(LogEvent::subscription().field("subject", "s.>").matches(&line), "{}", line.raw);
    a.start().await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["one"]);
    finish(a, b).await;
}

#[tokio::test]
async fn the_authors_nats_may_be_restarted() {
    survives(async |a, _| a.nats.restart().await).await;
}

#[tokio::test]
async fn the_subscribers_nats_may_be_restarted() {
    survives(async |_, b| b.nats.restart().await).await;
}

#[tokio::test]
async fn the_authors_nats_may_be_killed() {
    survives(async |a, _| {
        a.nats.kill();
        a.nats.restart().await;
    })
    .await;
}

#[tokio::test]
async fn the_subscribers_nats_may_be_killed() {
    survives(async |_, b| {
        b.nats.kill();
        b.nats.restart().await;
    })
    .await;
}

#[tokio::test]
async fn the_authors_nats_may_freeze_for_a_while() {
    survives(async |a, b| {
        // The freeze and the reconnect can add up to 20 s.
        common::expect_stalls(b);
        a.nats.pause();
        // Longer than the request timeout.
        tokio::time::sleep(Duration::from_secs(16)).await;
        a.nats.resume();
    })
    .await;
}

#[tokio::test]
async fn the_subscribers_nats_may_freeze_for_a_while() {
    survives(async |_, b| {
        // The freeze and the reconnect can add up to 20 s.
        common::expect_stalls(b);
        b.nats.pause();
        // Longer than the ack timeout.
        tokio::time::sleep(Duration::from_secs(16)).await;
        b.rhio.wait_for_event(LogEvent::waiting().has("subscription").field("subject", "s.>"), SOON).await;
        b.nats.resume();
    })
    .await;
}

#[tokio::test]
async fn startup_logs_a_summary() {
    let (mut a, mut b) = replicating_pair().await;
    start(&mut a, &mut b).await;
    let me = a.rhio.wait_for_event("config_loaded", SOON).await;
    assert_eq!(me.field("public_key").and_then(|key| key.as_str()), Some(a.rhio.public_key().as_str()));
    assert!(me.raw.contains("config.yaml") && me.raw.contains(&a.rhio.config.network_id), "{}", me.raw);
    let socket = a.rhio.wait_for_event("udp_listening", SOON).await;
    assert!(socket.raw.contains(&format!(":{}", a.rhio.port())), "{}", socket.raw);
    let publishes = a.rhio.wait_for_event("config_publish_subject", SOON).await;
    for words in ["\"subject\":\"s.>\"", "\"stream\":\"S\"", "known nodes"] {
        assert!(publishes.raw.contains(words), "{words} in {}", publishes.raw);
    }
    let subscribes = b.rhio.wait_for_event("config_subscribe_subject", SOON).await;
    for words in ["\"subject\":\"s.>\"", "\"stream\":\"S\"", &a.rhio.public_key()] {
        assert!(subscribes.raw.contains(words), "{words} in {}", subscribes.raw);
    }
    let connected = b.rhio.wait_for_event("peer_connected", SOON).await;
    assert_eq!(connected.field("peer").and_then(|peer| peer.as_str()), Some(a.rhio.public_key().as_str()));
    finish(a, b).await;
}

#[tokio::test]
async fn the_log_format_can_be_text() {
    let nats = testkit::NatsServer::start(NatsOptions::new()).await;
    let rhio = Rhio::builder("text").nats(&nats).configure(|config| config.log_format = "text".into());
    let rhio = rhio.start().await;
    let text = rhio.log_tail(100);
    let key = rhio.public_key();
    assert!(text.lines().any(|line| line.contains(" INFO ") && line.contains(&format!("public_key={key}"))), "{text}");
    assert!(!text.contains('\u{1b}'), "no colours in a file");
    assert!(text.contains("config_empty"), "{text}");
    rhio.finish().await;
}
