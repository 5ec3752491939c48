//! `api.require_token` and `api.tls`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use bytes::Bytes;
use common::SOON;
use common::ha::{Fault, Site};
use futures_util::StreamExt;
use rhio_api::operations::{AccessRule, NatsOp, Operation};
use rhio_client::datasets::{Body, HttpTransport, Transport, Trust};
use serde_json::{Value, json};
use testkit::login::Certificates;
use testkit::{Cluster, Rhio, eventually};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::operate::cli::{command, err, out};

pub const TOKEN: &str = "correct-horse-battery-staple";
const STATUS: &str = "/api/v1/status";

/// A node that requires [`TOKEN`], with a bucket and a collection. It has not started.
pub async fn secured(certificates: Option<&Certificates>) -> Cluster {
    let mut a = Cluster::with_folder("a").await;
    a.rhio.use_default_access();
    a.create_bucket("payroll").await;
    a.publish_bucket("payroll");
    set_token(&a, TOKEN);
    let mut api = json!({ "token_file": a.rhio.folder().join("token"), "require_token": true });
    if let Some(certificates) = certificates {
        api["tls"] = json!({ "cert": certificates.file("server.pem"), "key": certificates.file("server-key.pem") });
    }
    a.rhio.rewrite_config(|config| config.extra = format!("api: {api}\ncollections: [{{ name: users }}]"));
    a
}

pub fn set_token(cluster: &Cluster, token: &str) {
    let staged = cluster.rhio.folder().join("token.new");
    fs::write(&staged, token).unwrap();
    fs::rename(staged, cluster.rhio.folder().join("token")).unwrap();
}

pub fn https_url(rhio: &Rhio) -> String {
    rhio.http_url().replace("http:", "https:")
}

fn trust(certificates: &Certificates, file: &str) -> Trust {
    Trust::from_pem(&fs::read(certificates.file(file)).unwrap()).unwrap()
}

/// Whether a new connection with this trust gets the status.
async fn is_served(rhio: &Rhio, trust: &Trust) -> bool {
    let transport = HttpTransport::with_trust(&https_url(rhio), Some(TOKEN), Some(trust)).unwrap();
    let request = axum::http::Request::get(STATUS).body(Body::empty()).unwrap();
    timeout(SOON, transport.send(request)).await.unwrap().is_ok_and(|response| response.status().is_success())
}

/// The reply's error code or 200, and its payload.
pub async fn request(client: &async_nats::Client, subject: &str, token: Option<&str>) -> (u16, Value) {
    let mut headers = async_nats::HeaderMap::new();
    if let Some(token) = token {
        headers.insert("Authorization", format!("Bearer {token}").as_str());
    }
    let reply = eventually!(SOON, "a responder", {
        client.request_with_headers(subject.to_owned(), headers.clone(), Bytes::new()).await
    });
    let code = reply.headers.as_ref().and_then(|headers| headers.get("Nats-Service-Error-Code"));
    (
        code.map_or(200, |code| code.as_str().parse().unwrap()),
        serde_json::from_slice(&reply.payload).unwrap_or_default(),
    )
}

async fn assert_routes_need_the_token(rhio: &Rhio) {
    for operation in Operation::all() {
        for route in operation.routes() {
            let path = route.path_with("collection", "users").replace(['{', '}'], "");
            for token in [None, Some("wrong"), Some(TOKEN)] {
                let status = rhio.request(route.method.as_str(), &path, token, "").await.status;
                let is_refused = operation.access() != AccessRule::Open && token != Some(TOKEN);
                assert_eq!(status == 401, is_refused, "{route:?} with {token:?}: {status}");
            }
        }
    }
    for path in ["/health", "/health?format=original"] {
        eventually!(SOON, "the details", rhio.request("GET", path, Some(TOKEN), "").await.body.contains("payroll"));
        eventually!(SOON, "the verdict", rhio.get(path).await.json()["status"] == "Running");
        assert!(!rhio.get(path).await.body.contains("payroll"), "{path}");
    }
}

#[tokio::test]
async fn every_operation_is_refused_without_the_token() {
    let mut a = secured(None).await;
    a.start().await;
    assert_routes_need_the_token(&a.rhio).await;
    let (client, key) = (a.client().await, a.rhio.public_key());
    for operation in Operation::all() {
        for subject in operation.subject().map(|subject| subject.expand(&key, "users")).unwrap_or_default() {
            for token in [None, Some("wrong")] {
                let (code, reply) = request(&client, &subject, token).await;
                match operation {
                    Operation::Nats(NatsOp::Status) => assert_eq!((code, reply), (200, json!({ "public_key": key }))),
                    _ => assert_eq!(code, 401, "{subject}"),
                }
            }
            assert_ne!(request(&client, &subject, Some(TOKEN)).await.0, 401, "{subject}");
        }
    }
    assert!(request(&client, "rhio.status", Some(TOKEN)).await.1["publications"].is_array());
    let yaml = format!("nats: {{ endpoint: '{}' }}", a.rhio.config.nats_endpoint);
    let loaded =
        rhio_config::load_text(&yaml, None, &Default::default(), &Default::default(), a.rhio.folder()).unwrap();
    let refusal = rhio_client::import(loaded.config.nats, "/a".as_ref(), None, None, SOON).await.unwrap_err();
    assert!(refusal.to_string().starts_with("missing API token"), "{refusal}");
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_standby_applies_the_same_rules_and_takes_over() {
    let mut site = Site::new(secured(None).await, 2).await;
    site.start().await;
    let standby = site.standby().await;
    assert_routes_need_the_token(&site.replicas[standby].rhio).await;
    site.fail_over(Fault::Terminate).await;
    site.replicas[standby].rhio.cli_ok(&["peers", "--nats"]).await;
    assert_eq!(site.replicas[standby].rhio.get(STATUS).await.status, 401);
}

#[tokio::test]
async fn a_reload_rotates_the_token_and_lifts_the_requirement() {
    let mut a = secured(None).await;
    a.start().await;
    set_token(&a, "next");
    eventually!(SOON, "the new token", a.rhio.request("GET", STATUS, Some("next"), "").await.status == 200);
    assert_eq!(a.rhio.request("GET", STATUS, Some(TOKEN), "").await.status, 401);
    assert_eq!(request(&a.client().await, "rhio.pause", Some(TOKEN)).await.0, 401);
    a.rhio.rewrite_config(|config| config.extra = config.extra.replace(":true", ":false"));
    eventually!(SOON, "an open status", a.rhio.get(STATUS).await.status == 200);
    a.rhio.finish().await;
}

#[tokio::test]
async fn an_invalid_configuration_does_not_keep_a_replaced_token_valid() {
    let mut a = secured(None).await;
    a.rhio.allow_event("config_reload_failed");
    a.start().await;
    a.rhio.rewrite_config(|config| config.extra += "\nlog_levle: INFO");
    a.rhio.wait_for_event("config_reload_failed", SOON).await;
    set_token(&a, "next");
    eventually!(SOON, "the new token", a.rhio.request("GET", STATUS, Some("next"), "").await.status == 200);
    assert_eq!(a.rhio.request("GET", STATUS, Some(TOKEN), "").await.status, 401);
    a.rhio.finish().await;
}

#[tokio::test]
async fn the_local_cli_pins_the_certificate_and_keeps_the_token_off_nats() {
    let certificates = Certificates::new();
    certificates.self_sign("rhio.example.org", false);
    let mut a = secured(Some(&certificates)).await;
    a.start().await;
    let (client, url) = (a.client().await, https_url(&a.rhio));
    eventually!(SOON, "readiness", a.rhio.cli(&["status"]).await.status.success());
    let mut traffic = client.subscribe("rhio.>").await.unwrap();
    client.publish("rhio.start", Bytes::new()).await.unwrap();
    timeout(SOON, traffic.next()).await.unwrap().unwrap();

    let invite = ["invite", "--name", "b", "--endpoint", "127.0.0.1:1"];
    for target in [&[][..], &["--nats"], &["--url", url.as_str()]] {
        for line in [&["status"][..], &["ls"], &invite, &["peers"], &["peers", "remove", "b"]] {
            a.rhio.cli_ok(&[line, target].concat()).await;
        }
    }
    let report = a.rhio.cli_ok(&["check"]).await;
    assert!(report.contains("the token is required") && !report.contains(TOKEN), "{report}");
    client.publish("rhio.end", Bytes::new()).await.unwrap();
    assert_eq!(timeout(SOON, traffic.next()).await.unwrap().unwrap().subject.as_str(), "rhio.end");

    let mut remote = command(a.rhio.folder(), &["status", "--url", &url]);
    assert!(err(&remote.env("SSL_CERT_FILE", certificates.file("ca.pem")).output().unwrap()).contains("CA:FALSE"));
    fs::set_permissions(a.rhio.folder().join("token"), fs::Permissions::from_mode(0o644)).unwrap();
    assert!(a.rhio.cli_ok(&["check"]).await.contains("token is world-readable"));
    a.rhio.finish().await;
}

#[tokio::test]
async fn the_cli_reaches_a_daemon_whose_environment_requires_the_token() {
    let mut a = Cluster::new("a").await;
    a.rhio.allow_event("config_empty");
    let variables = [("RHIO_API__TOKEN", TOKEN), ("RHIO_API__REQUIRE_TOKEN", "true")];
    for (name, value) in variables {
        a.rhio.set_env(name, value);
    }
    a.start().await;
    for (name, _) in variables {
        a.rhio.remove_env(name);
    }
    assert_eq!(a.rhio.get(STATUS).await.status, 401);
    let status = ["status", "--nats", "--json"];
    eventually!(SOON, "the status", a.rhio.cli(&status).await.status.success());

    // NATS gives each request for `rhio.status` to a random node of the account.
    let mut neighbour = Rhio::builder("neighbour").nats(&a.nats).start().await;
    neighbour.allow_event("config_empty");
    eventually!(SOON, "the neighbour's status", neighbour.cli(&status).await.status.success());
    for _ in 0..8 {
        for rhio in [&a.rhio, &neighbour] {
            let shown: Value = serde_json::from_str(&rhio.cli_ok(&status).await).unwrap();
            assert_eq!(shown["public_key"], rhio.public_key());
        }
    }
    a.rhio.cli_ok(&["peers", "--nats"]).await;
    neighbour.finish().await;
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_remote_cli_needs_https_the_ca_and_the_token() {
    let (certificates, other, folder) = (Certificates::new(), Certificates::new(), tempfile::tempdir().unwrap());
    let mut a = secured(Some(&certificates)).await;
    a.start().await;
    let url = https_url(&a.rhio);
    let status = |url: &str, ca: &Certificates, token: &str| {
        let mut status = command(folder.path(), &["status", "--json", "--url", url]);
        status.env("SSL_CERT_FILE", ca.file("ca.pem")).env("RHIO_API__TOKEN", token).output().unwrap()
    };
    assert!(out(&status(&url, &certificates, TOKEN)).contains(&a.rhio.public_key()));
    assert!(err(&status(&url, &certificates, "wrong")).contains("requires a valid API token"));
    assert!(err(&status(&url, &other, TOKEN)).contains("certificate"));
    assert!(err(&status(&a.rhio.http_url(), &certificates, TOKEN)).contains("only HTTPS"));
    assert_eq!(a.rhio.get("/livez").await.status, 400);

    // The URL may be a peer's, which must not get the token of a configuration that merely lies in the folder.
    fs::write(folder.path().join("config.yaml"), format!("api: {{ token: {TOKEN} }}")).unwrap();
    let mut implicit = command(folder.path(), &["status", "--url", &url]);
    let implicit = implicit.env("SSL_CERT_FILE", certificates.file("ca.pem")).output().unwrap();
    assert!(err(&implicit).contains("requires a valid API token"));
    a.rhio.finish().await;
}

#[tokio::test]
async fn only_a_complete_and_matching_pair_replaces_the_certificate() {
    let (live, next) = (Certificates::new(), Certificates::new());
    let (old_pin, new_ca) = (trust(&live, "server.pem"), trust(&next, "ca.pem"));
    let mut a = secured(Some(&live)).await;
    a.rhio.allow_event("api_certificate_reload_failed");
    a.start().await;
    let mut silent = TcpStream::connect(("127.0.0.1", a.rhio.config.http_bind_port)).await.unwrap();

    let renewed = fs::read(next.file("server.pem")).unwrap();
    for len in [0, renewed.len() / 2, renewed.len()] {
        let mark = a.rhio.log_mark();
        fs::write(live.file("server.pem"), &renewed[..len]).unwrap();
        a.rhio.wait_for_event_after(mark, "api_certificate_reload_failed", SOON).await;
        assert!(is_served(&a.rhio, &old_pin).await && !is_served(&a.rhio, &new_ca).await);
    }
    assert!(out(&a.rhio.cli(&["check"]).await).contains("does not match private key"));
    fs::copy(next.file("server-key.pem"), live.file("server-key.pem")).unwrap();
    a.rhio.wait_for_event("api_certificate_reloaded", SOON).await;
    assert!(is_served(&a.rhio, &new_ca).await && !is_served(&a.rhio, &old_pin).await);

    assert!(timeout(SOON, silent.read_u8()).await.expect("a handshake timeout").is_err());
    a.rhio.finish().await;
}
