//! Who may read while `access` is not set, and how long a removal lasts.

use common::entries::{configure, finding, findings};
use common::{
    SOON, expect_nats_outage, expect_restarts, finish, publish, records, start, texts, wait_for_records, waits_with,
};
use serde_json::json;
use testkit::{Cluster, eventually};

use super::{REFUSALS, health_is, invite, join, joined, link, refused, site, stored, subscribe};

const ALLOW_MISSING: &str = "allow-missing";

/// `a` publishes `s.>` without `allow`. The others subscribe to it at `berlin`. None runs yet.
async fn sites() -> (Cluster, Cluster, Cluster) {
    let (mut a, mut b, mut c) = tokio::join!(site("berlin"), site("hamburg"), site("supplier"));
    a.publish("s.>", "S");
    for site in [&mut b, &mut c] {
        subscribe(site, "s.>", "S", "berlin");
    }
    for site in [&mut a, &mut b, &mut c] {
        site.rhio.rewrite_config(|config| config.access = None);
        expect_restarts(site);
        site.rhio.allow_events(REFUSALS);
        site.rhio.allow_events(["not-published-for-us", "subject_subscription_denied"]);
    }
    publish(&a, "s.x", &[], "one").await;
    (a, b, c)
}

async fn reconfigure(site: &mut Cluster, change: impl FnOnce(&mut testkit::RhioConfig)) {
    let mark = site.rhio.log_mark();
    site.rhio.rewrite_config(change);
    site.rhio.reload();
    site.rhio.wait_for_event_after(mark, "config_reloaded", SOON).await;
}

async fn is_refused_by_its_author(site: &Cluster) {
    waits_with(site, "not-published-for-us", "").await;
}

#[tokio::test]
async fn a_second_peer_is_refused_until_each_entry_names_its_readers() {
    let (mut a, mut b, mut c) = sites().await;
    tokio::join!(start(&mut a, &mut b), c.start());
    let line = r#"add `allow: ["hamburg"]` to publish.nats_subjects 's.>'"#;
    link(&a, &b).await;
    wait_for_records(&b, "S", 1).await;

    let token = invite(&c, "berlin", &[]).await;
    refused(join(&a, &token, "supplier").await, line);
    refused(a.rhio.cli(&["invite", "--name", "supplier"]).await, "`access: known`");
    assert_eq!((joined(&a).await.len(), joined(&c).await.len()), (1, 0));

    reconfigure(&mut a, |config| config.publish[0].allow = Some(vec!["hamburg".into()])).await;
    a.rhio.cli_ok(&["join", &token, "--name", "supplier"]).await;
    is_refused_by_its_author(&c).await;
    publish(&a, "s.x", &[], "two").await;
    wait_for_records(&b, "S", 2).await;
    assert_eq!(c.stream_len("S").await, 0);
    tokio::join!(c.rhio.finish(), finish(a, b));
}

#[tokio::test]
async fn a_peer_that_the_file_names_counts_also_after_the_loss_of_the_state_stream() {
    let (mut a, mut b, mut c) = sites().await;
    subscribe(&mut a, "t.>", "T", "hamburg");
    b.publish("t.>", "T");
    tokio::join!(start(&mut a, &mut b), c.start());
    link(&a, &b).await;
    wait_for_records(&b, "S", 1).await;
    a.rhio.kill();
    common::delete_stream(&a, "RHIO").await;
    a.start().await;

    let line = "names another peer, 'hamburg'";
    refused(a.rhio.cli(&["invite", "--name", "supplier"]).await, line);
    refused(join(&a, &invite(&c, "berlin", &[]).await, "supplier").await, line);
    link(&a, &b).await;
    publish(&a, "s.x", &[], "two").await;
    wait_for_records(&b, "S", 2).await;
    assert_eq!(c.stream_len("S").await, 0);
    tokio::join!(c.rhio.finish(), finish(a, b));
}

#[tokio::test]
async fn an_open_invite_counts_as_a_peer() {
    let (mut a, _, _) = sites().await;
    a.start().await;
    invite(&a, "hamburg", &[]).await;
    refused(a.rhio.cli(&["invite", "--name", "supplier"]).await, r#"add `allow: ["hamburg"]`"#);
    a.rhio.finish().await;
}

#[tokio::test]
async fn an_earlier_invite_adds_no_second_peer() {
    let (mut a, mut b, mut c) = sites().await;
    a.rhio.allow_event("peer_join_needs_allow");
    a.rhio.rewrite_config(|config| config.access = Some("known".into()));
    tokio::join!(start(&mut a, &mut b), c.start());
    link(&a, &b).await;
    let token = invite(&a, "supplier", &[]).await;
    reconfigure(&mut a, |config| config.access = None).await;
    refused(join(&c, &token, "berlin").await, "check its log");
    finding(&findings(&a).await, "access", "warn", "an invite is open");
    wait_for_records(&b, "S", 1).await;
    assert_eq!(joined(&a).await, ["hamburg"]);
    tokio::join!(c.rhio.finish(), finish(a, b));
}

#[tokio::test]
async fn a_second_peer_in_the_file_closes_an_entry_until_the_file_says_who_may_read() {
    let (mut a, mut b, mut c) = sites().await;
    a.rhio.allow_event(ALLOW_MISSING);
    let sections = json!({ "subscribe": { "nats_subjects": [{ "subject": "s.>", "stream": "S", "node": "berlin" }] } });
    configure(&mut c, &[&a], &sections);
    start(&mut a, &mut b).await;
    link(&a, &b).await;
    wait_for_records(&b, "S", 1).await;

    let supplier = c.rhio.as_node();
    reconfigure(&mut a, |config| config.nodes.push(supplier)).await;
    c.start().await;
    tokio::join!(is_refused_by_its_author(&b), is_refused_by_its_author(&c));
    publish(&a, "s.x", &[], "two").await;
    // The file alone lists one peer.
    a.rhio.restart().await;
    eventually!(SOON, "the missing allow", a.rhio.get("/health").await.json().to_string().contains(ALLOW_MISSING));
    finding(&findings(&a).await, "access", "fail", "publish.nats_subjects 's.>'");
    tokio::join!(is_refused_by_its_author(&b), is_refused_by_its_author(&c));
    assert_eq!((b.stream_len("S").await, c.stream_len("S").await), (1, 0));

    reconfigure(&mut a, |config| config.access = Some("known".into())).await;
    for site in [&b, &c] {
        assert_eq!(texts(&wait_for_records(site, "S", 2).await), ["one", "two"]);
    }
    health_is(&a, "Running").await;
    tokio::join!(c.rhio.finish(), finish(a, b));
}

#[tokio::test]
async fn a_peer_does_not_become_a_reader_by_the_removal_of_another() {
    for is_other_joined in [true, false] {
        let (mut a, mut b, mut c) = sites().await;
        a.rhio.allow_event(ALLOW_MISSING);
        a.rhio.rewrite_config(|config| config.publish[0].allow = Some(Vec::new()));
        tokio::join!(start(&mut a, &mut b), c.start());
        c.rhio.cli_ok(&["join", &invite(&a, "supplier", &[]).await, "--name", "berlin"]).await;
        if is_other_joined {
            link(&a, &b).await;
        } else {
            let hamburg = b.rhio.as_node();
            reconfigure(&mut a, |config| config.nodes.push(hamburg)).await;
        }
        reconfigure(&mut a, |config| config.publish[0].allow = None).await;
        if is_other_joined {
            a.rhio.cli_ok(&["peers", "remove", "hamburg"]).await;
        } else {
            reconfigure(&mut a, |config| config.nodes.clear()).await;
        }
        for _before_and_after_a_restart in 0..2 {
            let health = async || a.rhio.get("/health").await.json().to_string();
            eventually!(SOON, "the missing allow", health().await.contains(ALLOW_MISSING));
            finding(&findings(&a).await, "access", "fail", "had several peers");
            is_refused_by_its_author(&c).await;
            assert_eq!(c.stream_len("S").await, 0);
            a.rhio.restart().await;
        }

        reconfigure(&mut a, |config| config.publish[0].allow = Some(vec!["supplier".into()])).await;
        wait_for_records(&c, "S", 1).await;
        tokio::join!(c.rhio.finish(), finish(a, b));
    }
}

#[tokio::test]
async fn a_peer_does_not_become_a_reader_by_the_loss_of_the_joined_ones() {
    let (mut a, mut b, mut c) = sites().await;
    a.rhio.allow_events([ALLOW_MISSING, "state-damaged"]);
    let sections = json!({ "subscribe": { "nats_subjects": [{ "subject": "s.>", "stream": "S", "node": "berlin" }] } });
    configure(&mut c, &[&a], &sections);
    start(&mut a, &mut b).await;
    link(&a, &b).await;
    let supplier = c.rhio.as_node();
    reconfigure(&mut a, |config| config.nodes.push(supplier)).await;
    eventually!(SOON, "the stored mark", stored(&a).await.is_some_and(|roster| roster.contains("needs_allow")));
    b.rhio.finish().await;
    c.start().await;

    for is_damaged in [true, false] {
        a.rhio.kill();
        if is_damaged {
            let subject = format!("$RHIO.{}.peers", a.rhio.public_key());
            a.client().await.request(subject, "damaged".into()).await.unwrap();
        } else {
            common::delete_stream(&a, "RHIO").await;
        }
        a.start().await;
        let health = async || a.rhio.get("/health").await.json().to_string();
        eventually!(SOON, "the missing allow", health().await.contains(ALLOW_MISSING));
        is_refused_by_its_author(&c).await;
        assert_eq!((joined(&a).await.len(), c.stream_len("S").await), (0, 0));
    }

    // Once the entry has named its readers, the node is again like any with one peer.
    reconfigure(&mut a, |config| config.publish[0].allow = Some(Vec::new())).await;
    eventually!(SOON, "the mark to go", stored(&a).await.is_some_and(|roster| !roster.contains("needs_allow")));
    a.rhio.kill();
    common::delete_stream(&a, "RHIO").await;
    a.rhio.rewrite_config(|config| config.publish[0].allow = None);
    a.start().await;
    wait_for_records(&c, "S", 1).await;
    finish(a, c).await;
}

#[tokio::test]
async fn a_removal_survives_a_power_cut_until_a_new_invite() {
    let (mut a, mut b, _) = sites().await;
    expect_nats_outage(&mut a);
    expect_nats_outage(&mut b);
    a.rhio.allow_event("peer_revocations_repeated");
    start(&mut a, &mut b).await;
    let token = invite(&a, "hamburg", &[]).await;
    let before_the_join = a.nats.snapshot_store();
    b.rhio.cli_ok(&["join", &token, "--name", "berlin"]).await;
    wait_for_records(&b, "S", 1).await;
    let before_the_removal = a.nats.snapshot_store();
    a.rhio.cli_ok(&["peers", "remove", "hamburg"]).await;

    for synced in [&before_the_removal, &before_the_join] {
        a.rhio.kill();
        a.nats.kill();
        a.nats.restore_store(synced);
        a.nats.restart().await;
        publish(&a, "s.x", &[], "two").await;
        a.start().await;
        let is_turned_away = || a.rhio.logs_since_start().iter().any(|line| line.code() == "peer_unknown");
        eventually!(SOON, "the peer's attempt", is_turned_away() || b.stream_len("S").await > 1);
        assert_eq!(texts(&records(&b, "S").await), ["one"]);
        let status = a.rhio.get("/api/v1/status").await.json();
        assert!(joined(&a).await.is_empty() && status["invites"][0].is_null(), "{status}");
    }
    b.rhio.cli_ok(&["peers", "remove", "berlin"]).await;
    refused(join(&b, &token, "berlin").await, "used");
    assert_eq!(b.stream_len("S").await, 1);

    link(&a, &b).await;
    a.rhio.restart().await;
    assert_eq!(texts(&wait_for_records(&b, "S", 2).await), ["one", "two"]);
    assert_eq!(joined(&a).await, ["hamburg"]);
    finish(a, b).await;
}
