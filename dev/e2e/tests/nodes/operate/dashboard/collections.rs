//! The collections view, and verdicts in the object browser.

use serde_json::json;
use testkit::{Cluster, Look, eventually};

use super::page::Dashboard;
use common::buckets::{Kind, bucket_pair, put};
use common::{SOON, finish, start};

const TOKEN: &str = "correct-horse-battery-staple";
const EVIL: &str = "<img src=x onerror=alert(1)>";
const ENTITIES: &str = "#collections [data-slot=entities]";

fn configure(site: &mut Cluster, other: &str, resolver: &str) {
    let users = json!({"name": "users", "members": [other], "resolve": {"visits": resolver}});
    let extra = format!("api: {{ token: {TOKEN} }}\ncollections: [{users}]\nvalidation: {{}}");
    site.rhio.rewrite_config(|config| config.extra = extra);
    site.rhio.allow_event("collection_member_problem");
    common::expect_departures(site);
}

async fn create(site: &Cluster, id: &str, value: &str) {
    let body = json!({"id": id, "properties": {EVIL: value, "serial": u64::MAX}}).to_string();
    let response = site.rhio.request("POST", "/api/v1/collections/users/entities", Some(TOKEN), &body).await;
    assert_eq!(response.status, 201, "{}", response.body);
}

#[tokio::test]
#[ignore = "needs a browser: make test-all"]
async fn entities_conflicts_mismatches_and_verdicts_are_shown_as_text() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    configure(&mut a, &b.rhio.public_key(), "sum");
    configure(&mut b, &a.rhio.public_key(), "max");
    put(&a, "out", "data.csv", "1,2").await;
    // Each writes while the other is down.
    for (site, value) in [(&mut a, "first"), (&mut b, EVIL)] {
        site.start().await;
        create(site, EVIL, value).await;
        site.rhio.terminate().await;
    }
    start(&mut a, &mut b).await;
    for number in 0..25 {
        create(&a, &format!("user-{number:02}"), "plain").await;
    }
    let vote = format!("/api/v1/votes/{}", blake3::hash(b"1,2"));
    assert_eq!(a.rhio.request("PUT", &vote, Some(TOKEN), r#"{"verdict": "invalid"}"#).await.status, 200);
    eventually!(SOON, "the catalog", a.rhio.get("/api/v1/catalog").await.json()["objects"][0].is_object());

    let dashboard = Dashboard::open(&a, Look::DESK).await;
    let page = dashboard.page();
    for shown in ["27 deltas", "26 entities", "Ready", "differs in resolvers"] {
        dashboard.wait_for("#collections", shown).await;
    }
    page.click("#collections [data-slot=browse]:not([hidden])").await;
    for (token, place, shown) in [("wrong", "#token-error", "invalid API token"), (TOKEN, ENTITIES, "user-18")] {
        dashboard.wait_until("the token field to have the focus", "document.activeElement.id === 'token'").await;
        page.type_text(token).await;
        page.press("Enter").await;
        dashboard.wait_for(place, shown).await;
    }
    let row = dashboard.text(&format!("{ENTITIES} tbody")).await;
    for fact in ["1 conflict", "\"first\" by", &format!("\"{EVIL}\" by"), &u64::MAX.to_string()] {
        assert!(row.starts_with(EVIL) && row.contains(fact), "{fact} in {row}");
    }
    page.click("#objects [data-slot=start]").await;
    dashboard.wait_for("#objects table", "/out").await;
    page.click("#objects [data-slot=open]").await;
    dashboard.wait_for("#objects table", "invalid").await;
    for (look, name) in [(Look::PHONE, "collections-phone"), (Look::DESK, "collections")] {
        page.look(look).await;
        dashboard.assert_fits().await;
        dashboard.picture(name).await;
    }
    page.click("#collections [data-slot=next]").await;
    assert!(!dashboard.wait_for(ENTITIES, "user-24").await.contains("user-18"));
    page.click("#collections [data-slot=prefix]").await;
    page.type_text("user-0").await;
    page.press("Enter").await;
    assert_eq!(dashboard.wait_for(ENTITIES, "user-00").await.matches("user-").count(), 10);

    assert_eq!(page.evaluate("document.images.length + document.scripts.length").await, 1);
    assert!(page.requests().iter().all(|url| !url.contains(TOKEN)));
    dashboard.assert_clean_but_for("401");
    finish(a, b).await;
}
