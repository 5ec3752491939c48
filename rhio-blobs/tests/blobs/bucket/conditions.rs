//! Conditional writes, on every kind of bucket.

use rhio_blobs::bucket::{BucketError, Condition, Etag, ObjectMetadata};

use crate::bucket::setup::{Fixture, content, get, key, put};
use crate::on_all;

on_all!(
    if_absent_fails_on_an_existing_key,
    if_match_requires_the_current_version,
    exactly_one_concurrent_create_wins,
    completing_an_upload_is_conditional,
);

async fn put_if(
    fixture: &Fixture,
    name: &str,
    bytes: &'static str,
    condition: &Condition,
) -> Result<Etag, BucketError> {
    let written = fixture.bucket.put(&key(name), content(bytes), &ObjectMetadata::default(), condition).await;
    written.map(|written| written.what)
}

async fn if_absent_fails_on_an_existing_key(fixture: &Fixture) {
    put_if(fixture, "a/k", "one", &Condition::Absent).await.unwrap();
    let second = put_if(fixture, "a/k", "two", &Condition::Absent).await;
    assert!(matches!(second, Err(BucketError::Conflict)), "{second:?}");
    assert_eq!(get(&*fixture.bucket, "a/k").await.unwrap(), b"one");
    fixture.bucket.delete(&key("a/k")).await.unwrap();
    put_if(fixture, "a/k", "three", &Condition::Absent).await.unwrap();
}

async fn if_match_requires_the_current_version(fixture: &Fixture) {
    let one = put(&*fixture.bucket, "k", "one").await;
    let two = put_if(fixture, "k", "two", &Condition::Is(one.clone())).await.unwrap();
    let again = put_if(fixture, "k", "three", &Condition::Is(one)).await;
    assert!(matches!(again, Err(BucketError::Conflict)), "{again:?}");
    assert_eq!(get(&*fixture.bucket, "k").await.unwrap(), b"two");
    fixture.bucket.delete(&key("k")).await.unwrap();
    let gone = put_if(fixture, "k", "four", &Condition::Is(two)).await;
    if fixture.other.as_ref().is_some_and(|server| server.ignores_if_match_on_missing_key()) {
        // Harmless: nothing is overwritten, and after the conflict rhio would store the object as well.
        assert!(gone.is_ok(), "{gone:?}");
        assert_eq!(get(&*fixture.bucket, "k").await.unwrap(), b"four");
    } else {
        assert!(matches!(gone, Err(BucketError::Conflict)), "{gone:?}");
        assert_eq!(get(&*fixture.bucket, "k").await, None);
    }
}

async fn exactly_one_concurrent_create_wins(fixture: &Fixture) {
    let writers = ["a", "b", "c", "d", "e", "f"].map(|bytes| put_if(fixture, "k", bytes, &Condition::Absent));
    let results = futures_util::future::join_all(writers).await;
    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 1, "{results:?}");
    for result in results.into_iter().filter_map(Result::err) {
        assert!(matches!(result, BucketError::Conflict), "{result:?}");
    }
}

async fn completing_an_upload_is_conditional(fixture: &Fixture) {
    let etag = put(&*fixture.bucket, "k", "there").await;
    let upload = fixture.bucket.begin(&key("k"), &ObjectMetadata::default()).await.unwrap();
    let part = fixture.bucket.put_part(&upload, 1, 0, content("part")).await.unwrap().what;
    let parts = std::slice::from_ref(&part);
    for condition in [Condition::Absent, Condition::Is(Etag("other".into()))] {
        let done = fixture.bucket.complete(&upload, parts, &condition).await;
        assert!(matches!(done, Err(BucketError::Conflict)), "{condition:?} {done:?}");
        assert_eq!(get(&*fixture.bucket, "k").await.unwrap(), b"there");
    }
    // A failed condition leaves the upload intact.
    fixture.bucket.complete(&upload, parts, &Condition::Is(etag)).await.unwrap();
    assert_eq!(get(&*fixture.bucket, "k").await.unwrap(), b"part");
}
