//! Behavior that is specific to S3 buckets: errors, outages, timeouts and checksums.

use std::time::Duration;

use rhio_blobs::bucket::s3::{S3Config, S3Credentials, S3Error, S3Login, S3Server};
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Content, Denied, Etag, ObjectMetadata};
use testkit::{ObjectServer, WeedServer};

use crate::bucket::setup::{
    all, config, config_at, content, get, key, keys, listed, new_name, on_s3, pattern, put, s3_bucket,
};

#[tokio::test]
async fn every_operation_reports_a_missing_bucket() {
    let fixture = on_s3().await;
    let bucket = s3_bucket(fixture.weed.as_ref().unwrap(), &new_name());
    every_call_fails(&*bucket, |e| matches!(e, BucketError::Missing(name) if name == bucket.name())).await;
    // SeaweedFS evaluates the condition first, and the version is indeed missing too.
    let read = bucket.read(&key("k"), &rhio_blobs::bucket::Etag("e".into()), 0..1).await;
    assert!(matches!(read, Err(BucketError::Missing(_) | BucketError::Changed)), "{read:?}");
}

#[tokio::test]
async fn an_access_error_has_the_servers_code_and_no_secret() {
    let fixture = on_s3().await;
    let server = fixture.weed.as_ref().unwrap();
    let put_before = put(&*fixture.bucket, "k", "v").await;
    let wrong_secret = S3Credentials {
        access_key: server.access_key().into(),
        secret_key: "s3cr3t-that-is-wrong".into(),
        session_token: None,
    };
    let unknown =
        S3Credentials { access_key: "nobody".into(), secret_key: "s3cr3t-that-is-wrong".into(), session_token: None };
    for (login, code, why) in [
        (S3Login::Keys(wrong_secret), "SignatureDoesNotMatch", Denied::Credentials),
        (S3Login::Keys(unknown), "InvalidAccessKeyId", Denied::Credentials),
        (S3Login::Nobody, "AccessDenied", Denied::Permission),
    ] {
        let refused = S3Server::connect(S3Config { login, ..config(server) }).unwrap();
        assert!(!format!("{refused:?}").contains("s3cr3t"));
        let bucket = refused.bucket(fixture.bucket.name()).unwrap();
        every_call_fails(&bucket, |e| {
            let text = e.to_string();
            assert!(!text.contains("s3cr3t") && !text.contains("X-Amz") && !text.contains("://"), "{text}");
            matches!(e, BucketError::Forbidden { why: actual, .. } if *actual == why) && text.contains(code)
        })
        .await;
    }
    assert_eq!(fixture.bucket.head(&key("k")).await.unwrap().unwrap().etag, put_before);
}

/// Calls each bucket operation, and checks its error.
async fn every_call_fails(bucket: &dyn Bucket, expected: impl Fn(&BucketError) -> bool) {
    let key = key("k");
    let metadata = ObjectMetadata::default();
    let etag = rhio_blobs::bucket::Etag("e".into());
    let upload = rhio_blobs::bucket::Upload { key: key.clone(), id: "0123".into() };
    let check = |what: &str, error: Option<BucketError>| {
        let error = error.unwrap_or_else(|| panic!("{what} worked"));
        assert!(expected(&error), "{what}: {error:?}");
    };
    check("list", bucket.list(None).await.err());
    check("head", bucket.head(&key).await.err());
    check("open", bucket.open(&key).await.err());
    check("read nothing", bucket.read(&key, &etag, 0..0).await.err());
    check("put", bucket.put(&key, content("v"), &metadata, &Condition::None).await.err());
    check("put if absent", bucket.put(&key, content("v"), &metadata, &Condition::Absent).await.err());
    check("copy", bucket.copy((&key, &etag), &key, &metadata, &Condition::None).await.err());
    check("delete", bucket.delete(&key).await.err());
    check("begin", bucket.begin(&key, &metadata).await.err());
    check("put_part", bucket.put_part(&upload, 1, 0, content("v")).await.err());
    check("parts", bucket.parts(&upload).await.err());
    check("uploads", bucket.uploads(&key).await.err());
}

#[tokio::test]
async fn a_server_that_is_down_is_unavailable_and_comes_back() {
    let mut server = WeedServer::start().await;
    let name = new_name();
    server.create_bucket(&name).await;
    let bucket = s3_bucket(&server, &name);
    put(&*bucket, "k", "v").await;
    server.kill();
    every_call_fails(&*bucket, |e| {
        let text = e.to_string();
        assert!(!text.contains("X-Amz") && !text.contains("://"), "{text}");
        matches!(e, BucketError::Unavailable { .. }) && text.contains("Connection refused")
    })
    .await;
    server.restart().await;
    assert_eq!(get(&*bucket, "k").await.unwrap(), b"v");
    // Requests succeed although a graceful restart has closed the pooled connections.
    server.restart().await;
    for _ in 0..3 {
        assert_eq!(keys(&*bucket).await, ["k"]);
    }
}

#[tokio::test]
async fn a_server_crash_fails_reads_and_writes_in_flight() {
    let mut server = WeedServer::start().await;
    let name = new_name();
    server.create_bucket(&name).await;
    let bucket = s3_bucket(&server, &name);
    let bytes = pattern(32 << 20, 1);
    let etag = put(&*bucket, "k", bytes.clone()).await;
    let reading = bucket.read(&key("k"), &etag, 0..bytes.len() as u64).await.unwrap();
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    let body =
        futures_util::stream::unfold(receiver, |mut receiver: tokio::sync::mpsc::Receiver<bytes::Bytes>| async {
            receiver.recv().await.map(|chunk| (Ok(chunk), receiver))
        });
    let writing = {
        let bucket = bucket.clone();
        let content = Content { len: 8 << 20, body: Box::pin(body) };
        tokio::spawn(
            async move { bucket.put(&key("new"), content, &ObjectMetadata::default(), &Condition::None).await },
        )
    };
    sender.send(bytes.slice(..4 << 20)).await.unwrap();
    server.kill();
    let _ = sender.send(bytes.slice(..4 << 20)).await;
    drop(sender);
    let written = writing.await.unwrap();
    assert!(matches!(written, Err(BucketError::Unavailable { .. })), "{written:?}");
    assert!(all(reading).await.is_err());
    server.restart().await;
    assert_eq!(keys(&*bucket).await, ["k"]);
}

#[tokio::test]
async fn requests_to_a_frozen_server_time_out() {
    let mut server = WeedServer::start().await;
    let name = new_name();
    server.create_bucket(&name).await;
    let stall = Duration::from_secs(1);
    let connected = S3Server::connect(S3Config { stall, ..config(&server) }).unwrap();
    let bucket = connected.bucket(&name).unwrap();
    let bytes = pattern(32 << 20, 1);
    let etag = put(&*s3_bucket(&server, &name), "kept", bytes.clone()).await;
    let reading = bucket.read(&key("kept"), &etag, 0..bytes.len() as u64).await.unwrap();
    server.pause();
    every_call_fails(&bucket, |e| matches!(e, BucketError::Unavailable { reason, .. } if reason.contains("no byte")))
        .await;
    let big = bucket.put(&key("big"), content(bytes.clone()), &ObjectMetadata::default(), &Condition::None).await;
    // A multipart upload may succeed where the PUT timed out.
    assert!(matches!(&big, Err(BucketError::NeedsMultipart(reason)) if reason.contains("no byte")), "{big:?}");
    let error = all(reading).await.unwrap_err();
    assert!(error.0.contains("sent nothing"), "{error}");
    server.resume();
    testkit::eventually!(Duration::from_secs(10), "the server to answer", listed(&bucket).await);
    assert!(get(&*s3_bucket(&server, &name), "kept").await.unwrap() == bytes);
    // An interrupted write was applied completely or not at all.
    let objects = listed(&bucket).await.unwrap();
    assert!(objects.iter().all(|object| object.key != key("big") || object.size == bytes.len() as u64), "{objects:?}");
}

#[tokio::test]
async fn an_object_that_is_replaced_while_it_is_read_is_never_mixed() {
    let fixture = on_s3().await;
    let (old, new) = (pattern(24 << 20, 1), pattern(24 << 20, 2));
    let etag = put(&*fixture.bucket, "k", old.clone()).await;
    let reading = fixture.bucket.read(&key("k"), &etag, 0..old.len() as u64).await.unwrap();
    put(&*fixture.bucket, "k", new).await;
    // The read returns the whole old version, or fails.
    if let Ok(bytes) = all(reading).await {
        assert!(bytes == old);
    }
    assert!(matches!(fixture.bucket.read(&key("k"), &etag, 0..1).await, Err(BucketError::Changed)));
}

#[tokio::test]
async fn objects_interoperate_with_another_client() {
    let fixture = on_s3().await;
    let app = fixture.weed.as_ref().unwrap().bucket(fixture.bucket.name());
    let metadata = crate::bucket::setup::metadata(true);
    fixture.bucket.put(&key("ours é"), content("1"), &metadata, &Condition::None).await.unwrap();
    let (headers, size) = app.head("ours é").await.unwrap();
    assert_eq!(size, 1);
    assert_eq!(headers["x-amz-meta-rhio-hash"], "ab".repeat(32));
    assert_eq!(headers["x-amz-meta-colour"], "deep  red");
    app.put_with("theirs", "22", &[("x-amz-meta-rhio-hash", "no hash"), ("x-amz-meta-a", "é")]).await;
    let object = fixture.bucket.head(&key("theirs")).await.unwrap().unwrap();
    assert_eq!((object.size, object.origin), (2, None));
    assert_eq!(object.attributes.get("x-amz-meta-a"), Some("é"));
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn an_etag_that_is_not_an_md5_verifies_nothing() {
    for (options, checked) in [(&[][..], true), (&["--data-integrity-etag"][..], false)] {
        let server = ObjectServer::versity(options).await;
        server.create_bucket("bucket").await;
        let bucket = S3Server::connect(config_at(server.endpoint())).unwrap().bucket("bucket").unwrap();
        let metadata = ObjectMetadata::default();
        let written = bucket.put(&key("small"), content("v"), &metadata, &Condition::None).await.unwrap();
        assert_eq!(written.checked, checked, "{written:?}");
        let upload = bucket.begin(&key("large"), &metadata).await.unwrap();
        // An upload of unknown size declares no CRC, so only an MD5 ETag verifies a part, whether it is buffered or
        // streamed.
        for (number, len) in [(1, 5 << 20), (2, 17 << 20)] {
            let part = bucket.put_part(&upload, number, 0, content(pattern(len, number.into()))).await.unwrap();
            assert_eq!(part.checked, checked, "{part:?}");
        }
        let parts = bucket.parts(&upload).await.unwrap();
        let written = bucket.complete(&upload, &parts, &Condition::None).await.unwrap();
        assert_eq!(written.checked, checked, "{written:?}");
        let expected = [pattern(5 << 20, 1), pattern(17 << 20, 2)].concat();
        assert!(get(&bucket, "large").await.unwrap() == expected);
    }
}

#[tokio::test]
async fn an_expected_etag_verifies_a_streamed_put() {
    let fixture = on_s3().await;
    let bytes = pattern(17 << 20, 1);
    let put = async |name: &str| {
        let metadata = ObjectMetadata { etag: Some(Etag(name.to_owned())), ..ObjectMetadata::default() };
        fixture.bucket.put(&key("k"), content(bytes.clone()), &metadata, &Condition::None).await
    };
    let unnamed = fixture
        .bucket
        .put(&key("k"), content(bytes.clone()), &ObjectMetadata::default(), &Condition::None)
        .await
        .unwrap();
    assert!(unnamed.checked);
    assert_eq!(put(&unnamed.what.0).await.unwrap(), unnamed);
    assert!(put("it can be no sum").await.unwrap().checked, "the MD5 is computed locally");
    let is_verified = async |likely: &str| {
        let metadata = ObjectMetadata { likely_etag: Some(Etag(likely.to_owned())), ..ObjectMetadata::default() };
        fixture.bucket.put(&key("k"), content(bytes.clone()), &metadata, &Condition::None).await.unwrap().checked
    };
    assert!(is_verified(&unnamed.what.0).await && !is_verified(&"0".repeat(32)).await);
    // The server rejects the content because its MD5 differs.
    assert!(matches!(put(&"0".repeat(32)).await, Err(BucketError::NeedsMultipart(_))));
}

#[tokio::test]
async fn a_buffered_put_recomputes_a_wrong_expected_md5() {
    let fixture = on_s3().await;
    for name in ["5d41402abc4b2a76b9719d911017c592", "0123456789abcdef0123456789abcdef"] {
        let named = ObjectMetadata { etag: Some(Etag(name.to_owned())), ..crate::bucket::setup::metadata(true) };
        let written = fixture.bucket.put(&key("k"), content("hello"), &named, &Condition::None).await.unwrap();
        assert_eq!((&*written.what.0, written.checked), ("5d41402abc4b2a76b9719d911017c592", true));
        assert_eq!(fixture.bucket.head(&key("k")).await.unwrap().unwrap().is_as_written, Some(true));
    }
}

#[test]
fn invalid_endpoints_names_and_certificates_are_rejected() {
    for endpoint in
        ["", "localhost:9000", "ftp://host", "http://", "http://user@host", "http://:pw@host", "http://host/?a=b"]
    {
        let server = S3Server::connect(S3Config::new(endpoint, "r"));
        assert!(matches!(server, Err(S3Error::Endpoint)), "{endpoint}");
    }
    let server = S3Server::connect(S3Config::new("http://localhost:9000/", "r")).unwrap();
    for name in ["", ".", "..", "a/b", "a?b", "é"] {
        assert!(server.bucket(name).is_err(), "{name}");
    }
    let pem = S3Config {
        ca_pem: Some(b"-----BEGIN CERTIFICATE-----\nno\n-----END CERTIFICATE-----".into()),
        ..S3Config::new("https://h", "r")
    };
    assert!(matches!(S3Server::connect(pem), Err(S3Error::Tls(_))));
}
