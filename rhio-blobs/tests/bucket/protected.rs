//! Buckets that keep what is in them: versions, and objects that nobody may change.

use rhio_blobs::bucket::s3::S3Server;
use rhio_blobs::bucket::{Bucket, BucketError, Condition, Labels};
use testkit::{ObjectServer, eventually};

use crate::on_servers;
use crate::setup::{Place, config_at, content, get, key, pattern, put};

on_servers!(what_an_app_writes_over_ours_is_told_apart_or_known_not_to_be);

/// Either the note goes with our object, or the bucket is known to leave it there.
async fn what_an_app_writes_over_ours_is_told_apart_or_known_not_to_be(place: &Place) {
    let labels = Labels::of_author(Default::default(), "ab".repeat(32), "01".repeat(32));
    place.bucket.put(&key("folder/k"), content("ours"), &labels, &Condition::None).await.unwrap();
    let theirs = testkit::Bucket::new(&place.endpoint(), place.bucket.name());
    theirs.put("folder/k", "theirs").await;
    let there = place.bucket.head(&key("folder/k")).await.unwrap().unwrap();
    let outlived = place.bucket.outlived_by_labels(&key("folder/k")).await.unwrap();
    assert_eq!(there.own_origin().is_some(), outlived, "{there:?}");
    assert_eq!(theirs.keys().await, ["folder/k"], "nothing is left of the question");
}

/// Whoever asks next uses what is there. `forbidden`: where nothing may be written either.
async fn what_stays_of_the_question(forbidden: &str, asked: [&str; 3]) -> Vec<String> {
    let place = crate::setup::on_s3().await;
    let (name, server) = (place.bucket.name(), place.weed.as_ref().unwrap());
    let statement = |effect: &str, action: &str, resource: &str| {
        let resource = format!("arn:aws:s3:::{name}{resource}");
        format!(r#"{{"Effect":"{effect}","Principal":"*","Action":"{action}","Resource":"{resource}"}}"#)
    };
    let statements = [
        statement("Allow", "s3:*", ""),
        statement("Allow", "s3:*", "/*"),
        statement("Deny", "s3:DeleteObject", "/*"),
        statement("Deny", "s3:PutObject", forbidden),
    ];
    let theirs = server.bucket(name);
    theirs.set(None, "policy", &format!(r#"{{"Version":"2012-10-17","Statement":[{}]}}"#, statements.join(","))).await;
    for asked in asked {
        // As after a new start.
        let bucket = crate::setup::s3_bucket(server, name);
        assert!(!bucket.outlived_by_labels(&key(asked)).await.unwrap());
        assert_eq!(crate::setup::keys(&*bucket).await, Vec::<String>::new(), "it is nobody's object");
    }
    theirs.keys().await
}

#[tokio::test]
async fn where_nothing_may_be_deleted_one_probe_stays() {
    assert_eq!(what_stays_of_the_question("/secret/*", ["a", "b/c", "d/e/f"]).await, [".rhio-probe"]);
    let near = what_stays_of_the_question("/.rhio-probe", ["b/1", "b/c/2", "b/c/d/3"]).await;
    assert_eq!(near, ["b/.rhio-probe"]);
}

/// In seconds from now, as S3 writes it.
fn retention(seconds: u64) -> String {
    let until = time::OffsetDateTime::now_utc() + std::time::Duration::from_secs(seconds);
    let until = until.format(&time::format_description::well_known::Rfc3339).unwrap();
    format!("<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>")
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn an_object_that_must_not_be_changed_is_known_from_one_that_we_may_not_change() {
    let server = ObjectServer::versity(&[]).await;
    let theirs = testkit::Bucket::new(&server.endpoint(), "locked");
    theirs.create_locked().await;
    let bucket = S3Server::connect(config_at(server.endpoint())).unwrap().bucket("locked").unwrap();
    let etag = put(&bucket, "k", "one").await;
    theirs.set(Some("k"), "retention", &retention(5)).await;
    let (k, labels) = (key("k"), Labels::default());
    let upload = bucket.begin(&k, &labels).await.unwrap();
    let part = bucket.put_part(&upload, 1, 0, content("part")).await.unwrap().what;
    for condition in [Condition::None, Condition::Absent, Condition::Is(etag.clone())] {
        let refused = bucket.put(&k, content("two"), &labels, &condition).await.unwrap_err();
        assert!(matches!(&refused, BucketError::Retained(why) if why.contains("kept until")), "{refused:?}");
    }
    let refused = [
        bucket.complete(&upload, std::slice::from_ref(&part), &Condition::None).await.map(drop),
        bucket.copy((&k, &etag), &k, &labels, &Condition::None).await.map(drop),
        bucket.delete(&k).await,
    ];
    assert!(refused.iter().all(|refused| matches!(refused, Err(BucketError::Retained(_)))), "{refused:?}");
    assert_eq!(get(&bucket, "k").await.unwrap(), b"one");
    // Nothing of the upload is lost by it.
    eventually!(std::time::Duration::from_secs(20), "the end of the retention", {
        bucket.complete(&upload, std::slice::from_ref(&part), &Condition::None).await
    });
    assert_eq!(get(&bucket, "k").await.unwrap(), b"part");
    // What a rule of the bucket's makes of it.
    let days = "<DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention>";
    let rule = format!("<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>{days}</Rule>");
    theirs.set(None, "object-lock", &format!("<ObjectLockConfiguration>{rule}</ObjectLockConfiguration>")).await;
    put(&bucket, "ruled", "one").await;
    let refused = bucket.delete(&key("ruled")).await;
    assert!(matches!(&refused, Err(BucketError::Retained(why)) if why.contains("kept until")), "{refused:?}");
}

/// Where everything that is written is kept, with versions: S3 wants a checksum with each.
#[tokio::test]
async fn a_bucket_with_object_lock_takes_objects_of_every_size() {
    let server = testkit::WeedServer::start().await;
    let theirs = server.bucket("locked");
    theirs.create_locked().await;
    let days = "<DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention>";
    let rule = format!("<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>{days}</Rule>");
    theirs.set(None, "object-lock", &format!("<ObjectLockConfiguration>{rule}</ObjectLockConfiguration>")).await;
    let bucket = crate::setup::s3_bucket(&server, "locked");
    for (len, seed) in [(3, 1), (17 << 20, 2), (5, 3)] {
        put(&*bucket, "k", pattern(len, seed)).await;
        assert!(get(&*bucket, "k").await.unwrap() == pattern(len, seed));
    }
    bucket.delete(&key("k")).await.unwrap();
    assert_eq!(get(&*bucket, "k").await, None);
    put(&*bucket, "k", "again").await;
}
