//! Conditions that need an operator or mean data loss degrade health until resolved, and leave the node ready.

use common::buckets::{Kind, bucket_pair, delete, put, wait_for_object};
use common::{SOON, finish, publish, replicating_pair, start, stream, wait_for_commits, wait_for_records};
use serde_json::Value;
use testkit::{Cluster, LogEvent, eventually};

use super::wait_for;

/// Waits until this is the only problem, checks how it shows, and returns its text.
async fn degraded(cluster: &Cluster, code: &str) -> String {
    let is_only = |health: &Value| health["problems"][0]["code"] == code && health["problems"][1].is_null();
    let health = wait_for(&cluster.rhio, "/health", code, is_only).await;
    assert_eq!((&health["status"], &health["ready"]), (&"Degraded".into(), &true.into()), "{health}");
    assert_eq!(cluster.rhio.get("/readyz").await.status, 200);
    let metrics = cluster.rhio.get("/metrics").await.body;
    assert!(metrics.contains(&format!("rhio_problems{{code=\"{code}\"}} 1\n")), "{metrics}");
    health["problems"][0]["problem"].as_str().expect("a text").to_owned()
}

async fn running(cluster: &Cluster) {
    wait_for(&cluster.rhio, "/health", "the node to run", |health| health["status"] == "Running").await;
    assert_eq!(common::counted(cluster, "rhio_problems").await, 0.0);
}

#[tokio::test]
async fn a_configuration_that_is_not_in_effect_degrades_health() {
    let (mut a, _) = replicating_pair().await;
    a.rhio.allow_event("config_reload_failed");
    a.rhio.allow_event("config_restart_required");
    a.start().await;
    running(&a).await;
    let good = std::fs::read_to_string(a.rhio.config_path()).expect("it can be read");
    for (line, code, named) in [
        ("bind_prt: 1", "config-reload-refused", "bind_prt"),
        ("network: { compression: never }", "config-restart-required", "network.compression"),
    ] {
        a.rhio.write_config_text(&format!("{good}\n{line}\n"));
        a.rhio.reload();
        let problem = degraded(&a, code).await;
        assert!(problem.contains(named), "{problem}");
        // Without a signal, and likely before the file was polled.
        a.rhio.write_config_text(&good);
        running(&a).await;
    }
    a.rhio.finish().await;
}

#[tokio::test]
async fn an_object_whose_key_is_taken_degrades_health_until_it_is_stored_or_not_wanted() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    common::expect_restarts(&mut b);
    b.rhio.allow_events(["object-key-taken", "object-missed", "object-unread"]);
    for key in ["first", "second"] {
        put(&a, "out", key, "the author's").await;
        put(&b, "inbox", key, "an app's").await;
    }
    start(&mut a, &mut b).await;
    eventually!(SOON, "both to be counted", degraded(&b, "object-key-taken").await.ends_with("(and 1 more)"));
    delete(&b, "inbox", "first").await;
    wait_for_object(&b, "inbox", "first", b"the author's").await;
    eventually!(SOON, "the other to be named", degraded(&b, "object-key-taken").await.contains("'second'"));

    // A new epoch of the catalog has no entry that deletes it.
    a.rhio.terminate().await;
    delete(&a, "out", "second").await;
    common::delete_stream(&a, "RHIO").await;
    a.start().await;
    running(&b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_message_that_cannot_be_replicated_degrades_both_nodes() {
    let (mut a, mut b) = replicating_pair().await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_events([
            LogEvent::code("message-not-replicable"),
            LogEvent::code("messages-lost").text("not replicable"),
        ]);
    }
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[("P2panda-Header", "nonsense")], "forged").await;
    publish(&a, "s.x", &[], "plain").await;
    for cluster in [&a, &b] {
        assert!(degraded(cluster, "message-not-replicable").await.ends_with(": 1"));
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_loss_is_a_warning_and_degrades_both_nodes_for_a_while() {
    let (mut a, mut b) = replicating_pair().await;
    common::expect_departures(&mut b);
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_event("messages-lost");
        cluster.rhio.set_env("RHIO_TEST_LOSS_SECONDS", "10");
    }
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "before").await;
    wait_for_commits(&b, 1).await;
    a.rhio.terminate().await;
    a.publisher(&["s.x"]).await.publish(5).await;
    stream(&a, "S").await.purge().await.expect("it is purged");
    publish(&a, "s.x", &[], "after").await;
    a.start().await;
    wait_for_records(&b, "S", 2).await;
    for cluster in [&a, &b] {
        assert!(degraded(cluster, "messages-lost").await.ends_with(": 5"));
        assert_eq!(cluster.rhio.wait_for_event("messages-lost", SOON).await.level, "WARN");
    }
    tokio::join!(running(&a), running(&b));
    finish(a, b).await;
}
