//! The retry policy and the classification of errors, against scripted responses.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use rhio_blobs::bucket::s3::{S3Bucket, S3Server, S3Stats};
use rhio_blobs::bucket::{Bucket as _, BucketError, Condition, Etag, ObjectMetadata, Part, Upload};

use crate::bucket::fake::{FakeServer, Response};
use crate::bucket::setup::{all, config_at, key, listed};

const EMPTY_LISTING: &str = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";

fn connect(fake: &FakeServer) -> (S3Server, S3Bucket) {
    let server = S3Server::connect(config_at(fake.url())).unwrap();
    let bucket = server.bucket("bucket").unwrap();
    (server, bucket)
}

/// Sends these responses in order, and repeats the last one.
async fn scripted(responses: Vec<Response>) -> FakeServer {
    let count = AtomicUsize::new(0);
    FakeServer::start(move |_| responses[count.fetch_add(1, Ordering::Relaxed).min(responses.len() - 1)].clone()).await
}

fn ok(body: &str) -> Response {
    (200, String::new(), body.to_owned())
}

fn error(status: u16, code: &str, message: &str) -> Response {
    (status, String::new(), format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
}

async fn complete(bucket: &S3Bucket) -> Result<Etag, BucketError> {
    let (upload, part) =
        (Upload { key: key("k"), id: "u".into() }, Part { number: 1, size: 1, etag: Etag("p".into()) });
    Ok(bucket.complete(&upload, &[part], &Condition::None).await?.what)
}

#[tokio::test]
async fn a_long_listing_retries_only_the_throttled_pages() {
    let count = AtomicUsize::new(1);
    let fake = FakeServer::start(move |request| {
        if count.fetch_add(1, Ordering::Relaxed).is_multiple_of(50) {
            return error(503, "SlowDown", "");
        }
        let token = request.line.split_once("continuation-token=").map(|(_, rest)| &rest[..3]);
        let page: u32 = token.map_or(0, |token| token.parse().unwrap());
        ok(&format!(
            "<ListBucketResult><IsTruncated>{}</IsTruncated><NextContinuationToken>{:03}</NextContinuationToken>\
             <Contents><Key>k{page:03}</Key><LastModified>2020-12-01T20:43:11Z</LastModified><ETag>e</ETag>\
             <Size>4</Size></Contents></ListBucketResult>",
            page < 299,
            page + 1
        ))
    });
    let fake = fake.await;
    let (server, bucket) = connect(&fake);
    assert_eq!(server.stats().concurrency_limit, S3Stats::MAX_CONCURRENCY);
    assert_eq!(listed(&bucket).await.unwrap().len(), 300);
    let stats = server.stats();
    assert_eq!((stats.requests["ListObjectsV2"], stats.retries, stats.throttled), (306, 6, 6));
    assert_eq!(stats.last_retry.unwrap().1, "ListObjectsV2: SlowDown (503)");
    assert!(stats.concurrency_limit < S3Stats::MAX_CONCURRENCY);
}

#[tokio::test]
async fn transient_errors_are_retried() {
    for first in [
        error(500, "InternalError", ""),
        (502, String::new(), "<html>Bad Gateway</html>".into()),
        (503, String::new(), String::new()),
        (504, String::new(), String::new()),
        error(429, "TooManyRequests", ""),
        error(400, "RequestTimeout", ""),
        (200, "Content-Length: 999\r\n".into(), EMPTY_LISTING.into()),
        ok(&EMPTY_LISTING[..30]),
        ok(""),
    ] {
        let fake = scripted(vec![first.clone(), ok(EMPTY_LISTING)]).await;
        let listed = connect(&fake).1.list(None).await;
        assert!(listed.is_ok() && fake.requests().len() == 2, "{first:?}: {listed:?}");
    }
}

#[tokio::test]
async fn other_errors_are_not_retried() {
    for response in [error(403, "AccessDenied", ""), error(404, "NoSuchBucket", ""), error(501, "NotImplemented", "")] {
        let fake = scripted(vec![response.clone()]).await;
        let (server, bucket) = connect(&fake);
        assert!(bucket.list(None).await.is_err() && server.stats().retries == 0, "{response:?}");
    }
}

#[tokio::test]
async fn retry_after_is_honoured() {
    let date = rhio_dates::http_date(std::time::SystemTime::now() + std::time::Duration::from_secs(3));
    for value in [date.as_str(), "1"] {
        let began = std::time::Instant::now();
        let fake = scripted(vec![(503, format!("Retry-After: {value}\r\n"), String::new()), ok(EMPTY_LISTING)]).await;
        connect(&fake).1.list(None).await.unwrap();
        assert!(began.elapsed().as_secs() >= 1, "{value}");
    }
}

#[tokio::test]
async fn an_outage_empties_the_retry_budget() {
    let fake = scripted(vec![error(500, "InternalError", "")]).await;
    let (server, bucket) = connect(&fake);
    let failed = bucket.list(None).await.unwrap_err();
    assert_eq!(failed.to_string(), "bucket 'bucket': InternalError (500)");
    assert_eq!(fake.requests().len(), 5);
    join_all((0..40).map(|_| bucket.list(None))).await;
    assert_eq!((server.stats().retries, fake.requests().len()), (100, 141));
    assert!(bucket.list(None).await.is_err());
    assert_eq!(fake.requests().len(), 142);
}

#[tokio::test]
async fn an_error_inside_a_200_response_is_retried() {
    let done = ok("\n <CompleteMultipartUploadResult><ETag>e</ETag></CompleteMultipartUploadResult>");
    let fake = scripted(vec![error(200, "InternalError", ""), ok("<?xml version=\"1.0\"?>\n  "), done]).await;
    assert_eq!(complete(&connect(&fake).1).await.unwrap(), Etag("e".into()));
}

#[tokio::test]
async fn a_missing_upload_is_lost_only_at_the_first_attempt() {
    let fake = scripted(vec![error(504, "", ""), error(404, "NoSuchUpload", "")]).await;
    let bucket = connect(&fake).1;
    let retried = complete(&bucket).await;
    assert!(
        matches!(&retried, Err(BucketError::Unavailable { reason, .. }) if reason.contains("may have been applied"))
    );
    assert!(matches!(complete(&bucket).await, Err(BucketError::NoUpload)));
}

#[tokio::test]
async fn a_download_resumes_only_with_the_same_version_and_offset() {
    let part = |etag: &str, range: &str, body: &str| {
        (206, format!("ETag: \"{etag}\"\r\nContent-Range: bytes {range}/9\r\n"), body.to_owned())
    };
    let broken =
        (206, "ETag: \"e\"\r\nContent-Range: bytes 2-7/9\r\nContent-Length: 6\r\n".to_owned(), "cd".to_owned());
    for (second, expected) in [
        (part("e", "4-7", "efgh"), Some(&b"cdefgh"[..])),
        (part("other", "4-7", "EFGH"), None),
        (part("e", "0-3", "abcd"), None),
        (error(412, "PreconditionFailed", ""), None),
    ] {
        let fake = scripted(vec![broken.clone(), second]).await;
        let content = connect(&fake).1.read(&key("k"), &Etag("e".into()), 2..8).await.unwrap();
        assert_eq!(all(content).await.ok().as_deref(), expected);
        let resumed = &fake.requests()[1];
        assert_eq!((resumed.header("range"), resumed.header("if-match")), (Some("bytes=4-7"), Some("\"e\"")));
    }
}

#[tokio::test]
async fn a_post_without_a_body_has_a_content_length() {
    let fake = FakeServer::start(|request| match request.header("content-length") {
        Some("0") => ok("<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>"),
        _ => error(411, "MissingContentLength", ""),
    });
    assert_eq!(connect(&fake.await).1.begin(&key("k"), &ObjectMetadata::default()).await.unwrap().id, "u");
}

#[tokio::test]
async fn quota_errors_are_reported_as_a_full_bucket() {
    for response in [
        error(403, "AccessDenied", "Cannot upload files, storage cap exceeded."),
        error(403, "AccessDenied", "Forbidden: Object quota is reached, maximum objects for this bucket: 1"),
        error(403, "QuotaExceeded", ""),
        error(403, "InsufficientQuota", ""),
        error(503, "InsufficientCapacity", ""),
        error(400, "XMinioAdminBucketQuotaExceeded", ""),
        error(507, "XMinioStorageFull", ""),
    ] {
        let fake = scripted(vec![response.clone()]).await;
        let (server, bucket) = connect(&fake);
        let begun = bucket.begin(&key("k"), &ObjectMetadata::default()).await;
        assert!(matches!(begun, Err(BucketError::Full { .. })), "{response:?}: {begun:?}");
        assert_eq!(server.stats().retries, 0);
    }
    let fake = scripted(vec![error(403, "AccessDenied", "not authorized on resource: bucket/quota.csv")]).await;
    assert!(matches!(connect(&fake).1.list(None).await, Err(BucketError::Forbidden { .. })));
}

#[tokio::test]
async fn the_region_that_the_server_names_is_shown() {
    let malformed = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>ap-south-1</Region></Error>";
    for response in [(301, "x-amz-bucket-region: ap-south-1\r\n", ""), (400, "", malformed)] {
        let fake = scripted(vec![(response.0, response.1.into(), response.2.into())]).await;
        let bucket = connect(&fake).1;
        for error in [bucket.list(None).await.unwrap_err(), bucket.head(&key("k")).await.unwrap_err()] {
            assert!(error.to_string().contains("the bucket is in region 'ap-south-1', not 'eu-central-1'"), "{error}");
        }
    }
}
