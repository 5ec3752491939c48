//! MQTT 3.1.1 clients on the MQTT port of nats-server.

use common::{
    SOON, by_key, die_before_the_commit, expect_nats_outage, finish, records, start, texts, wait_for_commits,
    wait_for_records,
};
use rhio_core::subject::Filter;
use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::sink::Sink;
use serde_json::json;
use testkit::{Cluster, NatsOptions, PortLease, eventually, link};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

// The first bytes of packets.
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH_QOS_0: u8 = 0x30;
const PUBLISH_QOS_1: u8 = 0x32;
const PUBACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
const PACKET_ID: &[u8] = &[0, 1];

/// A client for packets of less than 128 bytes.
pub(crate) struct Mqtt(TcpStream);

impl Mqtt {
    pub async fn connect(port: &PortLease) -> Self {
        let socket = eventually!(SOON, "the MQTT port", TcpStream::connect(("127.0.0.1", port.port())).await.ok());
        let mut client = Self(socket);
        // A clean session, without keep-alive or client id.
        client.send(CONNECT, &[b"\0\x04MQTT\x04\x02\0\0\0\0"]).await;
        assert_eq!(client.receive().await, (CONNACK, vec![0, 0]));
        client
    }

    /// A client that subscribes to `s/#`.
    async fn subscriber(port: &PortLease, qos: u8) -> Self {
        let mut client = Self::connect(port).await;
        client.send(SUBSCRIBE, &[PACKET_ID, b"\0\x03s/#", &[qos]]).await;
        assert_eq!(client.receive().await, (SUBACK, [PACKET_ID, &[qos]].concat()));
        client
    }

    /// Publishes to `s/x` at QoS 1.
    async fn publish(&mut self, payload: &str) {
        self.send(PUBLISH_QOS_1, &[b"\0\x03s/x", PACKET_ID, payload.as_bytes()]).await;
        assert_eq!(self.receive().await.0, PUBACK);
    }

    /// Asserts that the next packet is this message on `s/x`, at QoS 0.
    async fn gets(&mut self, payload: &str) {
        let (kind, body) = self.receive().await;
        assert_eq!((kind, String::from_utf8(body).unwrap()), (PUBLISH_QOS_0, format!("\0\x03s/x{payload}")));
    }

    async fn send(&mut self, kind: u8, parts: &[&[u8]]) {
        let body = parts.concat();
        self.0.write_all(&[&[kind, u8::try_from(body.len()).unwrap()], &body[..]].concat()).await.unwrap();
    }

    async fn receive(&mut self) -> (u8, Vec<u8>) {
        let kind = tokio::time::timeout(SOON, self.0.read_u8()).await.expect("an MQTT packet in time").unwrap();
        let mut body = vec![0; self.0.read_u8().await.unwrap().into()];
        self.0.read_exact(&mut body).await.unwrap();
        (kind, body)
    }
}

/// A cluster whose server has an MQTT port.
pub(crate) async fn with_mqtt(name: &str, options: NatsOptions) -> (Cluster, PortLease) {
    let port = PortLease::take();
    let options = options.name(name).config(&format!("mqtt {{ listen: \"127.0.0.1:{}\" }}", port.port()));
    let mut cluster = Cluster::with(name, options, |rhio| rhio).await;
    expect_nats_outage(&mut cluster);
    (cluster, port)
}

async fn site(name: &str) -> (Cluster, PortLease) {
    let (cluster, port) = with_mqtt(name, NatsOptions::new()).await;
    cluster.create_stream("S", &["s.>"]).await;
    (cluster, port)
}

fn replicate(a: &mut Cluster, b: &mut Cluster) {
    link(a, b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", a);
}

#[tokio::test]
async fn a_qos_1_publish_reaches_a_qos_1_subscriber() {
    let ((mut a, at_a), (mut b, at_b)) = tokio::join!(site("a"), site("b"));
    replicate(&mut a, &mut b);
    start(&mut a, &mut b).await;
    let mut device = Mqtt::connect(&at_a).await;
    device.publish("before").await;
    wait_for_commits(&b, 1).await;
    let mut subscriber = Mqtt::subscriber(&at_b, 1).await;
    device.publish("live").await;
    subscriber.gets("live").await;
    finish(a, b).await;
}

/// Released nodes store `Nmqtt-Pub` under that name.
#[tokio::test]
async fn messages_with_either_header_name_are_resumed_and_forwarded() {
    let ((mut a, at_a), (mut b, _at_b), (mut c, _at_c)) = tokio::join!(site("a"), site("b"), site("c"));
    replicate(&mut a, &mut b);
    link(&mut b, &mut c);
    let (key_a, key_c) = (by_key(&a), by_key(&c));
    a.rhio.rewrite_config(|config| config.nodes.push(key_c));
    c.rhio.rewrite_config(|config| config.nodes.push(key_a));
    c.subscribe("s.>", "S", &a);
    let mut device = Mqtt::connect(&at_a).await;
    device.publish("old").await;
    die_before_the_commit(&mut a, &mut b, 1).await;

    // Stores the message again as a released node does. The SDK would reorder the headers.
    let stored = records(&b, "S").await.remove(0);
    let stamp = ["X-Rhio-PublicKey", "X-Rhio-Operation", "X-Rhio-Source"];
    let stamp = stamp.map(|name| format!("{name}: {}\r\n", stored.header(name).unwrap())).concat();
    let block = format!("NATS/1.0\r\n{stamp}Nmqtt-Pub:1\r\n\r\n");
    common::stream(&b, "S").await.purge().await.unwrap();
    let mut raw = TcpStream::connect(b.nats.address()).await.unwrap();
    let message =
        format!("CONNECT {{\"headers\":true}}\r\nHPUB s.x {} {}\r\n{block}old\r\n", block.len(), block.len() + 3);
    raw.write_all(message.as_bytes()).await.unwrap();
    wait_for_records(&b, "S", 1).await;

    device.publish("new").await;
    b.start().await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["old", "new"]);
    eventually!(SOON, "a grant and a checkpoint", {
        let entry = b.rhio.get("/api/v1/subscriptions").await.json()[0].clone();
        entry["forwardable_until"].is_string() && entry["lag"]["messages"] == 0
    });
    a.rhio.kill();
    b.rhio.restart().await;
    c.start().await;
    let forwarded = wait_for_records(&c, "S", 2).await;
    assert_eq!(texts(&forwarded), ["old", "new"]);
    assert!(forwarded.iter().all(|record| record.header("X-Rhio-Nmqtt-Pub") == Some("1")));
    finish(b, c).await;
}

/// A first start, a start after a crash with an uncommitted message, and a restart.
async fn starts_unnoticed(retention: &str, qos: u8) {
    let ((mut a, _at_a), (mut b, at_b)) = tokio::join!(site("a"), with_mqtt("b", NatsOptions::new()));
    b.create_stream_with("S", &["s.>"], json!({"retention": retention})).await;
    replicate(&mut a, &mut b);
    let mut subscriber = Mqtt::subscriber(&at_b, qos).await;
    common::publish(&a, "s.x", &[], "first").await;
    die_before_the_commit(&mut a, &mut b, 1).await;
    subscriber.gets("first").await;
    for payload in ["after a crash", "after a restart"] {
        b.rhio.restart().await;
        common::publish(&a, "s.x", &[], payload).await;
        subscriber.gets(payload).await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_qos_0_subscriber_receives_no_probe_at_a_start() {
    starts_unnoticed("limits", 0).await;
}

#[tokio::test]
async fn a_qos_1_subscriber_receives_no_probe_of_a_work_queue() {
    starts_unnoticed("workqueue", 1).await;
}

/// The wait depends on how the server schedules a stream's work.
#[tokio::test]
async fn the_ingest_queue_is_drained_without_a_probe() {
    let (b, at_b) = with_mqtt("b", NatsOptions::new().sync_interval("always")).await;
    b.create_stream("S", &["s.>", "load"]).await;
    let mut subscriber = Mqtt::subscriber(&at_b, 0).await;
    let client = connect(&crate::nats::connect::nats(&b.nats, None), "test", ConnectSettings::default()).await.unwrap();
    let (filter, author) = (Filter::parse("s.>").unwrap(), b.rhio.signing_key().verifying_key().into());
    let sink = Sink::open(&client, "S", &filter, author).await.unwrap();
    let app = b.client().await;
    for _ in 0..2000 {
        app.publish("load", "".into()).await.unwrap();
    }
    app.request("nobody", "".into()).await.expect_err("no responders, once the server has read the messages");
    eventually!(SOON, "the queue to drain", sink.drain_ingest_queue(&filter).await.is_ok());
    assert_eq!(sink.last_seq().await.unwrap().0, 2000);
    common::publish(&b, "s.x", &[], "end").await;
    subscriber.gets("end").await;
}
