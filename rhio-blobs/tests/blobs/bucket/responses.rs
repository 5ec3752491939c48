//! Unusual server responses, from a scripted server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use rhio_blobs::bucket::s3::{S3Bucket, S3Server};
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Etag, ObjectMetadata, Skipped, Unfit};
use rhio_core::object::Attributes;

use crate::bucket::fake::FakeServer;
use crate::bucket::setup::{config_at, content, key, listed, pattern};

fn bucket(fake: &FakeServer) -> S3Bucket {
    S3Server::connect(config_at(fake.url())).unwrap().bucket("bucket").unwrap()
}

fn error(code: &str) -> String {
    format!("<Error><Code>{code}</Code><Message>As the test wants.</Message></Error>")
}

/// A streamed PUT cannot be retried. CreateMultipartUpload has no content, so it can be retried with fewer attributes.
#[tokio::test]
async fn rejected_attributes_make_a_large_object_fall_back_to_multipart() {
    let tags = Attributes::default().tagged(vec![("a".into(), "1".into())]);
    let long = Attributes::keep([("x-amz-meta-long".to_owned(), "v".repeat(1900))]);
    for (attributes, refused, status, code) in [
        (tags.clone(), "x-amz-tagging", 403, "AccessDenied"),
        (tags, "x-amz-tagging", 501, "NotImplemented"),
        (long, "x-amz-meta-long", 400, "MetadataTooLarge"),
    ] {
        let begun = "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
        let fake = FakeServer::start(move |request| match request.header(refused) {
            Some(_) => (status, String::new(), error(code)),
            None => (200, "ETag: \"e\"\r\n".to_owned(), begun.to_owned()),
        });
        let fake = fake.await;
        let (bucket, k, large) = (bucket(&fake), key("k"), 17 << 20);
        let metadata = ObjectMetadata::of_author(attributes, "ab".repeat(32), "01".repeat(32));
        let written = bucket.put(&k, content(pattern(large, 1)), &metadata, &Condition::Absent).await;
        assert!(matches!(&written, Err(BucketError::NeedsMultipart(why)) if why.contains(code)), "{written:?}");
        assert_eq!(bucket.begin(&k, &metadata).await.unwrap().id, "u");
        // The next large object skips the PUT.
        assert!(bucket.limits().max_put < large as u64);
    }
}

#[tokio::test]
async fn a_streamed_put_sends_content_md5_if_the_etag_is_known() {
    let fake = FakeServer::start(|_| (200, "ETag: \"e\"\r\n".to_owned(), String::new())).await;
    let name = || Some(Etag("5d41402abc4b2a76b9719d911017c592".into()));
    let (named, likely) = (
        ObjectMetadata { etag: name(), ..ObjectMetadata::default() },
        ObjectMetadata { likely_etag: name(), ..ObjectMetadata::default() },
    );
    for (metadata, md5) in
        [(named, Some("XUFAKrxLKna5cZ2REBfFkg==")), (likely, None), (ObjectMetadata::default(), None)]
    {
        bucket(&fake).put(&key("k"), content(pattern(17 << 20, 1)), &metadata, &Condition::None).await.unwrap();
        assert_eq!(fake.requests().last().unwrap().header("content-md5"), md5);
    }
}

/// A server whose object has the ETag `e`, and that fails the first `times` conditional DELETEs. An empty `code` is a
/// proxy's response.
async fn failing_conditional_deletes(status: u16, code: &'static str, times: usize) -> FakeServer {
    let object = "ETag: \"e\"\r\nLast-Modified: Tue, 15 Nov 1994 12:45:26 GMT\r\nContent-Length: 1\r\n";
    let failed = AtomicUsize::new(0);
    FakeServer::start(move |request| match request.header("if-match") {
        Some(_) if failed.fetch_add(1, Ordering::Relaxed) < times => {
            (status, String::new(), if code.is_empty() { String::new() } else { error(code) })
        }
        None if request.line.starts_with("HEAD") => (200, object.to_owned(), String::new()),
        _ => (204, String::new(), String::new()),
    })
    .await
}

fn unconditional_deletes(fake: &FakeServer) -> usize {
    let requests = fake.requests();
    requests.iter().filter(|request| request.line.starts_with("DELETE") && request.header("if-match").is_none()).count()
}

/// A DELETE without the condition could remove a version that is written after the HEAD.
#[tokio::test]
async fn a_delete_that_fails_for_another_reason_keeps_its_condition() {
    for (status, code) in [
        (400, "ExpiredToken"),
        (400, "AuthorizationHeaderMalformed"),
        (401, ""),
        (403, ""),
        (403, "AccessDenied"),
        (403, "RequestTimeTooSkewed"),
        (403, "SignatureDoesNotMatch"),
        (404, "NoSuchKey"),
        (409, "ConditionalRequestConflict"),
        (507, "InsufficientStorage"),
    ] {
        let fake = failing_conditional_deletes(status, code, usize::MAX).await;
        let bucket = bucket(&fake);
        let failure = bucket.delete_version(&key("k"), &Etag("e".into())).await.unwrap_err();
        assert!(failure.to_string().contains(code), "{failure}");
        assert!(failure.to_string().contains(&status.to_string()), "{failure}");
        assert_eq!(unconditional_deletes(&fake), 0, "{status} {code}");
        assert!(!bucket.behavior().rejects_conditional_delete, "{status} {code}");
    }
}

#[tokio::test]
async fn a_delete_keeps_its_condition_after_a_single_generic_400() {
    for code in ["", "InvalidRequest"] {
        let fake = failing_conditional_deletes(400, code, 1).await;
        bucket(&fake).delete_version(&key("k"), &Etag("e".into())).await.unwrap();
        assert_eq!((fake.requests().len(), unconditional_deletes(&fake)), (2, 0), "{code}");
    }
}

#[tokio::test]
async fn a_server_that_rejects_if_match_gets_a_delete_of_the_expected_version_only() {
    for (status, code) in
        [(400, "InvalidArgument"), (400, "NotImplemented"), (412, "PreconditionFailed"), (501, "NotImplemented")]
    {
        let fake = failing_conditional_deletes(status, code, usize::MAX).await;
        let bucket = bucket(&fake);
        bucket.delete_version(&key("k"), &Etag("older".into())).await.unwrap();
        assert_eq!(unconditional_deletes(&fake), 0, "{status} {code}");
        bucket.delete_version(&key("k"), &Etag("e".into())).await.unwrap();
        assert_eq!(unconditional_deletes(&fake), 1, "{status} {code}");
        assert!(bucket.behavior().rejects_conditional_delete, "{status} {code}");
    }
}

/// An object's entry in a listing.
fn object(name: &str) -> String {
    format!(
        "<Contents><Key>{name}</Key><LastModified>2020-12-01T20:43:11Z</LastModified><ETag>e</ETag><Size>4</Size>\
         </Contents>"
    )
}

#[tokio::test]
async fn a_cyclic_listing_fails() {
    let fake = FakeServer::start(|request| {
        // The third page leads back to the second one.
        let (name, next) = match request.line.split_once("continuation-token=") {
            Some((_, rest)) if rest.starts_with("two") => ("b", "three"),
            Some((_, rest)) if rest.starts_with("three") => ("c", "two"),
            _ => ("a", "two"),
        };
        let next = format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{next}</NextContinuationToken>");
        (200, String::new(), format!("<ListBucketResult>{next}{}</ListBucketResult>", object(name)))
    });
    let fake = fake.await;
    let error = listed(&bucket(&fake)).await.unwrap_err();
    assert!(matches!(&error, BucketError::Unavailable { reason, .. } if reason.contains("repeats")), "{error:?}");
    assert!(fake.requests().len() < 10, "{}", fake.requests().len());
}

/// Some servers ignore `encoding-type`.
#[tokio::test]
async fn a_key_that_is_not_utf8_is_skipped_alone() {
    let fake = FakeServer::start(|_| {
        let objects = [object("a"), object("b\0"), object("c\u{fffd}")].concat();
        let text = format!("<ListBucketResult><IsTruncated>false</IsTruncated>{objects}</ListBucketResult>");
        (200, String::new(), text)
    });
    let fake = fake.await;
    let page = bucket(&fake).list(None).await.unwrap();
    assert_eq!(page.objects.iter().map(|object| object.key.as_str()).collect::<Vec<_>>(), ["a"]);
    assert_eq!(page.skipped, ["b\u{fffd}", "c\u{fffd}"].map(|name| Skipped::new(name, Unfit::Name)));
}

/// Until the probe succeeds, callers must verify the content before a delete.
#[tokio::test]
async fn a_failed_metadata_probe_assumes_stale_metadata_and_is_retried() {
    let is_full = Arc::new(AtomicBool::new(true));
    let full = Arc::clone(&is_full);
    let fake = FakeServer::start(move |request| {
        let object = "ETag: \"e\"\r\nLast-Modified: Tue, 15 Nov 1994 12:45:26 GMT\r\nContent-Length: 0\r\n";
        match request.line.starts_with("PUT") && full.load(Ordering::Relaxed) {
            true => (507, String::new(), error("XMinioStorageFull")),
            false => (200, object.to_owned(), String::new()),
        }
    });
    let fake = fake.await;
    let bucket = bucket(&fake);
    assert!(bucket.keeps_stale_metadata(&key("a/k")).await.unwrap());
    is_full.store(false, Ordering::Relaxed);
    assert!(!bucket.keeps_stale_metadata(&key("a/k")).await.unwrap());
    let count = fake.requests().len();
    assert!(!bucket.keeps_stale_metadata(&key("b/k")).await.unwrap());
    assert_eq!(fake.requests().len(), count, "the result is cached");
}
