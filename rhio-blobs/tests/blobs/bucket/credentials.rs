//! The credential chain, the refresh of credentials, and that secrets stay out of URLs and errors.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use rhio_blobs::bucket::s3::{S3Bucket, S3Config, S3Login, S3Server};
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Denied, ObjectMetadata};
use testkit::{S3_ACCESS_KEY, S3_SECRET_KEY, WeedServer, eventually};

use crate::bucket::fake::{FakeServer, Request, Response};
use crate::bucket::setup::{Fixture, config, config_at, content, key, keys, put};
use crate::on_servers;

on_servers!(clock_skew_is_reported);

async fn clock_skew_is_reported(fixture: &Fixture) {
    let config = S3Config { clock: || SystemTime::now() - Duration::from_secs(3600), ..config_at(fixture.endpoint()) };
    let late = S3Server::connect(config).unwrap().bucket(fixture.bucket.name()).unwrap();
    let listed = late.list(None).await;
    assert!(matches!(listed, Err(BucketError::Forbidden { why: Denied::Clock, .. })), "{listed:?}");
    let head = late.head(&key("k")).await;
    assert!(matches!(head, Err(BucketError::Forbidden { why: Denied::Clock, .. })), "{head:?}");
}

/// A server that accepts and records every request.
async fn accepting_server() -> FakeServer {
    FakeServer::start(|request| {
        let time = "Last-Modified: Tue, 15 Nov 1994 12:45:26 GMT\r\nETag: \"e\"\r\n".to_owned();
        let body = match request.line.split(' ').nth(1).unwrap_or_default() {
            line if line.contains("list-type") => {
                "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
            }
            line if line.contains("uploads=") => {
                "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>"
            }
            line if line.contains("uploadId") && request.line.starts_with("POST") => {
                "<CompleteMultipartUploadResult><ETag>\"e\"</ETag></CompleteMultipartUploadResult>"
            }
            _ => "",
        };
        (200, time, body.to_owned())
    })
    .await
}

fn bucket(endpoint: String, login: S3Login) -> S3Bucket {
    let config = S3Config { login, ..S3Config::new(endpoint, "eu-central-1") };
    S3Server::connect(config).unwrap().bucket("bucket").unwrap()
}

/// The credential chain with these variables. Instance metadata is disabled unless they enable it.
fn credential_chain(variables: &[(&str, &str)]) -> S3Login {
    let mut all = HashMap::from([("AWS_EC2_METADATA_DISABLED".to_owned(), "true".to_owned())]);
    all.extend(variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    S3Login::Surroundings(all)
}

/// The access key and session token of the last request.
fn signer(server: &FakeServer) -> (String, Option<String>) {
    let requests = server.requests();
    let last = requests.last().expect("a request");
    let authorization = last.header("authorization").unwrap_or_default();
    let access_key =
        authorization.split_once("Credential=").map(|(_, rest)| rest.split('/').next().unwrap_or_default().to_owned());
    (access_key.unwrap_or_default(), last.header("x-amz-security-token").map(str::to_owned))
}

#[tokio::test]
async fn credentials_never_appear_in_a_url() {
    let server = accepting_server().await;
    let S3Login::Keys(mut keys) = config_at(server.url()).login else { panic!("keys") };
    keys.session_token = Some("t0ken".into());
    let bucket = bucket(server.url(), S3Login::Keys(keys));
    let (key, metadata) = (key("k"), ObjectMetadata::default());
    bucket.list(None).await.unwrap();
    bucket.head(&key).await.unwrap();
    bucket.put(&key, content("v"), &metadata, &Condition::Absent).await.unwrap();
    let upload = bucket.begin(&key, &metadata).await.unwrap();
    let part = bucket.put_part(&upload, 1, 0, content("v")).await.unwrap().what;
    bucket.complete(&upload, &[part], &Condition::None).await.unwrap();
    bucket.delete(&key).await.unwrap();
    let requests = server.requests();
    assert!(requests.len() >= 7);
    for Request { line, headers, .. } in &requests {
        let lower = line.to_ascii_lowercase();
        assert!(!lower.contains("x-amz") && !lower.contains("signature") && !line.contains(S3_ACCESS_KEY), "{line}");
        assert!(
            headers.contains("authorization: AWS4-HMAC-SHA256 ") && headers.contains("x-amz-security-token: t0ken")
        );
    }
    // A signed checksum covers the content.
    for written in requests.iter().filter(|request| request.line.starts_with("PUT")) {
        let checksum =
            ["content-md5", "x-amz-checksum-crc64nvme"].into_iter().find(|checksum| written.header(checksum).is_some());
        let signed = written.header("authorization").unwrap();
        assert!(checksum.is_some_and(|checksum| signed.contains(&format!("{checksum};"))), "{written:?}");
    }
}

#[tokio::test]
async fn credentials_are_read_from_the_environment() {
    let server = WeedServer::start().await;
    server.create_bucket("bucket").await;
    let login = credential_chain(&[("AWS_ACCESS_KEY_ID", S3_ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", S3_SECRET_KEY)]);
    let connected = S3Server::connect(S3Config { login, ..config(&server) }).unwrap();
    put(&connected.bucket("bucket").unwrap(), "k", "v").await;
    assert_eq!(connected.signed_with().await, Ok(Some("the environment")));
}

#[tokio::test]
async fn a_changed_credentials_file_is_reloaded() {
    let server = WeedServer::start().await;
    server.create_bucket("bucket").await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("credentials");
    let write = |secret: &str| {
        let text = format!(
            "[default]\naws_access_key_id = nobody\naws_secret_access_key = none\n\n\
             [edge]\naws_access_key_id = {S3_ACCESS_KEY}\naws_secret_access_key = {secret}\n"
        );
        std::fs::write(&file, text).unwrap();
    };
    write("old");
    let login = credential_chain(&[("AWS_PROFILE", "edge"), ("AWS_SHARED_CREDENTIALS_FILE", file.to_str().unwrap())]);
    let connected = S3Server::connect(S3Config { login, ..config(&server) }).unwrap();
    let bucket = connected.bucket("bucket").unwrap();
    let refused = bucket.list(None).await;
    assert!(matches!(refused, Err(BucketError::Forbidden { why: Denied::Credentials, .. })), "{refused:?}");
    write(S3_SECRET_KEY);
    eventually!(Duration::from_secs(20), "the new secret to be used", bucket.list(None).await);
    assert_eq!(keys(&bucket).await, Vec::<String>::new());
    assert_eq!(connected.signed_with().await, Ok(Some("the shared AWS config files")));
}

/// A time from now, in RFC 3339.
fn in_seconds(seconds: i64) -> String {
    (jiff::Timestamp::now() + jiff::SignedDuration::from_secs(seconds)).to_string()
}

/// A fake STS that exchanges the token in this file for credentials that last four seconds.
async fn sts(file: &Path) -> FakeServer {
    let (file, count) = (file.to_owned(), AtomicU32::new(0));
    FakeServer::start(move |request| -> Response {
        let token = std::fs::read_to_string(&file).unwrap();
        let wanted = [format!("WebIdentityToken={token}"), "RoleArn=arn%3Aaws%3Aiam%3A%3A1%3Arole%2Frhio".to_owned()];
        if !wanted.iter().all(|part| request.body.contains(part)) {
            let error = "<ErrorResponse><Error><Code>AccessDenied</Code><Message>no such role</Message></Error></ErrorResponse>";
            return (403, String::new(), error.to_owned());
        }
        let (number, until) = (count.fetch_add(1, Ordering::Relaxed), in_seconds(4));
        let body = format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
             <AccessKeyId>ROLE{number}</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
             <SessionToken>{token}</SessionToken><Expiration>{until}</Expiration></Credentials>\
             </AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
        );
        (200, String::new(), body)
    })
    .await
}

#[tokio::test]
async fn a_web_identity_assumes_a_role_and_is_refreshed() {
    let (server, folder) = (accepting_server().await, tempfile::tempdir().unwrap());
    let file = folder.path().join("token");
    std::fs::write(&file, "t0ken-1").unwrap();
    let sts = sts(&file).await;
    let variables = [
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/rhio"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.to_str().unwrap()),
        ("AWS_ENDPOINT_URL_STS", &sts.url()),
        ("AWS_REGION", "eu-central-1"),
    ];
    let bucket = bucket(server.url(), credential_chain(&variables));
    // Concurrent requests share one lookup.
    let lists = (0..8).map(|_| bucket.list(None));
    for listed in futures_util::future::join_all(lists).await {
        listed.unwrap();
    }
    assert_eq!(signer(&server), ("ROLE0".into(), Some("t0ken-1".into())));
    assert_eq!(sts.requests().len(), 1);
    std::fs::write(&file, "t0ken-2").unwrap();
    eventually!(Duration::from_secs(20), "another session", {
        bucket.list(None).await.unwrap();
        signer(&server).1.as_deref() == Some("t0ken-2")
    });
}

#[tokio::test]
async fn a_denied_role_does_not_fall_back_to_instance_credentials() {
    let (server, folder) = (accepting_server().await, tempfile::tempdir().unwrap());
    let file = folder.path().join("token");
    std::fs::write(&file, "t0ken-1").unwrap();
    let (sts, instance) = (sts(&file).await, instance().await);
    let variables = [
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/other"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.to_str().unwrap()),
        ("AWS_ENDPOINT_URL_STS", &sts.url()),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &instance.url()),
        ("AWS_EC2_METADATA_DISABLED", "false"),
    ];
    let bucket = bucket(server.url(), credential_chain(&variables));
    let refused = bucket.list(None).await.unwrap_err();
    assert!(matches!(refused, BucketError::Forbidden { why: Denied::Unsigned, .. }), "{refused:?}");
    let message = refused.to_string();
    assert!(
        message.contains("the web identity") && message.contains("no such role") && !message.contains("t0ken-1"),
        "{message}"
    );
    assert!(server.requests().is_empty() && instance.requests().is_empty());
}

/// A fake instance metadata service (IMDSv2).
async fn instance() -> FakeServer {
    FakeServer::start(|request| -> Response {
        let body = match request.line.split(' ').nth(1).unwrap_or_default() {
            "/latest/api/token" if request.line.starts_with("PUT") => "session".to_owned(),
            _ if request.header("x-aws-ec2-metadata-token") != Some("session") => {
                return (401, String::new(), String::new());
            }
            "/latest/meta-data/iam/security-credentials/" => "machine".to_owned(),
            _ => format!(
                "{{\"Code\":\"Success\",\"AccessKeyId\":\"MACHINE\",\"SecretAccessKey\":\"s\",\"Token\":\"t\",\
                 \"Expiration\":\"{}\"}}",
                in_seconds(3600)
            ),
        };
        (200, String::new(), body)
    })
    .await
}

#[tokio::test]
async fn instance_and_container_endpoints_provide_credentials() {
    let (server, machine) = (accepting_server().await, instance().await);
    let url = machine.url();
    let variables = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", url.as_str()), ("AWS_EC2_METADATA_DISABLED", "false")];
    bucket(server.url(), credential_chain(&variables)).list(None).await.unwrap();
    assert_eq!(signer(&server), ("MACHINE".into(), Some("t".into())));

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    std::fs::write(&file, "pod\n").unwrap();
    let container = FakeServer::start(|request| -> Response {
        if request.header("authorization") != Some("pod") {
            return (403, String::new(), String::new());
        }
        let until = in_seconds(3600);
        let body =
            format!("{{\"AccessKeyId\":\"POD\",\"SecretAccessKey\":\"s\",\"Token\":\"p\",\"Expiration\":\"{until}\"}}");
        (200, String::new(), body)
    })
    .await;
    let url = format!("{}/v1/credentials", container.url());
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", url.as_str()),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.to_str().unwrap()),
    ];
    bucket(server.url(), credential_chain(&variables)).list(None).await.unwrap();
    assert_eq!(signer(&server), ("POD".into(), Some("p".into())));
}

#[tokio::test]
async fn requests_are_anonymous_without_credentials() {
    let server = accepting_server().await;
    // A closed port.
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let endpoint = format!("http://{closed}");
    let variables = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", endpoint.as_str()), ("AWS_EC2_METADATA_DISABLED", "false")];
    for login in [credential_chain(&variables), credential_chain(&[]), S3Login::Nobody] {
        let connected = S3Server::connect(S3Config { login, ..S3Config::new(server.url(), "r") }).unwrap();
        let bucket = Arc::new(connected.bucket("bucket").unwrap());
        bucket.list(None).await.unwrap();
        assert_eq!(server.requests().last().unwrap().header("authorization"), None);
        assert_eq!(connected.signed_with().await, Ok(None));
    }
}
