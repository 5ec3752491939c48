//! Producers and workers of queues, and a subscriber that passes a job without storing it.

use std::ops::Range;

use async_nats::jetstream::{self, consumer::pull};
use futures_util::StreamExt;
use serde_json::json;
use testkit::{Cluster, eventually, link};

use crate::{SOON, expect_departures, publish, stream, texts, wait_for_commits, wait_for_records, waits_with};

/// Publishes each number as a job without headers, and returns the payloads.
pub async fn fill(cluster: &Cluster, subject: &str, numbers: Range<u32>) -> Vec<String> {
    let mut context = jetstream::new(cluster.client().await);
    context.set_timeout(SOON);
    let jobs: Vec<String> = numbers.map(|number| number.to_string()).collect();
    let mut acks = Vec::new();
    for job in &jobs {
        acks.push(context.publish(subject.to_owned(), job.clone().into()).await.expect("it is sent"));
    }
    for ack in acks {
        ack.await.expect("it is stored");
    }
    jobs
}

/// Consumes at least `count` jobs as the durable consumer `worker`, and returns their payloads.
pub async fn work(cluster: &Cluster, queue: &str, count: usize) -> Vec<String> {
    let queue = stream(cluster, queue).await;
    let config = pull::Config { durable_name: Some("worker".into()), ..Default::default() };
    let worker = eventually!(SOON, "a consumer", queue.create_consumer(config.clone()).await);
    let mut jobs = Vec::new();
    eventually!(SOON, format!("{count} jobs"), {
        let mut batch = worker.fetch().max_messages(500).messages().await.expect("a batch");
        // A consumer with replicas has no responder for a moment after its creation.
        while let Some(Ok(job)) = batch.next().await {
            job.double_ack().await.expect("it is acknowledged");
            jobs.push(String::from_utf8_lossy(&job.payload).into_owned());
        }
        if jobs.len() >= count { Ok(()) } else { Err(jobs.len()) }
    });
    jobs
}

/// Asserts that the queue keeps exactly this job, and that the status names it.
pub async fn assert_stranded(author: &Cluster, seq: u64, payload: &str) {
    let entry = waits_with(author, "queue-stranded", "nats stream rmm").await;
    assert!(entry.to_string().contains(&format!("message {seq} (")), "{entry}");
    eventually!(SOON, "the stored jobs to leave the queue", author.stream_len("S").await == 1);
    assert_eq!(stream(author, "S").await.get_raw_message(seq).await.expect("it is queued").payload, payload);
}

/// `b` takes `s.a` of `a`'s queue. While `a` is down, `c` reads `s.>` from `b` and skips the job on `s.b`. With `was_sent`, `a`
/// had sent it to `c`, which crashed before storing it. That job is message 2. Returns once `a` runs again.
pub async fn skip_at_a_replica([a, b, c]: &mut [Cluster; 3], was_sent: bool) {
    a.create_stream_with("S", &["s.>"], json!({"retention": "workqueue"})).await;
    tokio::join!(b.create_stream("S", &["s.>"]), c.create_stream("S", &["s.>"]));
    link(a, b);
    link(a, c);
    link(b, c);
    a.publish("s.>", "S");
    b.subscribe("s.a", "S", a);
    let entry = json!([{"subject": "s.>", "stream": "S", "public_key": a.rhio.public_key(), "missing": "skip"}]);
    c.rhio.set_env("RHIO_SUBSCRIBE__NATS_SUBJECTS", &entry.to_string());
    [&mut *a, &mut *b, &mut *c].into_iter().for_each(expect_departures);
    a.rhio.allow_event("queue-stranded");
    crate::expect_restarts(c);
    c.rhio.allow_event("messages-lost");
    tokio::join!(a.start(), b.start(), c.start());
    publish(a, "s.b", &[], "first").await;
    eventually!(SOON, "the first job to be released", a.stream_len("S").await == 0);

    if was_sent {
        c.rhio.pause();
    } else {
        c.rhio.terminate().await;
    }
    publish(a, "s.b", &[], "skipped").await;
    publish(a, "s.a", &[], "last").await;
    wait_for_commits(b, 3).await;
    eventually!(SOON, "the last job to be released", a.stream_len("S").await == 1);
    eventually!(
        SOON,
        "the grant",
        b.rhio.get("/api/v1/subscriptions").await.json()[0]["forwardable_until"].is_string()
    );
    a.rhio.terminate().await;
    c.rhio.kill();
    c.start().await;
    assert_eq!(texts(&wait_for_records(c, "S", 2).await), ["first", "last"]);
    wait_for_commits(c, 1).await;

    a.start().await;
}
