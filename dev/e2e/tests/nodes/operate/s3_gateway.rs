//! Operating the S3 gateway: its port, TLS, reloads and standbys. The `datasets` binary tests what clients read.

use std::fs;

use common::SOON;
use common::buckets::{content, put};
use common::ha::{FAILOVER, Fault, Site};
use reqwest::header::HeaderMap;
use reqwest::{Client, ClientBuilder, RequestBuilder};
use rhio_client::datasets::Trust;
use serde_json::{Value, json};
use testkit::gateway::{ACCESS_KEY, Gateway, Listing, Method, SECRET_KEY};
use testkit::login::Certificates;
use testkit::{Cluster, eventually};
use tokio::net::TcpListener;

const BUCKETS: &[(&str, &str)] = &[("lake", "self/data")];
const KEY: &str = "year=2026/a b+c%.bin";
/// Several frames of the tunnel.
const SIZE: usize = 100_000;

/// A node that publishes one object. It has not started.
async fn author() -> Cluster {
    let mut a = Cluster::with_folder("a").await;
    a.create_bucket("data").await;
    a.publish_bucket("data");
    put(&a, "data", KEY, content(1, SIZE)).await;
    a
}

fn builder() -> ClientBuilder {
    rhio_tls::install_provider();
    Client::builder().timeout(SOON).no_proxy()
}

/// Repeats a request until its response has this status and this text.
async fn await_response(request: RequestBuilder, status: u16, text: &str) -> (HeaderMap, Vec<u8>) {
    eventually!(FAILOVER, format!("status {status} with {text:?}"), {
        match send(request.try_clone().unwrap()).await {
            Ok((found, headers, body)) if found == status && String::from_utf8_lossy(&body).contains(text) => {
                Ok((headers, body))
            }
            Ok((found, _, body)) => Err(format!("{found}: {:.300}", String::from_utf8_lossy(&body))),
            Err(error) => Err(format!("{error:?}")),
        }
    })
}

async fn send(request: RequestBuilder) -> reqwest::Result<(u16, HeaderMap, Vec<u8>)> {
    let response = request.send().await?;
    let (status, headers) = (response.status().as_u16(), response.headers().clone());
    Ok((status, headers, response.bytes().await?.to_vec()))
}

/// What `rhio check` finds for the gateway's port, and then for each bucket.
async fn check(node: &Cluster) -> Vec<String> {
    let findings: Vec<Value> = serde_json::from_slice(&node.rhio.cli(&["check", "--json"]).await.stdout).unwrap();
    let ours = findings.iter().filter(|finding| finding["check"].as_str().unwrap().starts_with("s3_gateway_"));
    ours.map(|finding| finding["result"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn it_is_off_by_default_and_names_a_taken_port_and_an_uncovered_bucket() {
    let mut a = author().await;
    a.start().await;
    assert!(!a.rhio.get("/metrics").await.body.contains("rhio_s3_gateway"));

    // Another program has the port, while the daemon runs without it.
    a.rhio.allow_event("config_restart_required");
    let gateway = Gateway::configure(&mut a, &[("lake", "self/data"), ("typo", "self/dta")]);
    let taken = TcpListener::bind(("127.0.0.1", gateway.port)).await.unwrap();
    tokio::spawn(async move {
        loop {
            drop(taken.accept().await);
        }
    });
    assert_eq!(check(&a).await, ["fail", "ok", "warn"]);
    a.rhio.terminate().await;
    assert!(!a.rhio.has_event("s3_gateway_listening"));
    a.rhio.allow_event("startup_failed");
    let error = a.rhio.try_start().await.unwrap_err().to_string();
    assert!(error.contains("change s3_gateway.bind_port"), "{error}");
}

#[tokio::test]
async fn it_serves_tls_without_the_http_port_and_reloads_buckets_and_keys() {
    let (mut a, certificates) = (author().await, Certificates::new());
    let gateway = Gateway::configure(&mut a, BUCKETS);
    let (secret, staged) = (a.rhio.folder().join("secret"), a.rhio.folder().join("secret.new"));
    let set_secret = |text: &str| fs::write(&staged, text).and_then(|()| fs::rename(&staged, &secret)).unwrap();
    set_secret(SECRET_KEY);
    let tls = json!({ "cert": certificates.file("server.pem"), "key": certificates.file("server-key.pem") });
    a.rhio.rewrite_config(|config| {
        config.http_bind_port = 0;
        config.extra = format!("api: {{ tls: {tls} }}");
        let credentials = json!({ "access_key": ACCESS_KEY, "secret_key_file": secret });
        config.s3_gateway.as_mut().unwrap()["credentials"] = credentials;
    });
    a.rhio.allow_events(["config_reload_failed", "config_restart_required"]);
    a.start().await;
    let trust = Trust::from_pem(&fs::read(certificates.file("server.pem")).unwrap()).unwrap();
    let client = builder().tls_backend_preconfigured(trust.client_config()).build().unwrap();
    let get = |bucket: &str| client.get(gateway.presign_get(bucket, KEY).replacen("http:", "https:", 1));
    assert_eq!(await_response(get("lake"), 200, "").await.1, content(1, SIZE));
    await_response(client.get(gateway.presign_get("lake", KEY)), 400, "only HTTPS").await;
    eventually!(SOON, "`rhio check` to recognize the gateway", check(&a).await == ["ok", "ok"]);

    a.rhio.rewrite_config(|config| config.s3_gateway.as_mut().unwrap()["buckets"] = json!({ "pond": "self/data" }));
    a.rhio.reload();
    await_response(get("lake"), 404, "NoSuchBucket").await;
    await_response(get("pond"), 200, "").await;

    // An unrelated error must not keep a replaced key valid.
    let valid = a.rhio.config.extra.clone();
    a.rhio.rewrite_config(|config| config.extra += "\nlog_levle: INFO");
    set_secret("another-secret-key-0123456789abcdef");
    a.rhio.reload();
    await_response(get("pond"), 403, "SignatureDoesNotMatch").await;

    a.rhio.rewrite_config(|config| (config.extra, config.s3_gateway) = (valid, None));
    a.rhio.reload();
    await_response(get("pond"), 403, "disabled").await;
    a.rhio.finish().await;
}

#[tokio::test]
async fn a_standby_authenticates_forwards_and_takes_over() {
    let mut site = Site::new(author().await, 2).await;
    let mut gateways = Vec::new();
    for replica in &mut site.replicas {
        gateways.push(Gateway::configure(&mut site.cluster, BUCKETS));
        replica.rewrite_config(|config| config.s3_gateway.clone_from(&site.cluster.rhio.config.s3_gateway));
    }
    site.start().await;
    let standby = site.standby().await;
    let (gateway, client) = (&gateways[standby], builder().tls_certs_only([]).build().unwrap());
    let (get, expected) = (|| client.get(gateway.presign_get("lake", KEY)), content(1, SIZE));

    assert_eq!(await_response(get(), 200, "").await.1, expected);
    assert_eq!(await_response(get().header("range", "bytes=-8"), 206, "").await.1, expected[SIZE - 8..]);
    let head = client.head(gateway.presign(Method::Head, &format!("lake/{KEY}"), &[]));
    let (headers, _) = await_response(head, 200, "").await;
    assert_eq!(headers["content-length"], SIZE.to_string());
    await_response(get().header("if-modified-since", headers["last-modified"].clone()), 304, "").await;
    let list = client.get(gateway.presign(Method::Get, "lake", &[("list-type", "2"), ("delimiter", "/")]));
    let (_, page) = await_response(list, 200, "").await;
    assert_eq!(Listing::parse(&String::from_utf8_lossy(&page)).names(), ["year=2026/"]);
    await_response(client.get(gateway.presign_get("lake", "missing")), 404, "NoSuchKey").await;
    await_response(client.get(format!("{}/lake", gateway.url())), 403, "AccessDenied").await;
    let metrics = site.replicas[standby].get("/metrics").await.body;
    assert!(metrics.contains(r#"rhio_s3_gateway_requests_total{operation="GetObject",status="206"}"#), "{metrics}");

    // Only the tunnel has the route that needs no signature.
    for (replica, gateway) in site.replicas.iter().zip(&gateways) {
        assert_eq!(replica.get("/s3/lake").await.status, 404);
        await_response(client.get(format!("{}/s3/lake", gateway.url())), 403, "AccessDenied").await;
    }

    let (_, leader) = site.fail_over(Fault::Terminate).await;
    await_response(client.get(gateways[leader].presign_get("lake", KEY)), 200, "").await;
    site.finish().await;
}
