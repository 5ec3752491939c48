//! Collections with a member that runs a released version.

use common::SOON;
use common::buckets::Kind;
use common::formats::features::{ENTITY, TOKEN, count_visit, wait_for_visits};
use serde_json::json;
use testkit::{Cluster, eventually};

use crate::compat::versions::{Version, cluster, switch, with_release};

with_release!(v0_3, V0_3, a_collection_converges_through_an_upgrade_and_a_rollback);
with_release!(
    v0_4,
    V0_4,
    a_collection_converges_through_an_upgrade_and_a_rollback,
    either_member_erases_at_both,
    reissued_writes_converge
);
with_release!(v0_5, V0_5, a_collection_converges_through_an_upgrade_and_a_rollback, either_member_erases_at_both);

#[tokio::test]
#[ignore = "needs the released binary: make test-release"]
async fn a_member_with_an_older_release_is_reported_and_keeps_replicating() {
    let (mut new, mut old) =
        tokio::join!(cluster("new", Kind::Folder, Version::Current), cluster("old", Kind::Folder, Version::V0_2));
    testkit::link(&mut new, &mut old);
    tokio::join!(new.create_stream("S", &["s.>"]), old.create_stream("S", &["s.>"]));
    new.publish("s.>", "S");
    old.subscribe("s.>", "S", &new);
    let collections = json!([{"name": "c", "members": [old.rhio.public_key()]}]);
    new.rhio.rewrite_config(|config| config.extra = format!("collections: {collections}"));
    new.rhio.allow_text("rhio-deltas.c");
    old.rhio.allow_text("rhio-deltas.c");
    common::start(&mut new, &mut old).await;
    eventually!(SOON, "the member to be reported", {
        new.rhio.get("/api/v1/status").await.json()["collections"][0]["members"][0]["state"] == "unsupported"
    });
    common::publish(&new, "s.1", &[], "one").await;
    common::wait_for_records(&old, "S", 1).await;
    common::finish(new, old).await;
}

/// A current member and a released one, both running.
async fn mixed_members(old: Version) -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(cluster("a", Kind::Folder, Version::Current), cluster("b", Kind::Folder, old));
    testkit::link(&mut a, &mut b);
    let members = [a.rhio.public_key(), b.rhio.public_key()];
    let collections = json!([{"name": "users", "members": members, "resolve": {"visits": "sum", "tags": "union"}}]);
    for member in [&mut a, &mut b] {
        member.rhio.config.extra = format!("collections: {collections}\napi: {{ token: {TOKEN} }}");
    }
    common::start(&mut a, &mut b).await;
    (a, b)
}

async fn a_collection_converges_through_an_upgrade_and_a_rollback(old: Version) {
    let (a, mut b) = mixed_members(old).await;
    for (round, version) in (1..).zip([old, Version::Current, old]) {
        switch(&mut b, version).await;
        tokio::join!(count_visit(&a), count_visit(&b));
        tokio::join!(wait_for_visits(&a, 2 * round), wait_for_visits(&b, 2 * round));
    }
    common::finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs the released binary: make test-compat"]
async fn an_erasure_is_refused_until_every_member_is_upgraded() {
    let (a, mut b) = mixed_members(Version::V0_3).await;
    count_visit(&b).await;
    wait_for_visits(&a, 1).await;
    let erase = async || a.rhio.request("DELETE", &format!("{ENTITY}?erase=true"), Some(TOKEN), "").await;
    eventually!(SOON, "a refusal that names the remedy", {
        let refusal = erase().await;
        assert_eq!(refusal.status, 409, "{}", refusal.body);
        refusal.body.contains("upgrade it")
    });
    switch(&mut b, Version::Current).await;
    eventually!(SOON, "the erasure to be accepted", erase().await.status == 200);
    wait_for_confirmations(&b).await;
    common::finish(a, b).await;
}

async fn wait_for_confirmations(member: &Cluster) {
    eventually!(SOON, "both to confirm", {
        let erasure = member.rhio.request("GET", &ENTITY.replace("entities", "erasures"), Some(TOKEN), "").await;
        erasure.json()["pending"] == json!([])
    });
}

async fn either_member_erases_at_both(old: Version) {
    let (a, b) = mixed_members(old).await;
    for eraser in [&a, &b] {
        tokio::join!(count_visit(&a), count_visit(&b));
        tokio::join!(wait_for_visits(&a, 2), wait_for_visits(&b, 2));
        eventually!(SOON, "the erasure to be accepted", {
            eraser.rhio.request("DELETE", &format!("{ENTITY}?erase=true"), Some(TOKEN), "").await.status == 200
        });
        wait_for_confirmations(eraser).await;
        for member in [&a, &b] {
            assert_eq!(member.rhio.request("GET", ENTITY, Some(TOKEN), "").await.status, 404);
        }
    }
    common::finish(a, b).await;
}

async fn reissued_writes_converge(old: Version) {
    let (mut a, mut b) = mixed_members(old).await;
    common::expect_restarts(&mut a);
    common::expect_restarts(&mut b);
    let erasure = format!("{ENTITY}?erase=true");
    count_visit(&a).await;
    wait_for_visits(&b, 1).await;
    // This makes each learn that the other reads erasures.
    for member in [&a, &b] {
        eventually!(SOON, "a removal to be accepted", {
            member.rhio.request("PATCH", ENTITY, Some(TOKEN), r#"{"remove": {"tags": ["x"]}}"#).await.status == 200
        });
    }
    a.rhio.terminate().await;
    assert_eq!(b.rhio.request("DELETE", &erasure, Some(TOKEN), "").await.status, 200);
    b.rhio.terminate().await;

    a.start().await;
    let late = [
        json!({"add": {"visits": 5, "tags": ["x", "y", "z"]}}),
        json!({"properties": {"visits": 2}, "remove": {"tags": ["x", "y"]}}),
    ];
    for write in late {
        eventually!(SOON, "the write to be accepted", {
            a.rhio.request("PATCH", ENTITY, Some(TOKEN), &write.to_string()).await.status == 200
        });
    }
    b.start().await;
    wait_for_confirmations(&b).await;
    for member in [&a, &b] {
        eventually!(SOON, "the late writes", {
            let entity = member.rhio.request("GET", ENTITY, Some(TOKEN), "").await.json();
            if entity["properties"] == json!({"visits": 2, "tags": ["z"]}) { Ok(()) } else { Err(entity) }
        });
    }
    common::finish(a, b).await;
}
