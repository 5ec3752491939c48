//! What `export`, `import`, `erase` and `check` report when they lack the evidence for a success.

use common::update_stream;
use serde_json::{Value, json};

use crate::collections::clients::{run, text};
use crate::collections::sites::{Site, finish, sharing};

const ADA: &str = "/collections/c/entities/ada";

/// The exit status and standard error.
async fn outcome(site: &Site, line: &str) -> (Option<i32>, String) {
    let output = run(site, &line.split(' ').collect::<Vec<_>>(), "").await;
    (output.status.code(), text(&output.stderr))
}

/// The `rhio check` finding for the collection.
async fn finding(site: &Site) -> Value {
    let output = run(site, &["check", "--json"], "").await;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    report.as_array().unwrap().iter().find(|finding| finding["name"] == "c").unwrap().clone()
}

async fn wait_for_member(site: &Site, state: &str) {
    site.wait_for("/status", |status| status["collections"][0]["members"][0]["state"] == state).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_match_and_an_unreachable_member_are_named() {
    let [mut a, mut b] = sharing(["a", "b"], json!({"name": "c"})).await;
    a.ok("PUT", ADA, json!({"properties": {}})).await;
    wait_for_member(&a, "synced").await;
    assert_eq!(outcome(&a, "collection export c").await, (Some(0), String::new()));
    let synced = finding(&a).await;
    assert!(synced["result"] == "ok" && synced["detail"].to_string().contains("in sync with 1 of 1"), "{synced}");
    for (line, warning) in [("collection export c --prefix x", "no entity"), ("collection import c -", "no entities")] {
        let (status, errors) = outcome(&a, line).await;
        assert!(status == Some(0) && errors.contains(warning), "{line}: {errors}");
    }

    common::expect_restarts(&mut a);
    b.rhio.terminate().await;
    wait_for_member(&a, "unreachable").await;
    let (status, errors) = outcome(&a, "collection export c").await;
    assert!(status == Some(0) && errors.contains("b (unreachable)"), "{errors}");
    let unreachable = finding(&a).await;
    assert!(
        unreachable["result"] == "warn" && unreachable["detail"].to_string().contains("b: unreachable"),
        "{unreachable}"
    );
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_of_a_site_that_lost_deltas_fails() {
    let [mut a, mut b] = sharing(["a", "b"], json!({"name": "c"})).await;
    common::expect_nats_outage(&mut a);
    a.rhio.allow_events(["collection_interrupted", "collection_deltas_lost", "collection_incomplete"]);
    a.ok("PUT", ADA, json!({"properties": {}})).await;
    b.wait_for_entity("c", "ada", json!({})).await;
    b.rhio.terminate().await;
    a.rhio.terminate().await;
    common::delete_stream(&a, "RHIO_DELTAS_c").await;
    a.start().await;
    a.wait_for("/status", |status| status["collections"][0]["state"] == "ready").await;
    let (status, errors) = outcome(&a, "collection export c").await;
    assert!(status == Some(1) && errors.contains("incomplete after 0 entities"), "{errors}");
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_that_this_site_cannot_purge_fails() {
    let [mut a] = sharing(["a"], json!({"name": "c"})).await;
    a.rhio.allow_event("collection_purge_failed");
    update_stream(&a, "RHIO_DELTAS_c", json!({"deny_delete": true})).await;
    a.ok("PUT", ADA, json!({"properties": {"name": "Ada"}})).await;
    for line in ["collection erase c ada --timeout 0s", "collection erase c ada --status"] {
        let (status, errors) = outcome(&a, line).await;
        assert!(status == Some(1) && errors.contains("erased deltas remain"), "{line}: {errors}");
    }
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_warns_of_a_member_that_lists_further_members() {
    let [mut a, mut b] = sharing(["a", "b"], json!({"name": "c"})).await;
    for site in [&mut a, &mut b] {
        common::expect_restarts(site);
        site.rhio.allow_event("collection_member_problem");
    }
    a.ok("PUT", ADA, json!({"properties": {"name": "Ada"}})).await;
    let third = testkit::Rhio::builder("c").build().public_key();
    b.nodes.push(json!({"name": "c", "public_key": third}));
    b.configure(json!({"collections": [{"name": "c", "members": ["a", "b", "c"]}]}));
    wait_for_member(&a, "mismatch").await;
    let (status, errors) = outcome(&a, "collection erase c ada").await;
    assert!(status == Some(0) && errors.contains("may keep the values: b (mismatch)"), "{errors}");
    finish([a, b]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn check_warns_of_a_collection_that_the_daemon_does_not_run() {
    let [mut a] = sharing(["a"], json!({"name": "other"})).await;
    a.wait_for("/status", |status| status["health"]["ready"] == true).await;
    a.rhio.rewrite_config(|config| config.extra = config.extra.replace("\"other\"", "\"c\""));
    let unloaded = finding(&a).await;
    assert!(unloaded["result"] == "warn" && unloaded["detail"].to_string().contains("running daemon"), "{unloaded}");
    finish([a]).await;
}
