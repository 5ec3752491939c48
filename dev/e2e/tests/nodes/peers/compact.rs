//! Compact batches: between daemons, and from a scripted author.

use common::peer::{Log, Peer, batch, closed_with, next_request};
use common::{SOON, publish, texts, wait_for_records};
use rhio_core::wire::packed::Effort;
use rhio_core::wire::{CloseCode, Frame};
use rhio_net::protocol::compact::Encoder;
use testkit::{Cluster, Subscribe, eventually};

use crate::peers::forwarding::{chain, finish};

const ALWAYS: &str = "network: { compression: always }";

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(SOON, future).await.expect("in time")
}

/// The bytes that a method saved on what `from` sent to `to`.
async fn saved(to: &Cluster, from: &Cluster, method: &str) -> u64 {
    let peers = to.rhio.get("/api/v1/peers").await.json();
    let peer = peers.as_array().unwrap().iter().find(|peer| peer["public_key"] == from.rhio.public_key().as_str());
    peer.unwrap()["saved_bytes"][method].as_u64().unwrap()
}

#[tokio::test]
async fn filtered_messages_with_headers_pass_a_replica_in_compact_batches() {
    let [mut a, mut b, mut c] = chain().await;
    for cluster in [&mut a, &mut b, &mut c] {
        cluster.rhio.rewrite_config(|config| config.extra = ALWAYS.into());
    }
    c.rhio.rewrite_config(|config| config.subscribe[0].subject = "s.x".into());
    let mut publisher = a.publisher(&["s.x", "s.y"]).await.sizes(1..=200).header("Reading", "{n}");
    publisher.publish(300).await;
    common::start(&mut a, &mut b).await;
    c.start().await;
    let (at_b, at_c) = (a.check("S", ">", &b, "S").await, a.check("S", "s.x", &c, "S").await);
    let backlog = at_c.until_clean(SOON).await.arrived;

    // Large messages travel as plain batches, between compact ones.
    for (count, len) in (backlog + 1..).zip([50, 60, 20_000, 70]) {
        publish(&a, "s.x", &[("Unit", "kWh")], "m".repeat(len)).await;
        wait_for_records(&c, "S", count).await;
    }
    publisher.publish(300).await;
    assert_eq!(at_b.until_clean(SOON).await.arrived, 604);
    assert_eq!(at_c.until_clean(SOON).await.arrived, 304);
    assert!(saved(&b, &a, "compact").await >= 300 * 32 && saved(&c, &b, "compact").await >= 150 * 32);
    assert!(saved(&b, &a, "compression").await > 19_000);

    // The last acknowledgement is delayed, not dropped.
    eventually!(SOON, "the last operation to be acknowledged", {
        let publication = a.rhio.get("/api/v1/publications").await.json()[0].clone();
        let applied = publication["readers"][0]["applied_operation"].as_u64();
        if applied.is_some_and(|applied| publication["sealed_operations"] == applied + 1) {
            Ok(())
        } else {
            Err(publication.to_string())
        }
    });
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_tampered_compact_batch_is_rejected_and_nothing_of_it_is_written() {
    let mut b = Cluster::new("b").await;
    b.create_stream("S", &["s.>"]).await;
    let mut author = Peer::beside(&b).await;
    let (node, public_key) = (author.as_node(), author.public_key());
    b.rhio.rewrite_config(|config| {
        config.nodes.push(node);
        config.subscribe.push(Subscribe::new("s.>", "S", public_key));
    });
    b.rhio.allow_event("peer_data_rejected");
    b.rhio.allow_event("peer-violation");
    b.start().await;
    let (connection, mut log, mut encoder) = (author.accept().await, Log::of(&author.key), Encoder::default());
    let (mut logs, _watch, _) = soon(next_request(&connection)).await.unwrap();
    logs.send(&Frame::Logs(vec![log.state()])).await.unwrap();
    let (mut batches, _pull, _) = soon(next_request(&connection)).await.unwrap();
    let mut compact = |text| {
        let record = log.record("s.x", text);
        encoder.encode(&batch(&log.sign(&record), &record), Effort::Little).unwrap()
    };
    batches.send_bytes(compact("one")).await.unwrap();
    wait_for_records(&b, "S", 1).await;

    // A short section is stored, so the changed frame still decodes.
    let mut tampered = compact("two").to_vec();
    let at = tampered.windows(3).position(|text| text == b"two").unwrap();
    tampered[at..at + 3].copy_from_slice(b"six");
    batches.send_bytes(tampered.into()).await.unwrap();
    assert_ne!(closed_with(&connection).await, CloseCode::Done);
    assert_eq!(texts(&common::records(&b, "S").await), ["one"]);
    b.rhio.kill();
}
