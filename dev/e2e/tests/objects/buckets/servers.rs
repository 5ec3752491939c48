//! Buckets with versioning, retention, encryption, a policy or a quota. A refused operation is reported with a remedy,
//! blocks nothing else, and is retried until it is allowed.

use std::time::{Duration, Instant};

use common::buckets::{
    Kind, content, delete, get, keys, linked, pair_of, put, sync, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, finish, start};
use testkit::{Bucket, Cluster, ObjectServer, eventually};

use crate::buckets::failures::Mount;

/// Above the multipart threshold of the tests' daemons.
const LARGE: usize = (9 << 20) + 3;

/// An author with folders, and a subscriber that follows deletes into a bucket on this server. The caller creates the
/// bucket.
async fn into(server: ObjectServer) -> (Cluster, Cluster, Bucket) {
    let (mut a, mut b) = linked(Kind::Folder, Kind::Folder).await;
    b.keep_in(server);
    a.create_bucket("out").await;
    a.publish_bucket("out");
    b.subscribe_bucket_with("out", "inbox", &a, Some("follow"));
    let inbox = b.bucket("inbox").expect("a server");
    (a, b, inbox)
}

/// Like [`into`], on SeaweedFS.
async fn into_s3() -> (Cluster, Cluster, Bucket) {
    let (a, b) = pair_of(Kind::Folder, Kind::S3, Some("follow")).await;
    let inbox = b.bucket("inbox").expect("a server");
    (a, b, inbox)
}

/// Waits until the subscriber lists an object as missing, with this code and remedy.
async fn wait_for_failure(b: &Cluster, key: &str, code: &str, remedy: &str) {
    eventually!(SOON, format!("'{key}' to be named"), {
        let entry = b.rhio.get("/api/v1/status").await.json()["subscriptions"][0].clone();
        let obstacles = entry["obstacles"].as_array().cloned().unwrap_or_default();
        let one = obstacles.iter().find(|one| one["name"] == key && one["code"] == code);
        let right = one.is_some_and(|one| one["remedy"].as_str().is_some_and(|text| text.contains(remedy)));
        if right && entry["state"] == "active" { Ok(()) } else { Err(entry.to_string()) }
    });
}

async fn replicates_into_a_versioned_bucket(mut a: Cluster, mut b: Cluster, inbox: Bucket) {
    inbox.create().await;
    inbox.keep_versions().await;
    start(&mut a, &mut b).await;
    put(&a, "out", "stays", "stays").await;
    for round in 0..2 {
        for number in [round * 4, round * 4 + 2] {
            let (small, large) = (content(number, 2_000), content(number + 1, LARGE));
            put(&a, "out", "small", small.clone()).await;
            put(&a, "out", "large", large.clone()).await;
            wait_for_object(&b, "inbox", "small", &small).await;
            wait_for_object(&b, "inbox", "large", &large).await;
        }
        for key in ["small", "large"] {
            delete(&a, "out", key).await;
        }
        wait_for_keys(&b, "inbox", &["stays"]).await;
    }
    assert_eq!(inbox.uploads().await, []);
    finish(a, b).await;
}

#[tokio::test]
async fn replicates_into_versioned_seaweedfs() {
    let (a, b, inbox) = into_s3().await;
    replicates_into_a_versioned_bucket(a, b, inbox).await;
}

/// versitygw treats a deleted object as existing, and its version ids cannot take the condition's place.
#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn replicates_into_versioned_versitygw() {
    let (a, mut b, inbox) = into(ObjectServer::versity_with_versions().await).await;
    b.declare_exclusive();
    replicates_into_a_versioned_bucket(a, b, inbox).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn replicates_into_versioned_minio() {
    let (a, b, inbox) = into(ObjectServer::minio().await).await;
    replicates_into_a_versioned_bucket(a, b, inbox).await;
}

#[tokio::test]
async fn an_undelete_is_replicated_and_a_version_rollback_once_it_is_confirmed() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, Some("follow")).await;
    let out = a.s3().bucket("out");
    out.keep_versions().await;
    out.put("stays", "stays").await;
    out.put("k", "first").await;
    let first_written = Instant::now();
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "k", b"first").await;
    // S3 times have whole seconds.
    eventually!(SOON, "the next second", first_written.elapsed() > Duration::from_secs(1));
    out.put("k", "the second").await;
    wait_for_object(&b, "inbox", "k", b"the second").await;
    out.delete("k").await;
    wait_until_gone(&b, "inbox", "k").await;
    // Removes the delete marker, and then the second version.
    out.take_back("k").await;
    wait_for_object(&b, "inbox", "k", b"the second").await;
    b.rhio.allow_event("overwrites-held");
    out.take_back("k").await;
    eventually!(SOON, "the hold", b.rhio.get("/health").await.json()["problems"].to_string().contains("old versions"));
    assert_eq!(get(&b, "inbox", "k").await.unwrap(), b"the second", "no other copy of it is left");
    b.rhio.cli_ok(&["confirm-deletes", "inbox"]).await;
    wait_for_object(&b, "inbox", "k", b"first").await;
    finish(a, b).await;
}

const LOCKED: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                      <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";

/// S3 requires a checksum header on every write to such a bucket.
#[tokio::test]
async fn a_bucket_with_retention_gets_objects_of_every_size() {
    let (mut a, mut b) = linked(Kind::Folder, Kind::S3).await;
    a.create_bucket("out").await;
    a.publish_bucket("out");
    b.subscribe_bucket_with("out", "inbox", &a, Some("follow"));
    let inbox = b.s3().bucket("inbox");
    inbox.create_locked().await;
    inbox.set(None, "object-lock", LOCKED).await;
    // Above 16 MiB, the checksum would be sent as a trailer.
    b.rhio.set_env("RHIO_TEST_LARGEST_PUT", "33554432");
    let proxy = S3Proxy::of(&mut b).await;
    proxy.set(|asked| match asked.is_write() && !asked.summed {
        true => Fate::refusal(400, "InvalidRequest"),
        false => Fate::Pass,
    });
    start(&mut a, &mut b).await;
    let sizes = [0, 5_000, LARGE, 17 << 20];
    for (number, size) in (0..).zip(sizes) {
        put(&a, "out", &format!("k{number}"), content(number, size)).await;
    }
    for (number, size) in (0..).zip(sizes) {
        wait_for_object(&b, "inbox", &format!("k{number}"), &content(number, size)).await;
    }
    put(&a, "out", "k1", "written over").await;
    wait_for_object(&b, "inbox", "k1", b"written over").await;
    delete(&a, "out", "k2").await;
    wait_until_gone(&b, "inbox", "k2").await;
    finish(a, b).await;
}

/// Without versioning, a retained object cannot be replaced.
#[tokio::test]
#[ignore = "needs versitygw: make test-all"]
async fn a_retained_object_is_reported_and_changed_later() {
    let (mut a, mut b, inbox) = into(ObjectServer::versity(&[]).await).await;
    b.rhio.allow_event("object-retained");
    inbox.create_locked().await;
    for key in ["over", "gone", "stays"] {
        put(&a, "out", key, "first").await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["gone", "over", "stays"]).await;
    for key in ["over", "gone"] {
        let until = (jiff::Timestamp::now() + Duration::from_secs(4)).to_string();
        let mode = "<Mode>GOVERNANCE</Mode>";
        let document = format!("<Retention>{mode}<RetainUntilDate>{until}</RetainUntilDate></Retention>");
        inbox.set(Some(key), "retention", &document).await;
    }
    put(&a, "out", "over", "second").await;
    delete(&a, "out", "gone").await;
    wait_for_failure(&b, "over", "object-retained", "wait for the retention period").await;
    wait_for_failure(&b, "gone", "object-retained", "wait for the retention period").await;
    put(&a, "out", "other", "other").await;
    wait_for_object(&b, "inbox", "other", b"other").await;
    assert_eq!(get(&b, "inbox", "over").await.as_deref(), Some(&b"first"[..]));
    wait_for_object(&b, "inbox", "over", b"second").await;
    wait_until_gone(&b, "inbox", "gone").await;
    finish(a, b).await;
}

/// MinIO locks a key while it receives a conditional PUT. The object is too large to buffer and small enough for one PUT.
#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn a_streamed_object_is_created_and_replaced_on_minio() {
    let (mut a, mut b, inbox) = into(ObjectServer::minio().await).await;
    inbox.create().await;
    let (first, second) = (content(1, 17 << 20), content(2, 17 << 20));
    put(&a, "out", "object", first.clone()).await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "object", &first).await;
    put(&a, "out", "object", second.clone()).await;
    wait_for_object(&b, "inbox", "object", &second).await;
    finish(a, b).await;
}

/// Their ETags are not MD5 sums, so they are verified by CRC, or read back until a response has shown the encryption.
#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn objects_arrive_in_a_bucket_that_encrypts_them() {
    let (mut a, mut b, inbox) = into(ObjectServer::minio().await).await;
    inbox.create().await;
    b.declare_exclusive();
    let rule = "<SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>rhio-test</KMSMasterKeyID>";
    let rule = format!("<ApplyServerSideEncryptionByDefault>{rule}</ApplyServerSideEncryptionByDefault>");
    let document =
        format!("<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>");
    inbox.set(None, "encryption", &document).await;
    let (small, large) = (content(1, 5_000), content(2, LARGE));
    put(&a, "out", "small", small.clone()).await;
    put(&a, "out", "large", large.clone()).await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "small", &small).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    let (headers, _) = inbox.head("small").await.expect("it is there");
    assert_eq!(headers["x-amz-server-side-encryption"], "aws:kms");
    put(&a, "out", "small", "written over").await;
    wait_for_object(&b, "inbox", "small", b"written over").await;
    delete(&a, "out", "large").await;
    wait_for_keys(&b, "inbox", &["small"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_policy_blocks_only_the_operations_it_denies() {
    let (mut a, mut b, inbox) = into_s3().await;
    b.rhio.allow_event("s3-permission");
    let statement = |effect: &str, actions: &str, resources: &str| {
        format!(r#"{{"Effect":"{effect}","Principal":"*","Action":{actions},"Resource":{resources}}}"#)
    };
    let all = statement("Allow", r#"["s3:*"]"#, r#"["arn:aws:s3:::inbox","arn:aws:s3:::inbox/*"]"#);
    let objects = r#"["s3:PutObject","s3:GetObject","s3:DeleteObject"]"#;
    let some = statement("Deny", objects, r#"["arn:aws:s3:::inbox/secret/*"]"#);
    inbox.set(None, "policy", &format!(r#"{{"Version":"2012-10-17","Statement":[{all},{some}]}}"#)).await;
    let large = content(1, LARGE);
    put(&a, "out", "secret/small", "small").await;
    put(&a, "out", "secret/large", large.clone()).await;
    put(&a, "out", "a", "a").await;
    start(&mut a, &mut b).await;
    for key in ["secret/small", "secret/large"] {
        wait_for_failure(&b, key, "s3-permission", "policy").await;
    }
    wait_for_object(&b, "inbox", "a", b"a").await;
    sync(&a, &b, "others").await;
    assert_eq!(keys(&b, "inbox").await, ["a", "sync-others-1", "sync-others-2"]);
    inbox.unset("policy").await;
    wait_for_object(&b, "inbox", "secret/small", b"small").await;
    wait_for_object(&b, "inbox", "secret/large", &large).await;
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn a_full_bucket_is_reported_and_recovers() {
    let disk = Mount::new("48m");
    let (mut a, mut b, inbox) = into(ObjectServer::versity_at(disk.path()).await).await;
    b.rhio.allow_event("bucket-full");
    inbox.create().await;
    inbox.put("ballast", vec![0; 44 << 20]).await;
    let (medium, large) = (content(1, 7 << 20), content(2, LARGE));
    put(&a, "out", "medium", medium.clone()).await;
    put(&a, "out", "large", large.clone()).await;
    start(&mut a, &mut b).await;
    wait_for_failure(&b, "medium", "bucket-full", "free space").await;
    wait_for_failure(&b, "large", "bucket-full", "free space").await;
    put(&a, "out", "small", "fits").await;
    wait_for_object(&b, "inbox", "small", b"fits").await;
    inbox.delete("ballast").await;
    wait_for_object(&b, "inbox", "medium", &medium).await;
    // The server needs space for both the parts and the assembled object.
    wait_for_object(&b, "inbox", "large", &large).await;
    let fetched = common::counted(&b, "rhio_transfer_bytes_total").await;
    assert!(fetched <= (medium.len() + LARGE + 4) as f64, "{fetched} bytes were fetched");
    finish(a, b).await;
    drop(disk);
}

/// SeaweedFS rejects `If-None-Match` for `c` once `c/e` exists, so nothing would protect that write.
#[tokio::test]
async fn nested_keys_arrive_where_both_are_listed() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::S3, None).await;
    b.rhio.allow_event("s3-unconditional");
    start(&mut a, &mut b).await;
    for key in ["d", "d/e", "c/e"] {
        put(&a, "out", key, key).await;
        wait_for_object(&b, "inbox", key, key.as_bytes()).await;
    }
    put(&a, "out", "c", "c").await;
    wait_for_failure(&b, "c", "s3-unconditional", "exclusive").await;
    assert_eq!(keys(&b, "inbox").await, ["c/e", "d", "d/e"]);

    b.declare_exclusive();
    b.rhio.restart().await;
    wait_for_keys(&b, "inbox", &["c", "c/e", "d", "d/e"]).await;
    finish(a, b).await;
}

/// MinIO would accept both `d` and `d/e`, but list only the first.
#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn a_shadowing_key_is_reported_until_the_conflict_ends() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Minio, Some("follow")).await;
    b.rhio.allow_event("object-unsuitable");
    start(&mut a, &mut b).await;
    for (first, second) in [("c/d/e", "c"), ("d", "d/e")] {
        put(&a, "out", first, first).await;
        wait_for_object(&b, "inbox", first, first.as_bytes()).await;
        put(&a, "out", second, second).await;
        wait_for_failure(&b, second, "object-unsuitable", "rename").await;
    }
    assert_eq!(keys(&b, "inbox").await, ["c/d/e", "d"]);
    let lag = async || b.rhio.get("/api/v1/status").await.json()["subscriptions"][0]["lag"]["objects"].clone();
    eventually!(SOON, "both to be counted", lag().await == 2);
    delete(&a, "out", "d").await;
    wait_for_keys(&b, "inbox", &["c/d/e", "d/e"]).await;
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn an_object_shadowed_at_the_author_is_not_deleted() {
    let (mut a, mut b) = pair_of(Kind::Minio, Kind::S3, Some("follow")).await;
    // SeaweedFS rejects `If-None-Match` for `d` while `d/e` exists.
    b.declare_exclusive();
    for key in ["d/e", "goes"] {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["d/e", "goes"]).await;
    put(&a, "out", "d", "d").await;
    wait_for_object(&b, "inbox", "d", b"d").await;
    delete(&a, "out", "goes").await;
    wait_until_gone(&b, "inbox", "goes").await;
    assert_eq!(keys(&b, "inbox").await, ["d", "d/e"]);
    finish(a, b).await;
}
