//! Who asks: where credentials come from, how they are renewed, and that nobody else reads them.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use rhio_blobs::bucket::s3::{S3Bucket, S3Config, S3Login, S3Server};
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Denied, Labels};
use testkit::{S3_ACCESS_KEY, S3_SECRET_KEY, WeedServer, eventually};

use crate::fake::{Answer, Asked, Fake};
use crate::on_servers;
use crate::setup::{Place, config, config_at, content, key, keys, put};

on_servers!(a_clock_that_is_wrong_is_named);

async fn a_clock_that_is_wrong_is_named(place: &Place) {
    let config = S3Config { clock: || SystemTime::now() - Duration::from_secs(3600), ..config_at(place.endpoint()) };
    let late = S3Server::connect(config).unwrap().bucket(place.bucket.name()).unwrap();
    let listed = late.list(None).await;
    assert!(matches!(listed, Err(BucketError::Forbidden { why: Denied::Clock, .. })), "{listed:?}");
    let head = late.head(&key("k")).await;
    assert!(matches!(head, Err(BucketError::Forbidden { why: Denied::Clock, .. })), "{head:?}");
}

/// A server that takes anything, to see what is sent.
async fn anything() -> Fake {
    Fake::start(|asked| {
        let time = "Last-Modified: Tue, 15 Nov 1994 12:45:26 GMT\r\nETag: \"e\"\r\n".to_owned();
        let body = match asked.line.split(' ').nth(1).unwrap_or_default() {
            line if line.contains("list-type") => {
                "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>"
            }
            line if line.contains("uploads=") => {
                "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>"
            }
            line if line.contains("uploadId") && asked.line.starts_with("POST") => {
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

/// The surroundings of a process with these variables, and with no machine's service behind them.
fn surroundings(variables: &[(&str, &str)]) -> S3Login {
    let mut all = HashMap::from([("AWS_EC2_METADATA_DISABLED".to_owned(), "true".to_owned())]);
    all.extend(variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    S3Login::Surroundings(all)
}

/// Whose signature the last request had, and the token with it.
fn signer(server: &Fake) -> (String, Option<String>) {
    let asked = server.asked();
    let last = asked.last().expect("a request");
    let proof = last.header("authorization").unwrap_or_default();
    let who = proof.split_once("Credential=").map(|(_, rest)| rest.split('/').next().unwrap_or_default().to_owned());
    (who.unwrap_or_default(), last.header("x-amz-security-token").map(str::to_owned))
}

#[tokio::test]
async fn nothing_that_proves_who_asks_is_in_a_url() {
    let server = anything().await;
    let S3Login::Keys(mut keys) = config_at(server.url()).login else { panic!("keys") };
    keys.session_token = Some("t0ken".into());
    let bucket = bucket(server.url(), S3Login::Keys(keys));
    let (key, labels) = (key("k"), Labels::default());
    bucket.list(None).await.unwrap();
    bucket.head(&key).await.unwrap();
    bucket.put(&key, content("v"), &labels, &Condition::Absent).await.unwrap();
    let upload = bucket.begin(&key, &labels).await.unwrap();
    let part = bucket.put_part(&upload, 1, 0, content("v")).await.unwrap().what;
    bucket.complete(&upload, &[part], &Condition::None).await.unwrap();
    bucket.delete(&key).await.unwrap();
    let asked = server.asked();
    assert!(asked.len() >= 7);
    for Asked { line, headers, .. } in &asked {
        let lower = line.to_ascii_lowercase();
        assert!(!lower.contains("x-amz") && !lower.contains("signature") && !line.contains(S3_ACCESS_KEY), "{line}");
        assert!(
            headers.contains("authorization: AWS4-HMAC-SHA256 ") && headers.contains("x-amz-security-token: t0ken")
        );
    }
    // Content is covered by what is signed.
    for written in asked.iter().filter(|asked| asked.line.starts_with("PUT")) {
        let sum = ["content-md5", "x-amz-checksum-crc64nvme"].into_iter().find(|sum| written.header(sum).is_some());
        let signed = written.header("authorization").unwrap();
        assert!(sum.is_some_and(|sum| signed.contains(&format!("{sum};"))), "{written:?}");
    }
}

#[tokio::test]
async fn the_environment_gives_credentials() {
    let server = WeedServer::start().await;
    server.create_bucket("bucket").await;
    let login = surroundings(&[("AWS_ACCESS_KEY_ID", S3_ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", S3_SECRET_KEY)]);
    let connected = S3Server::connect(S3Config { login, ..config(&server) }).unwrap();
    put(&connected.bucket("bucket").unwrap(), "k", "v").await;
    assert_eq!(connected.signed_with().await, Ok(Some("the environment")));
}

#[tokio::test]
async fn files_that_change_are_read_again() {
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
    let login = surroundings(&[("AWS_PROFILE", "edge"), ("AWS_SHARED_CREDENTIALS_FILE", file.to_str().unwrap())]);
    let connected = S3Server::connect(S3Config { login, ..config(&server) }).unwrap();
    let bucket = connected.bucket("bucket").unwrap();
    let refused = bucket.list(None).await;
    assert!(matches!(refused, Err(BucketError::Forbidden { why: Denied::Credentials, .. })), "{refused:?}");
    write(S3_SECRET_KEY);
    eventually!(Duration::from_secs(20), "the new secret to be used", bucket.list(None).await);
    assert_eq!(keys(&bucket).await, Vec::<String>::new());
    assert_eq!(connected.signed_with().await, Ok(Some("the shared AWS config files")));
}

/// A time as these services write it.
fn in_seconds(seconds: i64) -> String {
    let time = time::OffsetDateTime::now_utc() + time::Duration::seconds(seconds);
    time.format(&time::format_description::well_known::Rfc3339).unwrap()
}

/// A service that takes the token in this file for a role, for a few seconds.
async fn roles(file: &Path) -> Fake {
    let (file, count) = (file.to_owned(), AtomicU32::new(0));
    Fake::start(move |asked| -> Answer {
        let token = std::fs::read_to_string(&file).unwrap();
        let wanted = [format!("WebIdentityToken={token}"), "RoleArn=arn%3Aaws%3Aiam%3A%3A1%3Arole%2Frhio".to_owned()];
        if !wanted.iter().all(|part| asked.body.contains(part)) {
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
async fn a_web_identity_gets_a_role_and_is_renewed() {
    let (server, folder) = (anything().await, tempfile::tempdir().unwrap());
    let file = folder.path().join("token");
    std::fs::write(&file, "t0ken-1").unwrap();
    let roles = roles(&file).await;
    let variables = [
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/rhio"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.to_str().unwrap()),
        ("AWS_ENDPOINT_URL_STS", &roles.url()),
        ("AWS_REGION", "eu-central-1"),
    ];
    let bucket = bucket(server.url(), surroundings(&variables));
    // All at once ask once.
    let lists = (0..8).map(|_| bucket.list(None));
    for listed in futures_util::future::join_all(lists).await {
        listed.unwrap();
    }
    assert_eq!(signer(&server), ("ROLE0".into(), Some("t0ken-1".into())));
    assert_eq!(roles.asked().len(), 1);
    std::fs::write(&file, "t0ken-2").unwrap();
    eventually!(Duration::from_secs(20), "another session", {
        bucket.list(None).await.unwrap();
        signer(&server).1.as_deref() == Some("t0ken-2")
    });
}

#[tokio::test]
async fn a_role_that_is_refused_is_no_other_identity() {
    let (server, folder) = (anything().await, tempfile::tempdir().unwrap());
    let file = folder.path().join("token");
    std::fs::write(&file, "t0ken-1").unwrap();
    let (roles, instance) = (roles(&file).await, instance().await);
    let variables = [
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/other"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", file.to_str().unwrap()),
        ("AWS_ENDPOINT_URL_STS", &roles.url()),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &instance.url()),
        ("AWS_EC2_METADATA_DISABLED", "false"),
    ];
    let bucket = bucket(server.url(), surroundings(&variables));
    let refused = bucket.list(None).await.unwrap_err();
    assert!(matches!(refused, BucketError::Forbidden { why: Denied::Unsigned, .. }), "{refused:?}");
    let words = refused.to_string();
    assert!(
        words.contains("the web identity") && words.contains("no such role") && !words.contains("t0ken-1"),
        "{words}"
    );
    assert!(server.asked().is_empty() && instance.asked().is_empty());
}

/// What a machine of Amazon's has at 169.254.169.254.
async fn instance() -> Fake {
    Fake::start(|asked| -> Answer {
        let body = match asked.line.split(' ').nth(1).unwrap_or_default() {
            "/latest/api/token" if asked.line.starts_with("PUT") => "session".to_owned(),
            _ if asked.header("x-aws-ec2-metadata-token") != Some("session") => {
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
async fn a_machine_and_a_container_give_credentials() {
    let (server, machine) = (anything().await, instance().await);
    let url = machine.url();
    let variables = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", url.as_str()), ("AWS_EC2_METADATA_DISABLED", "false")];
    bucket(server.url(), surroundings(&variables)).list(None).await.unwrap();
    assert_eq!(signer(&server), ("MACHINE".into(), Some("t".into())));

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    std::fs::write(&file, "pod\n").unwrap();
    let container = Fake::start(|asked| -> Answer {
        if asked.header("authorization") != Some("pod") {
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
    bucket(server.url(), surroundings(&variables)).list(None).await.unwrap();
    assert_eq!(signer(&server), ("POD".into(), Some("p".into())));
}

#[tokio::test]
async fn where_nothing_gives_credentials_nothing_is_signed() {
    let server = anything().await;
    // Nobody listens there.
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let endpoint = format!("http://{closed}");
    let variables = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", endpoint.as_str()), ("AWS_EC2_METADATA_DISABLED", "false")];
    for login in [surroundings(&variables), surroundings(&[]), S3Login::Nobody] {
        let connected = S3Server::connect(S3Config { login, ..S3Config::new(server.url(), "r") }).unwrap();
        let bucket = Arc::new(connected.bucket("bucket").unwrap());
        bucket.list(None).await.unwrap();
        assert_eq!(server.asked().last().unwrap().header("authorization"), None);
        assert_eq!(connected.signed_with().await, Ok(None));
    }
}
