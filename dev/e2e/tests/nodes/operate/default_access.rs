//! What a node exposes if its configuration has no `api.require_token`.

use std::fs;

use common::SOON;
use common::buckets::{ask, put};
use common::ha::Site;
use rhio_api::operations::{AccessRule, NatsOp, Operation};
use serde_json::{Value, json};
use testkit::{Cluster, Rhio, eventually};

use crate::operate::cli::{command, out};
use crate::operate::secure::{TOKEN, request};

const STATUS: &str = "/api/v1/status";

/// A node with a bucket and a collection. It has not started.
async fn node(api: &str) -> Cluster {
    let mut a = Cluster::with_folder("a").await;
    a.rhio.use_default_access();
    a.create_bucket("payroll").await;
    a.publish_bucket("payroll");
    a.rhio.config.extra = format!("collections: [{{ name: users }}]\n{api}");
    a
}

async fn assert_http_is_closed(rhio: &Rhio) {
    for operation in Operation::all() {
        for route in operation.routes() {
            let path = route.path_with("collection", "users").replace(['{', '}'], "");
            let status = rhio.request(route.method.as_str(), &path, None, "").await.status;
            assert_eq!(status == 401, operation.access() != AccessRule::Open, "{route:?}: {status}");
        }
    }
    eventually!(SOON, "the verdict", rhio.get("/health").await.json()["status"] == "Running");
    assert!(!rhio.get("/health").await.body.contains("payroll"));
    eventually!(SOON, "the original's format", {
        rhio.get("/health?format=original").await.json()["stores"]["published"][0]["bucket"] == "payroll"
    });
}

#[tokio::test]
async fn a_nats_user_without_the_token_gets_no_invite() {
    let mut a = node("").await;
    a.start().await;
    let invite = json!({ "name": "stranger", "endpoints": [a.rhio.endpoint()] }).to_string();
    assert_eq!(ask(&a, "rhio.invite", &invite).await.map_err(|(code, _)| code), Err(401));
    a.rhio.finish().await;
}

#[tokio::test]
async fn only_probes_and_collections_over_nats_are_open() {
    for api in [String::new(), format!("api: {{ token: {TOKEN} }}")] {
        let mut a = node(&api).await;
        a.start().await;
        let client = a.client().await;
        let key = a.rhio.public_key();
        for operation in Operation::all() {
            for subject in operation.subject().map(|subject| subject.expand(&key, "users")).unwrap_or_default() {
                let (code, reply) = request(&client, &subject, None).await;
                match operation {
                    Operation::Nats(NatsOp::Status) => assert_eq!(reply, json!({ "public_key": key })),
                    Operation::Collection(_) => assert_ne!(code, 401, "{subject}"),
                    _ => assert_eq!(code, 401, "{subject}"),
                }
                assert!(api.is_empty() || request(&client, &subject, Some(TOKEN)).await.0 != 401, "{subject}");
            }
        }
        assert_http_is_closed(&a.rhio).await;
        a.rhio.finish().await;
    }
}

#[tokio::test]
async fn an_import_needs_no_token_once_it_has_a_folder() {
    let mut a = node("").await;
    let folder = a.rhio.folder().join("import");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("file"), "content").unwrap();
    a.rhio.config.import_dirs = vec![folder.display().to_string()];
    a.start().await;
    let path = folder.join("file").display().to_string();
    eventually!(SOON, "the import", ask(&a, "rhio.import", &path).await.is_ok());
    assert_eq!(request(&a.client().await, "rhio.invite", None).await.0, 401);
    a.rhio.rewrite_config(|config| config.extra += &format!("api: {{ token: {TOKEN}, require_token: true }}"));
    eventually!(SOON, "the refusal", request(&a.client().await, "rhio.import", None).await.0 == 401);
    a.rhio.finish().await;
}

#[tokio::test]
async fn the_cli_needs_only_the_key_and_shows_the_status_without_nats() {
    let mut a = node("").await;
    a.start().await;
    assert_eq!(a.rhio.get(STATUS).await.status, 401);
    put(&a, "payroll", "january", "1").await;
    eventually!(SOON, "readiness", a.rhio.cli(&["status"]).await.status.success());
    eventually!(SOON, "the listing", out(&a.rhio.cli(&["ls", "self/payroll"]).await).contains("january"));
    let invite = ["invite", "--name", "b", "--endpoint", "127.0.0.1:1"];
    for line in [&["status", "--nats"][..], &invite, &["peers"], &["peers", "remove", "b"], &["check"]] {
        a.rhio.cli_ok(line).await;
    }

    a.rhio.terminate().await;
    let unused = testkit::PortLease::take();
    a.rhio.config.nats_endpoint = format!("127.0.0.1:{}", unused.port());
    // Its warnings about NATS are not the subject.
    a.rhio.allow_text("");
    a.rhio.spawn().unwrap();
    eventually!(SOON, "the status", out(&a.rhio.cli(&["status", "--json"]).await).contains(&a.rhio.public_key()));
}

#[tokio::test]
async fn the_token_of_the_key_opens_only_the_status_also_at_a_standby() {
    let mut site = Site::new(node("").await, 2).await;
    site.start().await;
    let standby = site.standby().await;
    for replica in &site.replicas {
        let rhio = &replica.rhio;
        let token = hex::encode(blake3::derive_key("rhio status token v1", rhio.signing_key().as_bytes()));
        assert_eq!(rhio.request("GET", STATUS, Some(&token), "").await.status, 200);
        for (method, path) in [("GET", "/api/v1/blobs"), ("GET", "/api/v1/proof"), ("POST", "/api/v1/invites")] {
            assert_eq!(rhio.request(method, path, Some(&token), "").await.status, 401, "{path}");
        }
    }
    assert_http_is_closed(&site.replicas[standby].rhio).await;
}

#[tokio::test]
async fn check_names_the_step_beside_a_daemon_that_is_still_open() {
    for has_http in [true, false] {
        let mut a = node("").await;
        a.rhio.set_env("RHIO_API__REQUIRE_TOKEN", "false");
        if !has_http {
            a.rhio.config.http_bind_port = 0;
        }
        a.start().await;
        let finding = |rhio: &Rhio| {
            let mut check = command(rhio.folder(), &["check", "--json", "-c", "config.yaml"]);
            let output = check.env("RHIO_BIND_ADDRESS", "127.0.0.1").output().unwrap();
            let found: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
            found.into_iter().find(|finding| finding["check"] == "api").unwrap()
        };
        let before = finding(&a.rhio);
        assert!(before["result"] == "warn" && before["remedy"].to_string().contains("api.token_file"), "{before}");
        a.rhio.remove_env("RHIO_API__REQUIRE_TOKEN");
        a.rhio.restart().await;
        assert_eq!(finding(&a.rhio)["result"], "ok");
        a.rhio.finish().await;
    }
}
