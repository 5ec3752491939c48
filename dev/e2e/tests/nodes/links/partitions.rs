//! Packet loss, and partitions in every pattern.

use std::time::{Duration, Instant};

use common::expect_departures;
use testkit::wan::{Line, Wan};
use testkit::{Cluster, LogEvent, eventually};

use super::{SOON, pair};

/// The idle timeout of a link, plus a second for a slow machine.
const SILENT: Duration = Duration::from_secs(11);
/// The event for a closed connection.
const GONE: &str = "peer_disconnected";

/// Cuts the only path, and returns how long both sides took to close their connection.
async fn give_up(wan: &Wan, a: &Cluster, b: &Cluster) -> Duration {
    let (of_a, of_b) = (a.rhio.log_mark(), b.rhio.log_mark());
    wan.cut(0, 1, true);
    let begun = Instant::now();
    tokio::join!(a.rhio.wait_for_event_after(of_a, GONE, SOON), b.rhio.wait_for_event_after(of_b, GONE, SOON));
    begun.elapsed()
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_silent_link_times_out_and_reconnects() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    wan.set_all(Line::new(20, 50_000_000));
    b.rhio.allow_events([
        LogEvent::code("replication_stalled"),
        LogEvent::subscription().text("replication stalled for"),
        LogEvent::containing("timed out without progress"),
    ]);
    common::start(&mut a, &mut b).await;
    let running = a.publisher(&["s.x"]).await.run(200);
    let check = a.check("S", "s.>", &b, "S").await;
    eventually!(SOON, "the transfer to run", check.now().await.is_ok_and(|report| report.arrived > 100));
    let busy = give_up(&wan, &a, &b).await;
    wan.cut(0, 1, false);
    let before = b.stream_len("S").await;
    eventually!(SOON, "the transfer to go on", b.stream_len("S").await > before + 50);
    running.stop().await;
    check.until_clean(SOON).await.assert_clean();
    // Again, on an idle link.
    let idle = give_up(&wan, &a, &b).await;
    println!("given up after {busy:?} with much to send, after {idle:?} with nothing");
    assert!(busy.max(idle) < SILENT, "given up after {busy:?} and {idle:?}");
    wan.cut(0, 1, false);
    common::publish(&a, "s.x", &[], "there again").await;
    check.until_clean(SOON).await.assert_clean();
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn burst_loss_and_reordering_lose_and_reorder_no_message() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    let way =
        Line { jitter: Duration::from_millis(10), burst: 4.0, late: 0.02, ..Line::new(25, 50_000_000).losing(0.03) };
    wan.set_all(way);
    let mut publisher = a.publisher(&["s.x", "s.y"]).await.sizes(1..=5000);
    publisher.publish(3000).await;
    common::start(&mut a, &mut b).await;
    publisher.publish(1000).await;
    let report = a.check("S", "s.>", &b, "S").await.until_clean(SOON).await;
    assert_eq!(report.arrived, 4000);
    assert!(wan.carried(0, 1).lost > 50, "{:?}", wan.carried(0, 1));
    common::finish(a, b).await;
}

/// The paths between three sites. Each of the eight patterns cuts some of them; one more lets packets through in one
/// direction only.
const PATHS: [(usize, usize); 3] = [(0, 1), (1, 2), (2, 0)];

/// Replicates the messages of `from` to `to`.
async fn replicate(from: &mut Cluster, to: &mut Cluster) {
    let subject = format!("{}.>", from.rhio.name());
    to.create_stream("IN", &[&subject]).await;
    testkit::link(from, to);
    from.publish(&subject, "OUT");
    to.subscribe(&subject, "IN", from);
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn three_nodes_recover_from_every_partition_pattern() {
    let wan = Wan::new(3);
    wan.set_all(Line::new(10, 100_000_000));
    let [mut a, mut b, mut c] = {
        let (a, b, c) =
            tokio::join!(Cluster::at("a", wan.site(0)), Cluster::at("b", wan.site(1)), Cluster::at("c", wan.site(2)));
        [a, b, c]
    };
    // Each node replicates to the next.
    for cluster in [&mut a, &mut b, &mut c] {
        cluster.create_stream("OUT", &[&format!("{}.>", cluster.rhio.name())]).await;
        expect_departures(cluster);
        cluster.rhio.allow_events([
            LogEvent::code("replication_stalled"),
            LogEvent::subscription().text("replication stalled for"),
            LogEvent::containing("timed out without progress"),
        ]);
    }
    replicate(&mut a, &mut b).await;
    replicate(&mut b, &mut c).await;
    replicate(&mut c, &mut a).await;
    tokio::join!(a.start(), b.start(), c.start());
    let mut running = Vec::new();
    let mut checks = Vec::new();
    for (from, to) in [(&a, &b), (&b, &c), (&c, &a)] {
        let subject = from.rhio.name().to_owned();
        running.push(from.publisher(&[&format!("{subject}.x")]).await.run(100));
        checks.push(from.check("OUT", &format!("{subject}.>"), to, "IN").await);
    }
    for pattern in 1..8 {
        let mark = a.rhio.log_mark();
        for (way, (one, other)) in PATHS.into_iter().enumerate() {
            wan.cut(one, other, pattern & (1 << way) != 0);
        }
        if pattern == 1 << 2 {
            // The connection between `c` and `a` times out, and is re-established after the last pattern.
            a.rhio.wait_for_event_after(mark, GONE, SOON).await;
        } else {
            // The other connections must outlast this partition.
            tokio::time::sleep(Duration::from_millis(1200)).await;
        }
    }
    for (one, other) in PATHS {
        wan.cut(one, other, false);
        wan.set_one_way(one, other, Line { is_cut: true, ..Line::default() });
    }
    // A full partition, shorter than the idle timeout.
    tokio::time::sleep(Duration::from_secs(2)).await;
    wan.set_all(Line::new(10, 100_000_000));
    for publisher in running {
        publisher.stop().await;
    }
    for check in checks {
        check.until_clean(SOON).await.assert_clean();
    }
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_replica_serves_a_subscriber_cut_off_from_the_author() {
    let wan = Wan::new(3);
    wan.set_all(Line::new(10, 100_000_000));
    let (mut a, mut b, mut c) =
        tokio::join!(Cluster::at("a", wan.site(0)), Cluster::at("b", wan.site(1)), Cluster::at("c", wan.site(2)));
    for cluster in [&mut a, &mut b, &mut c] {
        cluster.create_stream("S", &["s.>"]).await;
        expect_departures(cluster);
        cluster.rhio.allow_events([
            LogEvent::code("replication_stalled"),
            LogEvent::subscription().text("replication stalled for"),
            LogEvent::containing("timed out without progress"),
        ]);
    }
    a.publish("s.>", "S");
    testkit::link(&mut b, &mut c);
    for reader in [&mut b, &mut c] {
        testkit::link(&mut a, reader);
        reader.subscribe("s.>", "S", &a);
    }
    tokio::join!(a.start(), b.start(), c.start());
    let check = a.check("S", "s.>", &c, "S").await;
    // Whether the subscriber is cut off from the author, and from the replica.
    for (step, (author, replica)) in [(false, false), (true, false), (false, true)].into_iter().enumerate() {
        wan.cut(2, 0, author);
        wan.cut(2, 1, replica);
        a.publisher(&["s.x"]).await.publish(100).await;
        common::wait_for_records(&c, "S", 100 * (step + 1)).await;
    }
    wan.cut(2, 1, false);
    check.until_clean(SOON).await.assert_clean();
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());
}
