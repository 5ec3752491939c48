//! A panic in a worker ends the daemon, and a restart recovers.

use common::{SOON, expect_departures, finish, publish, replicating_pair, start, texts, wait_for_records};
use testkit::Cluster;

/// Expects that the daemon exits, after exactly one event about the panic.
async fn expect_panic(cluster: &mut Cluster, point: &str) {
    let status = cluster.rhio.wait_exit(SOON).await.expect("the process exits");
    assert_eq!(status.code(), Some(101));
    let logs = cluster.rhio.logs();
    assert!(logs.iter().all(|line| line.json.is_object()), "only JSON in {}", cluster.rhio.log_tail(20));
    let errors: Vec<_> = logs.iter().filter(|line| line.level == "ERROR").collect();
    assert_eq!(errors.len(), 1, "{errors:#?}");
    assert_eq!(errors[0].code(), "panic");
    assert!(errors[0].message.contains(&format!(": fail point {point};")), "{}", errors[0].raw);
    assert!(errors[0].field("location").unwrap().as_str().unwrap().contains("crates/failpoint"), "{}", errors[0].raw);
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "release builds have no fail points")]
async fn a_panic_in_a_subscription_ends_the_process_and_a_restart_recovers() {
    let (mut a, mut b) = replicating_pair().await;
    expect_departures(&mut a);
    b.rhio.allow_event("panic");
    b.rhio.set_env("RHIO_FAILPOINTS", "record-published:1:panic");
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "one").await;
    expect_panic(&mut b, "record-published").await;

    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    publish(&a, "s.x", &[], "two").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["one", "two"]);
    finish(a, b).await;
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "release builds have no fail points")]
async fn a_panic_in_a_publication_is_logged_even_with_the_log_turned_off() {
    let mut a = Cluster::new("a").await;
    a.create_stream("S", &["s.>"]).await;
    a.publish("s.>", "S");
    publish(&a, "s.x", &[], "one").await;
    a.rhio.allow_event("panic");
    a.rhio.set_env("RHIO_LOG_LEVEL", "=off");
    a.rhio.set_env("RHIO_FAILPOINTS", "operation-stored:1:panic");
    a.rhio.spawn().expect("it can be started");
    expect_panic(&mut a, "operation-stored").await;
}
