//! Order that the server enforces holds through leader changes.

use common::{expect_elections, finish, start};
use serde_json::json;
use testkit::{Cluster, Subscribe, eventually, link};

use super::support::{SETTLED, three};

/// The first has `allow_batched`, and the second is exclusive.
const STREAMS: [(&str, &str); 2] = [("BATCHED", "batched"), ("EXCLUSIVE", "exclusive")];

async fn until_progress(cluster: &Cluster) {
    for (stream, _) in STREAMS {
        let before = eventually!(SETTLED, format!("the length of {stream}"), cluster.try_len(stream).await);
        eventually!(SETTLED, format!("{stream} to grow"), cluster.try_len(stream).await > Some(before + 20));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-all"]
async fn batched_and_exclusive_streams_survive_step_downs_and_a_leader_kill() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), three("b"));
    for ((stream, subject), is_batched) in STREAMS.into_iter().zip([true, false]) {
        a.create_stream(stream, &[subject]).await;
        // Without deletes, the final order is the one that a live consumer has seen.
        let settings = json!({"num_replicas": 3, "deny_delete": true, "allow_batched": is_batched});
        b.create_stream_with(stream, &[subject], settings).await;
        a.publish(subject, stream);
        let entry = Subscribe::new(subject, stream, a.rhio.public_key());
        b.rhio.config.subscribe.push(if is_batched { entry } else { entry.exclusive() });
    }
    link(&mut a, &mut b);
    expect_elections(&mut a);
    // An election takes up to 9 s, and more than one may be due.
    common::expect_stalls(&mut b);
    start(&mut a, &mut b).await;
    let (client, names) = (b.client().await, STREAMS.map(|(stream, _)| stream));
    let running = a.publisher(&STREAMS.map(|(_, subject)| subject)).await.run(600);
    until_progress(&b).await;
    for _ in 0..2 {
        for stream in names {
            eventually!(SETTLED, "a step-down", b.step_down(&client, stream).await);
        }
        until_progress(&b).await;
    }

    // With both leaders on one server, the test waits for one election timeout only.
    let leader = eventually!(SETTLED, "a leader", b.leader(&client, names[0]).await);
    eventually!(SETTLED, "one server to lead both streams", {
        let other = b.leader(&client, names[1]).await;
        if other.is_some_and(|other| other != leader) {
            b.step_down(&client, names[1]).await;
        }
        other == Some(leader)
    });
    until_progress(&b).await;
    b.server(leader).kill();
    b.server(leader).restart().await;
    running.stop().await;

    b.until_replicated(&client, &names).await;
    for (stream, subject) in STREAMS {
        let published = a.stream_len(stream).await;
        eventually!(SETTLED, format!("{stream} to catch up"), b.try_len(stream).await >= Some(published));
        a.check(stream, subject, &b, stream).await.until_clean(SETTLED).await.assert_clean();
    }
    assert!(!b.rhio.has_event("stream-not-exclusive"));
    finish(a, b).await;
}
