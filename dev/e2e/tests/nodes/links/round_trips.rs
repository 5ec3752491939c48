//! The round trips and bytes that reconnects and small objects cost.

use std::time::{Duration, Instant};

use common::buckets::{content, keys, put};
use common::{counted, publish, wait_for_commits};
use testkit::wan::{Line, Wan};
use testkit::{Cluster, eventually};

use super::{SOON, pair, pair_with_buckets};

/// Long enough to make processing time negligible.
const ROUND_TRIP: Duration = Duration::from_millis(1000);
/// The byte limit for a reconnect, IP headers included. Most of it is the QUIC handshake, probes and connection ids.
const MAX_BYTES: u64 = 32_000;

/// What a reconnect costs from the subscriber's first packet on. Bytes are those of both directions.
struct Cost {
    took: Duration,
    /// Until the test saw the message.
    bytes: u64,
    /// In the first three round trips, which include the message. The library keeps sending padded path probes after them, so
    /// `bytes` grows with any delay of the machine.
    bytes_in_three_trips: u64,
}

/// Restarts the subscriber with this RTT, one message behind.
async fn reconnect(wan: &Wan, a: &Cluster, b: &mut Cluster, round_trip: Duration) -> Cost {
    b.rhio.terminate().await;
    let held = b.stream_len("S").await;
    publish(a, "s.x", &[], "one more").await;
    wan.set_all(Line { delay: round_trip / 2, ..Line::default() });
    let bytes = || wan.carried(0, 1).bytes + wan.carried(1, 0).bytes;
    let (before, sent) = (bytes(), wan.carried(1, 0).packets);
    let (mut last_quiet, mut bytes_in_three_trips) = (Instant::now(), 0);
    b.rhio.spawn().expect("it starts");
    eventually!(SOON, "the first packet", {
        let (now, has_sent) = (Instant::now(), wan.carried(1, 0).packets > sent);
        if !has_sent {
            last_quiet = now;
        }
        has_sent
    });
    let begun = Instant::now();
    eventually!(SOON, "the message", {
        let moved = bytes() - before;
        if last_quiet.elapsed() < round_trip * 3 {
            bytes_in_three_trips = moved;
        }
        b.stream_len("S").await == held + 1
    });
    Cost { took: begun.elapsed(), bytes: bytes() - before, bytes_in_three_trips }
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_reconnect_takes_three_round_trips_and_few_bytes() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    common::start(&mut a, &mut b).await;
    a.publisher(&["s.x"]).await.publish(2000).await;
    wait_for_commits(&b, 2000).await;
    let Cost { took, bytes_in_three_trips: moved, .. } = reconnect(&wan, &a, &mut b, ROUND_TRIP).await;
    println!("{:.2} round trips, {moved} bytes", took.as_secs_f64() / ROUND_TRIP.as_secs_f64());
    assert!(took < ROUND_TRIP * 7 / 2, "{took:?}");
    // At this RTT, QUIC retransmits its handshake packets before a response can arrive.
    assert!(moved < 38_000, "{moved} bytes");
    let moved = reconnect(&wan, &a, &mut b, ROUND_TRIP / 10).await.bytes;
    println!("{moved} bytes where nothing is sent twice");
    // 2,000 messages are 500 kB. What remains is QUIC overhead.
    assert!(moved < MAX_BYTES, "{moved} bytes");
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn many_small_objects_do_not_wait_for_each_other() {
    const COUNT: u16 = 1500;
    let wan = Wan::new(2);
    let (mut a, mut b) = pair_with_buckets(&wan).await;
    for number in 0..COUNT {
        put(&a, "out", &format!("k{number}"), content(number.into(), 500)).await;
    }
    a.start().await;
    eventually!(SOON, "all to be known", counted(&a, "rhio_bucket_objects").await >= f64::from(COUNT));
    wan.set_all(Line { delay: ROUND_TRIP / 2, ..Line::default() });
    b.start().await;
    eventually!(SOON, "the first ones", !keys(&b, "inbox").await.is_empty());
    let begun = Instant::now();
    eventually!(SOON, "all of them", keys(&b, "inbox").await.len() == usize::from(COUNT));
    let trips = begun.elapsed().as_secs_f64() / ROUND_TRIP.as_secs_f64();
    println!("{COUNT} objects in {trips:.1} round trips");
    // A concurrency of 64 would take 23.
    assert!(trips < 14.0, "{trips:.1} round trips");
    common::finish(a, b).await;
}
