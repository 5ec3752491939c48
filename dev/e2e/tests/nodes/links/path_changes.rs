//! Path changes during a connection: new addresses, new ports and a smaller MTU.

use std::time::{Duration, Instant};

use testkit::wan::{Line, Nat, Wan};
use testkit::{Cluster, eventually};

use super::{SOON, pair};

/// Changes the path in the middle of a transfer. Returns how long delivery stalled.
async fn disturbed(wan: &Wan, a: &mut Cluster, b: &mut Cluster, change: impl AsyncFnOnce()) -> Duration {
    wan.set_all(Line::new(15, 50_000_000));
    common::start(a, b).await;
    let running = a.publisher(&["s.x"]).await.run(200);
    let check = a.check("S", "s.>", b, "S").await;
    eventually!(SOON, "the transfer to run", check.now().await.is_ok_and(|report| report.arrived > 100));
    change().await;
    let begun = Instant::now();
    let before = b.stream_len("S").await;
    eventually!(SOON, "the transfer to go on", b.stream_len("S").await > before + 50);
    let took = begun.elapsed();
    running.stop().await;
    check.until_clean(SOON).await.assert_clean();
    took
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_subscriber_with_a_new_address_resumes_within_seconds() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    let took = disturbed(&wan, &mut a, &mut b, async || wan.site(1).move_away()).await;
    assert!(took < Duration::from_secs(15), "{took:?}");
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn an_author_with_a_new_address_is_found_again() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    let port = a.rhio.port();
    // The addresses that a DNS name would resolve to, before and after.
    let moved = |n: u8| format!("198.18.{n}.1:{port}");
    b.rhio.rewrite_config(|config| config.nodes[0].endpoints = vec![moved(0), moved(1)]);
    let took = disturbed(&wan, &mut a, &mut b, async || wan.site(0).move_away()).await;
    assert!(took < Duration::from_secs(20), "{took:?}");
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_connection_survives_nat_rebinding() {
    let wan = Wan::new(2);
    wan.site(1).set_nat(Some(Nat::Steady));
    let (mut a, mut b) = pair(&wan).await;
    let took = disturbed(&wan, &mut a, &mut b, async || wan.site(1).rebind()).await;
    assert!(took < Duration::from_secs(15), "{took:?}");
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn packets_shrink_on_an_mtu_black_hole() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    let hole = Line { largest: 1280, ..Line::new(15, 50_000_000) };
    let took = disturbed(&wan, &mut a, &mut b, async || wan.set_all(hole)).await;
    assert!(took < Duration::from_secs(15), "{took:?}");
    // The same from the start, and with interfaces that have the lower MTU.
    wan.site(1).set_mtu(1280);
    b.rhio.restart().await;
    let mut publisher = a.publisher(&["s.z"]).await.size(20_000);
    publisher.publish(200).await;
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    common::finish(a, b).await;
}
