//! Daemons beside peers of later releases, which send capabilities and requests that this release does not know. The
//! bytes are spelled out, to pin the wire format.

use bytes::Bytes;
use common::peer::{Log, Peer, batch, next_request};
use common::{SOON, publish, texts, wait_for_records};
use iroh::endpoint::{ReadError, VarInt};
use rhio_core::subject::Filter;
use rhio_core::wire::{Frame, Interest, VERSION};
use rhio_net::connection::Connection;
use rhio_net::protocol::Capabilities;
use rhio_net::stream::{self, FrameReader, FrameWriter};
use serde_json::{Value, json};
use testkit::{Cluster, Subscribe, eventually};

const UNSUPPORTED: VarInt = VarInt::from_u32(11);

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(SOON, future).await.expect("in time")
}

fn frame(kind: u8, payload: &[u8]) -> Bytes {
    [&[VERSION, kind][..], &(payload.len() as u32).to_be_bytes(), payload].concat().into()
}

/// Waits until a daemon reports this of its only peer, and returns the peer's entry.
async fn reports(cluster: &Cluster, capabilities: Value) -> Value {
    eventually!(SOON, format!("the capabilities {capabilities}"), {
        let peer = cluster.rhio.get("/api/v1/peers").await.json()[0].clone();
        let is_so = peer["protocol_version"] == 2 && peer.get("capabilities") == Some(&capabilities);
        if is_so { Ok(peer) } else { Err(peer.to_string()) }
    })
}

/// A daemon that dials a scripted author and subscribes to it. It publishes `own.>` itself.
async fn subscriber() -> (Cluster, Peer, Connection) {
    let mut b = Cluster::new("b").await;
    b.create_stream("S", &["s.>"]).await;
    b.create_stream("OWN", &["own.>"]).await;
    b.publish("own.>", "OWN");
    let mut author = Peer::beside(&b).await;
    let (node, public_key) = (author.as_node(), author.public_key());
    b.rhio.rewrite_config(|config| {
        config.nodes.push(node);
        config.subscribe.push(Subscribe::new("s.>", "S", public_key));
    });
    b.start().await;
    let connection = author.accept().await;
    (b, author, connection)
}

/// A scripted author's side of a running replication.
struct Replication {
    log: Log,
    batches: FrameWriter,
    _open: (FrameWriter, FrameReader, FrameReader),
}

impl Replication {
    /// Answers the subscriber's `Watch`, and accepts its `Pull`.
    async fn start(author: &Peer, connection: &Connection) -> Self {
        let log = Log::of(&author.key);
        let (mut logs, watching, request) = soon(next_request(connection)).await.expect("a request");
        assert!(matches!(request, Frame::Watch(_)), "{request:?}");
        logs.send(&Frame::Logs(vec![log.state()])).await.expect("it is sent");
        let (batches, pulling, request) = soon(next_request(connection)).await.expect("a request");
        assert!(matches!(request, Frame::Pull(_)), "{request:?}");
        Self { log, batches, _open: (logs, watching, pulling) }
    }

    async fn send(&mut self, text: &str) {
        let record = self.log.record("s.x", text);
        self.batches.send_bytes(batch(&self.log.sign(&record), &record)).await.expect("it is sent");
    }
}

#[tokio::test]
async fn two_daemons_exchange_their_capabilities() {
    let (mut a, mut b) = common::replicating_pair().await;
    common::start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "one").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["one"]);
    let local = json!(Capabilities::local().names().collect::<Vec<_>>());
    for cluster in [&a, &b] {
        reports(cluster, local.clone()).await;
    }
    common::finish(a, b).await;
}

#[tokio::test]
async fn a_future_peer_does_not_disturb_a_running_replication() {
    let (b, author, connection) = subscriber().await;
    let mut replication = Replication::start(&author, &connection).await;

    // Neither replication nor the daemon's own list waits for the peer's capabilities.
    replication.send("before").await;
    wait_for_records(&b, "S", 1).await;
    let mut theirs = soon(connection.accept_uni()).await.expect("a stream");
    assert_eq!(soon(theirs.read_to_end(1 << 16)).await.expect("a frame"), Capabilities::local().encode());
    reports(&b, Value::Null).await;

    let mut ours = soon(connection.open_uni()).await.expect("a stream");
    ours.write_all(&frame(17, b"\x04warp\x03\x1b[H\x07mirrors\x08teleport")).await.expect("it is sent");
    ours.finish().expect("it is open");
    reports(&b, json!(["mirrors", "teleport", "warp"])).await;

    let author_key = *author.key.verifying_key().as_bytes();
    for (what, request) in [
        ("an unknown frame", frame(35, b"anything")),
        ("an unknown frame with a high kind", frame(0x41, b"anything")),
        ("an unknown frame of 4 GiB", Bytes::from_static(&[VERSION, 35, 0xff, 0xff, 0xff, 0xff])),
        ("Watch for an unknown kind of log", frame(1, b"\x09new")),
        ("Seek for an unknown kind of log", frame(10, &[&author_key[..], b"\x09new"].concat())),
        ("Pull of an unknown kind of log", frame(3, &[&[0; 41][..], b"\x09new"].concat())),
    ] {
        let (mut send, mut recv) = connection.open_bi().await.expect("a stream");
        send.write_all(&request).await.expect("it is sent");
        let answer = soon(recv.read(&mut [0])).await;
        assert!(matches!(answer, Err(ReadError::Reset(UNSUPPORTED))), "{what}: {answer:?}");
        assert_eq!(soon(send.stopped()).await.expect("the connection is open"), Some(UNSUPPORTED), "{what}");
    }

    let (mut writer, mut reader) = stream::open(&connection).await.expect("a stream");
    let known = Frame::Watch(Interest::Messages(Filter::parse("own.>").expect("a filter")));
    writer.send(&known).await.expect("it is sent");
    let answer = soon(reader.next()).await;
    assert!(matches!(answer, Ok(Some(Frame::Charter(_) | Frame::Logs(_)))), "{answer:?}");

    // On the stream that carried the first message.
    replication.send("after").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["before", "after"]);
    assert_eq!(reports(&b, json!(["mirrors", "teleport", "warp"])).await["connects"], 1);
    b.rhio.finish().await;
}
