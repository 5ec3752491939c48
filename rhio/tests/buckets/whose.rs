//! Whose an object is after apps have copied it, and whether it is what its author has: buckets that feed each other,
//! subscriptions that change, reads that go wrong, files that moved behind a link.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use common::buckets::{
    Kind, bucket_pair, delete, get, keys, linked, pair_of, put, sync, wait_for_keys, wait_for_object, wait_until_gone,
};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, finish, start};
use testkit::{Bucket, eventually};

/// What rhio has noted with an object.
async fn noted(bucket: &Bucket, key: &str) -> Vec<(String, String)> {
    let (headers, _) = bucket.head(key).await.expect("it is there");
    let noted: Vec<_> = headers.into_iter().filter(|(name, _)| name.starts_with("x-amz-meta-")).collect();
    assert!(!noted.is_empty(), "nothing is noted with {key}");
    noted
}

/// Writes an object as an app does that keeps such notes.
async fn put_noted(bucket: &Bucket, key: &str, content: &'static str, noted: &[(String, String)]) {
    let noted: Vec<_> = noted.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    bucket.put_with(key, content, &noted).await;
}

#[tokio::test]
async fn what_an_app_makes_of_objects_that_arrived_is_published_as_its_own() {
    let (mut a, mut b) = linked(Kind::S3, Kind::S3).await;
    for cluster in [&mut a, &mut b] {
        cluster.create_bucket("both").await;
        cluster.publish_bucket("both");
        common::expect_departures(cluster);
    }
    a.subscribe_bucket_with("both", "both", &b, Some("follow"));
    b.subscribe_bucket_with("both", "both", &a, Some("follow"));
    for (cluster, key) in [(&a, "of-a"), (&a, "other-of-a"), (&b, "of-b")] {
        put(cluster, "both", key, key).await;
    }
    start(&mut a, &mut b).await;
    for cluster in [&a, &b] {
        wait_for_keys(cluster, "both", &["of-a", "of-b", "other-of-a"]).await;
    }
    // What rhio has noted with an object travels with each copy.
    let noted = noted(&b.s3().bucket("both"), "of-a").await;
    let ours = a.s3().bucket("both");
    put_noted(&ours, "of-a", "of-a", &noted).await;
    ours.copy("of-b", "copy").await;
    ours.copy("of-b", "moved").await;
    wait_for_object(&b, "both", "copy", b"of-b").await;
    wait_for_object(&b, "both", "moved", b"of-b").await;
    delete(&a, "both", "copy").await;
    wait_until_gone(&b, "both", "copy").await;
    // By then a delete of the others would have been heard as well.
    for cluster in [&a, &b] {
        assert_eq!(keys(cluster, "both").await, ["moved", "of-a", "of-b", "other-of-a"]);
    }
    finish(a, b).await;
}

#[tokio::test]
async fn what_another_subscription_has_left_in_a_bucket_is_replaced() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    a.create_bucket("staging").await;
    a.publish_bucket("staging");
    for (bucket, content) in [("out", "right"), ("staging", "wrong")] {
        for key in ["x", "y"] {
            put(&a, bucket, key, content).await;
        }
    }
    start(&mut a, &mut b).await;
    for (remote, content) in [("out", "right"), ("staging", "wrong"), ("out", "right")] {
        b.rhio.rewrite_config(|config| config.subscribe_buckets[0].remote_bucket = remote.into());
        b.rhio.reload();
        for key in ["x", "y"] {
            wait_for_object(&b, "inbox", key, content.as_bytes()).await;
        }
    }
    // As after a backup of an earlier state was brought back: rhio's own objects with other content of the same length.
    let inbox = b.s3().bucket("inbox");
    let noted = noted(&inbox, "x").await;
    put(&a, "out", "x", "newer").await;
    wait_for_object(&b, "inbox", "x", b"newer").await;
    sync(&a, &b, "newer").await;
    put_noted(&inbox, "x", "right", &noted).await;
    assert!(common::buckets::ask(&b, "rhio.resync", "inbox").await.is_ok());
    wait_for_object(&b, "inbox", "x", b"newer").await;
    finish(a, b).await;
}

#[tokio::test]
async fn what_a_bucket_gives_wrongly_is_not_signed() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    let proxy = S3Proxy::of(&mut a).await;
    let is_read = |asked: &common::s3_proxy::Asked| asked.method == "GET" && asked.path.ends_with("/damaged");
    proxy.set(move |asked| if is_read(asked) { Fate::Damaged } else { Fate::Pass });
    put(&a, "out", "first", "as it is").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "first", b"as it is").await;
    put(&a, "out", "damaged", "as it is, too").await;
    eventually!(SOON, "it to be read", proxy.count(is_read) > 0);
    sync(&a, &b, "meanwhile").await;
    assert_eq!(get(&b, "inbox", "damaged").await, None);
    proxy.heal();
    wait_for_object(&b, "inbox", "damaged", b"as it is, too").await;
    finish(a, b).await;
}

#[tokio::test]
async fn what_was_signed_as_the_bucket_gave_it_once_is_signed_again_as_it_is() {
    let (mut a, mut b) = bucket_pair(Kind::S3).await;
    let proxy = S3Proxy::of(&mut a).await;
    // The version of an object of parts is no sum of its content, so nothing tells that it was read wrongly.
    let read = AtomicUsize::new(0);
    proxy.set(move |asked| match asked.method == "GET" && asked.path.ends_with("/parts") {
        true if read.fetch_add(1, Ordering::Relaxed) == 0 => Fate::Damaged,
        _ => Fate::Pass,
    });
    a.rhio.allow_event("object_hash_mismatch");
    let content: Vec<u8> = (0..30 << 20).map(|at: u32| (at / 1000) as u8).collect();
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(file.path(), &content).expect("it is written");
    a.s3().bucket("out").put_file("parts", file.path()).await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "parts", &content).await;
    finish(a, b).await;
}

#[tokio::test]
async fn files_that_were_moved_behind_a_link_stay_elsewhere() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    a.rhio.allow_text("is a symbolic link");
    b.rhio.allow_text("is a symbolic link");
    common::expect_departures(&mut b);
    put(&a, "out", "big/x", "x").await;
    put(&a, "out", "stays", "stays").await;
    put(&a, "out", "y", "y").await;
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["big/x", "stays", "y"]).await;
    let disk = tempfile::tempdir().expect("a folder");
    let (out, other) = (a.folder().join("out"), disk.path().join("big"));
    fs::create_dir(&other).expect("a folder");
    fs::copy(out.join("big/x"), other.join("x")).expect("it can be copied");
    // A listing between these two steps would see a delete.
    a.rhio.terminate().await;
    fs::remove_dir_all(out.join("big")).expect("it can be removed");
    std::os::unix::fs::symlink(&other, out.join("big")).expect("a link");
    a.start().await;
    delete(&a, "out", "y").await;
    wait_until_gone(&b, "inbox", "y").await;
    sync(&a, &b, "later").await;
    assert_eq!(get(&b, "inbox", "big/x").await.as_deref(), Some(&b"x"[..]));
    // When the link goes, too, nothing is left.
    fs::remove_file(out.join("big")).expect("it can be removed");
    wait_until_gone(&b, "inbox", "big/x").await;
    finish(a, b).await;
}

#[tokio::test]
async fn an_author_that_has_lost_its_state_has_nothing_deleted_that_it_cant_see() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    for cluster in [&mut a, &mut b] {
        common::expect_outages(cluster);
        cluster.rhio.allow_text("is a symbolic link");
    }
    for key in ["dir/x", "current", "deleted", "stays"] {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["current", "deleted", "dir/x", "stays"]).await;
    a.rhio.kill();
    let (out, disk) = (a.folder().join("out"), tempfile::tempdir().expect("a folder"));
    for name in ["dir", "current"] {
        fs::rename(out.join(name), disk.path().join(name)).or_else(|_| fs::remove_dir_all(out.join(name))).ok();
        let _ = fs::remove_file(out.join(name));
        std::os::unix::fs::symlink(disk.path().join(name), out.join(name)).expect("a link");
    }
    delete(&a, "out", "deleted").await;
    common::delete_stream(&a, "RHIO").await;
    a.start().await;
    wait_until_gone(&b, "inbox", "deleted").await;
    sync(&a, &b, "later").await;
    for key in ["dir/x", "current", "stays"] {
        assert_eq!(get(&b, "inbox", key).await.as_deref(), Some(key.as_bytes()));
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_folder_that_was_restored_from_a_backup_is_known_again() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    common::expect_departures(&mut a);
    for key in ["changed", "deleted", "stays"] {
        put(&a, "out", key, "old").await;
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &["changed", "deleted", "stays"]).await;
    b.rhio.terminate().await;
    // Each file becomes another one with the same content and time, as with `cp -a` or `tar`.
    for key in ["changed", "deleted", "stays"] {
        let (file, copy) = (b.folder().join("inbox").join(key), b.folder().join("inbox").join("copy"));
        let time = fs::metadata(&file).and_then(|file| file.modified()).expect("a time");
        fs::copy(&file, &copy).expect("it can be copied");
        fs::File::options().write(true).open(&copy).and_then(|copy| copy.set_modified(time)).expect("it can be set");
        fs::rename(&copy, &file).expect("it can be moved");
    }
    put(&a, "out", "changed", "new").await;
    delete(&a, "out", "deleted").await;
    b.start().await;
    wait_for_object(&b, "inbox", "changed", b"new").await;
    wait_until_gone(&b, "inbox", "deleted").await;
    finish(a, b).await;
}
