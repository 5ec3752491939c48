//! Collections with a member that runs 0.6.

use common::SOON;
use common::buckets::Kind;
use common::formats::features::{ENTITY, TOKEN, count_visit, wait_for_visits};
use serde_json::json;
use testkit::{Cluster, eventually};

use crate::compat::versions::Version::{Current, V0_6};
use crate::compat::versions::{cluster, switch};

/// A current member and a released one, both running.
async fn mixed_members() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(cluster("a", Kind::Folder, Current), cluster("b", Kind::Folder, V0_6));
    testkit::link(&mut a, &mut b);
    let members = [a.rhio.public_key(), b.rhio.public_key()];
    let collections = json!([{"name": "users", "members": members, "resolve": {"visits": "sum", "tags": "union"}}]);
    for member in [&mut a, &mut b] {
        member.rhio.config.extra = format!("collections: {collections}\napi: {{ token: {TOKEN} }}");
    }
    common::start(&mut a, &mut b).await;
    (a, b)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_collection_converges_through_an_upgrade_and_a_rollback() {
    let (a, mut b) = mixed_members().await;
    for (round, version) in (1..).zip([V0_6, Current, V0_6]) {
        switch(&mut b, version).await;
        tokio::join!(count_visit(&a), count_visit(&b));
        tokio::join!(wait_for_visits(&a, 2 * round), wait_for_visits(&b, 2 * round));
    }
    common::finish(a, b).await;
}

async fn wait_for_confirmations(member: &Cluster) {
    eventually!(SOON, "both to confirm", {
        let erasure = member.rhio.request("GET", &ENTITY.replace("entities", "erasures"), Some(TOKEN), "").await;
        erasure.json()["pending"] == json!([])
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn either_member_erases_at_both() {
    let (a, b) = mixed_members().await;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn reissued_writes_converge() {
    let (mut a, mut b) = mixed_members().await;
    common::expect_restarts(&mut a);
    common::expect_restarts(&mut b);
    let erasure = format!("{ENTITY}?erase=true");
    count_visit(&a).await;
    wait_for_visits(&b, 1).await;
    // This makes the member on 0.6 learn that the other reads erasures.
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
