//! What applications expect of counters, sets, patches, ETags and schemas.

use common::{SOON, counted, update_stream};
use serde_json::{Value, json};
use testkit::eventually;

use crate::collections::sites::{finish, sharing};

const ADA: &str = "/collections/c/entities/ada";

#[tokio::test]
async fn counters_do_not_double_and_removed_elements_stay_removed_across_a_partition() {
    let [a, mut b] =
        sharing(["a", "b"], json!({"name": "c", "resolve": {"visits": "counter", "roles": "union"}})).await;
    let start = json!({"visits": 1000, "roles": ["admin", "billing", "ops"]});
    a.ok("PUT", ADA, json!({"properties": start})).await;
    b.wait_for_entity("c", "ada", start).await;
    for site in [&a, &b] {
        site.wait_for("/status", |status| status["collections"][0]["members"][0]["state"] == "synced").await;
    }
    b.isolate().await;
    for site in [&a, &b] {
        let read = site.get(ADA).await;
        site.ok("PATCH", ADA, json!({"add": {"visits": 1}})).await;
        site.ok("PUT", ADA, read).await;
    }
    a.ok("PATCH", ADA, json!({"remove": {"roles": ["admin"]}})).await;
    let request = json!({"id": "ada", "remove": {"roles": ["billing"]}}).to_string();
    b.client().await.request("rhio.collections.c.patch", request.into()).await.unwrap();
    b.rejoin().await;
    for site in [&a, &b] {
        site.wait_for_entity("c", "ada", json!({"visits": 1000, "roles": ["ops"]})).await;
    }
    finish([a, b]).await;
}

#[tokio::test]
async fn a_patch_removes_null_and_merges_objects_on_request() {
    let [a] = sharing(["a"], json!({"name": "c"})).await;
    a.ok("PUT", ADA, json!({"properties": {"phone": null, "home": {"city": "London", "street": "Strand", "zip": 1}}}))
        .await;
    let change = json!({"properties": {"phone": null, "home": {"city": "Paris", "zip": null}}});
    let merged = a.send_with("PATCH", ADA, &[("content-type", "application/merge-patch+json")], change).await;
    assert_eq!(merged.json()["properties"], json!({"home": {"city": "Paris", "street": "Strand"}}));
    let replaced = a.ok("PATCH", ADA, json!({"properties": {"home": {"city": "Rome"}}})).await;
    assert_eq!(replaced["properties"], json!({"home": {"city": "Rome"}}));
    finish([a]).await;
}

#[tokio::test]
async fn a_changed_resolver_changes_the_etag() {
    let [mut a] = sharing(["a"], json!({"name": "c"})).await;
    let written = a.send("PUT", ADA, json!({"properties": {"tags": [2, 1]}})).await;
    let condition = [("If-None-Match", written.header("etag").unwrap())];
    assert_eq!(a.send_with("GET", ADA, &condition, Value::Null).await.status, 304);
    a.configure(json!({"collections": [{"name": "c", "resolve": {"tags": "union"}}]}));
    a.wait_for_entity("c", "ada", json!({"tags": [1, 2]})).await;
    let read = a.send_with("GET", ADA, &condition, Value::Null).await;
    assert_eq!(read.status, 200);
    let condition = [("If-Match", read.header("etag").unwrap())];
    assert_eq!(a.send_with("DELETE", ADA, &condition, Value::Null).await.status, 200);
    finish([a]).await;
}

#[tokio::test]
async fn status_and_check_count_hidden_entities_and_the_history() {
    let [mut a] = sharing(["a"], json!({"name": "c"})).await;
    a.rhio.allow_event("collection_delta_rejected");
    for (id, properties) in
        [("ada", json!({"name": "Ada", "fax": 1})), ("bob", json!({"fax": 2})), ("eve", json!({"name": "Eve"}))]
    {
        a.ok("PUT", &format!("/collections/c/entities/{id}"), json!({"properties": properties})).await;
    }
    update_stream(&a, "RHIO_DELTAS_c", json!({"max_bytes": 1 << 20})).await;
    let schema = json!({"properties": {"name": {}}, "additionalProperties": false});
    a.configure(json!({"collections": [{"name": "c", "schema": schema}]}));
    let is_rebuilt =
        |status: &Value| status["collections"][0]["hidden"] == 2 && status["collections"][0]["state"] == "ready";
    let status = &a.wait_for("/status", is_rebuilt).await["collections"][0];
    let bytes = common::stream(&a, "RHIO_DELTAS_c").await.cached_info().state.bytes;
    assert_eq!((&status["history_bytes"], &status["history_max_bytes"]), (&json!(bytes), &json!(1 << 20)));
    assert_eq!(counted(&a, "rhio_collection_history_bytes").await, bytes as f64);
    for command in ["status", "check"] {
        let output = String::from_utf8(a.rhio.cli(&[command]).await.stdout).unwrap();
        assert!(output.contains("the schema hides 2 entities"), "{output}");
    }
    let export = String::from_utf8(a.rhio.cli(&["collection", "export", "c"]).await.stderr).unwrap();
    assert!(export.contains("not exported: 2"), "{export}");
    a.ok("PUT", ADA, json!({"properties": {"name": "Ada"}})).await;
    a.rhio.kill();
    a.start().await;
    eventually!(SOON, "one to be left", counted(&a, "rhio_collection_hidden_entities").await == 1.0);
    finish([a]).await;
}

#[tokio::test]
async fn a_deep_value_of_a_recursive_schema_stalls_neither_a_member_nor_a_rebuild() {
    let rule = json!({"$ref": "#/$defs/rule"});
    let node = |op| json!({"properties": {"op": {"const": op}, "args": {"items": rule}}, "required": ["op"]});
    let branches = ["and", "or", "not", "xor", "leaf"].map(node);
    let schema = json!({"properties": {"rule": rule}, "$defs": {"rule": {"oneOf": branches}}});
    let [mut a, b] = sharing(["a", "b"], json!({"name": "c", "schema": schema})).await;
    let tree =
        |leaf| json!({"rule": (0..15).fold(json!({"op": leaf}), |inner, _| json!({"op": "not", "args": [inner]}))});
    a.ok("PUT", ADA, json!({"properties": tree("leaf")})).await;
    let refusal = a.send("PUT", ADA, json!({"properties": tree("typo")})).await;
    assert_eq!((refusal.status, &refusal.json()["path"]), (422, &json!("/properties/rule")));
    b.wait_for_entity("c", "ada", tree("leaf")).await;
    a.rhio.terminate().await;
    common::delete_stream(&a, "RHIO_INDEX_c").await;
    a.start().await;
    a.wait_for_entity("c", "ada", tree("leaf")).await;
    finish([a, b]).await;
}
