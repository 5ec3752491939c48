//! Each mistake in the setup is named, and loses nothing.

use common::entries::{self, finding, findings};
use common::{finish, start, waits_with};
use serde_json::json;
use testkit::{Cluster, NatsOptions, PortLease};

use super::sites::{
    describe, has_problem, identical, leaf_address, pair, send, set_leaf_endpoint, sites, standby, stored,
    use_leaf_ports,
};

#[tokio::test]
async fn a_wrong_leaf_port_is_named_with_the_lines_to_add() {
    let (mut a, mut b) = sites().await;
    b.rhio.allow_event("leaf-unreachable");
    a.create_stream("S", &["s"]).await;
    send(&a.client().await, "s", 0..5).await;
    let closed = PortLease::take();
    for wrong in [b.nats.address(), format!("127.0.0.1:{}", closed.port())] {
        set_leaf_endpoint(&mut b, &wrong);
        let found = findings(&b).await;
        let failure = finding(&found, "nats_leaf", "fail", "nats.leaf_endpoint");
        assert!(failure.to_string().contains("leafnodes {"), "{failure}");
    }
    start(&mut a, &mut b).await;
    waits_with(&b, "leaf-unreachable", "leafnodes {").await;
    assert!(describe(&b.client().await, "S").await.is_err());

    use_leaf_ports(&mut b);
    b.rhio.restart().await;
    identical(&a, &b, "S").await;
    finding(&findings(&b).await, "nats_leaf", "ok", "server");
    finish(a, b).await;
}

#[tokio::test]
async fn a_leaf_user_in_another_account_gets_no_message() {
    let accounts = "accounts { APP { jetstream: enabled, users: [{ user: app, password: app }] }
                               OTHER { users: [{ user: other, password: other }] } }
                    no_auth_user: app";
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), standby(NatsOptions::new().config(accounts)));
    pair(&mut a, &mut b);
    b.rhio.allow_event("leaf-account");
    let address = leaf_address(&mut b, 0);
    set_leaf_endpoint(&mut b, &format!("nats://other:other@{address}"));
    a.create_stream("S", &["s"]).await;
    start(&mut a, &mut b).await;
    waits_with(&b, "leaf-account", "account").await;
    finding(&findings(&b).await, "nats_leaf", "fail", "another account");

    set_leaf_endpoint(&mut b, &format!("nats://app:app@{address}"));
    b.rhio.restart().await;
    send(&a.client().await, "s", 0..5).await;
    identical(&a, &b, "S").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_stream_that_is_no_mirror_is_left_alone() {
    let (mut a, mut b) = sites().await;
    b.rhio.allow_events(["stream-not-mirror", "pattern-refused"]);
    let standby = b.client().await;
    for site in [&a, &b] {
        site.create_stream("S", &["s"]).await;
        send(&site.client().await, "s", 0..5).await;
    }
    let own = stored(&standby, "S").await.unwrap();
    start(&mut a, &mut b).await;

    has_problem(&b, "stream 'S' exists here, and is not a mirror").await;
    assert!(!b.rhio.cli(&["resync", "all"]).await.status.success());
    assert!(!b.rhio.cli(&["verify", "all"]).await.status.success());
    assert_eq!(stored(&standby, "S").await.unwrap(), own);
    common::delete_stream(&b, "S").await;
    identical(&a, &b, "S").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_publication_without_mirror_is_named() {
    let (mut a, mut b) = sites().await;
    b.rhio.allow_event("pattern-refused");
    entries::configure(&mut a, &[&b], &json!({"publish": {"streams": [{"match": "*"}]}}));
    a.create_stream("S", &["s"]).await;
    start(&mut a, &mut b).await;
    has_problem(&b, "mirror").await;
    assert!(describe(&b.client().await, "S").await.is_err());
    finish(a, b).await;
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "for the NATS version matrix: make test-release"]
    async fn a_standby_before_nats_2_14_is_named() {
        let (mut a, mut b) = sites().await;
        b.rhio.allow_event("nats-lacks-feature");
        a.create_stream("S", &["s"]).await;
        send(&a.client().await, "s", 0..5).await;
        start(&mut a, &mut b).await;
        if b.client().await.is_server_compatible(2, 14, 0) {
            identical(&a, &b, "S").await;
        } else {
            has_problem(&b, "mirrors need NATS 2.14").await;
            finding(&findings(&b).await, "nats_leaf", "fail", "2.14");
            assert!(describe(&b.client().await, "S").await.is_err());
        }
        finish(a, b).await;
    }
}
