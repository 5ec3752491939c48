//! A source message that differs from the signed one is reported and not sent.

use common::peer::Log;
use common::{SOON, finish, publish, replicating_pair, start, stream, texts, wait_for_records, waits_with};
use rhio_core::id::SourceSeq;
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_core::log::record::{CanonicalRecord, SourceRecord};
use rhio_core::log::tail::Tail;
use rhio_core::settings::nats::{Endpoint, Nats};
use rhio_core::subject::Filter;
use rhio_nats::client::Client;
use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::source::SourceStream;
use rhio_nats::state::StateStore;
use testkit::{Cluster, eventually};

async fn client(cluster: &Cluster) -> (Client, Nats) {
    let endpoint = Endpoint { host: "127.0.0.1".into(), port: cluster.nats.port(), ..Endpoint::default() };
    let settings = Nats { endpoint: vec![endpoint], ..Nats::default() };
    (connect(&settings, "test", ConnectSettings::default()).await.expect("a connection"), settings)
}

/// Writes the log that the author will continue: one operation per message in stream S, with other content signed for
/// message 2.
async fn sign_another(author: &Cluster) {
    let (client, settings) = client(author).await;
    let filter = Filter::parse("s.>").expect("a filter");
    let source = SourceStream::open(&client, "S", &filter).await.expect("a stream");
    let key = author.rhio.signing_key().clone();
    let about = Source { stream: "S".into(), created: source.created(), filter };
    let descriptor = LogDescriptor::messages(key.verifying_key().into(), 1_700_000_000_000, about);
    let state = StateStore::open(&client, &settings.state, descriptor.author).await.expect("the state stream");
    state.put_descriptor(&descriptor).await.expect("it is stored");
    let mut log = Log { key, descriptor, tail: Tail::default() };
    let (subject, mut last) = (state.own_subject(log.descriptor.id()), 0);
    for seq in 1..=3 {
        let mut record = source.message(SourceSeq(seq)).await.expect("an answer").expect("a message");
        if seq == 2 {
            let another = CanonicalRecord::encode("s.x", b"", b"another").expect("a record");
            record = SourceRecord { record: another, ..record };
        }
        let operation = log.sign(&record);
        last = state.append(&subject, &Commit::own(operation.raw().clone()), last).await.expect("it is stored");
    }
    let server = client.server_info().server_id;
    state.put_log_storage(log.descriptor.id(), &server, log.tail.through).await.expect("it is stored");
}

#[tokio::test]
async fn an_altered_message_blocks_replication_until_it_is_deleted() {
    let (mut a, mut b) = replicating_pair().await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_event("messages-lost");
    }
    for text in ["one", "two", "three"] {
        publish(&a, "s.x", &[], text).await;
    }
    sign_another(&a).await;
    a.rhio.allow_event("stream-altered");
    common::expect_restarts(&mut b);
    start(&mut a, &mut b).await;

    let line = a.rhio.wait_for_event("stream-altered", SOON).await;
    assert!(line.message.contains("message 2 in stream 'S'"), "{}", line.message);
    let entry = eventually!(SOON, "the author's status to tell of it", {
        let status = a.rhio.get("/api/v1/status").await.json();
        let entry = status["publications"][0].clone();
        if entry["last_error_code"] == "stream-altered" { Ok(entry) } else { Err(entry.to_string()) }
    });
    assert!(entry["last_error_remedy"].as_str().is_some_and(|said| said.contains("nats stream rmm")), "{entry}");
    assert!(entry["troubles"]["stream-altered"].as_u64().is_some_and(|count| count > 0), "{entry}");
    // Only the earlier messages arrive, and the subscriber's remedy points to the author.
    waits_with(&b, "peer-unavailable", "'rhio status' on the peer").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["one"]);

    // Only the author's operator can decide to drop it.
    stream(&a, "S").await.delete_message(2).await.expect("it is deleted");
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["one", "three"]);
    finish(a, b).await;
}
