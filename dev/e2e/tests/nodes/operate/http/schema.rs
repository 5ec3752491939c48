//! The OpenAPI document is served, and every response conforms to it.

use common::{expect_departures, finish, publish, start};
use jsonschema::Validator;
use rhio_api::openapi;
use serde_json::{Value, json};
use testkit::{Cluster, link};

use super::wait_for;

/// The schema validator for a path's response with this status.
fn validator(document: &Value, path: &str, status: u16) -> Option<Validator> {
    let answer = &document["paths"][path]["get"]["responses"][status.to_string()];
    let mut schema = answer["content"]["application/json"]["schema"].clone();
    schema.as_object_mut()?.insert("components".to_owned(), document["components"].clone());
    Some(jsonschema::draft202012::new(&schema).unwrap_or_else(|e| panic!("{path}: {e}")))
}

async fn check_all(cluster: &Cluster, document: &Value, paths: &[String]) {
    for asked in paths {
        let answer = cluster.rhio.get(asked).await;
        let path = asked.split('?').next().unwrap_or_default();
        assert!(document["paths"][path].is_object(), "{path} is not described");
        let Some(validator) = validator(document, path, answer.status) else {
            assert!(["/", "/livez", "/metrics"].contains(&path), "{path} {} is not described", answer.status);
            continue;
        };
        let json = answer.json();
        let wrong: Vec<String> =
            validator.iter_errors(&json).map(|e| format!("{} at {}", e, e.instance_path())).collect();
        assert!(wrong.is_empty(), "{asked}: {wrong:?} in {json}");
    }
}

#[tokio::test]
async fn every_response_matches_the_schema() {
    let (mut a, mut b) = (Cluster::with_s3("a").await, Cluster::with_s3("b").await);
    expect_departures(&mut b);
    link(&mut a, &mut b);
    for cluster in [&mut a, &mut b] {
        cluster.create_stream("S", &["s.>"]).await;
        cluster.create_bucket("bucket").await;
    }
    a.publish("s.>", "S");
    a.publish_bucket("bucket");
    b.subscribe("s.>", "S", &a);
    b.subscribe_bucket("bucket", "bucket", &a);
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "1").await;
    a.s3().bucket("bucket").put("k", b"v".to_vec()).await;
    let served = a.rhio.get("/api/v1/openapi.json").await.json();
    assert_eq!(served, openapi::document());
    let everything = |s: &Value| s.as_array().is_some_and(|all| all.iter().all(|s| s["applied"]["messages"] == 1));
    wait_for(&b.rhio, "/api/v1/subscriptions", "both", everything).await;
    let readable = served["paths"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(path, methods)| methods["get"].is_object() && !path.contains('{'));
    let mut paths: Vec<String> = readable.map(|(path, _)| path.clone()).collect();
    paths.extend(["/api/v1/operations?log=x".to_owned(), "/api/v1/blobs?limit=0".to_owned()]);
    check_all(&a, &served, &paths).await;
    check_all(&b, &served, &paths).await;
    a.rhio.terminate().await;
    wait_for(&b.rhio, "/health", "a degraded node", |health| health["status"] == "Degraded").await;
    check_all(&b, &served, &paths).await;
    a.start().await;
    finish(a, b).await;
}

#[test]
fn an_invalid_response_fails_validation() {
    let document = openapi::document();
    let validator = validator(&document, "/api/v1/peers/count", 200).expect("it is described");
    assert!(validator.is_valid(&json!({ "count": 1, "connected": 0 })));
    assert!(!validator.is_valid(&json!({ "count": "1", "connected": 0 })));
    assert!(!validator.is_valid(&json!({ "count": 1 })));
}
