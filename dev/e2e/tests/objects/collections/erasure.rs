//! Erasure: purging each member's streams, and confirmations.

use common::{SOON, records, update_stream};
use serde_json::{Value, json};
use testkit::eventually;

use crate::collections::sites::{Site, finish, sharing};

const ADA: &str = "/collections/c/entities/ada";
const ERASE: &str = "/collections/c/entities/ada?erase=true";
const ERASURE: &str = "/collections/c/erasures/ada";
const SECRET: &str = "ada@example.org";

fn collection() -> Value {
    json!({"name": "c", "resolve": {"visits": "counter", "tags": "union"}})
}

/// The streams that hold the secret.
async fn streams_with_secret(site: &Site) -> Vec<&'static str> {
    let mut found = Vec::new();
    for stream in ["RHIO_DELTAS_c", "RHIO_INDEX_c", "KV_rhio_c", "RHIO"] {
        let holds = |payload: &[u8]| String::from_utf8_lossy(payload).contains(SECRET);
        found.extend(records(site, stream).await.iter().any(|record| holds(&record.payload)).then_some(stream));
    }
    found
}

/// Waits until the site is healthy and has compared its deltas with every member's.
async fn wait_until_synced(site: &Site) -> Value {
    let is_synced = |status: &Value| {
        let mut members = status["collections"][0]["members"].as_array().unwrap().iter();
        status["health"]["status"] == "Running" && members.all(|member| member["state"] == "synced")
    };
    site.wait_for("/status", is_synced).await["collections"][0].clone()
}

async fn wait_for_confirmations(site: &Site) {
    site.wait_for(ERASURE, |erasure| erasure["pending"] == json!([])).await;
}

#[tokio::test]
async fn an_erasure_reaches_every_stream_of_an_offline_member_and_its_unseen_writes() {
    let [mut a, b, mut c] = sharing(["a", "b", "c"], collection()).await;
    update_stream(&b, "KV_rhio_c", json!({"max_msgs_per_subject": 5})).await;
    a.ok("PUT", ADA, json!({"properties": {"email": SECRET}})).await;
    a.ok("PUT", "/collections/c/entities/bob", json!({"properties": {"name": "Bob"}})).await;
    for site in [&a, &b, &c] {
        site.wait_for_entity("c", "bob", json!({"name": "Bob"})).await;
        wait_until_synced(site).await;
    }
    c.isolate().await;
    c.ok("PATCH", ADA, json!({"properties": {"backup": SECRET}, "add": {"visits": 1}})).await;
    c.rhio.terminate().await;
    // What the members support must outlast a restart.
    a.rhio.terminate().await;
    a.start().await;

    a.ok("DELETE", ADA, Value::Null).await;
    let erasure = a.ok("DELETE", ERASE, Value::Null).await;
    assert_eq!((&erasure["deleted"], &erasure["confirmed"][0]), (&json!(true), &json!("a")), "{erasure}");
    assert_eq!(streams_with_secret(&a).await, [""; 0]);
    a.wait_for(ERASURE, |erasure| erasure["confirmed"] == json!(["a", "b"]) && erasure["pending"] == json!(["c"]))
        .await;
    assert_eq!(streams_with_secret(&b).await, [""; 0]);
    assert_eq!(streams_with_secret(&c).await, ["RHIO_DELTAS_c", "RHIO_INDEX_c", "KV_rhio_c"]);

    c.rejoin().await;
    wait_for_confirmations(&a).await;
    for site in [&a, &b, &c] {
        wait_until_synced(site).await;
        // The write that `c` made alone may pass through the others.
        eventually!(SOON, "no stream to hold the secret", streams_with_secret(site).await.is_empty());
        assert_eq!(site.send("GET", ADA, Value::Null).await.status, 404);
    }

    // The id is free again, and a rebuild fetches nothing back.
    c.ok("PATCH", ADA, json!({"add": {"visits": 1}})).await;
    a.rhio.terminate().await;
    common::delete_stream(&a, "RHIO_INDEX_c").await;
    a.start().await;
    for site in [&a, &b, &c] {
        site.wait_for_entity("c", "ada", json!({"visits": 1})).await;
        let status = wait_until_synced(site).await;
        assert_eq!((&status["entities"], &status["rejected"]), (&json!(2), &json!(0)), "{status}");
        eventually!(SOON, "the count to match the listing", {
            let listed = site.get("/collections/c/deltas").await["deltas"].as_array().unwrap().len();
            site.get("/collections/c/deltas/count").await["count"] == listed
        });
        assert_eq!(streams_with_secret(site).await, [""; 0]);
        assert_eq!(common::counted(site, "rhio_gone_messages_total").await, 0.0, "an erasure is no loss");
    }
    assert_eq!(b.status().await["collections"][0]["rebuilds"], 0);
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_site_that_lost_an_erasure_with_its_streams_keeps_its_later_writes() {
    let [mut a, mut b] = sharing(["a", "b"], collection()).await;
    a.ok("PUT", ADA, json!({"properties": {"email": SECRET}})).await;
    a.ok("DELETE", ERASE, Value::Null).await;
    wait_for_confirmations(&a).await;
    a.ok("PUT", ADA, json!({"properties": {"name": "old", "city": "London"}})).await;
    for site in [&mut a, &mut b] {
        common::expect_nats_outage(site);
        site.rhio.allow_events(["collection_interrupted", "collection_deltas_lost"]);
    }
    b.rhio.terminate().await;
    for stream in ["RHIO_DELTAS_c", "RHIO_INDEX_c"] {
        common::delete_stream(&b, stream).await;
    }
    b.isolate().await;
    for _ in 0..40 {
        b.ok("PATCH", ADA, json!({"properties": {"name": "new"}, "add": {"visits": 1}})).await;
    }

    // It crashes after it has written them again, and before it has purged them.
    b.rhio.terminate().await;
    b.rhio.set_env("RHIO_FAILPOINTS", "purge-listed:1");
    b.rhio.config.network_id.clone_from(&a.rhio.config.network_id);
    b.rhio.spawn().unwrap();
    b.rhio.wait_exit(SOON).await.expect("it crashes");
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    eventually!(SOON, "only the reissues to be left", {
        let deltas = b.get("/collections/c/deltas").await;
        deltas["deltas"].as_array().unwrap().iter().filter(|delta| delta["add"]["visits"] == 1).count() == 40
    });
    for site in [&a, &b] {
        site.wait_for_entity("c", "ada", json!({"name": "new", "city": "London", "visits": 40})).await;
    }
    finish([a, b]).await;
}

#[tokio::test]
async fn late_writes_of_two_sites_keep_their_order() {
    let mut all = sharing(["a", "b", "c"], collection()).await;
    all[0].ok("PUT", ADA, json!({"properties": {"tags": [SECRET], "name": "Ada"}})).await;
    for site in &mut all {
        site.wait_for_entity("c", "ada", json!({"tags": [SECRET], "name": "Ada"})).await;
        wait_until_synced(site).await;
    }
    for site in &mut all {
        common::expect_restarts(site);
    }
    let [mut a, b, mut c] = all;
    a.isolate().await;
    a.ok("DELETE", ERASE, Value::Null).await;
    c.ok("PATCH", ADA, json!({"add": {"tags": ["admin"], "visits": 5}})).await;
    b.wait_for(ADA, |entity| entity["properties"]["visits"] == 5).await;
    c.rhio.terminate().await;
    b.ok("PATCH", ADA, json!({"properties": {"visits": 0}, "remove": {"tags": ["admin", SECRET]}})).await;
    // The erasure wins over the name, which this write leaves unchanged.
    let mut properties = b.get(ADA).await["properties"].clone();
    properties["plan"] = json!("paid");
    b.ok("PUT", ADA, json!({"properties": properties})).await;

    // `b` reissues its writes before it has those of `c` again.
    a.rejoin().await;
    b.wait_for(ERASURE, |erasure| erasure["pending"] == json!(["c"])).await;
    assert_eq!(streams_with_secret(&b).await, [""; 0]);
    c.start().await;
    for site in [&a, &b, &c] {
        wait_for_confirmations(site).await;
        site.wait_for_entity("c", "ada", json!({"tags": [], "visits": 0, "plan": "paid"})).await;
    }
    c.ok("PATCH", ADA, json!({"add": {"visits": 2}})).await;
    a.wait_for(ADA, |entity| entity["properties"]["visits"] == 2).await;
    finish([a, b, c]).await;
}

#[tokio::test]
async fn a_new_write_does_not_overtake_a_late_one() {
    const BOB: &str = "/collections/c/entities/bob";
    let [mut a, mut b] = sharing(["a", "b"], collection()).await;
    for path in [BOB, ADA] {
        a.ok("PUT", path, json!({"properties": {}})).await;
    }
    b.wait_for_entity("c", "ada", json!({})).await;
    wait_until_synced(&a).await;
    common::expect_restarts(&mut a);
    common::expect_restarts(&mut b);
    // The purge of the first entity never ends, so it never reaches the second.
    b.rhio.allow_event("collection_purge_failed");
    update_stream(&b, "RHIO_DELTAS_c", json!({"deny_delete": true})).await;
    b.isolate().await;
    a.ok("DELETE", &format!("{BOB}?erase=true"), Value::Null).await;
    a.ok("DELETE", ERASE, Value::Null).await;
    b.ok("PATCH", ADA, json!({"add": {"tags": ["admin", "staff"], "visits": 5}})).await;
    b.rejoin().await;
    b.wait_for(ERASURE, |_| true).await;

    let written = b.ok("PATCH", ADA, json!({"remove": {"tags": ["admin"]}, "add": {"visits": 1}})).await;
    assert_eq!(written["properties"], json!({"tags": ["staff"], "visits": 6}));
    a.wait_for_entity("c", "ada", written["properties"].clone()).await;
    finish([a, b]).await;
}

#[tokio::test]
async fn a_long_history_and_rejected_deltas_are_purged_and_a_retry_spares_later_writes() {
    let [mut a] = sharing(["a"], collection()).await;
    a.rhio.allow_event("collection_delta_rejected");
    a.ok("PUT", ADA, json!({"properties": {"fax": SECRET}})).await;
    let line = |number| json!({"id": "ada", "properties": {"email": SECRET, "number": number}}).to_string();
    assert_eq!(a.batch("c", (0..2500).map(line).collect::<Vec<_>>().join("\n")).await.json()["written"], 2500);
    let schema = json!({"properties": {"fax": false}});
    a.configure(json!({"collections": [{"name": "c", "schema": schema}]}));
    a.wait_for("/status", |status| {
        status["collections"][0]["rejected"] == 1 && status["collections"][0]["state"] == "ready"
    })
    .await;

    let erase = async || a.send_with("DELETE", ERASE, &[("Idempotency-Key", "once")], Value::Null).await.json();
    let first = erase().await;
    assert!(first["erased"].is_string(), "{first}");
    wait_for_confirmations(&a).await;
    assert_eq!(streams_with_secret(&a).await, [""; 0]);
    a.ok("PUT", ADA, json!({"properties": {"name": "new"}})).await;
    assert_eq!(erase().await["erased"], first["erased"]);
    assert_eq!(a.get(ADA).await["properties"], json!({"name": "new"}));
    assert_eq!(a.send("DELETE", "/collections/c/entities/typo?erase=true", Value::Null).await.status, 404);

    // The holes in the stream are no loss.
    a.rhio.kill();
    a.start().await;
    let status = &a.status().await["collections"][0];
    assert_eq!((&status["rebuilds"], &status["rejected"], &status["entities"]), (&json!(0), &json!(0), &json!(1)));
    finish([a]).await;
}

#[tokio::test]
async fn a_stream_that_denies_deletes_is_reported_and_nothing_is_confirmed() {
    let [mut a] = sharing(["a"], collection()).await;
    a.rhio.allow_event("collection_purge_failed");
    update_stream(&a, "RHIO_DELTAS_c", json!({"deny_delete": true})).await;
    a.ok("PUT", ADA, json!({"properties": {"email": SECRET}})).await;
    assert_eq!(a.ok("DELETE", ERASE, Value::Null).await["pending"], json!(["a"]));
    a.wait_for("/status", |status| status["health"]["problems"][0]["code"] == "collection-purge-failed").await;
    assert_eq!(a.send("GET", ADA, Value::Null).await.status, 404);
    a.ok("PUT", "/collections/c/entities/bob", json!({"properties": {}})).await;
    finish([a]).await;
}

#[tokio::test]
async fn a_crash_during_a_purge_is_no_loss_and_the_purge_resumes() {
    for point in ["purge-listed", "purge-announced", "purge-deleted"] {
        let [mut a] = sharing(["a"], collection()).await;
        a.ok("PUT", ADA, json!({"properties": {"email": SECRET}})).await;
        a.rhio.terminate().await;
        a.rhio.set_env("RHIO_FAILPOINTS", &format!("{point}:1"));
        a.start().await;
        crate::collections::sites::try_send(&a.rhio.http_url(), "DELETE", ERASE, &[], Value::Null).await;
        a.rhio.wait_exit(SOON).await.expect("it crashes");
        a.rhio.remove_env("RHIO_FAILPOINTS");
        a.start().await;
        wait_for_confirmations(&a).await;
        assert_eq!(streams_with_secret(&a).await, [""; 0], "{point}");
        let listed = a.get("/collections/c/deltas").await["deltas"].as_array().unwrap().len();
        assert_eq!(a.get("/collections/c/deltas/count").await["count"], listed, "{point}");
        finish([a]).await;
    }
}

#[tokio::test]
async fn removal_and_erasure_reach_a_member_that_was_never_seen() {
    let [mut a, mut b] = crate::collections::sites::sites(["a", "b"]).await;
    let collections = json!([{"name": "c", "members": ["a", "b"], "resolve": {"tags": "union"}}]);
    for site in [&mut a, &mut b] {
        common::expect_restarts(site);
        site.configure(json!({"collections": collections}));
    }
    a.start().await;
    a.ok("PUT", ADA, json!({"properties": {"tags": ["x"]}})).await;
    a.ok("PATCH", ADA, json!({"remove": {"tags": ["x"]}})).await;
    let other = "/collections/c/entities/bob";
    a.ok("PUT", other, json!({"properties": {"tags": ["y"]}})).await;
    assert_eq!(a.ok("DELETE", &format!("{other}?erase=true"), Value::Null).await["pending"], json!(["b"]));

    b.start().await;
    b.wait_for_entity("c", "ada", json!({"tags": []})).await;
    eventually!(SOON, "its confirmation", a.get("/collections/c/erasures/bob").await["pending"] == json!([]));
    assert_eq!(b.send("GET", other, Value::Null).await.status, 404);
    finish([a, b]).await;
}
