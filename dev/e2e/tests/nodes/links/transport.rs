//! IPv6 and batch compression.

use common::buckets::content;
use testkit::eventually;
use testkit::wan::{Line, Wan};

use super::{SOON, pair};

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn ipv6_only_nodes_replicate() {
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    let [of_a, _] = [0, 1].map(|n| wan.site(n).take_v6());
    let endpoint = format!("[{of_a}]:{}", a.rhio.port());
    b.rhio.rewrite_config(|config| config.nodes[0].endpoints = vec![endpoint.clone()]);
    wan.set_all(Line::new(15, 50_000_000));
    common::start(&mut a, &mut b).await;
    a.publisher(&["s.x"]).await.size(5000).publish(300).await;
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    let peers: serde_json::Value = b.rhio.get("/api/v1/peers").await.json();
    assert_eq!(peers[0]["remote_address"], endpoint.as_str(), "{peers}");
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn only_compressible_batches_are_compressed_on_a_slow_link() {
    const COUNT: u64 = 150;
    const LEN: usize = 10_000;
    let wan = Wan::new(2);
    let (mut a, mut b) = pair(&wan).await;
    wan.set_all(Line::new(30, 8_000_000));
    common::start(&mut a, &mut b).await;
    let mut publisher = a.publisher(&["s.x"]).await;
    // The first message yields a bandwidth estimate.
    publisher.publish_message("s.x", Default::default(), content(0, 200_000)).await;
    eventually!(SOON, "the first message", b.stream_len("S").await == 1);
    let readings = |n: u64| {
        let line = |m: u64| format!("{{\"machine\": {m}, \"state\": \"running\", \"temperature\": {}}}\n", n * m % 97);
        (0..).map(line).take(LEN / 50).collect::<String>().into_bytes()
    };
    let mut shares = Vec::new();
    let kinds: [&dyn Fn(u64) -> Vec<u8>; 2] = [&readings, &|n| content(n, LEN)];
    for make in kinds {
        let (before, held) = (wan.carried(0, 1).bytes, b.stream_len("S").await);
        let mut bytes = 0;
        for n in 1..=COUNT {
            let payload = make(n);
            bytes += payload.len();
            publisher.publish_message("s.x", Default::default(), payload).await;
        }
        eventually!(SOON, "all of them", b.stream_len("S").await == held + COUNT);
        shares.push((wan.carried(0, 1).bytes - before) as f64 / bytes as f64);
    }
    println!("of text {:.2} of the bytes travel, of random ones {:.2}", shares[0], shares[1]);
    assert!(shares[0] < 0.4, "{shares:?}");
    assert!((1.0..1.2).contains(&shares[1]), "{shares:?}");
    a.check("S", "s.>", &b, "S").await.until_clean(SOON).await.assert_clean();
    common::finish(a, b).await;
}
