//! Writes, reads, listings, copies and deletes, on every kind of bucket.

use futures_util::StreamExt as _;
use futures_util::stream;
use rhio_blobs::bucket::{BucketError, Condition, Etag, ObjectMetadata};
use rhio_core::object::Attributes;

use crate::bucket::setup::{
    Chunks, Fixture, all, content, get, key, keys, listed, metadata, pattern, put, scripted_content,
};
use crate::on_all;

on_all!(
    an_object_round_trips,
    an_empty_object_is_an_object,
    metadata_round_trips,
    range_reads_return_the_requested_bytes,
    another_version_is_not_read,
    a_replaced_object_has_another_version,
    a_failed_body_stores_nothing,
    a_failed_body_keeps_the_existing_object,
    long_listings_have_pages,
    listings_and_heads_agree,
    copies_have_the_content_and_other_labels,
    only_the_requested_version_is_copied,
    a_deleted_object_is_gone,
    a_missing_key_is_none,
);

async fn an_object_round_trips(fixture: &Fixture) {
    let bytes = pattern(9 << 20, 1);
    let etag = put(&*fixture.bucket, "a/b", bytes.clone()).await;
    let object = fixture.bucket.head(&key("a/b")).await.unwrap().unwrap();
    assert_eq!((object.size, &object.etag), (9 << 20, &etag));
    assert_eq!(object.origin, None);
    assert!(object.modified > 1_700_000_000_000);
    assert!(get(&*fixture.bucket, "a/b").await.unwrap() == bytes);
    let (opened, content) = fixture.bucket.open(&key("a/b")).await.unwrap().unwrap();
    assert_eq!(opened, object);
    assert!(all(content).await.unwrap() == bytes);
}

async fn an_empty_object_is_an_object(fixture: &Fixture) {
    let etag = put(&*fixture.bucket, "empty", "").await;
    let object = fixture.bucket.head(&key("empty")).await.unwrap().unwrap();
    assert_eq!((object.size, &object.etag), (0, &etag));
    assert_eq!(get(&*fixture.bucket, "empty").await, Some(vec![]));
    assert!(fixture.bucket.open(&key("empty")).await.unwrap().is_some());
    let other = fixture.bucket.read(&key("empty"), &Etag("other".into()), 0..0).await;
    assert!(matches!(other, Err(BucketError::Changed)));
    assert_eq!(keys(&*fixture.bucket).await, ["empty"]);
}

async fn metadata_round_trips(fixture: &Fixture) {
    for origin in [true, false] {
        let metadata = metadata(origin);
        fixture.bucket.put(&key("k"), content("v"), &metadata, &Condition::None).await.unwrap();
        let object = fixture.bucket.head(&key("k")).await.unwrap().unwrap();
        assert_eq!(object.attributes, metadata.attributes);
        assert_eq!(object.origin, metadata.origin);
        let (object, _) = fixture.bucket.open(&key("k")).await.unwrap().unwrap();
        assert_eq!((object.attributes, object.origin), (metadata.attributes, metadata.origin));
    }
    // Use another key, because versitygw 1.8 keeps the old metadata after an overwrite without any.
    put(&*fixture.bucket, "plain", "v").await;
    let object = fixture.bucket.head(&key("plain")).await.unwrap().unwrap();
    assert_eq!((object.attributes.get("x-amz-meta-colour"), object.origin), (None, None));
}

async fn range_reads_return_the_requested_bytes(fixture: &Fixture) {
    let bytes = pattern(5 << 20, 2);
    let etag = put(&*fixture.bucket, "k", bytes.clone()).await;
    let end = bytes.len() as u64;
    for range in [0..1, 0..end, 1..end, end - 1..end, 4_194_300..4_194_310, 7..7, end..end, 0..0] {
        let content = fixture.bucket.read(&key("k"), &etag, range.clone()).await.unwrap();
        assert_eq!(content.len, range.end - range.start);
        let wanted = &bytes[range.start as usize..range.end as usize];
        assert!(all(content).await.unwrap() == wanted, "{range:?}");
    }
    assert!(matches!(fixture.bucket.read(&key("k"), &etag, end..end + 1).await, Err(BucketError::Changed)));
    assert!(fixture.bucket.read(&key("k"), &etag, end - 1..end + 1).await.is_err());
}

async fn another_version_is_not_read(fixture: &Fixture) {
    let old = put(&*fixture.bucket, "k", "first").await;
    let new = put(&*fixture.bucket, "k", "other").await;
    assert!(matches!(fixture.bucket.read(&key("k"), &old, 0..5).await, Err(BucketError::Changed)));
    assert_eq!(all(fixture.bucket.read(&key("k"), &new, 0..5).await.unwrap()).await.unwrap(), b"other");
    fixture.bucket.delete(&key("k")).await.unwrap();
    assert!(matches!(fixture.bucket.read(&key("k"), &new, 0..5).await, Err(BucketError::Changed)));
}

async fn a_replaced_object_has_another_version(fixture: &Fixture) {
    let one = put(&*fixture.bucket, "k", "one").await;
    let two = put(&*fixture.bucket, "k", "two").await;
    assert_ne!(one, two);
    assert_eq!(get(&*fixture.bucket, "k").await.unwrap(), b"two");
}

async fn a_failed_body_stores_nothing(fixture: &Fixture) {
    let mebibyte = pattern(1 << 20, 3);
    let bodies: Vec<(u64, Chunks<'_>)> = vec![
        (3 << 20, vec![Ok(&mebibyte), Ok(&mebibyte), Err("torn")]),
        (2 << 20, vec![Ok(&mebibyte), Ok(&mebibyte), Err("wrong hash")]),
        (2 << 20, vec![Ok(&mebibyte)]),
        (1 << 20, vec![Ok(&mebibyte), Ok(b"x")]),
        (0, vec![Ok(b"x")]),
        (0, vec![Err("torn")]),
        (5, vec![]),
    ];
    for (number, (len, chunks)) in bodies.into_iter().enumerate() {
        let name = format!("k{number}");
        let what = scripted_content(len, chunks);
        let written = fixture.bucket.put(&key(&name), what, &ObjectMetadata::default(), &Condition::None).await;
        assert!(matches!(written, Err(BucketError::Body(_))), "{number}: {written:?}");
        assert_eq!(fixture.bucket.head(&key(&name)).await.unwrap(), None, "{number}");
    }
    assert_eq!(keys(&*fixture.bucket).await, Vec::<String>::new());
}

async fn a_failed_body_keeps_the_existing_object(fixture: &Fixture) {
    let etag = put(&*fixture.bucket, "k", "good").await;
    let what = scripted_content(6, vec![Ok(b"bad"), Err("torn")]);
    let written = fixture.bucket.put(&key("k"), what, &ObjectMetadata::default(), &Condition::None).await;
    assert!(matches!(written, Err(BucketError::Body(reason)) if reason == "torn"));
    assert_eq!(fixture.bucket.head(&key("k")).await.unwrap().unwrap().etag, etag);
    // A write that is cancelled midway stores nothing either.
    let endless = rhio_blobs::bucket::Content { len: 10, body: Box::pin(stream::once(std::future::pending())) };
    let metadata = ObjectMetadata::default();
    let name = key("k");
    let cancelled = fixture.bucket.put(&name, endless, &metadata, &Condition::None);
    assert!(tokio::time::timeout(std::time::Duration::from_millis(200), cancelled).await.is_err());
    assert_eq!(get(&*fixture.bucket, "k").await.unwrap(), b"good");
}

async fn long_listings_have_pages(fixture: &Fixture) {
    let names: Vec<String> = (0..2_500).map(|n| format!("d{}/{n:05}", n % 3)).collect();
    let puts = names.iter().map(|name| put(&*fixture.bucket, name, ""));
    stream::iter(puts).buffer_unordered(16).collect::<Vec<_>>().await;
    let mut names = names.clone();
    names.sort();
    assert_eq!(keys(&*fixture.bucket).await, names);
    let first = fixture.bucket.list(None).await.unwrap();
    assert!(first.next.is_some() && !first.objects.is_empty());
}

async fn listings_and_heads_agree(fixture: &Fixture) {
    put(&*fixture.bucket, "a", "1").await;
    put(&*fixture.bucket, "b/c", "22").await;
    let objects = listed(&*fixture.bucket).await.unwrap();
    assert_eq!(objects.len(), 2);
    for object in objects {
        let head = fixture.bucket.head(&object.key).await.unwrap().unwrap();
        assert_eq!((head.size, &head.etag), (object.size, &object.etag));
        // An S3 HEAD has whole seconds.
        assert_eq!(head.modified / 1000, object.modified / 1000);
    }
}

async fn copies_have_the_content_and_other_labels(fixture: &Fixture) {
    let bytes = pattern(6 << 20, 4);
    let etag = fixture
        .bucket
        .put(&key("from"), content(bytes.clone()), &metadata(false), &Condition::None)
        .await
        .unwrap()
        .what;
    let other = ObjectMetadata::of_author(Attributes::default(), "ab".repeat(32), "01".repeat(32));
    for name in ["to", "deep/er to +%", "from"] {
        let copied =
            fixture.bucket.copy((&key("from"), &etag), &key(name), &other, &Condition::None).await.unwrap().what;
        let object = fixture.bucket.head(&key(name)).await.unwrap().unwrap();
        assert_eq!((&object.etag, &object.origin), (&copied, &other.origin), "{name}");
        assert_eq!(object.attributes.get("x-amz-meta-colour"), None);
        assert!(get(&*fixture.bucket, name).await.unwrap() == bytes, "{name}");
    }
}

async fn only_the_requested_version_is_copied(fixture: &Fixture) {
    let old = put(&*fixture.bucket, "from", "old").await;
    let new = put(&*fixture.bucket, "from", "new").await;
    let metadata = ObjectMetadata::default();
    let copy = |etag, condition| {
        let (bucket, metadata) = (&fixture.bucket, &metadata);
        async move { bucket.copy((&key("from"), etag), &key("to"), metadata, &condition).await }
    };
    assert!(matches!(copy(&old, Condition::None).await, Err(BucketError::Changed)));
    assert_eq!(fixture.bucket.head(&key("to")).await.unwrap(), None);
    copy(&new, Condition::None).await.unwrap();
    let absent = fixture.bucket.copy((&key("none"), &new), &key("to"), &metadata, &Condition::None).await;
    assert!(matches!(absent, Err(BucketError::Changed)), "{absent:?}");
    assert_eq!(get(&*fixture.bucket, "to").await.unwrap(), b"new");
}

async fn a_deleted_object_is_gone(fixture: &Fixture) {
    put(&*fixture.bucket, "a/b", "1").await;
    put(&*fixture.bucket, "a/c", "1").await;
    fixture.bucket.delete(&key("a/b")).await.unwrap();
    fixture.bucket.delete(&key("a/b")).await.unwrap();
    assert_eq!(keys(&*fixture.bucket).await, ["a/c"]);
    assert_eq!(fixture.bucket.head(&key("a/b")).await.unwrap(), None);
    // A folder or prefix is not an object.
    fixture.bucket.delete(&key("a")).await.unwrap();
    assert_eq!(keys(&*fixture.bucket).await, ["a/c"]);
}

async fn a_missing_key_is_none(fixture: &Fixture) {
    put(&*fixture.bucket, "a/b", "1").await;
    // SeaweedFS reports the folder of `a/b` as an empty object `a/`.
    let folder = fixture.folder.is_some().then_some("a/");
    for name in ["none", "a", "a/b/c", "a/c", "A/b"].into_iter().chain(folder) {
        assert_eq!(fixture.bucket.head(&key(name)).await.unwrap(), None, "{name}");
        assert!(fixture.bucket.open(&key(name)).await.unwrap().is_none(), "{name}");
    }
}
