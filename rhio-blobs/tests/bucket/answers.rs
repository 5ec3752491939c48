//! What servers may answer, told by one that answers as a test wants.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rhio_blobs::bucket::s3::{S3Bucket, S3Server};
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Etag, Labels, Skipped, Unfit};
use rhio_core::object::Attributes;

use crate::fake::Fake;
use crate::setup::{config_at, content, key, listed, pattern};

fn bucket(fake: &Fake) -> S3Bucket {
    S3Server::connect(config_at(fake.url())).unwrap().bucket("bucket").unwrap()
}

fn error(code: &str) -> String {
    format!("<Error><Code>{code}</Code><Message>As the test wants.</Message></Error>")
}

/// What is not in memory is sent once only. An upload in parts begins without content, so it can be offered with less.
#[tokio::test]
async fn a_large_object_whose_attributes_are_refused_goes_in_parts_without_them() {
    let tags = Attributes::default().tagged(vec![("a".into(), "1".into())]);
    let long = Attributes::keep([("x-amz-meta-long".to_owned(), "v".repeat(1900))]);
    for (attributes, refused, status, code) in [
        (tags.clone(), "x-amz-tagging", 403, "AccessDenied"),
        (tags, "x-amz-tagging", 501, "NotImplemented"),
        (long, "x-amz-meta-long", 400, "MetadataTooLarge"),
    ] {
        let begun = "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
        let fake = Fake::start(move |asked| match asked.header(refused) {
            Some(_) => (status, String::new(), error(code)),
            None => (200, "ETag: \"e\"\r\n".to_owned(), begun.to_owned()),
        });
        let fake = fake.await;
        let (bucket, k, large) = (bucket(&fake), key("k"), 17 << 20);
        let labels = Labels::of_author(attributes, "ab".repeat(32), "01".repeat(32));
        let written = bucket.put(&k, content(pattern(large, 1)), &labels, &Condition::Absent).await;
        assert!(matches!(&written, Err(BucketError::NotAtOnce(why)) if why.contains(code)), "{written:?}");
        assert_eq!(bucket.begin(&k, &labels).await.unwrap().id, "u");
        // The next one is not sent in vain.
        assert!(bucket.limits().max_put < large as u64);
    }
}

#[tokio::test]
async fn a_large_object_goes_with_its_sum_where_that_is_known() {
    let fake = Fake::start(|_| (200, "ETag: \"e\"\r\n".to_owned(), String::new())).await;
    let name = || Some(Etag("5d41402abc4b2a76b9719d911017c592".into()));
    let (named, likely) =
        (Labels { name: name(), ..Labels::default() }, Labels { likely_name: name(), ..Labels::default() });
    for (labels, sum) in [(named, Some("XUFAKrxLKna5cZ2REBfFkg==")), (likely, None), (Labels::default(), None)] {
        bucket(&fake).put(&key("k"), content(pattern(17 << 20, 1)), &labels, &Condition::None).await.unwrap();
        assert_eq!(fake.asked().last().unwrap().header("content-md5"), sum);
    }
}

/// An object as a listing has it.
fn object(name: &str) -> String {
    format!(
        "<Contents><Key>{name}</Key><LastModified>2020-12-01T20:43:11Z</LastModified><ETag>e</ETag><Size>4</Size>\
         </Contents>"
    )
}

#[tokio::test]
async fn a_listing_without_an_end_ends_with_an_error() {
    let fake = Fake::start(|asked| {
        // The third page leads back to the second one.
        let (name, next) = match asked.line.split_once("continuation-token=") {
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
    assert!(fake.asked().len() < 10, "{}", fake.asked().len());
}

/// Some servers write names as they are, whatever they are asked for.
#[tokio::test]
async fn a_name_that_is_no_text_hides_no_other() {
    let fake = Fake::start(|_| {
        let objects = [object("a"), object("b\0"), object("c\u{fffd}")].concat();
        let text = format!("<ListBucketResult><IsTruncated>false</IsTruncated>{objects}</ListBucketResult>");
        (200, String::new(), text)
    });
    let fake = fake.await;
    let page = bucket(&fake).list(None).await.unwrap();
    assert_eq!(page.objects.iter().map(|object| object.key.as_str()).collect::<Vec<_>>(), ["a"]);
    assert_eq!(page.skipped, ["b\u{fffd}", "c\u{fffd}"].map(|name| Skipped::new(name, Unfit::Name)));
}

/// Then labels may stay, so that content is looked at before it is deleted; and it is asked again.
#[tokio::test]
async fn a_bucket_that_takes_nothing_now_may_be_one_where_labels_stay() {
    let is_full = Arc::new(AtomicBool::new(true));
    let full = Arc::clone(&is_full);
    let fake = Fake::start(move |asked| {
        let object = "ETag: \"e\"\r\nLast-Modified: Tue, 15 Nov 1994 12:45:26 GMT\r\nContent-Length: 0\r\n";
        match asked.line.starts_with("PUT") && full.load(Ordering::Relaxed) {
            true => (507, String::new(), error("XMinioStorageFull")),
            false => (200, object.to_owned(), String::new()),
        }
    });
    let fake = fake.await;
    let bucket = bucket(&fake);
    assert!(bucket.outlived_by_labels(&key("a/k")).await.unwrap());
    is_full.store(false, Ordering::Relaxed);
    assert!(!bucket.outlived_by_labels(&key("a/k")).await.unwrap());
    let asked = fake.asked().len();
    assert!(!bucket.outlived_by_labels(&key("b/k")).await.unwrap());
    assert_eq!(fake.asked().len(), asked, "it is known by now");
}
