//! Writes to servers that reject headers, limit sizes or require options.

use std::sync::Arc;

use parking_lot::Mutex;
use rhio_blobs::bucket::s3::{S3Bucket, S3Server, WriteOptions};
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Etag, ObjectMetadata, Upload};
use rhio_core::object::Attributes;

use crate::bucket::fake::{FakeServer, Request, Response};
use crate::bucket::setup::{Fixture, config_at, content, get, key, pattern, put};
use crate::on_servers;

on_servers!(an_upload_resumes_with_or_without_declared_crcs);

const MIB: usize = 1 << 20;
const CRC: &str = "x-amz-checksum-crc64nvme";
const ENCRYPTION: &str = "x-amz-server-side-encryption";

fn connect(endpoint: String, name: &str) -> S3Bucket {
    S3Server::connect(config_at(endpoint)).unwrap().bucket(name).unwrap()
}

fn refusal(status: u16, code: &str) -> Response {
    (status, String::new(), format!("<Error><Code>{code}</Code><Message>Refused.</Message></Error>"))
}

/// A server that accepts what `reject` lets through. Only the key `old` exists, with the ETag `e`.
async fn server(reject: impl Fn(&Request) -> Option<Response> + Send + Sync + 'static) -> (FakeServer, S3Bucket) {
    let fake = FakeServer::start(move |request| {
        if let Some(refusal) = reject(request) {
            return refusal;
        }
        let mut headers = "ETag: \"e\"\r\nLast-Modified: Tue, 15 Nov 1994 12:45:26 GMT\r\n".to_owned();
        headers.extend(request.header(CRC).map(|crc| format!("{CRC}: {crc}\r\n")));
        let (root, inner) = match request.line.split(' ').next().unwrap() {
            "GET" if request.line.contains("list-type") => ("ListBucketResult", "<IsTruncated>false</IsTruncated>"),
            "GET" | "HEAD" if !request.line.contains("/old ") => return refusal(404, "NoSuchKey"),
            "POST" if request.line.contains("?uploads") => ("InitiateMultipartUploadResult", "<UploadId>u</UploadId>"),
            "POST" => ("CompleteMultipartUploadResult", "<ETag>e</ETag>"),
            "PUT" if request.header("x-amz-copy-source").is_some() => ("CopyObjectResult", "<ETag>e</ETag>"),
            _ => return (200, headers, String::new()),
        };
        (200, headers, format!("<{root}>{inner}</{root}>"))
    });
    let fake = fake.await;
    let bucket = connect(fake.url(), "bucket");
    (fake, bucket)
}

fn writes(fake: &FakeServer) -> Vec<Request> {
    fake.requests().into_iter().filter(is_write).collect()
}

fn is_write(request: &Request) -> bool {
    request.line.starts_with("PUT") || request.line.starts_with("POST")
}

fn last_write(fake: &FakeServer) -> Request {
    writes(fake).pop().unwrap()
}

fn etag() -> Etag {
    Etag("e".into())
}

fn tagged() -> ObjectMetadata {
    let attributes = Attributes::keep([("x-amz-meta-a".to_owned(), "1".to_owned())]);
    ObjectMetadata { attributes: attributes.tagged(vec![("t".into(), "1".into())]), ..ObjectMetadata::default() }
}

/// Uploads one part and completes.
async fn upload(bucket: &S3Bucket, name: &str, part_size: usize, condition: &Condition) -> Result<(), BucketError> {
    let upload = bucket.begin_sized(&key(name), &tagged(), part_size as u64).await?;
    let part = bucket.put_part(&upload, 1, 0, content("v")).await?.what;
    bucket.complete(&upload, &[part], condition).await.map(drop)
}

#[tokio::test]
async fn a_head_replaces_conditions_that_are_not_implemented() {
    let (fake, bucket) = server(|request| {
        let is_conditional = request.header("if-none-match").or(request.header("if-match")).is_some();
        (is_write(request) && is_conditional).then(|| refusal(501, "NotImplemented"))
    })
    .await;
    let put = async |name, condition| bucket.put(&key(name), content("v"), &tagged(), &condition).await;
    put("new", Condition::Absent).await.unwrap();
    put("old", Condition::Is(etag())).await.unwrap();
    assert_eq!(last_write(&fake).header("x-amz-tagging"), Some("t=1"));
    upload(&bucket, "new", MIB, &Condition::Absent).await.unwrap();
    bucket.copy((&key("old"), &etag()), &key("new"), &tagged(), &Condition::Absent).await.unwrap();
    assert!(bucket.behavior().rejects_conditions && !bucket.behavior().rejects_attributes);

    let before = writes(&fake).len();
    for (name, condition) in [("old", Condition::Absent), ("old", Condition::Is(Etag("f".into())))] {
        assert!(matches!(put(name, condition).await, Err(BucketError::Conflict)));
    }
    put("new", Condition::Absent).await.unwrap();
    assert_eq!(writes(&fake).len(), before + 1, "the rejected header is not sent again");
    assert!(matches!(upload(&bucket, "old", MIB, &Condition::Absent).await, Err(BucketError::Conflict)));
}

#[tokio::test]
async fn rejected_tags_cost_neither_the_condition_nor_the_metadata() {
    let (fake, bucket) =
        server(|request| request.header("x-amz-tagging").map(|_| refusal(501, "NotImplemented"))).await;
    bucket.put(&key("new"), content("v"), &tagged(), &Condition::Absent).await.unwrap();
    let stored = last_write(&fake);
    assert_eq!((stored.header("if-none-match"), stored.header("x-amz-meta-a")), (Some("*"), Some("1")));
    assert!(stored.header("content-md5").is_some());
    assert!(bucket.behavior().rejects_attributes && !bucket.behavior().rejects_conditions);
    let before = writes(&fake).len();
    bucket.put(&key("new"), content("v"), &tagged(), &Condition::Absent).await.unwrap();
    assert_eq!(writes(&fake).len(), before + 2, "accepted headers are not suspected again");
}

#[tokio::test]
async fn if_match_loses_its_quotes_only_where_the_etag_matches() {
    let (fake, bucket) = server(|request| {
        let etags = [request.header("if-match"), request.header("x-amz-copy-source-if-match")];
        etags.into_iter().flatten().any(|etag| etag != "e").then(|| refusal(412, "PreconditionFailed"))
    })
    .await;
    let put = async |etag| bucket.put(&key("old"), content("v"), &tagged(), &Condition::Is(etag)).await;
    assert!(matches!(put(Etag("f".into())).await, Err(BucketError::Conflict)));
    assert!(writes(&fake).len() == 1 && !bucket.behavior().requires_unquoted_etags);
    put(etag()).await.unwrap();
    assert_eq!(last_write(&fake).header("if-match"), Some("e"));
    assert!(bucket.behavior().requires_unquoted_etags);

    let bucket = || connect(fake.url(), "bucket");
    upload(&bucket(), "old", MIB, &Condition::Is(etag())).await.unwrap();
    bucket().copy((&key("old"), &etag()), &key("old"), &tagged(), &Condition::Is(etag())).await.unwrap();
}

#[tokio::test]
async fn a_condition_that_always_fails_is_reported_as_the_servers_fault() {
    let (_fake, bucket) = server(|request| is_write(request).then(|| refusal(412, "PreconditionFailed"))).await;
    let error = bucket.put(&key("old"), content("v"), &tagged(), &Condition::Is(etag())).await.unwrap_err();
    assert!(error.to_string().contains("rejects If-Match although the object's ETag matches"), "{error}");
}

#[tokio::test]
async fn a_copy_omits_only_the_rejected_header() {
    for header in ["x-amz-tagging-directive", "x-amz-copy-source-if-match", "if-match"] {
        let (fake, bucket) =
            server(move |request| request.header(header).map(|_| refusal(501, "NotImplemented"))).await;
        let (old, condition) = (key("old"), Condition::Is(etag()));
        for _ in 0..2 {
            bucket.copy((&old, &etag()), &old, &tagged(), &condition).await.unwrap();
        }
        let stored = last_write(&fake);
        let sent = ["x-amz-tagging-directive", "x-amz-copy-source-if-match", "if-match", "x-amz-meta-a"];
        assert!(sent.iter().all(|name| stored.header(name).is_some() == (*name != header)), "{stored:?}");
        assert!(bucket.behavior().rejects_optional_headers);
        assert_eq!(bucket.behavior().rejects_attributes, header == "x-amz-tagging-directive", "tags need it");
    }
}

#[tokio::test]
async fn a_body_limit_lowers_the_request_size_down_to_the_smallest_part() {
    let (_fake, bucket) = server(|request| is_write(request).then(|| (413, String::new(), "<html>".to_owned()))).await;
    let zeros = |mib| content(vec![0; mib * MIB]);
    for (mib, limit) in [(20, 16), (12, 8)] {
        let result = bucket.put(&key("new"), zeros(mib), &tagged(), &Condition::Absent).await;
        assert!(matches!(result, Err(BucketError::NeedsMultipart(_))), "{result:?}");
        assert_eq!(bucket.limits().max_put, limit << 20);
    }
    let upload = Upload { key: key("new"), id: "u".into() };
    assert!(matches!(bucket.put_part(&upload, 1, 0, zeros(8)).await, Err(BucketError::NeedsMultipart(_))));
    let error = bucket.put_part(&upload, 1, 0, zeros(5)).await.unwrap_err();
    assert!(matches!(&error, BucketError::Unsuitable(why) if why.contains("raise the body size limit")), "{error}");
    assert_eq!(bucket.behavior().max_body, Some(5 << 20));
    assert!(!bucket.behavior().rejects_attributes);
}

#[tokio::test]
async fn a_rejected_part_number_lowers_the_part_limit() {
    let (_fake, bucket) = server(|_| Some(refusal(400, "InvalidArgument"))).await;
    let upload = Upload { key: key("new"), id: "u".into() };
    assert!(matches!(bucket.put_part(&upload, 1000, 0, content("v")).await, Err(BucketError::Unavailable { .. })));
    assert_eq!(bucket.limits().max_parts, 10_000);
    assert!(matches!(bucket.put_part(&upload, 1001, 0, content("v")).await, Err(BucketError::NeedsMultipart(_))));
    assert_eq!(bucket.limits().max_parts, 1000);
}

#[tokio::test]
async fn a_part_has_a_crc_only_if_its_upload_declared_one() {
    for (part_size, is_supported, has_crc) in [(8, true, true), (17, true, false), (8, false, false)] {
        let (fake, bucket) = server(move |request| {
            request
                .header("x-amz-checksum-algorithm")
                .filter(|_| !is_supported)
                .map(|_| refusal(400, "InvalidArgument"))
        })
        .await;
        upload(&bucket, "new", part_size * MIB, &Condition::None).await.unwrap();
        let writes = writes(&fake);
        let [.., creation, part, completion] = &writes[..] else { panic!("{writes:?}") };
        assert_eq!(creation.header("x-amz-checksum-algorithm"), has_crc.then_some("CRC64NVME"));
        assert_eq!(creation.header("x-amz-tagging"), Some("t=1"));
        assert_eq!((part.header(CRC).is_some(), part.header("content-md5").is_some()), (has_crc, !has_crc));
        assert_eq!(completion.body.contains("<ChecksumCRC64NVME>"), has_crc);
    }
}

async fn an_upload_resumes_with_or_without_declared_crcs(fixture: &Fixture) {
    let first = pattern(5 * MIB, 1);
    for (name, part_size) in [("declared", 5 << 20), ("undeclared", 1 << 30)] {
        let upload = fixture.bucket.begin_sized(&key(name), &ObjectMetadata::default(), part_size).await.unwrap();
        assert!(fixture.bucket.put_part(&upload, 1, 0, content(first.clone())).await.unwrap().checked);

        let restarted = connect(fixture.endpoint(), fixture.bucket.name());
        let mut parts = restarted.parts(&upload).await.unwrap();
        parts.push(restarted.put_part(&upload, 2, 5 << 20, content("end")).await.unwrap().what);
        restarted.complete(&upload, &parts, &Condition::Absent).await.unwrap();
        assert!(get(&restarted, name).await.unwrap() == [&first[..], b"end"].concat(), "{name}");
    }
}

fn options(storage_class: &str) -> WriteOptions {
    let mut options = WriteOptions::default();
    (options.kms_key_id, options.storage_class) = (Some("key".into()), Some(storage_class.into()));
    options
}

#[tokio::test]
async fn options_are_sent_with_every_request_that_creates_an_object() {
    for (class, class_of_probes) in [("STANDARD_IA", Some("STANDARD_IA")), ("DEEP_ARCHIVE", None)] {
        let (fake, bucket) = server(|_| None).await;
        let bucket = bucket.with_options(options(class));
        for len in [1, 17 * MIB] {
            bucket.put(&key("new"), content(vec![0; len]), &tagged(), &Condition::Absent).await.unwrap();
        }
        bucket.copy((&key("old"), &etag()), &key("new"), &tagged(), &Condition::Absent).await.unwrap();
        upload(&bucket, "new", MIB, &Condition::Absent).await.unwrap();
        bucket.check_nested(&key("a/b")).await.unwrap();
        let writes = writes(&fake);
        assert_eq!(writes.len(), 8);
        for write in writes {
            let expected = match &write.line {
                line if line.contains("uploadId") => [None; 3],
                line if line.contains(".rhio-probe") => [Some("aws:kms"), Some("key"), class_of_probes],
                _ => [Some("aws:kms"), Some("key"), Some(class)],
            };
            let names = [ENCRYPTION, "x-amz-server-side-encryption-aws-kms-key-id", "x-amz-storage-class"];
            assert_eq!(names.map(|name| write.header(name)), expected, "{}", write.line);
        }
    }
}

#[tokio::test]
async fn an_encrypted_put_is_verified_only_by_its_own_crc() {
    for (reported, is_verified) in [(Some("rosUhgp5mIg="), true), (Some("AAAAAAAAAAA="), false), (None, false)] {
        let (fake, bucket) = server(move |_| {
            let crc = reported.map(|crc| format!("{CRC}: {crc}\r\n")).unwrap_or_default();
            Some((200, format!("ETag: \"e\"\r\n{ENCRYPTION}: aws:kms\r\n{crc}"), String::new()))
        })
        .await;
        // The first response shows that the bucket encrypts by default.
        for sends_crc in [false, true] {
            let written = bucket.put(&key("new"), content("123456789"), &tagged(), &Condition::None).await.unwrap();
            assert_eq!(last_write(&fake).header(CRC).is_some(), sends_crc);
            assert_eq!(written.checked, sends_crc && is_verified);
        }
    }
}

#[tokio::test]
async fn a_put_omits_a_rejected_crc() {
    let (fake, bucket) = server(|request| request.header(CRC).map(|_| refusal(400, "InvalidRequest"))).await;
    let bucket = bucket.with_options(options("STANDARD"));
    assert!(!bucket.put(&key("new"), content("v"), &tagged(), &Condition::Absent).await.unwrap().checked);
    let stored = last_write(&fake);
    assert!(["content-md5", "if-none-match", "x-amz-tagging"].iter().all(|name| stored.header(name).is_some()));
    assert_eq!(bucket.behavior().verifies_part_crc, None);
}

#[tokio::test]
async fn encryption_is_never_dropped() {
    let (fake, bucket) = server(|request| request.header(ENCRYPTION).map(|_| refusal(501, "NotImplemented"))).await;
    let bucket = bucket.with_options(options("STANDARD"));
    let error = bucket.put(&key("new"), content("v"), &tagged(), &Condition::Absent).await.unwrap_err();
    assert!(error.to_string().contains("NotImplemented (501)"), "{error}");
    assert!(upload(&bucket, "new", MIB, &Condition::Absent).await.is_err());
    assert!(writes(&fake).iter().all(|write| write.header(ENCRYPTION) == Some("aws:kms")));
    assert!(!bucket.behavior().rejects_attributes && !bucket.behavior().rejects_conditions);
}

#[tokio::test]
async fn probes_stay_under_the_prefix() {
    for prefix in ["site/a/", "site/a"] {
        // Denied writes make each probe try every folder.
        let (fake, bucket) = server(|request| is_write(request).then(|| refusal(403, "AccessDenied"))).await;
        let bucket = bucket.with_prefix(prefix);
        let name = key(&format!("{prefix}x/y//z"));
        assert!(bucket.check_key(&name, 1).await.is_err());
        assert!(bucket.keeps_stale_metadata(&name).await.unwrap());
        bucket.check_nested(&name).await.unwrap();
        let writes = writes(&fake);
        assert!(writes.len() >= 6, "{writes:?}");
        for Request { line, .. } in writes {
            assert!(line.starts_with(&format!("PUT /bucket/{prefix}")) && line.contains("/.rhio-probe"), "{line}");
        }
    }
}

#[tokio::test]
async fn an_object_is_relabelled_only_if_its_storage_class_stays() {
    let class = Arc::new(Mutex::new("STANDARD"));
    let stored = Arc::clone(&class);
    let (_fake, bucket) = server(move |request| {
        let headers = format!("ETag: \"e\"\r\nx-amz-storage-class: {}\r\n", stored.lock());
        request.line.starts_with("HEAD").then(|| (200, headers, String::new()))
    })
    .await;
    assert!(bucket.can_update_metadata(&key("old")).await.unwrap());
    *class.lock() = "STANDARD_IA";
    assert!(!bucket.can_update_metadata(&key("old")).await.unwrap());
    assert!(bucket.with_options(options("STANDARD_IA")).can_update_metadata(&key("old")).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_object_is_relabelled_once_versioning_is_enabled() {
    let fixture = crate::bucket::setup::on_s3().await;
    put(&*fixture.bucket, "earlier", "v").await;
    assert!(fixture.bucket.can_update_metadata(&key("earlier")).await.unwrap());
    testkit::Bucket::new(&fixture.endpoint(), fixture.bucket.name()).keep_versions().await;
    put(&*fixture.bucket, "later", "v").await;
    for name in ["earlier", "later"] {
        assert!(!fixture.bucket.can_update_metadata(&key(name)).await.unwrap(), "{name}");
    }
}
