//! Many idle streams are polled rarely, and still replicate and notice changes.

use std::time::Duration;

use async_nats::jetstream;
use common::{SOON, finish, start, wait_for_records};
use futures_util::StreamExt;
use testkit::{Cluster, LogEvent, eventually, link};

/// Enough for an idle interval of 4 s.
const ENTRIES: usize = 64;

async fn publish(cluster: &Cluster, subject: &str) {
    let context = jetstream::new(cluster.client().await);
    context.publish(subject.to_owned(), "x".into()).await.unwrap().await.unwrap();
}

/// The `STREAM.INFO` requests for one stream during `window`.
async fn requests(cluster: &Cluster, stream: &str, window: Duration) -> usize {
    let client = cluster.client().await;
    let requests = client.subscribe(format!("$JS.API.STREAM.INFO.{stream}")).await.unwrap();
    requests.take_until(tokio::time::sleep(window)).count().await
}

#[tokio::test]
async fn idle_streams_back_off_and_share_polls_without_missing_anything() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    link(&mut a, &mut b);
    let own = ["quiet", "deleted", "recreated"];
    for (stream, subjects) in own.map(|name| (name, name)).into_iter().chain([("shared", "shared.>")]) {
        a.create_stream(stream, &[subjects]).await;
        b.create_stream(stream, &[subjects]).await;
    }
    let shared = (own.len()..ENTRIES).map(|number| (format!("shared.{number}"), "shared"));
    for (subject, stream) in own.map(|name| (name.to_owned(), name)).into_iter().chain(shared) {
        a.publish(&subject, stream);
        b.subscribe(&subject, stream, &a);
    }
    for name in own {
        publish(&a, name).await;
    }
    start(&mut a, &mut b).await;
    for name in own {
        wait_for_records(&b, name, 1).await;
    }

    // Without backoff, the publication polls three times in this window, and each health check once. Without sharing, the
    // entries of one stream send over 40 requests on each side.
    let window = Duration::from_millis(3_200);
    eventually!(SOON, "polls to back off", {
        let counts = tokio::join!(
            requests(&a, "quiet", window),
            requests(&b, "quiet", window),
            requests(&a, "shared", window),
            requests(&b, "shared", window),
        );
        if counts.0.max(counts.1) <= 1 && counts.2.max(counts.3) <= 12 { Ok(()) } else { Err(format!("{counts:?}")) }
    });

    b.rhio.allow_events([LogEvent::code("stream-missing"), LogEvent::containing("deleted and recreated")]);
    let context = jetstream::new(b.client().await);
    for name in ["deleted", "recreated"] {
        context.delete_stream(name).await.unwrap();
    }
    b.create_stream("recreated", &["recreated"]).await;
    for subject in ["quiet", "recreated", "shared.9"] {
        publish(&a, subject).await;
    }
    for (stream, count) in [("quiet", 2), ("recreated", 2), ("shared", 1)] {
        wait_for_records(&b, stream, count).await;
    }
    a.check("recreated", "recreated", &b, "recreated").await.until_clean(SOON).await.assert_clean();
    eventually!(SOON, "the health check to fail", b.rhio.get("/health").await.body.contains("stream-missing"));
    // Nothing is written to it, so only a poll can notice.
    eventually!(SOON, "the subscription to wait", {
        let status = b.rhio.get("/api/v1/status").await.json();
        let mut entries = status["subscriptions"].as_array().unwrap().iter();
        entries.any(|it| it["stream"] == "deleted" && it["state"] == "waiting" && it["code"] == "stream-missing")
    });
    b.create_stream("deleted", &["deleted"]).await;
    wait_for_records(&b, "deleted", 1).await;
    finish(a, b).await;
}
