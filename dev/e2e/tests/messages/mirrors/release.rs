//! Mirrors between clusters under faults, and at scale.

use std::time::{Duration, Instant};

use async_nats::jetstream;
use common::admin::{api, backup, restore};
use common::ha::flows;
use common::{expect_elections, expect_stalls, finish, start};
use serde_json::json;
use testkit::{Cluster, NatsOptions, eventually};

use super::sites::{
    HOUR_NANOS, add_consumer, both_ways, describe, health_is, identical_within, is_duplicate, kept_streams, leaf_site,
    pair, send, sites, use_leaf_ports, work,
};

const CATCH_UP: Duration = Duration::from_secs(180);
const MIB: u64 = 1 << 20;

async fn clusters() -> (Cluster, Cluster) {
    let cluster = |name| Cluster::of_three_with_gates(name, NatsOptions::new().leaf_listener(), |rhio| rhio);
    let (mut a, mut b) = tokio::join!(cluster("a"), cluster("b"));
    use_leaf_ports(&mut b);
    pair(&mut a, &mut b);
    (a, b)
}

/// Kills the node, then replaces, isolates and kills the stream's leader. `fault` selects one of those.
async fn inject(site: &mut Cluster, fault: usize) {
    let client = site.client().await;
    site.until_replicated(&client, &["S", "RHIO"]).await;
    let leader = eventually!(CATCH_UP, "a leader", site.leader(&client, "S").await);
    match fault {
        0 => {
            site.rhio.kill();
            site.start().await;
        }
        1 => eventually!(CATCH_UP, "the leader to step down", site.step_down(&client, "S").await),
        2 => {
            site.isolate(leader);
            site.until_deposed(&["S"], leader).await;
            site.rejoin(leader);
            site.snapshot_raft_log(&client, "S").await;
        }
        _ => {
            site.server(leader).kill();
            site.server(leader).restart().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn two_clusters_under_load_and_faults_end_identical() {
    let (mut a, mut b) = clusters().await;
    for site in [&mut a, &mut b] {
        expect_elections(site);
        expect_stalls(site);
    }
    b.rhio.allow_events(["leaf-unreachable", "mirror-not-following", "mirror-replacing", "mirror-stalled"]);
    let source = a.client().await;
    let mirror = b.client().await;
    a.create_stream_with("S", &["s"], json!({"num_replicas": 3})).await;
    send(&source, "s", 0..100).await;
    let earlier = backup(&a, "S").await;
    start(&mut a, &mut b).await;
    identical_within(CATCH_UP, &source, &mirror, "S").await;
    assert_eq!(describe(&mirror, "S").await.unwrap()["config"]["num_replicas"], 3);

    let load = a.publisher(&["s"]).await.run(100);
    for fault in 0..4 {
        inject(&mut a, fault).await;
        flows(&load, &b, "S").await;
        inject(&mut b, fault).await;
        flows(&load, &b, "S").await;
    }
    (0..3).for_each(|server| b.server(server).pause());
    let disks = [0, 1, 2].map(|server| b.server(server).snapshot_store());
    (0..3).for_each(|server| b.server(server).resume());
    flows(&load, &b, "S").await;
    (0..3).for_each(|server| b.server(server).kill());
    for (server, disk) in disks.iter().enumerate() {
        b.server(server).restore_store(disk);
        b.server(server).restart().await;
    }
    flows(&load, &b, "S").await;
    load.stop().await;
    let before = identical_within(CATCH_UP, &source, &mirror, "S").await;
    assert_eq!(kept_streams(&b).await, [""; 0]);

    restore(&a, &earlier).await;
    send(&source, "s", 0..50).await;
    assert_eq!(identical_within(CATCH_UP, &source, &mirror, "S").await.len(), 150);
    assert_eq!(super::sites::stored(&mirror, &kept_streams(&b).await[0]).await.unwrap(), before);
    health_is(&b, "Running").await;
    b.rhio.cli_ok(&["verify", "all"]).await;
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn a_small_kv_bucket_at_a_high_sequence_does_not_stall_its_cluster() {
    let standby = Cluster::of_three("b", NatsOptions::new().leaf_listener(), |rhio| rhio);
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), standby);
    use_leaf_ports(&mut b);
    pair(&mut a, &mut b);
    let source = a.client().await;
    let mirror = b.client().await;
    a.create_stream_with("KV_k", &["$KV.k.>"], json!({"max_msgs_per_subject": 1, "allow_direct": true})).await;
    // The gap lies between two messages, where a cluster must skip each sequence on its own.
    for key in 0..1000 {
        send(&source, &format!("$KV.k.{key}"), 0..1).await;
    }
    for _ in 0..2000 {
        for _ in 0..4999 {
            source.publish("$KV.k.999", "".into()).await.unwrap();
        }
        send(&source, "$KV.k.999", 0..1).await;
    }
    assert!(describe(&source, "KV_k").await.unwrap()["state"]["last_seq"].as_u64() > Some(10_000_000));
    b.create_stream_with("OWN", &["own"], json!({"num_replicas": 3})).await;
    let neighbour = b.publisher(&["own"]).await.run(20);
    start(&mut a, &mut b).await;

    let started = Instant::now();
    assert_eq!(identical_within(5 * CATCH_UP, &source, &mirror, "KV_k").await.len(), 1000);
    println!("mirrored in {:?}", started.elapsed());
    b.until_replicated(&mirror, &["KV_k"]).await;
    assert_eq!(neighbour.stop().await.uncertain, []);
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a release build"]
async fn memory_is_bounded_for_a_large_backlog_and_for_three_hundred_streams() {
    let (mut a, mut b) = sites().await;
    expect_stalls(&mut b);
    let source = a.client().await;
    let mirror = b.client().await;
    a.create_stream("S", &["s"]).await;
    send(&source, "s", 0..200_000).await;
    let context = jetstream::new(source.clone());
    for _ in 0..300 {
        let payload: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(1_000_000).collect();
        context.publish("s", payload.into()).await.unwrap().await.unwrap();
    }
    start(&mut a, &mut b).await;
    eventually!(CATCH_UP, "the backlog", b.try_len("S").await == Some(200_300));
    let peaks = [&a, &b].map(|site| site.rhio.rss_peak_bytes() / MIB);
    println!("one stream: {peaks:?} MiB");
    assert!(peaks.iter().all(|peak| *peak < 64), "{peaks:?} MiB");

    let names: Vec<_> = (0..300).map(|number| format!("S{number}")).collect();
    for name in &names {
        a.create_stream(name, &[name]).await;
        send(&source, name, 0..3).await;
    }
    for name in &names {
        identical_within(CATCH_UP, &source, &mirror, name).await;
    }
    health_is(&b, "Running").await;
    let peaks = [&a, &b].map(|site| site.rhio.rss_peak_bytes() / MIB);
    println!("300 streams: {peaks:?} MiB");
    assert!(peaks.iter().all(|peak| *peak < 128), "{peaks:?} MiB");
    finish(a, b).await;
}

/// Returns how long the two commands took, and the promotion's report.
async fn move_site(from: &Cluster, to: &Cluster) -> (Duration, String) {
    eventually!(CATCH_UP, "a ready standby", to.rhio.cli(&["promote", "--all", "--dry-run"]).await.status.success());
    let started = Instant::now();
    from.rhio.cli_ok(&["demote", "--all"]).await;
    let report = to.rhio.cli_ok(&["promote", "--all"]).await;
    (started.elapsed(), report)
}

/// Moves streams with a half-finished consumer each there and back, and prints how long that takes.
async fn move_streams(mut a: Cluster, mut b: Cluster, count: u64) {
    use_leaf_ports(&mut a);
    both_ways(&mut a, &mut b);
    let clients = [a.client().await, b.client().await];
    let names: Vec<_> = (0..count).map(|number| format!("S{number}")).collect();
    for (number, name) in names.iter().enumerate() {
        let replicas = if number % 2 == 0 { a.servers() } else { 1 };
        a.create_stream_with(name, &[name], json!({"num_replicas": replicas})).await;
        add_consumer(&clients[0], name, "billing").await;
        send(&clients[0], name, 0..4).await;
    }
    start(&mut a, &mut b).await;
    for (round, (from, to)) in [(&a, &b), (&b, &a)].into_iter().enumerate() {
        let old = &clients[round];
        let new = &clients[1 - round];
        let mut configs = Vec::new();
        for name in &names {
            work(old, name, "billing", 1, |_| false).await;
            configs.push(describe(old, name).await.unwrap()["config"].take());
        }
        println!("{count} streams move in {:.1?}", move_site(from, to).await.0);
        for (name, config) in names.iter().zip(configs) {
            api(new, &format!("STREAM.CREATE.{name}"), config).await;
            let consumer = api(new, &format!("CONSUMER.INFO.{name}.billing"), json!({})).await;
            assert_eq!((consumer["num_pending"].as_u64(), consumer["paused"].as_bool()), (Some(3), None), "{consumer}");
            send(new, name, 0..1).await;
        }
        for name in &names {
            identical_within(CATCH_UP, new, old, name).await;
        }
        eventually!(CATCH_UP, "no kept stream", kept_streams(from).await.is_empty());
    }
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-release"]
async fn two_clusters_move_there_and_back() {
    let (a, b) = clusters().await;
    move_streams(a, b, 6).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-release"]
async fn a_move_to_a_cluster_says_that_a_retry_is_stored_again_and_a_rolling_restart_prevents_it() {
    let (mut a, mut b) = clusters().await;
    let source = a.client().await;
    a.create_stream_with("S", &["s"], json!({"num_replicas": 3, "duplicate_window": HOUR_NANOS})).await;
    for id in ["order-1", "order-2"] {
        assert!(!is_duplicate(&source, "s", id).await);
    }
    send(&source, "s", 0..3).await;
    start(&mut a, &mut b).await;
    let (_, report) = move_site(&a, &b).await;
    assert!(report.contains("retry of a message from before the move"), "{report}");
    assert!(!is_duplicate(&b.client().await, "s", "order-1").await, "NATS tracks the ids now, so drop the note");

    expect_elections(&mut b);
    b.rhio.allow_event("leaf-unreachable");
    for server in 0..b.servers() {
        b.server(server).restart().await;
        b.until_replicated(&b.client().await, &["S"]).await;
    }
    assert!(is_duplicate(&b.client().await, "s", "order-2").await);
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-release"]
async fn three_hundred_streams_move_there_and_back() {
    let (a, b) = tokio::join!(leaf_site("a", NatsOptions::new()), leaf_site("b", NatsOptions::new()));
    move_streams(a, b, 300).await;
}
