//! Streams with three replicas that are restored or edited.

use common::admin::{backup, edit_between_restarts, holds, restore, restore_in_place, send, work_off};
use common::{start, wait_for_commits};
use serde_json::json;
use testkit::link;

use super::support::three;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn replicated_streams_that_are_restored_and_edited_deliver_each_message_once() {
    let (mut a, mut b) = tokio::join!(three("a"), three("b"));
    a.rhio.allow_event("source_lost_messages");
    a.create_stream_with("S", &["s.>"], json!({"num_replicas": 3})).await;
    b.create_stream_with("S", &["s.>"], json!({"num_replicas": 3, "retention": "workqueue"})).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    // A restore with three replicas can take seconds.
    b.rhio.allow_event("stream-missing");
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    send(&a, 0..100).await;
    let older = backup(&a, "S").await;
    send(&a, 100..110).await;
    wait_for_commits(&b, 110).await;
    work_off(&b, 110).await;

    tokio::join!(restore(&a, &older), restore_in_place(&b, "S"));
    send(&a, 110..130).await;
    holds(&b, 110..130).await;
    wait_for_commits(&b, 130).await;
    work_off(&b, 130).await;

    tokio::join!(edit_between_restarts(&mut a, "S"), edit_between_restarts(&mut b, "S"));
    send(&a, 130..131).await;
    holds(&b, [130]).await;
}
