//! The memory bound of `rhio verify`.

mod release {
    use std::time::{Duration, Instant};

    use common::admin::caught_up;
    use common::failover::runbook::job;
    use common::{SOON, expect_departures, finish, replicating_pair, start};
    use testkit::{Cluster, eventually};

    const MESSAGES: u64 = 10_000_000;
    const LIMIT_MIB: u64 = 128;

    /// Publishes 8-byte messages. One acknowledgement per window keeps the server's ingest queue from overflowing.
    async fn fill(cluster: &Cluster) {
        const WINDOW: u64 = 5_000;
        let (client, subject) = (cluster.client().await, async_nats::Subject::from_static("s.x"));
        for _ in 0..MESSAGES / WINDOW {
            for number in 1..WINDOW {
                client.publish(subject.clone(), number.to_le_bytes().to_vec().into()).await.unwrap();
            }
            client.request(subject.clone(), WINDOW.to_le_bytes().to_vec().into()).await.unwrap();
        }
        assert_eq!(cluster.stream_len("S").await, MESSAGES);
    }

    /// The messages are replicated, not seeded from a backup, because a seed lacks the headers that `verify` indexes.
    #[tokio::test]
    #[ignore = "takes minutes and 3 GB of disk: make test-release"]
    async fn ten_million_messages_are_verified_within_128_mib() {
        let (mut a, mut b) = replicating_pair().await;
        expect_departures(&mut a);
        expect_departures(&mut b);
        // A backlog replicates faster than live traffic.
        fill(&a).await;
        start(&mut a, &mut b).await;
        eventually!(Duration::from_secs(900), "the backlog to arrive", b.stream_len("S").await == MESSAGES);
        caught_up(&b).await;

        // New processes, so that the peaks leave out the catch-up.
        tokio::join!(a.rhio.terminate(), b.rhio.terminate());
        start(&mut a, &mut b).await;
        eventually!(10 * SOON, "the subscription to resume", {
            b.rhio.get("/api/v1/status").await.json()["subscriptions"][0]["state"] == "active"
        });
        let started = Instant::now();
        let job = job(&b.rhio, "verify S --deep").await;
        let peaks = [&a, &b].map(|cluster| cluster.rhio.rss_peak_bytes() >> 20);
        println!("verified in {:.0?}; author and subscriber peaked at {peaks:?} MiB", started.elapsed());
        assert_eq!(job["verifications"][0]["compared"], MESSAGES, "{job}");
        assert!(peaks.iter().all(|peak| *peak < LIMIT_MIB), "{peaks:?} MiB");
        finish(a, b).await;
    }
}
