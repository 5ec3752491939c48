//! A stream that cannot become equal to its source is replaced, and its messages are kept.

use common::admin::{backup, restore};
use common::{SOON, delete_stream, entries, expect_nats_outage, finish, start, waits_with};
use serde_json::json;
use testkit::{Chromium, Look, eventually};

use super::sites::{identical, kept_streams, send, sites, stored, subscribe};

#[tokio::test]
async fn a_restored_source_that_reuses_sequences_replaces_the_mirror_through_crashes() {
    let (mut a, mut b) = sites().await;
    expect_nats_outage(&mut b);
    b.rhio.allow_event("mirror-replacing");
    let client = a.client().await;
    a.create_stream("S", &["s"]).await;
    send(&client, "s", 0..20).await;
    let earlier = backup(&a, "S").await;
    send(&client, "s", 20..40).await;
    start(&mut a, &mut b).await;
    let before = identical(&a, &b, "S").await;

    b.rhio.terminate().await;
    restore(&a, &earlier).await;
    send(&client, "s", 100..130).await;
    for point in ["mirror-kept", "mirror-deleted", "mirror-span-pushed"] {
        b.rhio.set_env("RHIO_FAILPOINTS", &format!("{point}:1"));
        b.rhio.spawn().unwrap();
        b.rhio.wait_exit(SOON).await.unwrap_or_else(|| panic!("it does not reach {point}"));
    }
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    assert_eq!(identical(&a, &b, "S").await.len(), 50);
    let kept = kept_streams(&b).await;
    assert_eq!(kept.len(), 1);
    assert_eq!(stored(&b.client().await, &kept[0]).await.unwrap(), before);
    finish(a, b).await;
}

#[tokio::test]
async fn a_recreated_source_replaces_the_mirror() {
    let (mut a, mut b) = sites().await;
    expect_nats_outage(&mut b);
    b.rhio.allow_event("mirror-replacing");
    let client = a.client().await;
    a.create_stream("S", &["s"]).await;
    send(&client, "s", 0..20).await;
    start(&mut a, &mut b).await;
    let before = identical(&a, &b, "S").await;

    delete_stream(&a, "S").await;
    a.create_stream_with("S", &["s"], json!({"storage": "memory"})).await;
    send(&client, "s", 20..23).await;
    assert_eq!(identical(&a, &b, "S").await.len(), 3);
    assert_eq!(stored(&b.client().await, &kept_streams(&b).await[0]).await.unwrap(), before);
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn the_dashboard_leads_with_a_kept_stream() {
    let (mut a, mut b) = sites().await;
    expect_nats_outage(&mut b);
    b.rhio.allow_event("mirror-replacing");
    a.create_stream("S", &["s"]).await;
    send(&a.client().await, "s", 0..20).await;
    start(&mut a, &mut b).await;
    identical(&a, &b, "S").await;
    delete_stream(&a, "S").await;
    a.create_stream_with("S", &["s"], json!({"storage": "memory"})).await;
    send(&a.client().await, "s", 20..23).await;
    identical(&a, &b, "S").await;

    let chromium = Chromium::start().await;
    let page = chromium.open_with(&b.rhio.http_url(), Look::DESK, "").await;
    eventually!(SOON, "the kept stream in the verdict", {
        let verdict = page.text("#verdict-text").await.unwrap_or_default();
        if verdict == "Running, with 1 RHIO_KEPT_ stream to review" { Ok(()) } else { Err(verdict) }
    });
    finish(a, b).await;
}

#[tokio::test]
async fn a_copy_becomes_a_mirror_only_on_request() {
    let (mut a, mut b) = sites().await;
    b.rhio.allow_events(["stream-not-mirror", "mirror-replacing"]);
    let both = json!([{"match": "*"}, {"match": "*", "mirror": true}]);
    entries::configure(&mut a, &[&b], &json!({"publish": {"streams": both}}));
    subscribe(&mut b, &a, false);
    a.create_stream("S", &["s"]).await;
    send(&a.client().await, "s", 0..20).await;
    start(&mut a, &mut b).await;
    common::wait_for_commits(&b, 20).await;
    let standby = b.client().await;
    let copied = stored(&standby, "S").await.unwrap();

    subscribe(&mut b, &a, true);
    b.rhio.reload();
    let entry = waits_with(&b, "stream-not-mirror", "").await;
    assert!(entry.to_string().contains("rhio resync"), "{entry}");
    assert_eq!(stored(&standby, "S").await.unwrap(), copied);

    b.rhio.cli_ok(&["resync", "all"]).await;
    assert_eq!(identical(&a, &b, "S").await.len(), 20);
    assert_eq!(stored(&standby, &kept_streams(&b).await[0]).await.unwrap(), copied);
    b.rhio.cli_ok(&["verify", "all"]).await;
    finish(a, b).await;
}
