//! Messages that apps have signed: verified in the other cluster, and left out when the signature is wrong.

use async_nats::HeaderMap;
use common::{SOON, finish, publish, replicating_pair, start, stream, texts, wait_for_records};
use rhio_client::{Inspection, Message, Publisher, Report};
use testkit::{Cluster, LogEvent, eventually};

/// Publishes what an app has signed, a copy of it with another payload, and what nobody has signed.
async fn publish_all_kinds(a: &Cluster) {
    let folder = tempfile::tempdir().unwrap();
    let key = rhio_client::key(folder.path().join("key.txt")).unwrap();
    let nats = rhio_client::nats(&a.nats.endpoint()).unwrap();
    let publisher = Publisher::connect(nats, &key, None).await.unwrap();
    publisher.publish(Message::new("s.x", "signed").header("Unit", "kWh")).await.unwrap();
    let mut headers: HeaderMap = stream(a, "S").await.get_last_raw_message_by_subject("s.x").await.unwrap().headers;
    headers.insert("Nats-Msg-Id", "another");
    let context = async_nats::jetstream::new(a.client().await);
    context.publish_with_headers("s.x", headers, "altered".into()).await.unwrap().await.unwrap();
    publish(a, "s.x", &[], "plain").await;
    publisher.publish(Message::new("s.x", "signed, too")).await.unwrap();
}

/// Waits until so many were left out at `a`.
async fn left_out(a: &Cluster, count: u64) {
    eventually!(SOON, format!("{count} to be counted"), {
        a.rhio.get("/api/v1/publications").await.json()[0]["unreplicable"] == count
    });
}

#[tokio::test]
async fn what_an_app_has_signed_holds_in_the_other_cluster_and_what_was_changed_stays_away() {
    let (mut a, mut b) = replicating_pair().await;
    start(&mut a, &mut b).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_events([
            LogEvent::code("message-not-replicable"),
            LogEvent::code("messages-lost").text("not replicable"),
        ]);
    }
    publish_all_kinds(&a).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 3).await), ["signed", "plain", "signed, too"]);
    left_out(&a, 1).await;
    a.rhio
        .wait_for_event(LogEvent::code("message-not-replicable").text("payload does not match the signature"), SOON)
        .await;

    let nats = rhio_client::nats(&b.nats.endpoint()).unwrap();
    let mut inspection = Inspection::open(nats, "S", ">").await.unwrap();
    while inspection.next().await.unwrap().is_some() {}
    assert_eq!(inspection.report, Report { messages: 3, verified: 2, unsigned: 1, ..Report::default() });
    finish(a, b).await;
}

#[tokio::test]
async fn where_signatures_are_required_nothing_else_leaves_the_cluster() {
    let (mut a, mut b) = replicating_pair().await;
    let entry = r#"[{"subject": "s.>", "stream": "S", "signatures": "require"}]"#;
    a.rhio.set_env("RHIO_PUBLISH__NATS_SUBJECTS", entry);
    start(&mut a, &mut b).await;
    for cluster in [&mut a, &mut b] {
        cluster.rhio.allow_events([
            LogEvent::code("message-not-replicable"),
            LogEvent::code("messages-lost").text("not replicable"),
        ]);
    }
    publish_all_kinds(&a).await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["signed", "signed, too"]);
    left_out(&a, 2).await;
    finish(a, b).await;
}
