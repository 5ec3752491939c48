//! Content headers, user metadata, tags and origins on real servers.

use rhio_blobs::bucket::{BucketError, Condition, Object, ObjectMetadata};
use rhio_core::object::Attributes;

use crate::bucket::setup::{Fixture, content, get, key, pattern};
use crate::on_servers;

on_servers!(
    every_attribute_round_trips,
    later_changes_of_tags_are_seen,
    unsupported_attributes_do_not_block_a_write,
    an_origin_is_valid_only_under_the_written_key,
);

fn attributes(pairs: &[(&str, &str)]) -> Attributes {
    Attributes::keep(pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
}

fn tags(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn everything() -> Attributes {
    let plain = attributes(&[
        ("content-type", "text/csv; charset=utf-8"),
        ("cache-control", "max-age=60, private"),
        ("content-disposition", "attachment; filename=\"a b.csv\""),
        ("content-language", "de, en"),
        ("content-encoding", "gzip"),
        ("expires", "Tue, 01 Jan 2030 00:00:00 GMT"),
        ("x-amz-meta-colour", "red"),
        ("x-amz-meta-mtime", "1577836800.25"),
    ]);
    plain.tagged(tags(&[("site", "edge 7"), ("kind", "a+b=c:d")]))
}

async fn described(fixture: &Fixture, name: &str) -> Object {
    fixture.bucket.describe(&key(name)).await.unwrap().unwrap_or_else(|| panic!("{name} is there"))
}

async fn every_attribute_round_trips(fixture: &Fixture) {
    let metadata = ObjectMetadata { attributes: everything(), ..ObjectMetadata::default() };
    let put = fixture.bucket.put(&key("put"), content("v"), &metadata, &Condition::None).await.unwrap();
    let upload = fixture.bucket.begin(&key("parts"), &metadata).await.unwrap();
    let part = fixture.bucket.put_part(&upload, 1, 0, content("v")).await.unwrap().what;
    fixture.bucket.complete(&upload, &[part], &Condition::None).await.unwrap();
    fixture.bucket.copy((&key("put"), &put.what), &key("copy"), &metadata, &Condition::None).await.unwrap();
    for name in ["put", "parts", "copy"] {
        assert_eq!(described(fixture, name).await.attributes, metadata.attributes, "{name}");
        let (opened, _) = fixture.bucket.open(&key(name)).await.unwrap().unwrap();
        assert_eq!(opened.attributes, metadata.attributes, "{name}");
    }
    // A copy in place, as for a change of attributes only.
    let other = metadata.attributes.clone().tagged(tags(&[("site", "edge 8")]));
    let other = other.iter().map(|(name, value)| (name.to_owned(), value.replace("red", "blue").replace("csv", "txt")));
    let other = ObjectMetadata { attributes: Attributes::keep(other), ..ObjectMetadata::default() };
    let stored = described(fixture, "put").await.etag;
    fixture.bucket.copy((&key("put"), &stored), &key("put"), &other, &Condition::Is(stored.clone())).await.unwrap();
    assert_eq!(described(fixture, "put").await.attributes, other.attributes);
    assert_eq!(get(&*fixture.bucket, "put").await.unwrap(), b"v");
}

async fn later_changes_of_tags_are_seen(fixture: &Fixture) {
    let app = testkit::Bucket::new(&fixture.endpoint(), fixture.bucket.name());
    app.put_with("k", "v", &[("x-amz-tagging", "a=1")]).await;
    let before = described(fixture, "k").await;
    assert_eq!(before.attributes.get("x-amz-tagging"), Some("a=1"));
    for (set, expected) in [(&[("b", "2"), ("a", "3")][..], Some("a=3&b=2")), (&[], None)] {
        app.tag("k", set).await;
        let now = described(fixture, "k").await;
        assert_eq!(now.attributes.get("x-amz-tagging"), expected);
        assert_eq!((now.etag, now.size), (before.etag.clone(), before.size));
    }
}

/// Oversized metadata, too many tags, and invalid header values.
async fn unsupported_attributes_do_not_block_a_write(fixture: &Fixture) {
    let long = "v".repeat(1000);
    let many: Vec<_> = (0..11).map(|number| (format!("k{number}"), "v".to_owned())).collect();
    let large =
        attributes(&[("x-amz-meta-a", &long), ("x-amz-meta-b", &long), ("x-amz-meta-c", &long), ("x-amz-meta-d", "d")]);
    let unusual = attributes(&[
        ("expires", "never"),
        ("content-language", "?"),
        ("x-amz-meta-e", "\u{e9} \u{1f980}"),
        ("x-amz-meta-f", "a\u{3000}b"),
    ]);
    for (name, attributes) in [("large", large), ("tags", unusual.clone().tagged(many)), ("odd", unusual)] {
        let metadata = ObjectMetadata::of_author(attributes, "ab".repeat(32), "01".repeat(32));
        fixture.bucket.put(&key(name), content("v"), &metadata, &Condition::None).await.unwrap();
        let upload = fixture.bucket.begin(&key(name), &metadata).await.unwrap();
        fixture.bucket.abort(&upload).await.unwrap();
        // A streamed PUT cannot be retried with fewer attributes, so it may need a multipart upload.
        let long = fixture.bucket.put(&key("long"), content(pattern(17 << 20, 1)), &metadata, &Condition::None).await;
        assert!(matches!(long, Ok(_) | Err(BucketError::NeedsMultipart(_))), "{name}: {long:?}");
        // The origin still has the intended attributes' digest, so the object is not written again.
        let stored = described(fixture, name).await;
        assert_eq!(stored.own_origin(), metadata.origin.as_ref(), "{name}");
    }
}

async fn an_origin_is_valid_only_under_the_written_key(fixture: &Fixture) {
    let metadata = ObjectMetadata::of_author(Attributes::default(), "ab".repeat(32), "01".repeat(32));
    fixture.bucket.put(&key("ours"), content("v"), &metadata, &Condition::None).await.unwrap();
    assert_eq!(described(fixture, "ours").await.own_origin(), metadata.origin.as_ref());
    // An application copies the object with its metadata.
    let app = testkit::Bucket::new(&fixture.endpoint(), fixture.bucket.name());
    app.copy("ours", "theirs").await;
    let copied = described(fixture, "theirs").await;
    assert!(copied.own_origin().is_none() && copied.origin == metadata.origin, "{copied:?}");
}
