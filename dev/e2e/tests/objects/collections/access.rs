//! Access of a peer after its removal.

use serde_json::{Value, json};

use crate::collections::sites::{Site, finish, sites, start};

fn path(id: &str) -> String {
    format!("/collections/c/entities/{id}")
}

async fn put(site: &Site, id: &str) {
    site.ok("PUT", &path(id), json!({"properties": {}})).await;
}

async fn wait_for_member(site: &Site, name: &str, state: &str) {
    let is_wanted = |member: &Value| member["name"] == name && member["state"] == state;
    site.wait_for("/collections", |list| list["collections"][0]["members"].as_array().unwrap().iter().any(is_wanted))
        .await;
}

fn configure(site: &mut Site, members: &[&str]) {
    site.rhio.allow_events([
        "peer-not-joined",
        "subject_subscription_denied",
        "not-published-for-us",
        "collection_member_problem",
    ]);
    site.configure(json!({"access": "open", "collections": [{"name": "c", "members": members}]}));
}

#[tokio::test]
async fn a_removed_peer_neither_reads_nor_writes_and_its_old_deltas_count() {
    let mut both = sites(["a", "b"]).await;
    for site in &mut both {
        site.nodes.clear();
        configure(site, &["a", "b"]);
    }
    start(&mut both).await;
    let [mut a, b] = both;
    let token = a.rhio.cli_ok(&["invite", "--name", "b", "--endpoint", &a.rhio.endpoint()]).await;
    b.rhio.cli_ok(&["join", &token, "--name", "a"]).await;
    put(&b, "old").await;
    a.wait_for_entity("c", "old", json!({})).await;

    a.rhio.cli_ok(&["peers", "remove", "b"]).await;
    wait_for_member(&b, "a", "refused").await;
    put(&a, "secret").await;
    put(&b, "new").await;
    // After a restart, the key comes from the checkpoint.
    a.rhio.terminate().await;
    wait_for_member(&b, "a", "unreachable").await;
    a.start().await;
    wait_for_member(&b, "a", "refused").await;
    wait_for_member(&a, "b", "unresolved").await;
    assert_eq!(a.get("/collections/c/ids").await["ids"], json!(["old", "secret"]));
    assert_eq!(b.get("/collections/c/ids").await["ids"], json!(["new", "old"]));
    finish([a, b]).await;
}

#[tokio::test]
async fn a_removed_peer_does_not_write_through_another_member() {
    const MEMBERS: [&str; 3] = ["a", "b", "c"];
    let mut all = sites(MEMBERS).await;
    all.iter_mut().for_each(|site| configure(site, &MEMBERS));
    start(&mut all).await;
    let [mut a, b, c] = all;
    put(&b, "old").await;
    a.wait_for_entity("c", "old", json!({})).await;
    a.rhio.terminate().await;
    put(&b, "new").await;
    c.wait_for_entity("c", "new", json!({})).await;

    a.nodes.retain(|node| node["name"] != "b");
    configure(&mut a, &MEMBERS);
    a.start().await;
    wait_for_member(&a, "c", "synced").await;
    assert_eq!(a.get("/collections/c/ids").await["ids"], json!(["old"]));

    let retired = json!({"name": "c", "members": ["c"], "former_members": [b.rhio.public_key()]});
    a.configure(json!({"access": "open", "collections": [retired]}));
    a.wait_for_entity("c", "new", json!({})).await;
    finish([a, b, c]).await;
}
