//! Buckets that retain data: Object Lock, denied deletes, and metadata that survives an overwrite.

use std::time::{Duration, SystemTime};

use rhio_blobs::bucket::s3::{S3Config, S3Server};
use rhio_blobs::bucket::{Bucket, BucketError, Condition, ObjectMetadata};
use testkit::{ObjectServer, eventually};

use crate::bucket::setup::{Fixture, config_at, content, get, key, pattern, put};
use crate::on_servers;

on_servers!(the_probe_predicts_whether_an_overwrite_keeps_the_origin);

/// Either an application's overwrite removes the origin, or the probe reports that the server keeps it.
async fn the_probe_predicts_whether_an_overwrite_keeps_the_origin(fixture: &Fixture) {
    let metadata = ObjectMetadata::of_author(Default::default(), "ab".repeat(32), "01".repeat(32));
    fixture.bucket.put(&key("folder/k"), content("ours"), &metadata, &Condition::None).await.unwrap();
    let app = testkit::Bucket::new(&fixture.endpoint(), fixture.bucket.name());
    app.put("folder/k", "theirs").await;
    let stored = fixture.bucket.head(&key("folder/k")).await.unwrap().unwrap();
    let is_stale = fixture.bucket.keeps_stale_metadata(&key("folder/k")).await.unwrap();
    assert_eq!(stored.own_origin().is_some(), is_stale, "{stored:?}");
    assert_eq!(app.keys().await, ["folder/k"], "no probe object is left");
}

/// Probes once for each key with deletes denied, and returns the keys that remain. Writes to `forbidden` are denied
/// too.
async fn leftover_probes(forbidden: &str, names: [&str; 3]) -> Vec<String> {
    let fixture = crate::bucket::setup::on_s3().await;
    let (name, server) = (fixture.bucket.name(), fixture.weed.as_ref().unwrap());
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
    let app = server.bucket(name);
    app.set(None, "policy", &format!(r#"{{"Version":"2012-10-17","Statement":[{}]}}"#, statements.join(","))).await;
    for name_to_probe in names {
        // A new client, as after a restart.
        let bucket = crate::bucket::setup::s3_bucket(server, name);
        assert!(!bucket.keeps_stale_metadata(&key(name_to_probe)).await.unwrap());
        assert_eq!(crate::bucket::setup::keys(&*bucket).await, Vec::<String>::new(), "a probe object is not listed");
    }
    app.keys().await
}

#[tokio::test]
async fn one_probe_object_stays_if_deletes_are_denied() {
    assert_eq!(leftover_probes("/secret/*", ["a", "b/c", "d/e/f"]).await, [".rhio-probe"]);
    let near = leftover_probes("/.rhio-probe", ["b/1", "b/c/2", "b/c/d/3"]).await;
    assert_eq!(near, ["b/.rhio-probe"]);
}

/// A retention document that expires in this many seconds.
fn retention(seconds: u64) -> String {
    let until = (jiff::Timestamp::now() + Duration::from_secs(seconds)).to_string();
    format!("<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>")
}

#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn a_locked_object_is_reported_as_retained() {
    let server = ObjectServer::versity(&[]).await;
    let app = testkit::Bucket::new(&server.endpoint(), "locked");
    app.create_locked().await;
    let bucket = S3Server::connect(config_at(server.endpoint())).unwrap().bucket("locked").unwrap();
    let etag = put(&bucket, "k", "one").await;
    app.set(Some("k"), "retention", &retention(5)).await;
    let (k, metadata) = (key("k"), ObjectMetadata::default());
    let upload = bucket.begin(&k, &metadata).await.unwrap();
    let part = bucket.put_part(&upload, 1, 0, content("part")).await.unwrap().what;
    for condition in [Condition::None, Condition::Absent, Condition::Is(etag.clone())] {
        let refused = bucket.put(&k, content("two"), &metadata, &condition).await.unwrap_err();
        assert!(matches!(&refused, BucketError::Retained(why) if why.contains("kept until")), "{refused:?}");
    }
    // By this client's clock the retention has just ended.
    let ahead = S3Config { clock: || SystemTime::now() + Duration::from_secs(6), ..config_at(server.endpoint()) };
    let ahead = S3Server::connect(ahead).unwrap().bucket("locked").unwrap();
    let refused = [
        ahead.delete(&k).await,
        bucket.complete(&upload, std::slice::from_ref(&part), &Condition::None).await.map(drop),
        bucket.copy((&k, &etag), &k, &metadata, &Condition::None).await.map(drop),
        bucket.delete(&k).await,
    ];
    assert!(refused.iter().all(|refused| matches!(refused, Err(BucketError::Retained(_)))), "{refused:?}");
    assert_eq!(get(&bucket, "k").await.unwrap(), b"one");
    // A rejected completion leaves the upload intact.
    eventually!(Duration::from_secs(20), "the end of the retention", {
        bucket.complete(&upload, std::slice::from_ref(&part), &Condition::None).await
    });
    assert_eq!(get(&bucket, "k").await.unwrap(), b"part");
    // The bucket's default retention is detected too.
    let days = "<DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention>";
    let rule = format!("<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>{days}</Rule>");
    app.set(None, "object-lock", &format!("<ObjectLockConfiguration>{rule}</ObjectLockConfiguration>")).await;
    put(&bucket, "ruled", "one").await;
    let refused = bucket.delete(&key("ruled")).await;
    assert!(matches!(&refused, Err(BucketError::Retained(why)) if why.contains("kept until")), "{refused:?}");
}

/// With a default retention, S3 requires a checksum on every write.
#[tokio::test]
async fn a_bucket_with_object_lock_accepts_objects_of_every_size() {
    let server = testkit::WeedServer::start().await;
    let app = server.bucket("locked");
    app.create_locked().await;
    let days = "<DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention>";
    let rule = format!("<ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>{days}</Rule>");
    app.set(None, "object-lock", &format!("<ObjectLockConfiguration>{rule}</ObjectLockConfiguration>")).await;
    let bucket = crate::bucket::setup::s3_bucket(&server, "locked");
    for (len, seed) in [(3, 1), (17 << 20, 2), (5, 3)] {
        put(&*bucket, "k", pattern(len, seed)).await;
        assert!(get(&*bucket, "k").await.unwrap() == pattern(len, seed));
    }
    bucket.delete(&key("k")).await.unwrap();
    assert_eq!(get(&*bucket, "k").await, None);
    put(&*bucket, "k", "again").await;
}
