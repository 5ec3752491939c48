//! Altered, duplicated and deleted messages, rejections by the server, and two processes with one key.

use std::time::Duration;

use async_nats::HeaderMap;
use rhio_client::{AskError, Flaw, ImportError, Message, Place, PublishError, Publisher, Report, Verdict};
use rhio_core::id::OpSeq;
use rhio_core::log::operation::Head;
use rhio_key::memory::Memory;
use serde_json::json;
use testkit::{NatsOptions, NatsServer, create_stream, eventually};

use super::{inspect, key, publish, server, settings};

#[tokio::test]
async fn tampering_with_a_stream_is_detected() {
    let (server, client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::connect(settings(&server), &key(&folder), None).await.unwrap();
    for payload in ["0", "1", "2", "3"] {
        let message = Message::new("s.a", payload).header("Unit", "kWh");
        publisher.publish(message).await.unwrap();
    }
    let context = async_nats::jetstream::new(client.clone());
    let stream = context.get_stream("S").await.unwrap();
    let stored = stream.get_raw_message(2).await.unwrap();
    let forge = async |subject: &'static str, payload: &'static str, change: &dyn Fn(&mut HeaderMap)| {
        let mut headers = stored.headers.clone();
        // Otherwise JetStream drops it as a duplicate.
        headers.insert("Nats-Msg-Id", "");
        change(&mut headers);
        context.publish_with_headers(subject, headers, payload.into()).await.unwrap().await.unwrap();
    };
    forge("s.a", "1", &|_| {}).await;
    forge("s.a", "1000", &|_| {}).await;
    forge("s.b", "1", &|_| {}).await;
    forge("s.a", "1", &|headers| headers.insert("Unit", "Wh")).await;
    forge("s.a", "1", &|headers| headers.insert("P2panda-Header", "AAAA")).await;
    stream.delete_message(3).await.unwrap();

    let (verdicts, report) = inspect(&server, "S").await;
    let flaws: Vec<_> = verdicts
        .iter()
        .filter_map(|verdict| match verdict {
            Verdict::Invalid(invalid) => Some(invalid.why.clone()),
            _ => None,
        })
        .collect();
    assert_eq!(flaws, [Flaw::Payload, Flaw::Subject("s.a".into()), Flaw::Headers, Flaw::Unreadable]);
    let places: Vec<_> = verdicts
        .iter()
        .filter_map(|verdict| match verdict {
            Verdict::Verified { place, .. } => Some(*place),
            _ => None,
        })
        .collect();
    assert_eq!(places, [Place::First(0), Place::Next, Place::Gap(1), Place::Repeated]);
    let expected = Report { messages: 8, verified: 4, invalid: 4, missing: 1, repeated: 1, ..Report::default() };
    assert_eq!(report, expected);
}

#[tokio::test]
async fn two_programs_with_one_key_are_noticed() {
    let (server, _client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let key = key(&folder);
    let open =
        async |state: &str| Publisher::connect(settings(&server), &key, Some(folder.path().join(state))).await.unwrap();
    let (one, other) = (open("one").await, open("other").await);
    assert_eq!(publish(&one, "s.a", "0").await, 0);
    assert_eq!(publish(&other, "s.a", "1").await, 1, "it continues from the stream's head");
    assert_eq!(publish(&one, "s.a", "1, too").await, 1);
    assert_eq!(inspect(&server, "S").await.1.forked, 1);
    let again = open("other").await;
    let refused = again.publish(Message::new("s.a", "2")).await;
    assert_eq!(refused, Err(PublishError::Forked("s.a".into())));
    // The fork is also detected if the other process is far ahead.
    for _ in 0..5 {
        publish(&one, "s.a", "more").await;
    }
    let refused = open("other").await.publish(Message::new("s.a", "2")).await;
    assert_eq!(refused, Err(PublishError::Forked("s.a".into())));
}

#[tokio::test]
async fn a_message_that_is_refused_leaves_no_gap() {
    let (server, client) = server().await;
    create_stream(&client, "T", &["t"], json!({ "max_msg_size": 600 })).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::connect(settings(&server), &key(&folder), None).await.unwrap();
    assert_eq!(publish(&publisher, "t", "0").await, 0);
    let refused = publisher.publish(Message::new("t", vec![0; 600])).await.unwrap_err();
    assert!(matches!(&refused, PublishError::TooLarge { max: 600, .. }) && refused.is_about_message(), "{refused}");
    let expecting = |text: &'static str| Message::new("t", text).header("Nats-Expected-Last-Sequence", "7");
    let refused = publisher.publish(expecting("x")).await.unwrap_err();
    assert!(matches!(refused, PublishError::Refused(_)), "{refused}");
    // The same holds within a batch.
    let large = Message::new("t", vec![0; 600]);
    let invalid = [Message::new("a b", "x"), Message::new("", "x"), Message::new("t", "x").header("Rhio-Blob", "x")];
    let many = [large, Message::new("t", "1"), expecting("x"), Message::new("t", "2")];
    let published = publisher.publish_all(&[&many[..], &invalid, &[Message::new("t", "3")]].concat()).await;
    let numbers: Vec<_> = published.iter().map(|result| result.as_ref().ok().map(|receipt| receipt.number)).collect();
    assert_eq!(numbers, [None, Some(1), None, Some(2), None, None, None, Some(3)]);
    assert!(inspect(&server, "T").await.1.is_good());
}

/// Publishes to `s.a` with this state folder.
async fn publish_with(server: &NatsServer, key: &rhio_client::Identity, state: std::path::PathBuf) -> u64 {
    let publisher = Publisher::connect(settings(server), key, Some(state)).await.unwrap();
    publish(&publisher, "s.a", "x").await
}

#[tokio::test]
async fn a_log_continues_without_its_state_among_other_publishers() {
    let (server, client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let key = key(&folder);
    for number in 0..3 {
        // An existing but empty folder, like a newly mounted volume.
        let state = folder.path().join(number.to_string());
        std::fs::create_dir(&state).unwrap();
        assert_eq!(publish_with(&server, &key, state).await, number);
        client.publish("s.a", "somebody else's".into()).await.unwrap();
        client.flush().await.unwrap();
    }
    assert_eq!(inspect(&server, "S").await.1, Report { messages: 6, verified: 3, unsigned: 3, ..Report::default() });
}

#[tokio::test]
async fn a_signature_copied_to_another_subject_does_not_block_publishing() {
    let (server, client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::connect(settings(&server), &key(&folder), None).await.unwrap();
    for _ in 0..3 {
        publish(&publisher, "s.a", "x").await;
    }
    let context = async_nats::jetstream::new(client);
    let mut headers = context.get_stream("S").await.unwrap().get_raw_message(3).await.unwrap().headers;
    headers.insert("Nats-Msg-Id", "");
    context.publish_with_headers("s.b", headers, "x".into()).await.unwrap().await.unwrap();
    assert_eq!(publish(&publisher, "s.b", "x").await, 0);
}

#[tokio::test]
async fn messages_lost_in_a_crash_leave_no_gap() {
    let (server, _client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let (key, state) = (key(&folder), folder.path().join("state"));
    assert_eq!(publish_with(&server, &key, state.clone()).await, 0);
    // The state as it is persisted before a batch is sent.
    let mut memory = Memory::open(Some(state.clone())).unwrap();
    let mut page = memory.page("s.a").unwrap();
    page.ends.head = page.ends.head.map(|head| Head { seq: OpSeq(256), ..head });
    memory.write("s.a", &mut page).unwrap();
    drop(page);
    assert_eq!(publish_with(&server, &key, state).await, 1);
    assert!(inspect(&server, "S").await.1.is_good());
}

#[tokio::test]
async fn a_no_ack_stream_is_not_waited_for() {
    let (server, client) = server().await;
    create_stream(&client, "T", &["t"], json!({ "no_ack": true })).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::connect(settings(&server), &key(&folder), None).await.unwrap();
    for number in 0..3 {
        assert_eq!(publish(&publisher, "t", "x").await, number);
    }
    eventually!(Duration::from_secs(10), "all to be stored", inspect(&server, "T").await.1.verified == 3);
}

#[tokio::test]
async fn a_duplicate_msg_id_uses_no_number_in_the_log() {
    let (server, _client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::connect(settings(&server), &key(&folder), None).await.unwrap();
    let order = |text: &'static str| Message::new("s.a", text).header("Nats-Msg-Id", "order-7");
    publisher.publish(order("a")).await.unwrap();
    let refused = publisher.publish(order("b")).await.unwrap_err();
    assert_eq!(refused, PublishError::Repeated { stream: "S".into(), seq: 1 });
    assert!(refused.is_about_message());
    assert_eq!(publish(&publisher, "s.a", "c").await, 1);
    assert_eq!(inspect(&server, "S").await.1, Report { messages: 2, verified: 2, ..Report::default() });
}

#[tokio::test]
async fn a_subject_that_is_forbidden_is_an_error_and_not_a_loss() {
    let permissions =
        "authorization { users: [ { user: me, password: geheim, permissions: { publish: { deny: \"secret\" } } } ] }";
    let server = NatsServer::start(NatsOptions::new().config(permissions)).await;
    let folder = tempfile::tempdir().unwrap();
    let nats = rhio_client::nats(&format!("me:geheim@{}", server.address())).unwrap();
    let publisher = Publisher::connect(nats, &key(&folder), None).await.unwrap();
    let refused = publisher.publish(Message::new("secret", "x")).await.unwrap_err();
    assert!(
        matches!(&refused, PublishError::Nats(AskError::Denied(denied)) if denied.subject == b"secret"),
        "{refused}"
    );
    publish(&publisher, "open", "x").await;
}

#[tokio::test]
async fn a_restart_of_the_server_loses_and_repeats_nothing() {
    let (mut server, _client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::connect(settings(&server), &key(&folder), None).await.unwrap();
    publish(&publisher, "s.a", "0").await;
    server.stop().await;
    let (number, ()) = tokio::join!(publish(&publisher, "s.a", "1"), async {
        // The outage outlasts the first reconnect attempts.
        tokio::time::sleep(Duration::from_millis(500)).await;
        server.restart().await;
    });
    assert_eq!(number, 1);
    assert_eq!(inspect(&server, "S").await.1, Report { messages: 2, verified: 2, ..Report::default() });
}

#[tokio::test]
async fn without_a_rhio_nothing_is_imported() {
    let (server, _client) = server().await;
    let imported = rhio_client::import(settings(&server), "/a".as_ref(), None, None, Duration::from_secs(5)).await;
    assert_eq!(imported, Err(ImportError::Nobody));
}
