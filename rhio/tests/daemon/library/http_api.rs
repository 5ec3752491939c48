//! The HTTP routes for objects, on a leader, through a standby, and through the CLI's tunnel.

use std::io;
use std::sync::Arc;

use axum::http::{Request, Response};
use bytes::Bytes;
use common::buckets::{Kind, cluster, content, keys, put};
use common::ha::{self, Fault};
use common::{SOON, expect_departures};
use futures_util::{StreamExt, future, stream};
use rhio::cli::client::{NodeClient, Target};
use rhio_client::datasets::{Body, HttpTransport, Transport};
use rhio_config::{Config, Overrides};
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, Rhio, S3Section, eventually, link};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

const TOKEN: &str = "sesame-0123456789";
/// Several windows of the tunnel, and no multiple of a chunk.
const SIZE: usize = (2 << 20) + 77;

struct Api(Arc<dyn Transport>);

impl Api {
    fn at(rhio: &Rhio) -> Self {
        Self(Arc::new(HttpTransport::new(&rhio.http_url(), Some(TOKEN)).unwrap()))
    }

    async fn open(&self, method: &str, path: &str, headers: &[(&str, &str)], body: Body) -> io::Result<Response<Body>> {
        let request = Request::builder().method(method).uri(format!("/api/v1/{path}"));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        timeout(SOON, self.0.send(request.body(body).unwrap())).await.expect("a response in time")
    }

    async fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Response<Bytes> {
        let response = self.open(method, path, headers, Bytes::copy_from_slice(body).into()).await;
        let (parts, body) = response.unwrap().into_parts();
        Response::from_parts(parts, timeout(SOON, body.bytes(usize::MAX)).await.unwrap().unwrap())
    }

    async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Response<Bytes> {
        self.send("GET", path, headers, &[]).await
    }
}

fn header<'a>(response: &'a Response<Bytes>, name: &str) -> &'a str {
    response.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

fn json(response: &Response<Bytes>) -> Value {
    serde_json::from_slice(response.body()).unwrap_or_else(|error| panic!("{error}: {response:?}"))
}

fn config_of(rhio: &Rhio) -> Config {
    let overrides = Overrides { config: Some(rhio.config_path()), ..Overrides::default() };
    let config = rhio_config::load_from(&overrides, &Default::default(), rhio.folder()).unwrap().config;
    Config { private_key_path: rhio.key_path(), ..config }
}

/// Sends the head of an upload.
async fn start_upload(rhio: &Rhio, path: &str, headers: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(rhio.http_url().trim_start_matches("http://")).await.unwrap();
    let head =
        format!("PUT /api/v1/objects/{path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n{headers}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    BufReader::new(stream)
}

/// Reads a response's head, and returns its status.
async fn read_status(stream: &mut BufReader<TcpStream>) -> u16 {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(timeout(SOON, stream.read_line(&mut head)).await.unwrap().unwrap(), 0, "{head}");
    }
    head[9..12].parse().unwrap()
}

async fn check_downloads(api: &Api, path: &str, data: &[u8]) {
    let hash = blake3::hash(data).to_string();
    let (etag, size) = (format!("\"{hash}\""), data.len());
    let whole = api.get(&format!("content/{hash}"), &[]).await;
    assert!(whole.status() == 200 && whole.body() == data, "{}", whole.status());
    let head = api.send("HEAD", path, &[("range", "bytes=0-0")], &[]).await;
    assert_eq!((head.status().as_u16(), head.body().len()), (200, 0));
    for (name, value) in [
        ("etag", etag.as_str()),
        ("content-length", &size.to_string()),
        ("accept-ranges", "bytes"),
        ("content-type", "application/octet-stream"),
        ("content-disposition", "attachment; filename=\"_____.html\"; filename*=UTF-8''%C3%A4%22%3B%25_.html"),
        ("content-security-policy", "default-src 'none'; sandbox"),
        ("x-content-type-options", "nosniff"),
    ] {
        assert_eq!((header(&whole, name), header(&head, name)), (value, value), "{name}");
    }

    let (open, beyond) = (format!("bytes={}-", size - 3), format!("bytes={}-{}", size - 1, u64::MAX));
    let parts = [
        ("bytes=70000-70009", 70_000..70_010),
        (&open, size - 3..size),
        ("bytes=-5", size - 5..size),
        (&beyond, size - 1..size),
    ];
    for (range, expected) in parts {
        let part = api.get(path, &[("range", range), ("if-range", &etag), ("if-match", &etag)]).await;
        assert_eq!(header(&part, "content-range"), format!("bytes {}-{}/{size}", expected.start, expected.end - 1));
        assert_eq!((part.status().as_u16(), &part.body()[..]), (206, &data[expected]));
    }
    let outside = format!("bytes={size}-");
    for (range, reason) in [
        (&*outside, "outside"),
        ("bytes=-0", "outside"),
        ("bytes=9-1", "before"),
        ("bytes=x", "invalid"),
        ("1-2", "invalid"),
    ] {
        let refused = api.get(path, &[("range", range)]).await;
        assert_eq!((refused.status().as_u16(), header(&refused, "content-range")), (416, &*format!("bytes */{size}")));
        assert!(json(&refused)["error"].as_str().unwrap().contains(reason), "{refused:?}");
    }
    let weak = format!("\"other\", W/{etag}");
    for (headers, status) in [
        (&[("range", "bytes=0-0,5-6")][..], 200),
        (&[("range", "lines=1-2")], 200),
        (&[("range", &outside), ("if-range", "\"other\"")], 200),
        (&[("if-none-match", &weak)], 304),
        (&[("if-none-match", "*"), ("range", &outside)], 304),
        (&[("if-match", &weak)], 412),
    ] {
        assert_eq!(api.open("GET", path, headers, Body::empty()).await.unwrap().status(), status, "{headers:?}");
    }
    for (path, status) in [
        (format!("content/{}", "0".repeat(64)), 404),
        ("content/abc".into(), 400),
        ("blobs?cursor=typo".into(), 400),
        ("catalog?cursor=typo".into(), 400),
        (format!("{path}x"), 404),
    ] {
        let refused = api.get(&path, &[]).await;
        assert!(refused.status() == status && json(&refused)["error"].is_string(), "{refused:?}");
    }
}

/// Stores `NAME/sized`, `NAME/chunked` and `NAME/empty` in the bucket `mine`, and nothing else.
async fn check_uploads(api: &Api, name: &str) {
    let data = content(2, 700_000);
    let (hash, size) = (blake3::hash(&data).to_string(), data.len().to_string());
    let source = stream::iter([Ok(Bytes::from(data.clone())), Err(io::Error::other("the source failed"))]);
    assert!(api.open("PUT", &format!("objects/mine/{name}/aborted"), &[], Body::from_stream(source)).await.is_err());

    let sized = [("content-length", &*size), ("x-rhio-hash", &hash)];
    let stored = api.send("PUT", &format!("objects/mine/{name}/sized"), &sized, &data).await;
    assert_eq!(
        json(&stored),
        json!({ "bucket": "mine", "key": format!("{name}/sized"), "hash": hash, "size": data.len() })
    );
    assert_eq!(json(&api.send("PUT", &format!("objects?key={name}%2Fchunked"), &[], &data).await)["hash"], hash);
    assert!(api.get(&format!("content/self/mine/{name}/chunked"), &[]).await.body() == &data);
    assert_eq!(json(&api.send("PUT", &format!("objects/mine/{name}/empty"), &[], &[]).await)["size"], 0);
    let empty = api.get(&format!("content/self/mine/{name}/empty"), &[("range", "bytes=-1")]).await;
    assert_eq!((empty.status().as_u16(), header(&empty, "content-length")), (200, "0"));

    // All but the first are refused while the body is still being sent.
    for (path, headers, status) in [
        ("objects/mine/refused", &[("x-rhio-hash", &*"0".repeat(64))][..], 400),
        ("objects/mine/refused", &[("x-rhio-hash", "abc")], 400),
        ("objects/mine/refused", &[("if-none-match", "*")], 400),
        ("objects/unknown/refused", &[], 404),
    ] {
        let refused = api.send("PUT", path, headers, &data).await;
        assert!(refused.status() == status && json(&refused)["error"].is_string(), "{headers:?} {refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_and_its_standby_list_download_and_upload_alike() {
    let (mut a, mut b) = tokio::join!(cluster("a", Kind::Folder), cluster("b", Kind::Folder));
    link(&mut a, &mut b);
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"), b.create_bucket("mine"));
    a.publish_bucket("out");
    b.publish_bucket("mine");
    b.subscribe_bucket("out", "inbox", &a);
    b.rhio.config.subscribe_bucket_options.push((0, "fetch: on_demand".into()));
    b.rhio.config.extra.push_str(&format!("api: {{ token: {TOKEN} }}\n"));
    expect_departures(&mut b);
    let (key, data, author) = ("dir/ä\";%\u{202e}.html", content(1, SIZE), a.rhio.public_key());
    put(&a, "out", key, data.clone()).await;
    put(&a, "out", "top", "x").await;
    let mut b = ha::site(b, 2, &mut a).await;
    tokio::join!(a.start(), b.start());
    let (leading, standing_by) = (b.leader().await, b.standby().await);
    let (leader, standby) = (&b.replicas[leading], &b.replicas[standing_by]);

    let listing = format!("/api/v1/catalog?node={author}&bucket=out");
    let page = eventually!(SOON, "the catalog", {
        let page = standby.get(&listing).await.json();
        if page["objects"][1].is_object() { Ok(page) } else { Err(page) }
    });
    let object = &page["objects"][0];
    assert_eq!((&object["key"], &object["size"], &object["local"]), (&json!(key), &json!(SIZE), &json!(false)));
    assert_eq!((&object["author"], &object["hash"]), (&json!(author), &json!(blake3::hash(&data).to_string())));
    assert!(object["modified"].as_str().unwrap().starts_with("20"), "{object}");
    let first = standby.get(&format!("{listing}&delimiter=/&limit=1")).await.json();
    assert_eq!((&first["prefixes"], &first["objects"]), (&json!(["dir/"]), &json!([])));
    let cursor = rhio_api::operations::encoded(first["next"].as_str().unwrap());
    assert_eq!(standby.get(&format!("{listing}&delimiter=/&cursor={cursor}")).await.json()["objects"][0]["key"], "top");

    let path = format!("content/{author}/out/dir/%C3%A4%22%3B%25%E2%80%AE.html");
    for (replica, name) in [(leader, "leader"), (standby, "standby")] {
        for (method, path) in [("GET", &*path), ("HEAD", &path), ("PUT", "objects/mine/refused")] {
            for token in [None, Some("wrong")] {
                assert_eq!(replica.request(method, &format!("/api/v1/{path}"), token, "").await.status, 401);
            }
        }
        let mut cut = start_upload(replica, "mine/cut", "Transfer-Encoding: chunked\r\nExpect: 100-continue").await;
        assert_eq!(read_status(&mut cut).await, 100);
        cut.write_all(b"3\r\nabc\r\n").await.unwrap();
        drop(cut);
        let api = Api::at(replica);
        tokio::join!(check_downloads(&api, &path, &data), check_uploads(&api, name));
    }
    let mut refused = start_upload(leader, "unknown/key", "Content-Length: 3\r\nExpect: 100-continue").await;
    assert_eq!(read_status(&mut refused).await, 404);

    // HEAD needs no provider.
    a.rhio.finish().await;
    assert_eq!(Api::at(standby).send("HEAD", &path, &[], &[]).await.status(), 200);

    // An upload whose leader goes away fails, and is not stored.
    let mut orphaned = start_upload(standby, "mine/orphaned", "Content-Length: 9\r\nExpect: 100-continue").await;
    assert_eq!(read_status(&mut orphaned).await, 100);
    b.replicas[leading].inject(Fault::Terminate).await;
    assert!(matches!(read_status(&mut orphaned).await, 503 | 504));
    let stored = ["leader", "standby"].map(|name| ["chunked", "empty", "sized"].map(|key| format!("{name}/{key}")));
    assert_eq!(keys(&b, "mine").await, stored.concat());
    b.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_key_opens_the_tunnel_without_http_or_a_token() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("mine")).unwrap();
    let small = NatsOptions::new().max_payload(4096);
    let mut a =
        Cluster::with("a", small, |rhio| rhio.s3(S3Section::folder(folder.path())).publish_bucket("mine")).await;
    a.rhio.rewrite_config(|config| config.http_bind_port = 0);
    a.start().await;
    let (config, target) = (config_of(&a.rhio), Target::default());
    let other_key = folder.path().join("other-key");
    rhio_key::generate(&other_key).unwrap();
    let unauthorized = Config { private_key_path: other_key, ..config.clone() };
    let unauthorized =
        tokio::spawn(async move { NodeClient::new(unauthorized, Target::default()).transport().await.err() });
    let keyless = Config { private_key_path: folder.path().join("none"), ..config.clone() };
    let error = NodeClient::new(keyless, target.clone()).transport().await.err().unwrap();
    assert!(error.contains("--private-key-path") && error.contains("--url"), "{error}");

    let api = Api(NodeClient::new(config.clone(), target.clone()).transport().await.unwrap());
    eventually!(SOON, "the catalog", api.get("catalog", &[]).await.status() == 200);
    check_uploads(&api, "cli").await;
    let data = content(3, 1 << 20);
    assert_eq!(api.send("PUT", "objects/mine/big", &[], &data).await.status(), 200);
    // A head may exceed max_payload too.
    assert_eq!(api.get("content/self/mine/big", &[("if-match", &"x".repeat(9000))]).await.status(), 412);

    // While nothing is read, only heartbeats follow the first window.
    let observer = a.client().await;
    let mut frames = observer.subscribe("_INBOX.rhio-api-reply.*").await.unwrap();
    observer.request("$JS.API.INFO", "".into()).await.unwrap();
    let stalled = api.open("GET", "content/self/mine/big", &[], Body::empty()).await.unwrap();
    let (mut sent, mut heartbeats) = (0, 0);
    while heartbeats < 2 || sent == 0 {
        let len = timeout(SOON, frames.next()).await.unwrap().unwrap().payload.len();
        (sent, heartbeats) = if len > 1000 { (sent + len, 0) } else { (sent, heartbeats + 1) };
    }
    assert!(sent < data.len() * 3 / 4, "{sent}");
    assert!(stalled.into_body().bytes(usize::MAX).await.unwrap() == data);

    let error = unauthorized.await.unwrap().unwrap();
    assert!(error.contains("no response from node") && error.contains("_INBOX.>"), "{error}");
    let interrupted = api.open("GET", "content/self/mine/big", &[], Body::empty()).await.unwrap();
    a.rhio.finish().await;
    assert!(timeout(SOON, interrupted.into_body().bytes(usize::MAX)).await.unwrap().is_err());
    assert!(!folder.path().join("mine/cli/aborted").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_transfers_leave_connections_for_health_checks() {
    let mut a = cluster("a", Kind::Folder).await;
    a.create_bucket("mine").await;
    a.publish_bucket("mine");
    a.rhio.rewrite_config(|config| config.extra = format!("api: {{ token: {TOKEN} }}"));
    a.start().await;
    let api = Api::at(&a.rhio);
    eventually!(SOON, "the catalog", api.get("catalog", &[]).await.status() == 200);

    let mut stalled = Vec::new();
    for number in 0..129 {
        stalled.push(start_upload(&a.rhio, &format!("mine/{number}"), "Content-Length: 9").await);
    }
    let responses = stalled.iter_mut().map(|stream| Box::pin(read_status(stream)));
    let (status, index, _) = future::select_all(responses).await;
    let mut reason = String::new();
    timeout(SOON, stalled[index].read_to_string(&mut reason)).await.unwrap().unwrap();
    assert!(status == 503 && reason.contains("64 transfers"), "{status} {reason}");
    assert_eq!(a.rhio.get("/livez").await.status, 200);
    drop(stalled);
    eventually!(SOON, "a free slot", api.send("PUT", "objects/mine/next", &[], b"x").await.status() == 200);
    assert_eq!(keys(&a, "mine").await, ["next"]);

    // With --url, the local configuration is irrelevant to `rhio status`, and the token is required for content.
    let (url, config) = (a.rhio.http_url(), Config { api_token: None, ..config_of(&a.rhio) });
    let anonymous =
        Api(NodeClient::new(config.clone(), Target { url: Some(url.clone()), nats: false }).transport().await.unwrap());
    let refused = anonymous.get("content/self/mine/next", &[]).await;
    assert!(json(&refused)["error"].as_str().unwrap().contains("RHIO_API__TOKEN"), "{refused:?}");
    a.rhio.set_env("RHIO_BIND_PORT", "many");
    assert_eq!(a.rhio.cli(&["status"]).await.status.code(), Some(2));
    assert!(a.rhio.cli_ok(&["status", "--json", "--url", &url]).await.contains(&a.rhio.public_key()));
    a.rhio.finish().await;
}
