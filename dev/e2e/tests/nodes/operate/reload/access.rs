//! Edits that change what a peer may read or learn.

use common::admin::api;
use common::{SOON, delete_stream, expect_restarts, finish, publish, records, start, texts, wait_for_records};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::RELOADED;

async fn linked() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::with_folder("a"), Cluster::new("b"));
    testkit::link(&mut a, &mut b);
    a.create_stream("S", &["s.>"]).await;
    (a, b)
}

async fn reconfigure(site: &mut Cluster, yaml: String) {
    let mark = site.rhio.log_mark();
    site.rhio.rewrite_config(|config| config.extra = yaml);
    site.rhio.reload();
    site.rhio.wait_for_event_after(mark, RELOADED, SOON).await;
}

async fn status(site: &Cluster) -> Value {
    site.rhio.get("/api/v1/status").await.json()
}

#[tokio::test]
async fn deleting_the_last_line_of_allow_revokes_the_last_subscriber() {
    let (mut a, mut b) = linked().await;
    let entries = |peers: &str| {
        format!(
            "publish:\n  nats_subjects:\n  - subject: s.>\n    stream: S\n    allow:\n{peers}  \
             streams:\n  - match: T\n    allow:\n{peers}  s3_buckets:\n  - bucket: files\n    allow:\n{peers}"
        )
    };
    a.create_stream("T", &["t"]).await;
    a.create_bucket("files").await;
    a.rhio.config.extra = entries(&format!("    - '{}'\n", b.rhio.public_key()));
    a.rhio.allow_events(["config_warning", "subject_subscription_denied"]);
    b.create_stream("S", &["s.>"]).await;
    b.subscribe("s.>", "S", &a);
    b.rhio.allow_text("request rejected by the peer");
    b.rhio.allow_text("access denied");
    publish(&a, "s.x", &[], "before").await;
    start(&mut a, &mut b).await;
    wait_for_records(&b, "S", 1).await;

    reconfigure(&mut a, entries("")).await;
    publish(&a, "s.x", &[], "after").await;
    a.rhio.wait_for_event("subject_subscription_denied", SOON).await;
    eventually!(SOON, "a notice at each publication", {
        let all = status(&a).await["publications"].take();
        let has_notice = |at: usize| {
            let notice = &all[at]["notices"][0];
            notice["name"] == "allow" && notice["remedy"] == "to share it, add a peer's name to 'allow'"
        };
        if (0..3).all(has_notice) { Ok(()) } else { Err(all.to_string()) }
    });
    let check = a.rhio.cli(&["check", "--offline"]).await;
    assert!(String::from_utf8_lossy(&check.stdout).contains("publish.streams[0].allow: has no value"), "{check:?}");
    assert_eq!(texts(&records(&b, "S").await), ["before"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_peer_learns_only_the_consumers_of_entries_that_allow_it() {
    let (mut a, mut partner) = linked().await;
    let key = partner.rhio.public_key();
    let standby = testkit::Rhio::builder("standby").build().public_key();
    let entries = |shared: &[&str]| {
        let all = json!({"match": "*", "allow": [standby], "consumers": ["*"]});
        format!("publish: {}", json!({"streams": [all, {"match": "S", "allow": [key], "consumers": shared}]}))
    };
    for name in ["billing", "shipping"] {
        let request = json!({"stream_name": "S", "config": {"durable_name": name, "ack_policy": "explicit"}});
        api(&a.client().await, &format!("CONSUMER.CREATE.S.{name}"), request).await;
    }
    a.rhio.config.extra = entries(&[]);
    let entry = json!({"public_key": a.rhio.public_key(), "match": "S", "consumers": ["*"]});
    partner.rhio.config.extra = format!("subscribe: {}", json!({"streams": [entry]}));
    partner.rhio.allow_event("consumers-not-shared");
    start(&mut a, &mut partner).await;
    let client = partner.client().await;
    let copies = async || api(&client, "CONSUMER.NAMES.S", json!({})).await["consumers"].take();
    eventually!(SOON, "the partner to be offered no consumer", {
        let problems = status(&partner).await["health"]["problems"].to_string();
        if problems.contains("consumers-not-shared") { Ok(()) } else { Err(problems) }
    });
    assert_eq!(copies().await, json!([]));

    reconfigure(&mut a, entries(&["shipping"])).await;
    eventually!(
        SOON,
        "the shared consumer",
        status(&partner).await["subscriptions"][0]["consumers"][0]["role"] == "following"
    );
    assert_eq!(copies().await, json!(["shipping"]));
    finish(a, partner).await;
}

#[tokio::test]
async fn core_requests_stay_at_their_site_once_the_copy_is_excluded_and_deleted() {
    let (mut a, mut b) = linked().await;
    let entries = |peer: &Cluster, exclude: &[&str]| {
        let entry = json!({"public_key": peer.rhio.public_key(), "match": "*", "exclude": exclude});
        format!("publish: {{streams: ['*']}}\nsubscribe: {}", json!({"streams": [entry]}))
    };
    a.rhio.config.extra = entries(&b, &[]);
    b.rhio.config.extra = entries(&a, &[]);
    expect_restarts(&mut a);
    expect_restarts(&mut b);
    start(&mut a, &mut b).await;
    let client = b.client().await;
    eventually!(SOON, "the copy to capture a request", client.request("s.price", "captured".into()).await);
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["captured"]);
    b.rhio.allow_event("copy-writes-withheld");

    reconfigure(&mut b, entries(&a, &["S"])).await;
    eventually!(SOON, "the subscription to end", status(&b).await["subscriptions"] == json!([]));
    delete_stream(&b, "S").await;
    // The pattern has been expanded again once a newer stream has its copy.
    a.create_stream("T", &["t"]).await;
    eventually!(SOON, "another copy", client.request("t", "later".into()).await);
    let error = client.request("s.price", "private".into()).await.unwrap_err();
    assert_eq!(error.kind(), async_nats::RequestErrorKind::NoResponders);
    assert_eq!(a.stream_len("S").await, 0);
    finish(a, b).await;
}
