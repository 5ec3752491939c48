//! Two processes with one private key on one NATS never fork the log: one works, and the other reports why it waits and
//! takes over when the first is gone. On two NATS systems, only their peers can report it.

use std::time::Duration;

use common::ha::{self, Fault};
use common::{SOON, finish, publish, replicating_pair, texts, wait_for_records};
use testkit::{Cluster, NatsOptions, Node, Rhio, eventually};

/// The error code on either side.
const STANDS_BACK: &str = "same-key-twice";
/// What their peers report.
const DUPLICATED: &str = "peer-key-duplicated";
/// Longer than a peer needs to report two nodes.
const DETECTION_TIME: Duration = Duration::from_secs(8);

/// Another process with the key, the NATS and the configuration of a cluster's rhio.
fn twin(cluster: &Cluster) -> Rhio {
    cluster.rhio.replica("twin").build()
}

#[tokio::test]
async fn a_second_author_waits_and_takes_over() {
    let (mut a, mut b) = replicating_pair().await;
    [&mut a, &mut b].into_iter().for_each(common::expect_takeovers);
    a.rhio.allow_events(["log_entries_recovered", "subscriber_log_mismatch"]);
    b.rhio.allow_event(DUPLICATED);
    // Each process may yield to the other in turn, for ten seconds at a time.
    common::expect_stalls(&mut b);
    let mut other = twin(&a);
    let endpoint = other.endpoint();
    b.rhio.rewrite_config(|config| config.nodes[0].endpoints.push(endpoint));
    common::start(&mut a, &mut b).await;
    let running = a.publisher(&["s.x"]).await.run(100);
    let check = a.check("S", "s.>", &b, "S").await;
    eventually!(SOON, "the transfer to run", check.now().await.is_ok_and(|report| report.arrived > 20));
    other.start().await;
    eventually!(SOON, "one of them to stand back", other.has_event(STANDS_BACK) || a.rhio.has_event(STANDS_BACK));

    a.rhio.terminate().await;
    let before = running.sent();
    eventually!(SOON, "more to be published", running.sent() > before + 50);
    running.stop().await;
    check.until_clean(Duration::from_secs(60)).await.assert_clean();
    other.finish().await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_second_subscriber_waits_and_takes_over() {
    let (a, b) = replicating_pair().await;
    one_of_two_subscribers_writes(a, b).await;
}

#[tokio::test]
async fn a_wildcard_listener_neither_fakes_nor_hides_a_second_subscriber() {
    let (a, b) = replicating_pair().await;
    let client = b.client().await;
    let _listener = client.subscribe(">").await.expect("it listens");
    client.flush().await.expect("the server knows");
    one_of_two_subscribers_writes(a, b).await;
}

async fn one_of_two_subscribers_writes(mut a: Cluster, mut b: Cluster) {
    a.rhio.allow_event(DUPLICATED);
    common::expect_takeovers(&mut b);
    common::start(&mut a, &mut b).await;
    let running = a.publisher(&["s.x"]).await.run(100);
    let check = a.check("S", "s.>", &b, "S").await;
    eventually!(SOON, "the transfer to run", check.now().await.is_ok_and(|report| report.arrived > 20));
    let mut other = twin(&b);
    other.start().await;
    eventually!(SOON, "one of them to stand back", other.has_event(STANDS_BACK) || b.rhio.has_event(STANDS_BACK));

    b.rhio.terminate().await;
    let before = running.sent();
    eventually!(SOON, "more to be published", running.sent() > before + 50);
    running.stop().await;
    check.until_clean(Duration::from_secs(60)).await.assert_clean();
    other.finish().await;
    finish(a, b).await;
}

/// Another site with the key, the peer and the publications of this one, and a NATS of its own.
async fn clone_of(cluster: &Cluster) -> Cluster {
    let key = cluster.rhio.signing_key().clone();
    let mut clone = Cluster::with("clone", NatsOptions::new(), |rhio| rhio.signing_key(key)).await;
    clone.create_stream("S", &["s.>"]).await;
    // An author dials a named peer, as it does after `rhio join`.
    let Node { public_key, endpoints } = &cluster.rhio.config.nodes[0];
    clone.rhio.config.extra = format!("nodes: [{{ name: hub, public_key: '{public_key}', endpoints: {endpoints:?} }}]");
    clone.rhio.config.publish.clone_from(&cluster.rhio.config.publish);
    clone
}

/// Asserts that health has no duplicate for as long as one would take to show.
async fn assert_not_reported(peer: &Cluster) {
    // The elapsed time is the subject.
    tokio::time::sleep(DETECTION_TIME).await;
    let health = peer.rhio.get("/health").await.json();
    assert_eq!(health["status"], "Running", "{health}");
    assert!(!peer.rhio.has_event(DUPLICATED));
}

#[tokio::test]
async fn a_subscriber_reports_two_authors_with_one_key() {
    let (mut a, mut b) = replicating_pair().await;
    let mut clone = clone_of(&a).await;
    b.rhio.allow_event(DUPLICATED);
    common::expect_departures(&mut b);
    publish(&a, "s.x", &[], "original").await;
    common::start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 1).await;
    clone.start().await;

    let problem = eventually!(SOON, "the report", {
        let health = b.rhio.get("/health").await.json();
        let problem = health["problems"][0].clone();
        if health["status"] == "Degraded" && problem["code"] == DUPLICATED {
            Ok(problem)
        } else {
            Err(health.to_string())
        }
    });
    let message = problem["problem"].as_str().unwrap();
    assert!(message.contains(&format!("2 running nodes use the key {}", a.rhio.public_key())), "{message}");
    b.rhio.wait_for_event(DUPLICATED, SOON).await;
    tokio::join!(finish(a, b), clone.rhio.finish());
}

#[tokio::test]
async fn a_restart_and_a_restore_are_not_reported_as_two_nodes() {
    let (mut a, mut b) = replicating_pair().await;
    let mut restored = clone_of(&a).await;
    b.rhio.rewrite_config(|config| config.nodes[0].endpoints.push(restored.rhio.endpoint()));
    common::expect_restarts(&mut b);
    publish(&a, "s.x", &[], "started").await;
    common::start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 1).await;

    // A killed process closes no connection, so each successor connects beside its predecessor.
    a.rhio.kill();
    publish(&a, "s.x", &[], "restarted").await;
    a.start().await;
    wait_for_records(&b, "S", 2).await;
    a.rhio.kill();
    restored.rhio.allow_events([
        "log_entries_recovered",
        "log_recovered",
        "log_restarted_unconfirmed",
        "source_lost_messages",
        "subscriber_log_mismatch",
    ]);
    restored.start().await;
    publish(&restored, "s.x", &[], "restored").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 3).await), ["started", "restarted", "restored"]);
    assert_not_reported(&b).await;
    finish(restored, b).await;
}

/// Fails the author's leader, and lets it return as a standby.
async fn failover_is_not_reported(fault: Fault) {
    let (a, mut b) = replicating_pair().await;
    let mut a = ha::site(a, 2, &mut b).await;
    tokio::join!(a.start(), b.start());
    publish(&a, "s.x", &[], "before").await;
    wait_for_records(&b, "S", 1).await;
    let (former, _) = a.fail_over(fault).await;
    publish(&a, "s.x", &[], "after").await;
    wait_for_records(&b, "S", 2).await;
    a.replicas[former].recover().await;
    assert_not_reported(&b).await;
    tokio::join!(a.finish(), b.rhio.finish());
}

#[tokio::test]
async fn a_standby_and_a_failover_are_not_reported_as_two_nodes() {
    failover_is_not_reported(Fault::Terminate).await;
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "waits for a lease to expire"]
    async fn a_frozen_leader_that_resumes_is_not_reported_as_a_second_node() {
        failover_is_not_reported(Fault::Freeze).await;
    }
}
