//! Listings and reads: prefixes, control characters, objects without ETags, and gzip.

use std::time::{Duration, SystemTime};

use rhio_blobs::bucket::s3::{S3Bucket, S3Server};
use rhio_blobs::bucket::{Bucket, BucketError, Etag};
use tempfile::TempDir;
use testkit::ObjectServer;

use crate::bucket::fake::{FakeServer, Response};
use crate::bucket::setup::{Fixture, all, config_at, get, key, keys, put};
use crate::on_servers;

fn client(endpoint: String, name: &str) -> S3Bucket {
    S3Server::connect(config_at(endpoint)).unwrap().bucket(name).unwrap()
}

on_servers!(a_listing_stays_below_the_prefix, keys_with_control_characters_are_listed, a_gzip_object_is_read_as_stored);

async fn a_listing_stays_below_the_prefix(fixture: &Fixture) {
    for name in ["other", "team a/1", "team a/b/2", "team ab"] {
        put(&*fixture.bucket, name, name).await;
    }
    let below = |prefix| client(fixture.endpoint(), fixture.bucket.name()).with_prefix(prefix);
    assert_eq!(keys(&below("team a/")).await, ["team a/1", "team a/b/2"]);
    assert_eq!(keys(&below("team a")).await, ["team a/1", "team a/b/2", "team ab"]);
    assert!(keys(&below("none/")).await.is_empty());
}

async fn keys_with_control_characters_are_listed(fixture: &Fixture) {
    // versitygw lists the last three under one name, with equal content.
    let names = [" spaces ", "d\u{1b}/\u{1b}[0m.txt", "k\u{7}", "k\u{1b}", "k\u{fffd}"];
    for name in names {
        put(&*fixture.bucket, name, "same").await;
    }
    assert_eq!(keys(&*fixture.bucket).await, names);
    assert!(fixture.bucket.is_listed(&key("k\u{1b}")).await.unwrap());
    assert_eq!(keys(&client(fixture.endpoint(), fixture.bucket.name()).with_prefix("d\u{1b}/")).await, [names[1]]);
}

async fn a_gzip_object_is_read_as_stored(fixture: &Fixture) {
    let gzip = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x4b\x04\0\x43\xbe\xb7\xe8\x01\0\0\0";
    let text = "compressible ".repeat(1000);
    let app = testkit::Bucket::new(&fixture.endpoint(), fixture.bucket.name());
    app.put_with("gzip", &gzip[..], &[("content-encoding", "gzip"), ("content-type", "text/plain")]).await;
    app.put_with("text", text.clone(), &[("content-type", "text/plain")]).await;
    for (name, stored, encoding) in [("gzip", &gzip[..], Some("gzip")), ("text", text.as_bytes(), None)] {
        let (object, content) = fixture.bucket.open(&key(name)).await.unwrap().unwrap();
        assert_eq!(object.attributes.get("content-encoding"), encoding);
        assert_eq!(all(content).await.unwrap(), stored);
        let part = fixture.bucket.read(&key(name), &object.etag, 3..9).await.unwrap();
        assert_eq!(all(part).await.unwrap(), stored[3..9]);
    }
}

async fn versity_over_files() -> (TempDir, ObjectServer, S3Bucket) {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("bucket")).unwrap();
    let server = ObjectServer::versity_at(folder.path()).await;
    let bucket = client(server.endpoint(), "bucket");
    (folder, server, bucket)
}

/// versitygw has no ETag for a file that was not written through it.
#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn a_file_without_an_etag_is_versioned_by_size_and_time() {
    let (folder, _server, bucket) = versity_over_files().await;
    let (bucket, path) = (&bucket, folder.path().join("bucket/k"));
    let write = |text: &str, age: u64| {
        std::fs::write(&path, text).unwrap();
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(age)).unwrap();
    };
    write("one", 100);
    let first = bucket.list(None).await.unwrap().objects.remove(0);
    assert_eq!(bucket.open(&key("k")).await.unwrap().unwrap().0.etag, first.etag);
    assert_eq!(all(bucket.read(&key("k"), &first.etag, 1..3).await.unwrap()).await.unwrap(), b"ne");
    write("two", 50);
    assert_ne!(bucket.list(None).await.unwrap().objects[0].etag, first.etag);
    assert!(matches!(bucket.read(&key("k"), &first.etag, 0..3).await, Err(BucketError::Changed)));
    assert_eq!(get(bucket, "k").await.unwrap(), b"two");
    assert!(bucket.behavior().lists_without_etags);
}

/// Its continuation token is the last key, masked, which sorts after the keys that follow.
#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn a_page_that_ends_with_a_control_character_loses_no_key() {
    let (folder, _server, bucket) = versity_over_files().await;
    let mut names: Vec<_> = (0..999).map(|number| format!("a{number:03}")).collect();
    names.extend(["k\u{1b}", "ka", "z"].map(String::from));
    names.iter().for_each(|name| std::fs::write(folder.path().join("bucket").join(name), "x").unwrap());
    assert_eq!(keys(&bucket).await, names);
}

const OBJECT: &str = "ETag: \"e\"\r\nLast-Modified: Tue, 01 Dec 2020 20:43:11 GMT\r\n";

fn listing(names: &[&str], is_truncated: bool) -> Response {
    let entry = |name| {
        let fields = "<LastModified>2020-12-01T20:43:11Z</LastModified><ETag>e</ETag><Size>4</Size>";
        format!("<Contents><Key>{name}</Key>{fields}</Contents>")
    };
    let entries: String = names.iter().map(entry).collect();
    (
        200,
        String::new(),
        format!("<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated>{entries}</ListBucketResult>"),
    )
}

fn error(status: u16, code: &str) -> Response {
    (status, String::new(), format!("<Error><Code>{code}</Code></Error>"))
}

#[tokio::test]
async fn a_server_that_ignores_the_prefix_shows_nothing_outside_it() {
    let fake = FakeServer::start(|_| listing(&["other", "other/..", "team/1"], false)).await;
    let page = client(fake.url(), "bucket").with_prefix("team/").list(None).await.unwrap();
    assert_eq!(page.objects.iter().map(|object| object.key.as_str()).collect::<Vec<_>>(), ["team/1"]);
    assert_eq!(page.skipped, []);
}

#[tokio::test]
async fn a_listing_distinguishes_a_missing_key_from_a_forbidden_one() {
    let fake = FakeServer::start(|request| match request.line.split_once("prefix=team%2F") {
        Some((_, rest)) if rest.starts_with("missing") => listing(&[], false),
        Some((_, rest)) if rest.starts_with("short") => listing(&["team/shorter"], true),
        Some((_, rest)) if rest.starts_with("secret") => listing(&["team/secret"], false),
        Some((_, rest)) if rest.starts_with("unsure") => listing(&[], true),
        _ => error(403, "AccessDenied"),
    });
    let bucket = client(fake.await.url(), "bucket").with_prefix("team/");
    for name in ["team/missing", "team/short"] {
        assert_eq!(bucket.head(&key(name)).await.unwrap(), None);
        assert!(bucket.open(&key(name)).await.unwrap().is_none());
        assert!(matches!(bucket.read(&key(name), &Etag("e".into()), 0..1).await, Err(BucketError::Changed)));
    }
    for name in ["team/secret", "team/unsure", "team/unlistable"] {
        assert!(matches!(bucket.head(&key(name)).await, Err(BucketError::Forbidden { .. })), "{name}");
    }
}

#[tokio::test]
async fn a_range_is_read_despite_status_200_and_a_misjudged_condition() {
    for status in [412, 501] {
        let fake = FakeServer::start(move |request| match request.header("if-match") {
            Some(_) => error(status, ""),
            None => (200, format!("{OBJECT}Content-Range: bytes 1-2/4\r\n"), "bc".into()),
        });
        let bucket = client(fake.await.url(), "bucket");
        let read = async |etag: &str, range| bucket.read(&key("k"), &Etag(etag.into()), range).await;
        assert!(matches!(read("old", 1..3).await, Err(BucketError::Changed)));
        assert!(!bucket.behavior().rejects_conditional_get);
        assert_eq!(all(read("e", 1..3).await.unwrap()).await.unwrap(), b"bc");
        assert!(bucket.behavior().rejects_conditional_get);
        assert!(matches!(read("e", 0..2).await, Err(BucketError::Unavailable { .. })));
    }
}

#[tokio::test]
async fn a_listing_supplies_the_time_that_a_response_lacks() {
    let fake = FakeServer::start(|request| match request.line.contains("list-type") {
        true => listing(&["k"], false),
        false => (200, "ETag: \"e\"\r\n".into(), "abcd".into()),
    });
    let object = client(fake.await.url(), "bucket").head(&key("k")).await.unwrap().unwrap();
    assert_eq!((object.size, object.modified), (4, 1_606_855_391_000));
}

/// Both responses have a strong ETag and a length, so only the listed size identifies the stored one.
#[tokio::test]
async fn transcoding_without_a_trace_is_detected_in_both_directions() {
    for (gzip, plain, encoding) in [("4444", "decompressed", Some("gzip")), ("gz", "4444", None)] {
        let fake = FakeServer::start(move |request| match request.header("accept-encoding") {
            _ if request.line.contains("list-type") => listing(&["k"], false),
            Some("gzip") => (200, format!("{OBJECT}Content-Encoding: gzip\r\n"), gzip.into()),
            _ => (200, OBJECT.into(), plain.into()),
        });
        let bucket = client(fake.await.url(), "bucket");
        let (object, content) = bucket.open(&key("k")).await.unwrap().unwrap();
        assert_eq!(object.attributes.get("content-encoding"), encoding);
        assert_eq!(all(content).await.unwrap(), b"4444");
        assert_eq!(get(&bucket, "k").await.unwrap(), b"4444");
        assert!(bucket.behavior().transcodes_gzip);
    }
}

#[tokio::test]
async fn a_compressed_error_document_is_requested_again() {
    let fake = FakeServer::start(|request| match request.header("accept-encoding") {
        Some("gzip") => (403, "Content-Encoding: gzip\r\n".into(), "\0\0".into()),
        _ => error(403, "InvalidObjectState"),
    });
    let opened = client(fake.await.url(), "bucket").open(&key("k")).await;
    assert!(matches!(opened, Err(BucketError::Archived(_))), "{opened:?}");
}

#[tokio::test]
async fn only_a_lasting_error_opens_an_object_without_its_tags() {
    for (status, code, opens) in [
        (501, "NotImplemented", true),
        (403, "AccessDenied", true),
        (403, "ExpiredToken", false),
        (400, "Other", false),
    ] {
        let fake = FakeServer::start(move |request| match request.line.contains("tagging") {
            true => error(status, code),
            false => (200, format!("{OBJECT}x-amz-tagging-count: 1\r\n"), "abcd".into()),
        });
        let bucket = client(fake.await.url(), "bucket");
        assert_eq!(bucket.open(&key("k")).await.is_ok(), opens, "{code}");
        assert_eq!(bucket.behavior().unreadable_tags, opens, "{code}");
        assert_eq!(bucket.describe(&key("k")).await.is_ok(), status == 501, "{code}");
    }
}
