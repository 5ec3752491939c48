//! Daemons beside peers of other releases: older ones that offer only protocol version 1, and later ones that send
//! capabilities, fields and requests that this release does not know. New bytes are spelled out, to pin the wire format.

use bytes::Bytes;
use common::peer::{Log, Peer, batch, closed_with, next_request, pull, watch};
use common::{SOON, publish, texts, wait_for_records};
use futures_util::FutureExt;
use iroh::endpoint::{ReadError, VarInt};
use rhio_core::subject::Filter;
use rhio_core::wire::{CloseCode, Frame, HEADER_LEN, Interest, Slot, VERSION};
use rhio_net::connection::Connection;
use rhio_net::protocol::{Capabilities, Version};
use rhio_net::stream::{self, FrameReader, FrameWriter};
use serde_json::{Value, json};
use testkit::{Cluster, Subscribe, eventually};

const BROKE: &str = "peer_protocol_violation";
const UNSUPPORTED: VarInt = VarInt::from_u32(11);

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(SOON, future).await.expect("in time")
}

fn frame(kind: u8, payload: &[u8]) -> Bytes {
    [&[VERSION, kind][..], &(payload.len() as u32).to_be_bytes(), payload].concat().into()
}

/// The same frame with two optional fields that no release knows.
fn with_fields(plain: &Bytes) -> Bytes {
    let fields = [0, 11, 0xff, 0xfe, 0, 3, b'n', b'e', b'w', 0xff, 0xff, 0, 0];
    frame(plain[1] | 0x40, &[&fields[..], &plain[HEADER_LEN..]].concat())
}

/// Waits until a daemon reports this of its only peer, and returns the peer's entry.
async fn reports(cluster: &Cluster, version: Value, capabilities: Value) -> Value {
    eventually!(SOON, format!("protocol version {version} with capabilities {capabilities}"), {
        let peer = cluster.rhio.get("/api/v1/peers").await.json()[0].clone();
        let is_so = peer.get("protocol_version") == Some(&version) && peer.get("capabilities") == Some(&capabilities);
        if is_so { Ok(peer) } else { Err(peer.to_string()) }
    })
}

/// A daemon that dials a scripted author and subscribes to it. It publishes `own.>` itself.
async fn subscriber_of(latest: Version) -> (Cluster, Peer, Connection) {
    let mut b = Cluster::new("b").await;
    b.create_stream("S", &["s.>"]).await;
    b.create_stream("OWN", &["own.>"]).await;
    b.publish("own.>", "OWN");
    let mut author = Peer::up_to(latest, &b).await;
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
    /// Answers the subscriber's `Watch` with a `Logs` frame that went through `rewrite`, and accepts its `Pull`.
    async fn start(author: &Peer, connection: &Connection, rewrite: fn(&Bytes) -> Bytes) -> Self {
        let log = Log::of(&author.key);
        let (mut logs, watching, request) = soon(next_request(connection)).await.expect("a request");
        assert!(matches!(request, Frame::Watch(_)), "{request:?}");
        logs.send_bytes(rewrite(&Frame::Logs(vec![log.state()]).encode())).await.expect("it is sent");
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
async fn two_daemons_negotiate_version_2() {
    let (mut a, mut b) = common::replicating_pair().await;
    common::start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "one").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["one"]);
    let local = json!(Capabilities::local().names().collect::<Vec<_>>());
    for cluster in [&a, &b] {
        reports(cluster, json!(2), local.clone()).await;
    }
    common::finish(a, b).await;
}

#[tokio::test]
async fn a_daemon_dials_a_version_1_author_and_replicates() {
    let (b, author, connection) = subscriber_of(Version::V1).await;
    let mut replication = Replication::start(&author, &connection, Bytes::clone).await;
    replication.send("one").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["one"]);
    reports(&b, json!(1), json!([])).await;
    assert!(connection.accept_uni().now_or_never().is_none(), "no capabilities are sent");
    b.rhio.finish().await;
}

#[tokio::test]
async fn a_version_1_subscriber_dials_a_daemon_and_replicates() {
    let mut a = Cluster::new("a").await;
    a.create_stream("S", &["s.>"]).await;
    a.publish("s.>", "S");
    let subscriber = Peer::up_to(Version::V1, &a).await;
    let mut node = subscriber.as_node();
    node.endpoints.clear();
    a.rhio.rewrite_config(|config| config.nodes.push(node));
    a.rhio.allow_event(BROKE);
    a.start().await;
    publish(&a, "s.x", &[], "payload").await;
    reports(&a, Value::Null, Value::Null).await;

    let connection = subscriber.dial(&a).await;
    let (_writer, _reader, logs) = soon(watch(&connection, "s.>")).await;
    let (mut writer, mut reader) = stream::open(&connection).await.expect("a stream");
    writer.send(&pull(&logs[0])).await.expect("it is sent");
    let answer = soon(reader.next()).await;
    let Ok(Some(Frame::Batch(batch))) = answer else { panic!("instead of a batch: {answer:?}") };
    assert!(
        matches!(&batch.slots[..], [Slot::Present(record, _)] if record.as_bytes().ends_with(b"payload")),
        "{batch:?}"
    );
    reports(&a, json!(1), json!([])).await;
    assert!(connection.accept_uni().now_or_never().is_none(), "no capabilities are sent");

    // Version 1 stays strict.
    let (mut writer, _reader) = stream::open(&connection).await.expect("a stream");
    writer.send_bytes(frame(35, b"")).await.expect("it is sent");
    assert_eq!(closed_with(&connection).await, CloseCode::Protocol);
    let line = a.rhio.wait_for_event(BROKE, SOON).await;
    assert!(line.raw.contains("frame kind"), "{}", line.raw);
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_future_peer_does_not_disturb_a_running_replication() {
    let (b, author, connection) = subscriber_of(Version::V2).await;
    let mut replication = Replication::start(&author, &connection, with_fields).await;

    // Neither replication nor the daemon's own list waits for the peer's capabilities.
    replication.send("before").await;
    wait_for_records(&b, "S", 1).await;
    let mut theirs = soon(connection.accept_uni()).await.expect("a stream");
    assert_eq!(soon(theirs.read_to_end(1 << 16)).await.expect("a frame"), Capabilities::local().encode());
    reports(&b, json!(2), Value::Null).await;

    let mut ours = soon(connection.open_uni()).await.expect("a stream");
    ours.write_all(&with_fields(&frame(17, b"\x04warp\x03\x1b[H\x08teleport"))).await.expect("it is sent");
    ours.finish().expect("it is open");
    reports(&b, json!(2), json!(["teleport", "warp"])).await;

    let author_key = *author.key.verifying_key().as_bytes();
    for (what, request) in [
        ("an unknown frame", frame(35, b"anything")),
        ("an unknown frame with fields", with_fields(&frame(35, b"anything"))),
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
    writer.send_bytes(with_fields(&known.encode())).await.expect("it is sent");
    let answer = soon(reader.next()).await;
    assert!(matches!(answer, Ok(Some(Frame::Charter(_) | Frame::Logs(_)))), "{answer:?}");

    // On the stream that carried the first message.
    replication.send("after").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["before", "after"]);
    assert_eq!(reports(&b, json!(2), json!(["teleport", "warp"])).await["connects"], 1);
    b.rhio.finish().await;
}
