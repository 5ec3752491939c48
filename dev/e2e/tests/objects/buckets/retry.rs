//! Transient S3 errors in front of a real server.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use common::buckets::{Kind, content, pair_of, put, wait_for_object};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, finish, start, waits_with};
use futures_util::future::join_all;
use futures_util::{FutureExt as _, TryStreamExt as _};
use rhio_blobs::bucket::s3::{S3Bucket, S3Config, S3Credentials, S3Login, S3Server};
use rhio_blobs::bucket::{Bucket as _, BucketError, Condition, Content, ObjectMetadata};
use rhio_core::object::ObjectKey;
use rustls::pki_types::PrivateKeyDer;
use testkit::{LogEvent, ObjectServer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};

type Rule = Box<dyn Fn(&Asked) -> Fate + Send>;

/// A client of a real server behind a proxy.
struct Proxied {
    server: S3Server,
    bucket: S3Bucket,
    proxy: S3Proxy,
    direct: testkit::Bucket,
    _backend: ObjectServer,
}

async fn proxied(stall: Duration) -> Proxied {
    let backend = ObjectServer::versity(&[]).await;
    backend.create_bucket("bucket").await;
    let proxy = S3Proxy::before(&backend.endpoint()).await;
    let (access_key, secret_key) = (testkit::S3_ACCESS_KEY.into(), testkit::S3_SECRET_KEY.into());
    let login = S3Login::Keys(S3Credentials { access_key, secret_key, session_token: None });
    let config = S3Config { login, stall, ..S3Config::new(proxy.endpoint(), "eu-central-1") };
    let server = S3Server::connect(config).expect("a valid configuration");
    let bucket = server.bucket("bucket").expect("a valid name");
    Proxied { server, bucket, proxy, direct: testkit::Bucket::new(&backend.endpoint(), "bucket"), _backend: backend }
}

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(name).expect("a valid key")
}

/// Applies `fate` to the first matching request.
fn once(matches: impl Fn(&Asked) -> bool + Send + 'static, fate: Fate) -> impl Fn(&Asked) -> Fate + Send + 'static {
    first(1, matches, fate)
}

fn first(
    count: usize,
    matches: impl Fn(&Asked) -> bool + Send + 'static,
    fate: Fate,
) -> impl Fn(&Asked) -> Fate + Send + 'static {
    let seen = AtomicUsize::new(0);
    move |asked| if matches(asked) && seen.fetch_add(1, Ordering::SeqCst) < count { fate.clone() } else { Fate::Pass }
}

fn is_put_of(name: &'static str) -> impl Fn(&Asked) -> bool + Send + 'static {
    move |asked| asked.is_write() && asked.path.ends_with(&format!("/{name}"))
}

#[tokio::test]
async fn failed_writes_are_retried_without_a_second_transfer() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, None).await;
    let (source, destination) = (S3Proxy::of(&mut a).await, S3Proxy::of(&mut b).await);
    let (small, large) = (content(1, 100_000), content(2, (9 << 20) + 3));
    put(&a, "out", "control", content(3, 100_000)).await;
    put(&a, "out", "small", small.clone()).await;
    put(&a, "out", "large", large.clone()).await;
    let rules: [Rule; 4] = [
        Box::new(once(is_put_of("small"), Fate::refusal(503, "SlowDown"))),
        Box::new(once(Asked::is_creation, Fate::refusal(500, "InternalError"))),
        Box::new(once(|asked| asked.part() == Some(1), Fate::Cut)),
        Box::new(once(Asked::is_completion, Fate::refusal(200, "InternalError"))),
    ];
    destination.set(move |asked| {
        rules.iter().map(|rule| rule(asked)).find(|fate| !matches!(fate, Fate::Pass)).unwrap_or(Fate::Pass)
    });
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "small", &small).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    wait_for_object(&b, "inbox", "control", &content(3, 100_000)).await;
    let reads = |name| source.count(|asked| asked.method == "GET" && asked.path.ends_with(name));
    assert_eq!(reads("/small"), reads("/control"));
    assert_eq!((destination.count(is_put_of("small")), destination.count(is_put_of("control"))), (2, 1));
    assert_eq!(destination.count(Asked::is_completion), 2);
    b.rhio.wait_for_event("s3_request_retried", SOON).await;
    assert_eq!(common::buckets::lines_with(&b, LogEvent::from("s3_request_retried")), 1);
    // Fails on any warning about an object.
    finish(a, b).await;
}

#[tokio::test]
async fn a_write_that_gets_a_409_starts_over_with_its_condition() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let proxy = S3Proxy::of(&mut b).await;
    let conflict = Fate::refusal(409, "ConditionalRequestConflict");
    let completions = first(2, Asked::is_completion, conflict.clone());
    let puts = first(2, is_put_of("small"), conflict);
    proxy.set(move |asked| if asked.is_completion() { completions(asked) } else { puts(asked) });
    let large = content(1, 9 << 20);
    put(&a, "out", "small", "small").await;
    put(&a, "out", "large", large.clone()).await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "small", b"small").await;
    wait_for_object(&b, "inbox", "large", &large).await;
    for asked in proxy.requests().iter().filter(|asked| asked.is_completion() || is_put_of("small")(asked)) {
        assert_eq!(asked.header("if-none-match"), Some("*"), "{} {}", asked.method, asked.path);
    }
    assert_eq!((proxy.count(Asked::is_creation), proxy.count(Asked::is_completion)), (3, 3));
    assert_eq!(b.s3().bucket("inbox").uploads().await, []);
    finish(a, b).await;
}

#[tokio::test]
async fn a_transient_error_loses_no_metadata_or_tags() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, None).await;
    b.rhio.allow_event("bucket-unavailable");
    let proxy = S3Proxy::of(&mut b).await;
    start(&mut a, &mut b).await;
    let bare = Fate::Answer(400, String::new());
    let attributes = [("x-amz-meta-team", "a"), ("content-type", "text/csv"), ("x-amz-tagging", "t=1")];
    for (name, bytes, count, fate) in [
        ("bare", content(1, 10), 1, bare.clone()),
        ("burst", content(2, 10), 4, bare.clone()),
        ("copy", content(2, 10), 2, bare.clone()),
        ("parts", content(3, 9 << 20), 2, bare),
        ("vague", content(4, 10), 2, Fate::refusal(400, "InvalidRequest")),
        ("denied", content(5, 10), 1, Fate::refusal(403, "AccessDenied")),
    ] {
        proxy.set(first(count, move |asked| asked.is_creation() || is_put_of(name)(asked), fate));
        a.s3().bucket("out").put_with(name, bytes.clone(), &attributes).await;
        wait_for_object(&b, "inbox", name, &bytes).await;
        let inbox = b.s3().bucket("inbox");
        let (headers, _) = inbox.head(name).await.expect("it exists");
        for (header, value) in &attributes[..2] {
            assert_eq!(headers.get(*header).map(String::as_str), Some(*value), "{name}");
        }
        assert_eq!(inbox.tags(name).await, [("t".to_owned(), "1".to_owned())], "{name}");
    }
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn a_write_whose_response_is_lost_is_no_conflict() {
    let s3 = proxied(SOON).await;
    s3.proxy.set(once(is_put_of("k"), Fate::Mute));
    let write = async || {
        s3.bucket.put(&key("k"), Content::from_bytes("v".into()), &ObjectMetadata::default(), &Condition::Absent).await
    };
    let lost = write().await;
    assert!(
        matches!(&lost, Err(BucketError::Unavailable { reason, .. }) if reason.contains("may have been")),
        "{lost:?}"
    );
    assert_eq!(s3.proxy.count(is_put_of("k")), 1, "the condition is checked before a retry");
    assert!(matches!(write().await, Err(BucketError::Conflict)));
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn tags_and_content_survive_broken_responses() {
    let s3 = proxied(SOON).await;
    let bytes = content(1, 300_000);
    s3.direct.put_with("k", bytes.clone(), &[("x-amz-tagging", "team=a")]).await;
    let tags = once(|asked| asked.has("tagging"), Fate::refusal(503, "SlowDown"));
    let body = once(|asked| asked.method == "GET", Fate::Half);
    s3.proxy.set(move |asked| if asked.has("tagging") { tags(asked) } else { body(asked) });
    let (object, opened) = s3.bucket.open(&key("k")).await.expect("it opens").expect("it exists");
    assert_eq!(object.attributes.get(rhio_core::object::TAGS_ATTRIBUTE), Some("team=a"));
    let chunks: Vec<_> = opened.body.try_collect().await.expect("it resumes");
    assert!(chunks.concat() == bytes);
    assert_eq!((s3.server.stats().retries, s3.proxy.count(|asked| asked.is_reading("k"))), (2, 1));
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn throttling_limits_the_requests_in_flight() {
    let s3 = proxied(SOON).await;
    s3.proxy.set(once(Asked::is_listing, Fate::refusal(503, "SlowDown")));
    s3.bucket.list(None).await.expect("the retry succeeds");
    assert_eq!(s3.server.stats().concurrency_limit, 2);
    s3.proxy.set(|_| Fate::Hold);
    let mut listings = std::pin::pin!(join_all((0..20).map(|_| s3.bucket.list(None))));
    assert!(tokio::task::unconstrained(listings.as_mut()).now_or_never().is_none());
    assert_eq!(s3.server.stats().requests.get("ListObjectsV2"), Some(&4), "two before, and two in flight");
    s3.proxy.heal();
    assert!(listings.await.iter().all(Result::is_ok));
    assert!(s3.server.stats().concurrency_limit > 2);
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn a_copy_and_a_completion_may_outlast_the_stall_timeout() {
    let stall = Duration::from_secs(2);
    let s3 = proxied(stall).await;
    let metadata = ObjectMetadata::default();
    let source = key("k");
    let copy = key("copy");
    let value = || Content::from_bytes("v".into());
    let etag = s3.bucket.put(&source, value(), &metadata, &Condition::None).await.expect("it is stored").what;
    let upload = s3.bucket.begin(&key("parts"), &metadata).await.expect("it begins");
    let parts = [s3.bucket.put_part(&upload, 1, 0, value()).await.expect("it is stored").what];
    s3.proxy.set(move |asked| match asked.is_copy() || asked.is_completion() {
        true => Fate::Delay(stall + stall / 2),
        false => Fate::Pass,
    });
    let copying = s3.bucket.copy((&source, &etag), &copy, &metadata, &Condition::None);
    tokio::try_join!(copying, s3.bucket.complete(&upload, &parts, &Condition::None)).expect("both finish");
}

#[tokio::test]
async fn an_unreachable_proxy_is_reported_without_its_password() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    // Bound but not listening, so connections are refused.
    let down = TcpSocket::new_v4().expect("a socket");
    down.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let address = down.local_addr().expect("an address");
    b.rhio.allow_text("through the proxy");
    b.rhio.set_env("HTTP_PROXY", &format!("http://user:s3cr3t@{address}"));
    b.rhio.set_env("NO_PROXY", "127.0.0.1");
    // Only `localhost` itself bypasses the proxy.
    let endpoint = format!("http://s3.localhost:{}", address.port());
    b.rhio.rewrite_config(|config| config.s3.as_mut().expect("an S3 server").endpoint = endpoint);
    start(&mut a, &mut b).await;
    let entry = waits_with(&b, "bucket-unavailable", "proxy").await.to_string();
    assert!(entry.contains(&format!("through the proxy {address} (HTTP_PROXY")), "{entry}");
    assert!(!entry.contains("s3cr3t") && !b.rhio.has_text("s3cr3t"));
    finish(a, b).await;
}

#[tokio::test]
async fn sts_trusts_the_configured_ca() {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let private_key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let tls = rustls::ServerConfig::builder_with_provider(rhio_tls::provider());
    let tls = tls.with_safe_default_protocol_versions().expect("TLS versions").with_no_client_auth();
    let tls = tls.with_single_cert(vec![identity.cert.der().clone()], private_key).expect("a matching key");
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("https://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move {
        let body = "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
                    <AccessKeyId>a</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
                    <Expiration>2099-01-01T00:00:00Z</Expiration></Credentials>\
                    </AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>";
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let _ = stream.read_u8().await;
            let _ = stream.write_all(response.as_bytes()).await;
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    let token = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&token, "t0ken").expect("it is writable");
    let variables = [
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/rhio"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.path().to_str().expect("UTF-8")),
        ("AWS_ENDPOINT_URL_STS", &url),
        ("AWS_REGION", "eu-central-1"),
    ];
    let login = S3Login::Surroundings(HashMap::from(variables.map(|(name, value)| (name.into(), value.into()))));
    let signed_with = async |ca_pem| {
        let config = S3Config { login: login.clone(), ca_pem, ..S3Config::new(&url, "eu-central-1") };
        S3Server::connect(config).expect("a valid configuration").signed_with().await
    };
    assert_eq!(signed_with(Some(identity.cert.pem().into_bytes())).await, Ok(Some("the web identity token")));
    let untrusted = signed_with(None).await;
    assert!(untrusted.as_ref().is_err_and(|reason| reason.contains("certificate")), "{untrusted:?}");
}
