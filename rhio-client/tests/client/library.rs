//! Publishing and verifying with the library, and that a log continues across processes.

use rhio_client::{Event, Message, Place, Publisher, Report, Subscription, Verdict};
use serde_json::json;
use testkit::create_stream;

use super::{inspect, key, publish, server, settings};

#[tokio::test]
async fn a_subscriber_verifies_published_messages() {
    let (server, client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let mut messages = Subscription::open(settings(&server), "*.>").await.unwrap();
    let publisher = Publisher::connect(settings(&server), &key(&folder), None).await.unwrap();
    let signed = Message::new("live.a", vec![0, 255]).header("Unit", "kWh").header("Nats-Msg-Id", "7");
    let receipt = publisher.publish(signed).await.unwrap();
    assert_eq!((receipt.number, receipt.kept), (0, None));
    client.publish("live.b", "plain".into()).await.unwrap();
    let mut next = async || loop {
        match messages.next().await.unwrap() {
            // The subscription also sees the publisher's JetStream requests.
            Event::Message(message) if message.subject.starts_with(b"live") => break message,
            _ => {}
        }
    };
    let message = next().await;
    assert_eq!((&message.payload[..], message.verdict.signer()), (&[0, 255][..], Some(publisher.public_key())));
    assert!(message.headers().any(|header| header == (b"Unit", b"kWh")));
    assert_eq!(next().await.verdict, Verdict::Unsigned);
}

#[tokio::test]
async fn a_restarted_publisher_continues_its_log() {
    let (server, client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let key = key(&folder);
    let state = Some(folder.path().join("state"));
    for round in 0..3 {
        // With a state folder, the log continues even without a stream.
        let publisher = Publisher::connect(settings(&server), &key, state.clone()).await.unwrap();
        assert_eq!(publish(&publisher, "live.a", "x").await, round);
        assert_eq!(publish(&publisher, "s.a", "x").await, round);
        // Without one, the head is read from the stream, even if others publish there.
        let publisher = Publisher::connect(settings(&server), &key, None).await.unwrap();
        assert_eq!(publish(&publisher, "s.b", "x").await, round);
        let headers = async_nats::HeaderMap::from_iter([("A".parse().unwrap(), "b".parse().unwrap())]);
        client.publish_with_headers("s.b", headers, "of others".into()).await.unwrap();
        client.flush().await.unwrap();
    }
    let (_, report) = inspect(&server, "S").await;
    assert_eq!(report, Report { messages: 9, unsigned: 3, verified: 6, ..Report::default() });
}

#[tokio::test]
async fn programs_that_share_a_folder_share_a_log() {
    let (server, _client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let (key, state) = (key(&folder), Some(folder.path().join("state")));
    let publish_some = async || {
        let publisher = Publisher::connect(settings(&server), &key, state.clone()).await.unwrap();
        for _ in 0..20 {
            publish(&publisher, "s.a", "x").await;
            publish(&publisher, "s.b", "x").await;
        }
    };
    tokio::join!(publish_some(), publish_some(), publish_some());
    let (_, report) = inspect(&server, "S").await;
    assert_eq!(report, Report { messages: 120, verified: 120, ..Report::default() });
}

#[tokio::test]
async fn a_batch_is_stored_in_its_order() {
    let (server, _client) = server().await;
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::connect(settings(&server), &key(&folder), None).await.unwrap();
    let messages: Vec<_> = (0..1000).map(|n| Message::new(["s.a", "s.b", "live"][n % 3], n.to_string())).collect();
    let receipts = publisher.publish_all(&messages).await;
    let kept = receipts.iter().filter_map(|receipt| receipt.as_ref().unwrap().kept.as_ref().map(|kept| kept.seq));
    assert_eq!(kept.collect::<Vec<_>>(), (1..=667).collect::<Vec<_>>());
    let (verdicts, report) = inspect(&server, "S").await;
    assert_eq!(report, Report { messages: 667, verified: 667, ..Report::default() });
    let place = |verdict: &Verdict| matches!(verdict, Verdict::Verified { place: Place::First(0) | Place::Next, .. });
    assert!(verdicts.iter().all(place));
}

#[tokio::test]
async fn inspecting_a_queue_consumes_nothing() {
    let (server, client) = server().await;
    create_stream(&client, "Q", &["q.>"], json!({ "retention": "workqueue" })).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::connect(settings(&server), &key(&folder), None).await.unwrap();
    publish(&publisher, "q.a", "x").await;
    publish(&publisher, "q.a", "y").await;
    for _ in 0..2 {
        assert_eq!(inspect(&server, "Q").await.1, Report { messages: 2, verified: 2, ..Report::default() });
    }
}
