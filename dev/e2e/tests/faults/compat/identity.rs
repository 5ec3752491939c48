//! Subscribers on 0.6 get each message once when a current author's stream is restored.

use common::admin::{backup, edit_between_restarts, holds, restore, restore_in_place, send};
use common::buckets::Kind;
use common::{delete_stream, expect_nats_outage, finish, start, wait_for_commits};
use testkit::{Cluster, link};

use crate::compat::versions::Version::{Current, V0_6};
use crate::compat::versions::cluster;

async fn subscriber(name: &str, author: &mut Cluster) -> Cluster {
    let mut subscriber = cluster(name, Kind::Folder, V0_6).await;
    subscriber.create_stream("S", &["s.>"]).await;
    link(author, &mut subscriber);
    subscriber.subscribe("s.>", "S", author);
    expect_nats_outage(&mut subscriber);
    subscriber
}

/// A current author whose released subscriber has messages 0 to 99.
async fn replicated() -> (Cluster, Cluster) {
    let mut a = cluster("a", Kind::Folder, Current).await;
    a.create_stream("S", &["s.>"]).await;
    a.publish("s.>", "S");
    expect_nats_outage(&mut a);
    a.rhio.allow_event("source_lost_messages");
    let mut b = subscriber("b", &mut a).await;
    start(&mut a, &mut b).await;
    send(&a, 0..100).await;
    wait_for_commits(&b, 100).await;
    (a, b)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_released_subscriber_gets_each_message_of_a_restored_source_once() {
    let (mut a, b) = replicated().await;
    let older = backup(&a, "S").await;
    restore(&a, &older).await;
    send(&a, 100..130).await;
    holds(&b, 0..130).await;

    restore(&a, &older).await;
    send(&a, 130..140).await;
    holds(&b, 0..140).await;

    edit_between_restarts(&mut a, "S").await;
    a.rhio.kill();
    restore_in_place(&a, "S").await;
    delete_stream(&a, "RHIO").await;
    a.start().await;
    send(&a, 140..141).await;
    holds(&b, 0..141).await;
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn released_subscribers_get_the_history_once_after_a_failback() {
    let (mut a, mut standby) = replicated().await;
    let mut existing = subscriber("existing", &mut a).await;
    existing.start().await;
    wait_for_commits(&existing, 100).await;
    a.rhio.kill();
    standby.rhio.terminate().await;
    delete_stream(&a, "RHIO").await;
    send(&standby, 100..130).await;
    restore(&a, &backup(&standby, "S").await).await;
    let mut late = subscriber("late", &mut a).await;
    start(&mut a, &mut late).await;
    send(&a, 130..131).await;
    tokio::join!(holds(&existing, 0..131), holds(&late, 0..131));
    finish(a, late).await;
}
