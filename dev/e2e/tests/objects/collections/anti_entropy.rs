//! Anti-entropy: member state and definition mismatches.

use serde_json::{Value, json};
use testkit::LogEvent;

use crate::collections::sites::{Site, finish, sites, start};

/// Waits until the first collection of `site` shows `other` in this state, and returns the node's health.
async fn shows(site: &Site, other: &Site, state: &str, differs: &[&str]) -> Value {
    let is_shown = |status: &Value| {
        let mut members = status["collections"][0]["members"].as_array().into_iter().flatten();
        let member = members.find(|member| member["public_key"] == other.rhio.public_key());
        member.is_some_and(|member| member["state"] == state && member["differs"] == json!(differs))
    };
    site.wait_for("/status", is_shown).await["health"].clone()
}

#[tokio::test]
async fn differing_definitions_are_reported_at_both_ends_and_clear() {
    let mut both = sites(["a", "b"]).await;
    let plain = json!({"name": "c", "members": ["a", "b"]});
    both.iter_mut().for_each(|site| site.configure(json!({"collections": [plain]})));
    start(&mut both).await;
    let [mut a, b] = both;
    shows(&b, &a, "synced", &[]).await;

    let stranger = testkit::Rhio::builder("stranger").build().public_key();
    let (mut first, mut second) = (plain.clone(), plain.clone());
    first["schema"] = json!({"type": "object"});
    second["resolve"] = json!({"n": "max"});
    second["former_members"] = json!([stranger]);
    for (changed, state, differs) in
        [(first, "mismatch", &["schema"][..]), (second, "mismatch", &["members", "resolvers"]), (plain, "synced", &[])]
    {
        a.configure(json!({"collections": [changed]}));
        for health in [shows(&a, &b, state, differs).await, shows(&b, &a, state, differs).await] {
            let is_reported = health["problems"].to_string().contains("collection-mismatch");
            assert_eq!(is_reported, state == "mismatch", "{health}");
        }
    }
    finish([a, b]).await;
}

#[tokio::test]
async fn a_non_member_gets_nothing_and_sees_that_it_is_refused() {
    let mut both = sites(["owner", "outsider"]).await;
    let listing = |name: &str, member: &str| json!({"name": name, "members": [member]});
    both[0].configure(json!({"collections": [listing("c", "owner")]}));
    both[1].configure(json!({"collections": [listing("c", "owner"), listing("unknown", "owner")]}));
    both.iter_mut().for_each(|site| common::expect_restarts(site));
    start(&mut both).await;
    let [mut owner, outsider] = both;
    owner.ok("PUT", "/collections/c/entities/secret", json!({"properties": {"x": 1}})).await;

    let members = |status: &Value| [0, 1].map(|index| status["collections"][index]["members"][0].clone());
    let status =
        outsider.wait_for("/status", |status| members(status).iter().all(|one| one["state"] == "refused")).await;
    let [existing, unknown] = members(&status);
    assert_eq!(existing, unknown, "it cannot tell whether a collection exists");
    assert_eq!(status["health"]["status"], "Degraded");
    assert_eq!(outsider.stream_len("RHIO_DELTAS_c").await, 0);
    let health = shows(&owner, &outsider, "unlisted", &["members"]).await;
    assert_eq!(health["status"], "Running", "a non-member cannot degrade a site: {health}");

    owner.configure(json!({"collections": [listing("c", "outsider")]}));
    outsider.wait_for_entity("c", "secret", json!({"x": 1})).await;
    shows(&outsider, &owner, "synced", &[]).await;
    owner.configure(json!({"collections": [listing("c", "owner")]}));
    shows(&outsider, &owner, "refused", &[]).await;
    finish([owner, outsider]).await;
}

#[tokio::test]
async fn a_delta_that_cannot_be_stored_is_reported_and_blocks_no_other() {
    let mut all = sites(["gone", "large", "small"]).await;
    let members = json!({"collections": [{"name": "c", "members": ["gone", "large"]}]});
    all[..2].iter_mut().for_each(|site| site.configure(members.clone()));
    start(&mut all[..2]).await;
    let [mut gone, mut large, mut small] = all;
    gone.ok("PUT", "/collections/c/entities/big", json!({"properties": {"text": "x".repeat(60_000)}})).await;
    gone.ok("PUT", "/collections/c/entities/tiny", json!({"properties": {"x": 1}})).await;
    large.wait_for_entity("c", "tiny", json!({"x": 1})).await;
    gone.rhio.kill();
    // Its connection stays open after the kill, and is denied once it is a former member.
    large.rhio.allow_event(LogEvent::code("subject_subscription_denied"));

    small.nats.configure(|options| options.max_payload(48 * 1024));
    small.nats.restart().await;
    for site in [&mut large, &mut small] {
        let collection = json!({"name": "c", "members": ["large", "small"], "former_members": ["gone"]});
        site.configure(json!({"collections": [collection]}));
    }
    large.wait_for("/status", |status| status["collections"][0]["members"][0]["name"] == "small").await;
    small.start().await;
    small.wait_for_entity("c", "tiny", json!({"x": 1})).await;
    let health = shows(&small, &large, "failing", &[]).await;
    assert!(health["status"] == "Degraded" && health["problems"].to_string().contains("max_payload"), "{health}");
    finish([large, small]).await;
}
