//! Multipart uploads, on every kind of bucket.

use rhio_blobs::bucket::{BucketError, Condition, ObjectMetadata, Part, Upload};

use crate::bucket::setup::{Fixture, content, get, key, keys, metadata, pattern, put, scripted_content};
use crate::on_all;

on_all!(
    parts_become_an_object,
    parts_may_be_unordered_and_repeated,
    another_process_can_resume_an_upload,
    a_failed_part_is_not_listed,
    an_aborted_upload_is_gone,
    uploads_are_found_by_key,
    an_upload_replaces_the_existing_object,
    completion_fails_with_missing_or_different_parts,
);

const PART: usize = 5 << 20;

async fn put_part(fixture: &Fixture, upload: &Upload, number: u32, seed: u64) -> Part {
    let offset = u64::from(number - 1) * PART as u64;
    let written = fixture.bucket.put_part(upload, number, offset, content(pattern(PART, seed))).await.unwrap();
    assert!(written.checked, "part {number} is verified by its checksum");
    written.what
}

async fn parts_become_an_object(fixture: &Fixture) {
    let metadata = metadata(true);
    let name = key("a b/+é");
    let upload = fixture.bucket.begin(&name, &metadata).await.unwrap();
    let one = put_part(fixture, &upload, 1, 1).await;
    let two = fixture.bucket.put_part(&upload, 2, PART as u64, content("end")).await.unwrap().what;
    assert_eq!((one.number, one.size, two.number, two.size), (1, PART as u64, 2, 3));
    assert_eq!(fixture.bucket.head(&name).await.unwrap(), None);
    assert_eq!(keys(&*fixture.bucket).await, Vec::<String>::new());
    let written = fixture.bucket.complete(&upload, &[one, two], &Condition::Absent).await.unwrap();
    assert!(written.checked, "the object is verified by its parts' checksums");
    let etag = written.what;
    let object = fixture.bucket.head(&name).await.unwrap().unwrap();
    assert_eq!((object.size, &object.etag), (PART as u64 + 3, &etag));
    assert_eq!((object.attributes, object.origin), (metadata.attributes, metadata.origin));
    let expected = [pattern(PART, 1).as_ref(), b"end"].concat();
    assert!(get(&*fixture.bucket, "a b/+é").await.unwrap() == expected);
    assert_eq!(fixture.bucket.uploads(&name).await.unwrap(), []);
    assert_eq!(keys(&*fixture.bucket).await, ["a b/+é"]);
    assert!(matches!(fixture.bucket.parts(&upload).await, Err(BucketError::NoUpload)));
}

async fn parts_may_be_unordered_and_repeated(fixture: &Fixture) {
    let upload = fixture.bucket.begin(&key("k"), &ObjectMetadata::default()).await.unwrap();
    put_part(fixture, &upload, 3, 3).await;
    put_part(fixture, &upload, 1, 9).await;
    put_part(fixture, &upload, 2, 2).await;
    let again = put_part(fixture, &upload, 1, 1).await;
    let mut parts = fixture.bucket.parts(&upload).await.unwrap();
    // SeaweedFS cannot order two uploads of a part within one second, so that part is not listed.
    if fixture.weed.is_some() && parts.first().is_some_and(|part| part.number == 2) {
        parts.push(again.clone());
    }
    parts.sort_by_key(|part| part.number);
    assert_eq!(parts.iter().map(|part| part.number).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(parts[0], again);
    let backwards: Vec<_> = parts.into_iter().rev().collect();
    fixture.bucket.complete(&upload, &backwards, &Condition::None).await.unwrap();
    let expected = [pattern(PART, 1), pattern(PART, 2), pattern(PART, 3)].concat();
    assert!(get(&*fixture.bucket, "k").await.unwrap() == expected);
}

async fn another_process_can_resume_an_upload(fixture: &Fixture) {
    let upload = fixture.bucket.begin(&key("k"), &ObjectMetadata::default()).await.unwrap();
    let one = put_part(fixture, &upload, 1, 1).await;
    put_part(fixture, &upload, 3, 3).await;
    // After a restart, only the bucket knows about the upload.
    let found = fixture.bucket.uploads(&key("k")).await.unwrap();
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].upload, upload);
    assert!(found[0].begun > 1_700_000_000_000);
    let parts = fixture.bucket.parts(&found[0].upload).await.unwrap();
    assert_eq!(
        parts.iter().map(|part| (part.number, part.size)).collect::<Vec<_>>(),
        [(1, PART as u64), (3, PART as u64)]
    );
    assert_eq!(parts[0], one);
    put_part(fixture, &upload, 2, 2).await;
    let parts = fixture.bucket.parts(&upload).await.unwrap();
    fixture.bucket.complete(&upload, &parts, &Condition::None).await.unwrap();
    assert_eq!(get(&*fixture.bucket, "k").await.unwrap().len(), 3 * PART);
}

async fn a_failed_part_is_not_listed(fixture: &Fixture) {
    let upload = fixture.bucket.begin(&key("k"), &ObjectMetadata::default()).await.unwrap();
    let bytes = pattern(PART, 1);
    let failing = scripted_content(PART as u64, vec![Ok(&bytes[..PART / 2]), Err("torn")]);
    let failed = fixture.bucket.put_part(&upload, 1, 0, failing).await;
    assert!(matches!(failed, Err(BucketError::Body(_))), "{failed:?}");
    let failing = scripted_content(PART as u64, vec![Ok(&bytes), Err("wrong hash")]);
    let failed = fixture.bucket.put_part(&upload, 2, PART as u64, failing).await;
    assert!(matches!(failed, Err(BucketError::Body(_))), "{failed:?}");
    assert_eq!(fixture.bucket.parts(&upload).await.unwrap(), []);
    for number in [0, 10_001] {
        let failed = fixture.bucket.put_part(&upload, number, 0, content("x")).await;
        assert!(matches!(failed, Err(BucketError::Unsuitable(_))), "{failed:?}");
    }
}

async fn completion_fails_with_missing_or_different_parts(fixture: &Fixture) {
    let upload = fixture.bucket.begin(&key("k"), &ObjectMetadata::default()).await.unwrap();
    let one = put_part(fixture, &upload, 1, 1).await;
    let other = put_part(fixture, &upload, 2, 2).await;
    let never = Part { number: 3, ..one.clone() };
    let another = Part { etag: other.etag, ..one.clone() };
    for parts in [vec![one, never], vec![another]] {
        let done = fixture.bucket.complete(&upload, &parts, &Condition::None).await;
        assert!(matches!(done, Err(BucketError::NotKept(_))), "{done:?}");
    }
    assert_eq!(fixture.bucket.head(&key("k")).await.unwrap(), None);
}

async fn an_aborted_upload_is_gone(fixture: &Fixture) {
    let upload = fixture.bucket.begin(&key("k"), &ObjectMetadata::default()).await.unwrap();
    let part = put_part(fixture, &upload, 1, 1).await;
    fixture.bucket.abort(&upload).await.unwrap();
    fixture.bucket.abort(&upload).await.unwrap();
    assert!(matches!(fixture.bucket.parts(&upload).await, Err(BucketError::NoUpload)));
    assert_eq!(fixture.bucket.uploads(&key("k")).await.unwrap(), []);
    let late = fixture.bucket.put_part(&upload, 2, PART as u64, content("x")).await;
    assert!(matches!(late, Err(BucketError::NoUpload)), "{late:?}");
    let done = fixture.bucket.complete(&upload, &[part], &Condition::None).await;
    assert!(matches!(done, Err(BucketError::NoUpload)), "{done:?}");
    assert_eq!(fixture.bucket.head(&key("k")).await.unwrap(), None);
}

async fn uploads_are_found_by_key(fixture: &Fixture) {
    let mut begun = Vec::new();
    for name in ["a", "a", "ab", "a/b", "b", "a+ %", "a&amp; "] {
        begun.push(fixture.bucket.begin(&key(name), &ObjectMetadata::default()).await.unwrap());
    }
    for (name, count) in [("a", 2), ("ab", 1), ("a/b", 1), ("b", 1), ("a+ %", 1), ("a&amp; ", 1), ("c", 0)] {
        let mut found: Vec<_> =
            fixture.bucket.uploads(&key(name)).await.unwrap().into_iter().map(|listed| listed.upload.id).collect();
        let mut wanted: Vec<_> =
            begun.iter().filter(|upload| upload.key == key(name)).map(|upload| upload.id.clone()).collect();
        found.sort();
        wanted.sort();
        assert_eq!(found, wanted, "{name}");
        assert_eq!(found.len(), count);
    }
}

async fn an_upload_replaces_the_existing_object(fixture: &Fixture) {
    put(&*fixture.bucket, "k", "old").await;
    let upload = fixture.bucket.begin(&key("k"), &ObjectMetadata::default()).await.unwrap();
    let part = fixture.bucket.put_part(&upload, 1, 0, content("new")).await.unwrap().what;
    assert_eq!(get(&*fixture.bucket, "k").await.unwrap(), b"old");
    fixture.bucket.complete(&upload, &[part], &Condition::None).await.unwrap();
    assert_eq!(get(&*fixture.bucket, "k").await.unwrap(), b"new");
}
