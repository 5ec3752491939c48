//! Messages that apps have signed: verified in the other cluster, and left out when the signature is wrong.

use async_nats::HeaderMap;
use common::{SOON, expect_departures, finish, publish, replicating_pair, start, stream, texts, wait_for_records};
use rhio_client::{Inspection, Message, Publisher, Report, SubjectMapping};
use testkit::{Cluster, LogEvent, eventually};

/// Publishes a signed message, a copy with another payload, and an unsigned message.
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

/// Waits until `a` has excluded `count` messages.
async fn left_out(a: &Cluster, count: u64) {
    eventually!(SOON, format!("{count} to be counted"), {
        a.rhio.get("/api/v1/publications").await.json()[0]["unreplicable"] == count
    });
}

#[tokio::test]
async fn valid_signatures_replicate_and_tampered_messages_do_not() {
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
async fn required_signatures_exclude_unsigned_messages() {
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

#[tokio::test]
async fn signatures_of_two_edges_verify_under_their_local_subjects_after_a_crash() {
    let (mut hub, mut hamburg, mut munich) =
        tokio::join!(Cluster::new("hub"), Cluster::new("hamburg"), Cluster::new("munich"));
    hub.create_stream("S", &["s.>", "hamburg.>", "munich.>"]).await;
    expect_departures(&mut hub);
    let mut entries = "subscribe:\n  nats_subjects:\n".to_owned();
    for edge in [&mut hamburg, &mut munich] {
        edge.create_stream("S", &["s.>"]).await;
        edge.publish("s.>", "S");
        testkit::link(edge, &mut hub);
        expect_departures(edge);
        let (name, key) = (edge.rhio.name(), edge.rhio.public_key());
        entries +=
            &format!("    - {{ subject: 's.>', local_subject: '{name}.s.>', stream: S, public_key: '{key}' }}\n");
    }
    hub.rhio.rewrite_config(|config| config.extra = entries);
    tokio::join!(hub.start(), hamburg.start(), munich.start());
    let folder = tempfile::tempdir().unwrap();
    let mut apps = Vec::new();
    for site in [&hub, &hamburg, &munich] {
        let key = rhio_client::key(folder.path().join(site.rhio.name())).unwrap();
        apps.push(Publisher::connect(rhio_client::nats(&site.nats.endpoint()).unwrap(), &key, None).await.unwrap());
    }
    let publish_everywhere = async || {
        for app in &apps {
            app.publish(Message::new("s.x", "5").header("Unit", "kWh")).await.unwrap();
        }
    };
    publish_everywhere().await;
    eventually!(SOON, "a message of each site", hub.stream_len("S").await == 3);
    hub.rhio.kill();
    publish_everywhere().await;
    hub.start().await;
    eventually!(SOON, "two messages of each site", hub.stream_len("S").await == 6);

    let inspect = async || Inspection::open(rhio_client::nats(&hub.nats.endpoint()).unwrap(), "S", ">").await.unwrap();
    let (mut unmapped, mut suggested) = (inspect().await, Vec::new());
    while let Some((_, message)) = unmapped.next().await.unwrap() {
        suggested.extend(message.suggest_mapping(&[]).map(|mapping| mapping.to_string()));
    }
    assert_eq!(unmapped.report, Report { messages: 6, verified: 2, invalid: 4, ..Report::default() });
    suggested.sort();
    suggested.dedup();
    assert_eq!(suggested, ["s.>=hamburg.s.>", "s.>=munich.s.>"]);

    let mappings = ["hamburg.s.>", "munich.s.>"].map(|local| SubjectMapping::new("s.>", local).unwrap());
    let mut mapped = inspect().await.with_mappings(mappings);
    while let Some((_, message)) = mapped.next().await.unwrap() {
        let app = apps.iter().position(|app| Some(app.public_key()) == message.verdict.signer()).unwrap();
        assert_eq!(message.subject, ["s.x", "hamburg.s.x", "munich.s.x"][app]);
        assert_eq!(message.signed_subject().unwrap(), b"s.x");
    }
    assert_eq!(mapped.report, Report { messages: 6, verified: 6, ..Report::default() });
    tokio::join!(hub.rhio.finish(), hamburg.rhio.finish(), munich.rhio.finish());
}
