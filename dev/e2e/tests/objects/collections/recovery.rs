//! What a site serves and reports after it lost deltas, or when it cannot resolve a member.

use common::SOON;
use common::admin::{api, info};
use common::buckets::copy_files;
use futures_util::StreamExt;
use jiff::Timestamp;
use serde_json::{Value, json};
use testkit::eventually;

use crate::collections::sites::{Site, finish, sharing, sites, start};

const DELTAS: &str = "RHIO_DELTAS_c";
const LOST: &str = "collection_deltas_lost";

fn path(id: &str) -> String {
    format!("/collections/c/entities/{id}")
}

fn problem<'a>(status: &'a Value, code: &str) -> &'a Value {
    let mut problems = status["health"]["problems"].as_array().into_iter().flatten();
    problems.find(|problem| problem["code"] == code).unwrap_or(&Value::Null)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Sites that have each written an entity with their name, and have all of them.
async fn filled<const N: usize>(names: [&str; N]) -> [Site; N] {
    let mut all = sharing(names, json!({"name": "c", "schema": {"required": ["name"]}})).await;
    for site in &mut all {
        common::expect_nats_outage(site);
        site.rhio.allow_events(["collection_interrupted", LOST]);
        site.ok("PUT", &path(site.rhio.name()), json!({"properties": {"name": "x"}})).await;
    }
    for site in &all {
        site.wait_for("/collections/c/deltas/count", |count| count["count"] == N).await;
    }
    all
}

async fn bucket(site: &Site) -> async_nats::jetstream::kv::Store {
    async_nats::jetstream::new(site.client().await).get_key_value("rhio_c").await.unwrap()
}

/// Patches an entity that must exist, and retries only after 503.
async fn patch(site: &Site, id: &str, round: usize) {
    let response = eventually!(SOON, "the hold to end", {
        let response = site.send("PATCH", &path(id), json!({"properties": {"round": round}})).await;
        (response.status != 503).then_some(response)
    });
    assert_eq!(response.status, 200, "{}", response.body);
}

#[tokio::test]
async fn connected_sites_hide_a_loss_from_clients_and_watchers_and_log_each() {
    let [mut a, b, c] = filled(["a", "b", "c"]).await;
    let mut watcher = bucket(&a).await.watch_all().await.unwrap();
    // The second time, two sites lose their deltas at once, and one of them its checkpoint too.
    for (round, losses) in
        [&[(&a, DELTAS)][..], &[(&b, DELTAS), (&a, "RHIO_INDEX_c"), (&a, DELTAS)]].into_iter().enumerate()
    {
        let mark = a.rhio.log_mark();
        futures_util::future::join_all(losses.iter().map(|(site, stream)| common::delete_stream(site, stream))).await;
        patch(&a, "b", round).await;
        a.rhio.wait_for_event_after(mark, LOST, SOON).await;
        let entry = tokio::time::timeout(SOON, watcher.next()).await.unwrap().unwrap().unwrap();
        let entity: Value = serde_json::from_slice(&entry.value).unwrap_or_default();
        assert_eq!(entity, json!({"id": "b", "properties": {"name": "x", "round": round}}), "{entry:?}");
        for site in [&b, &c] {
            site.wait_for_entity("c", "b", entity["properties"].clone()).await;
        }
    }
    // With all of JetStream gone, only the running process knows what it had.
    let mark = a.rhio.log_mark();
    a.rhio.allow_event("state_stream_recreated");
    a.nats.kill();
    std::fs::remove_dir_all(a.nats.store_path()).unwrap();
    a.nats.restart().await;
    patch(&a, "c", 2).await;
    a.rhio.wait_for_event_after(mark, LOST, SOON).await;
    for site in [&a, &b] {
        site.wait_for("/status", |status| status["collections"][0]["code"].is_null()).await;
        assert_eq!(site.get("/collections/c/ids").await["ids"], json!(["a", "b", "c"]));
    }
    finish([a, b, c]).await;
}

/// Also after a restart of NATS, which shows that the stream has its files.
async fn assert_recovered(a: &mut Site) {
    patch(a, "b", 1).await;
    a.wait_for("/collections/c/deltas/count", |count| count["count"] == 3).await;
    a.rhio.terminate().await;
    a.nats.kill();
    a.nats.restart().await;
    assert_eq!(a.stream_len(DELTAS).await, 3);
    a.start().await;
}

#[tokio::test]
async fn a_stream_is_not_created_while_nats_deletes_it() {
    let [mut a, b] = filled(["a", "b"]).await;
    // On a busy machine, the delete can outlast rhio's pause.
    a.rhio.allow_event("stream_files_lost");
    // They prolong the delete.
    let client = a.client().await;
    let create = async |number: u32| {
        let config = json!({"durable_name": format!("c{number}"), "ack_policy": "explicit"});
        let request = json!({"stream_name": DELTAS, "config": config});
        api(&client, &format!("CONSUMER.CREATE.{DELTAS}.c{number}"), request).await;
    };
    futures_util::stream::iter(0..900).for_each_concurrent(16, create).await;
    let mark = a.rhio.log_mark();
    let deleted = Timestamp::now();
    common::delete_stream(&a, DELTAS).await;
    a.rhio.wait_for_event_after(mark, LOST, SOON).await;
    let created: Timestamp = text(&info(&a, DELTAS).await["created"]).parse().unwrap();
    assert!(created.duration_since(deleted).as_secs() >= 1, "deleted at {deleted}, and created at {created}");
    assert_recovered(&mut a).await;
    finish([a, b]).await;
}

#[tokio::test]
async fn a_stream_that_loses_its_files_to_an_earlier_delete_is_created_again() {
    let [mut a, b] = filled(["a", "b"]).await;
    a.rhio.allow_event("stream_files_lost");
    a.rhio.terminate().await;
    // The server is as in the middle of a delete: the stream is gone, and its folder is not.
    let folder = a.nats.store_path().join("jetstream/$G/streams").join(DELTAS);
    let copy = tempfile::tempdir().unwrap();
    copy_files("-a", &folder, copy.path());
    common::delete_stream(&a, DELTAS).await;
    std::fs::create_dir_all(&folder).unwrap();
    copy_files("-a", copy.path(), &folder);

    let client = a.client().await;
    let end_the_delete = async {
        let info = api(&client, &format!("STREAM.INFO.{DELTAS}"), Value::Null).await;
        assert_eq!(info["state"]["messages"], 2, "the new stream has taken over the folder");
        std::fs::rename(&folder, folder.with_file_name(".deleted")).unwrap();
    };
    tokio::join!(a.start(), end_the_delete);
    assert_recovered(&mut a).await;
    assert_eq!(info(&a, DELTAS).await["state"]["last_seq"], 3);
    finish([a, b]).await;
}

#[tokio::test]
async fn a_site_without_a_reachable_member_holds_then_serves_and_stays_degraded() {
    let [mut a, mut b] = filled(["a", "b"]).await;
    a.rhio.allow_event("collection_incomplete");
    a.wait_for("/status", |status| status["collections"][0]["members"][0]["state"] == "synced").await;
    // Its connection stays open for a while.
    b.rhio.kill();
    common::delete_stream(&a, DELTAS).await;
    let status = a.wait_for("/status", |status| status["collections"][0]["state"] == "recovering").await;
    assert_ne!(status["collections"][0]["members"][0]["state"], "synced");

    a.rhio.kill();
    a.start().await;
    let response = a.send("POST", "/collections/c/entities", json!({"id": "b", "properties": {"name": "y"}})).await;
    assert!(response.status == 503 && response.body.contains("recovering"), "{}", response.body);
    assert!(bucket(&a).await.get("b").await.unwrap().is_some());

    a.wait_for("/status", |status| status["collections"][0]["state"] == "ready").await;
    a.ok("PUT", &path("later"), json!({"properties": {"name": "z"}})).await;
    a.rhio.kill();
    a.start().await;
    let status = a.wait_for("/status", |status| problem(status, "collection-recovering").is_object()).await;
    assert_eq!(status["collections"][0]["state"], "ready");
    assert!(text(&problem(&status, "collection-recovering")["problem"]).contains("incomplete"), "{status}");

    b.start().await;
    a.wait_for("/status", |status| status["collections"][0]["code"].is_null()).await;
    assert_eq!(a.get("/collections/c/ids").await["ids"], json!(["a", "b", "later"]));
    finish([a, b]).await;
}

#[tokio::test]
async fn unresolved_names_and_refused_subscriptions_get_remedies_for_a_collection() {
    let mut both = sites(["a", "b"]).await;
    let [c, old] = ["c", "old"].map(|name| testkit::Rhio::builder(name).build().public_key());
    both[0].nodes.extend([json!({"name": "c", "public_key": c}), json!({"name": "old", "public_key": old})]);
    let collection = |members: Value, former: Value| json!({"collections": [{"name": "c", "members": members, "former_members": former}]});
    for site in &mut both {
        common::expect_nats_outage(site);
        site.rhio.allow_events(["peer-not-joined", "subject_subscription_denied", "collection_member_problem"]);
        site.configure(collection(json!(["a", "b", "c"]), json!(["old"])));
    }
    start(&mut both).await;
    let [mut a, mut b] = both;

    let status = b.wait_for("/status", |status| status["collections"][0]["members"][0]["state"] == "mismatch").await;
    let problems = status["health"]["problems"].to_string();
    assert!(problems.contains("member 'c' is neither") && problems.contains("former member 'old'"), "{problems}");
    assert!(text(&problem(&status, "collection-member-unresolved")["remedy"]).contains("public key"), "{problems}");
    assert!(!problems.contains("collection-mismatch") && !problems.contains("'allow'"), "{problems}");
    a.wait_for("/status", |status| text(&problem(status, "collection-mismatch")["problem"]).contains("resolve a name"))
        .await;

    b.configure(collection(json!(["a", c]), json!([old])));
    let status = b.wait_for("/status", |status| status["collections"][0]["members"][0]["state"] == "synced").await;
    assert!(problem(&status, "collection-member-unresolved").is_null(), "{status}");

    b.rhio.allow_event("not-published-for-us");
    a.configure(collection(json!(["c"]), json!([])));
    let status = b.wait_for("/status", |status| problem(status, "not-published-for-us").is_object()).await;
    let refused = problem(&status, "not-published-for-us");
    assert!(text(&refused["remedy"]).contains("'members'") && !refused.to_string().contains("'allow'"), "{refused}");

    // Another stream has its subjects, so the delta stream stays missing.
    b.rhio.kill();
    common::delete_stream(&b, DELTAS).await;
    b.create_stream("OTHER", &["rhio-deltas.c.>"]).await;
    b.rhio.allow_events(["collection_interrupted", "stream-missing"]);
    b.start().await;
    let status = b.wait_for("/status", |status| problem(status, "stream-missing").is_object()).await;
    assert!(text(&problem(&status, "stream-missing")["remedy"]).starts_with("do not create it"), "{status}");
    finish([a, b]).await;
}
