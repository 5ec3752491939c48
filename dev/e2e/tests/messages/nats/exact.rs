//! Messages with any bytes arrive unchanged, and none blocks the others.

use bytes::Bytes;
use common::{SOON, expect_departures, finish, start};
use p2panda_core::SigningKey;
use rhio_core::headers::restore;
use rhio_core::id::{PublicKey, SourceSeq};
use rhio_core::settings::nats::{Endpoint, Nats};
use rhio_core::subject::Filter;
use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::connection::protocol::encode::Publish;
use rhio_nats::connection::raw::exchange::Exchange;
use rhio_nats::connection::servers::Servers;
use rhio_nats::jetstream::wire::{Api, GetRequest, PubAck, StoredMessage};
use rhio_nats::read::single::get_over;
use rhio_nats::source::{SourceError, SourceStream};
use serde_json::json;
use testkit::{Cluster, LogEvent, eventually, link};

/// A raw message: subject, header block and payload.
type Sent = (&'static [u8], &'static [u8], &'static [u8]);

/// Unusual messages that NATS accepts, with plain ones in between.
const ODD: [Sent; 19] = [
    (b"s.plain", b"", b"first"),
    (b"s.\xFF", b"", b"a subject that is no text"),
    (b"s.e\xCC\x81.\x01", b"", b"control characters, and letters in two pieces"),
    (b"s.h", b"NATS/1.0\r\nA: \xE9\r\n\r\n", b"a value that is no text"),
    (b"s.h", b"NATS/1.0\r\ntest header: 1\r\n\r\n", b"a space in a name"),
    (b"s.h", b"NATS/1.0\r\nb:2\r\nA:  1 \r\nb: 1\r\nB: 3\r\n\r\n", b"order, spelling, spaces, repeats"),
    (b"s.h", b"NATS/1.0\r\nmany: one\r\nmany: two\r\n\r\n", b"two values"),
    (b"s.h", b"NATS/1.0\r\n\r\n", b"no header in a block"),
    (b"s.h", b"NATS/1.0 503 No Responders\r\n\r\n", b"a status line"),
    (b"s.h", b"NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: 1\r\n\r\n", b""),
    (b"s.h", b"NATS/1.0\r\nno colon\r\n:no name\r\n\r\n", b"lines that are no headers"),
    (b"s.h", b"NATS/1.0\r\nX-Rhio-Source: mine\r\nx-rhio-Msg-Id: mine\r\n\r\n", b"headers like ours"),
    (b"s.h", b"NATS/1.0\r\nnats-msg-id: 1\r\nNats-Msg-Id: 2\r\nNats-Subject: s.x\r\n\r\n", b"headers of NATS"),
    (b"s.h", b"NATS/1.0\r\nnats-schedule: 0 8 * * 1\r\n\r\n", b"no schedule for NATS"),
    (b"s.h", b"NATS/1.0\r\nNats-Schedule:\r\n\r\n", b"none either"),
    (b"s.h", b"NATS/1.0\r\nA: 1\r\n\r\nNats-Expected-Stream: S\r\n", b"something behind the end"),
    (b"s.h", b"whatever", b"a block that is none"),
    (b"s.*.>", b"", b"wildcards are letters here"),
    (b"s.plain", b"", b"last"),
];

async fn exchange(cluster: &Cluster) -> Exchange {
    let endpoint = Endpoint { host: "127.0.0.1".into(), port: cluster.nats.port(), ..Endpoint::default() };
    let settings = Nats { endpoint: vec![endpoint], ..Nats::default() };
    Exchange::open(&Servers::new(settings), "test", 0).await.expect("a connection")
}

/// Sends these, and returns whether each was stored.
async fn send(cluster: &Cluster, messages: &[Sent]) -> Vec<bool> {
    let mut exchange = exchange(cluster).await;
    let mut stored = Vec::new();
    for (mark, (subject, headers, payload)) in (1000..).zip(messages) {
        let reply = exchange.reply_subject(mark);
        let payload = Bytes::from_static(payload);
        let message = Publish { subject, reply: Some(reply.as_bytes()), headers: &[headers], payload: &payload };
        exchange.writer.publish(&message).await.expect("it is sent");
        let answer = loop {
            let next = tokio::time::timeout(SOON, exchange.reader.next()).await.expect("an answer").expect("an answer");
            if let rhio_nats::connection::raw::Incoming::Message(message) = next {
                break message;
            }
        };
        stored.push(PubAck::read(&answer).is_ok());
    }
    stored
}

/// Everything that a stream holds, as bytes.
async fn held(cluster: &Cluster, stream: &str) -> Vec<StoredMessage> {
    let (mut exchange, api) = (exchange(cluster).await, Api::new(&Nats::default()));
    let mut found = Vec::new();
    let mut seq = 1;
    loop {
        let question = GetRequest { seq, filter: Some(">") };
        let answer = get_over(&mut exchange, &api, stream, &[question]).await.expect("the stream can be read");
        let Some(single) = answer.into_iter().flatten().next() else { return found };
        seq = single.seq + 1;
        found.push(single);
    }
}

/// Reconstructs the source message from its replica.
fn restored(single: &StoredMessage) -> (Vec<u8>, Vec<u8>, Vec<u8>) {
    let (headers, _) = restore(&single.headers).expect("rhio's headers");
    (single.subject.clone().unwrap_or_default(), headers, single.payload.clone())
}

/// The source stream's messages. The server removes the status from the first header line, and changes nothing else.
async fn at_source(cluster: &Cluster) -> Vec<(Vec<u8>, Vec<u8>, Vec<u8>)> {
    let held: Vec<_> = held(cluster, "S").await;
    let all = held.into_iter().map(|single| (single.subject.unwrap_or_default(), single.headers, single.payload));
    let all: Vec<_> = all.collect();
    for ((subject, headers, payload), (sent_subject, sent_headers, sent_payload)) in all.iter().zip(ODD) {
        assert_eq!((&subject[..], &payload[..]), (sent_subject, sent_payload));
        assert!(headers == sent_headers || sent_headers.starts_with(b"NATS/1.0 "));
    }
    all
}

async fn arrived(cluster: &Cluster, stream: &str, count: usize) -> Vec<StoredMessage> {
    eventually!(SOON, format!("{count} messages in {stream}"), {
        let held = held(cluster, stream).await;
        if held.len() == count { Ok(held) } else { Err(format!("there are {}", held.len())) }
    })
}

async fn odd_pair(settings: serde_json::Value) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    let mut settings = settings;
    if settings["allow_direct"].is_null() {
        settings["allow_direct"] = json!(true);
    }
    a.create_stream_with("S", &["s.>"], settings).await;
    b.create_stream_with("S", &["s.>"], json!({"allow_direct": true})).await;
    link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    expect_departures(&mut b);
    (a, b)
}

#[tokio::test]
async fn any_message_arrives_unchanged_live_and_on_catch_up() {
    for live in [true, false] {
        let (mut a, mut b) = odd_pair(json!({})).await;
        if live {
            start(&mut a, &mut b).await;
        }
        assert_eq!(send(&a, &ODD).await, [true; ODD.len()], "the source takes all of it");
        if !live {
            start(&mut a, &mut b).await;
        }
        let found = arrived(&b, "S", ODD.len()).await;
        let found: Vec<_> = found.iter().map(restored).collect();
        assert!(found == at_source(&a).await, "live: {live}");
        finish(a, b).await;
    }
}

#[tokio::test]
async fn any_queue_message_arrives_unchanged_even_when_reread() {
    let (mut a, mut b) = odd_pair(json!({"retention": "workqueue"})).await;
    a.rhio.set_env("RHIO_TEST_ACK_WAIT_SECONDS", "2");
    a.rhio.start().await;
    assert_eq!(send(&a, &ODD).await, [true; ODD.len()]);
    // Delivered but not acknowledged, so the next run must read them another way.
    eventually!(SOON, "all of it to be sealed", {
        common::counted(&a, "rhio_sealed_messages_total").await >= ODD.len() as f64
    });
    let expected = at_source(&a).await;
    a.rhio.restart().await;
    b.rhio.start().await;
    let found = arrived(&b, "S", ODD.len()).await;
    let found: Vec<_> = found.iter().map(restored).collect();
    assert!(found == expected);
    eventually!(SOON, "the queue to be empty", a.stream_len("S").await == 0);
    finish(a, b).await;
}

/// Messages with non-UTF-8 subjects. Without direct gets, a read by sequence does not return such a subject intact.
const NON_UTF8: [Sent; 4] = [
    (b"s.plain", b"", b"first"),
    (b"s.gr\xF6\xDFe", b"NATS/1.0\r\nA: \xE9\r\n\r\n", b"letters of another alphabet"),
    (b"s.plain", b"", b"between"),
    (b"s.\xFF", b"", b"last"),
];

fn parts(sent: Sent) -> (Vec<u8>, Vec<u8>, Vec<u8>) {
    let (subject, headers, payload) = sent;
    (subject.to_vec(), headers.to_vec(), payload.to_vec())
}

#[tokio::test]
async fn a_last_message_with_a_non_utf8_subject_blocks_nothing() {
    for retention in ["limits", "workqueue", "interest"] {
        let (mut a, mut b) = odd_pair(json!({"retention": retention, "allow_direct": false})).await;
        a.rhio.start().await;
        // An interest stream keeps messages only once it has a consumer.
        a.rhio
            .wait_for_event(
                LogEvent::code("replication_active").has("publication").field("subject", "s.>").field("stream", "S"),
                SOON,
            )
            .await;
        send(&a, &NON_UTF8).await;
        eventually!(SOON, "all of it to be sealed", {
            common::counted(&a, "rhio_sealed_messages_total").await >= NON_UTF8.len() as f64
        });
        // Now it has to be read again.
        a.rhio.restart().await;
        b.rhio.start().await;
        let found: Vec<_> = arrived(&b, "S", NON_UTF8.len()).await.iter().map(restored).collect();
        assert!(found == NON_UTF8.map(parts), "{retention}: {found:?}");
        b.rhio.restart().await;
        a.rhio.restart().await;
        send(&a, &NON_UTF8[..1]).await;
        arrived(&b, "S", NON_UTF8.len() + 1).await;
        finish(a, b).await;
    }
}

#[tokio::test]
async fn a_destination_with_a_non_utf8_subject_resumes_after_a_restart() {
    for retention in ["limits", "workqueue"] {
        let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
        a.create_stream("S", &["s.>"]).await;
        b.create_stream_with("S", &["s.>"], json!({"retention": retention})).await;
        link(&mut a, &mut b);
        a.publish("s.>", "S");
        b.subscribe("s.>", "S", &a);
        common::expect_departures(&mut b);
        start(&mut a, &mut b).await;
        for round in 1..=3 {
            send(&a, &NON_UTF8).await;
            eventually!(SOON, "them to arrive", b.stream_len("S").await == round * NON_UTF8.len() as u64);
            b.rhio.kill();
            b.rhio.start().await;
        }
        send(&a, &NON_UTF8[..1]).await;
        eventually!(SOON, "the last one", b.stream_len("S").await == 3 * NON_UTF8.len() as u64 + 1);
        finish(a, b).await;
    }
}

/// The messages were delivered to a process that exited before signing them.
#[tokio::test]
async fn delivered_queue_messages_with_non_utf8_subjects_are_reread() {
    for retention in ["workqueue", "interest"] {
        let cluster = Cluster::new("a").await;
        cluster.create_stream_with("S", &["s.>"], json!({"retention": retention})).await;
        let endpoint = Endpoint { host: "127.0.0.1".into(), port: cluster.nats.port(), ..Endpoint::default() };
        let settings = Nats { endpoint: vec![endpoint], ..Nats::default() };
        let client = connect(&settings, "test", ConnectSettings::default()).await.expect("a connection");
        let (filter, node) = (
            Filter::parse("s.>").expect("a filter"),
            PublicKey::from(SigningKey::from_bytes(&[7; 32]).verifying_key()),
        );
        let mut found = Vec::new();
        // An interest stream keeps messages only once it has a consumer.
        for round in 0..4 {
            let source = SourceStream::open(&client, "S", &filter).await.expect("the stream");
            let mut follower = source.follow(node, SourceSeq(1), &[]).await.expect("a consumer");
            if round == 0 {
                send(&cluster, &NON_UTF8).await;
            }
            found.clear();
            while found.len() < NON_UTF8.len() {
                match tokio::time::timeout(SOON, follower.next()).await.expect("in time") {
                    Ok(delivered) => found.push(delivered.record.expect("a record").expect("it is no other's")),
                    // A work queue redelivers it to the next follower.
                    Err(SourceError::Interrupted(_)) if retention == "workqueue" => break,
                    Err(error) => panic!("{retention}: {error}"),
                }
            }
            if found.len() == NON_UTF8.len() && round > 0 {
                break;
            }
        }
        let found: Vec<_> = found
            .iter()
            .map(|record| (record.subject().to_vec(), record.headers().to_vec(), record.payload().to_vec()))
            .collect();
        assert!(found == NON_UTF8.map(parts), "{retention}: {found:?}");
    }
}

#[tokio::test]
async fn an_odd_message_holds_up_no_other_publication() {
    let (mut a, mut b) = odd_pair(json!({})).await;
    for cluster in [&a, &b] {
        cluster.create_stream("T", &["t.>"]).await;
    }
    a.publish("t.>", "T");
    b.subscribe("t.>", "T", &a);
    start(&mut a, &mut b).await;
    send(&a, &ODD).await;
    common::publish(&a, "t.x", &[], "there").await;
    common::wait_for_records(&b, "T", 1).await;
    arrived(&b, "S", ODD.len()).await;
    finish(a, b).await;
}

/// The destination keeps the last value of each key, and local applications write the same keys. A value that was
/// replicated just before must not be written again.
#[tokio::test]
async fn a_replicated_value_is_not_rewritten_over_a_newer_local_one() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream("S", &["s.>"]).await;
    b.create_stream_with("S", &["s.>"], serde_json::json!({"max_msgs_per_subject": 1})).await;
    testkit::link(&mut a, &mut b);
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    common::start(&mut a, &mut b).await;
    let (there, here) = (a.client().await, b.client().await);
    let write = async |client: &async_nats::Client, text: String| {
        for key in 0..10 {
            client.publish(format!("s.{key}"), text.clone().into()).await.expect("it is sent");
        }
        client.flush().await.expect("the server has it");
    };
    for round in 0..4 {
        write(&there, format!("A{round}")).await;
        eventually!(SOON, "the burst to arrive", {
            let records = common::records(&b, "S").await;
            records.iter().filter(|record| record.payload == format!("A{round}")).count() == 10
        });
        write(&here, format!("B{round}")).await;
        // Any repeated write would be followed by this one.
        common::publish(&a, "s.end", &[], round.to_string()).await;
        eventually!(SOON, "the end to arrive", {
            common::records(&b, "S").await.iter().any(|record| record.payload == round.to_string())
        });
        let records = common::records(&b, "S").await;
        let newest = records.iter().filter(|record| record.payload == format!("B{round}")).count();
        assert_eq!(newest, 10, "round {round}");
    }
    common::finish(a, b).await;
}
