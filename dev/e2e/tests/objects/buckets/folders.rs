//! Behaviour specific to folder buckets: partly written files, modification times and special files.

use std::fs::{self, File, FileTimes};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use common::buckets::{Heard, Kind, bucket_pair, get, keys, lines_with, pair_of, put, sync, wait_for_object};
use common::{SOON, finish, start};
use serde_json::Value;
use testkit::{Cluster, LogEvent, eventually};

/// 2019-01-01 00:00 UTC.
const THEN: Duration = Duration::from_secs(1_546_300_800);

fn file(cluster: &Cluster, bucket: &str, key: &str) -> PathBuf {
    cluster.folder().join(bucket).join(key)
}

fn set_time(path: &Path) {
    let times = FileTimes::new().set_modified(SystemTime::UNIX_EPOCH + THEN);
    File::options().write(true).open(path).expect("a file").set_times(times).expect("its time can be set");
}

#[tokio::test]
async fn a_file_is_not_read_until_it_settles() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    // Use the default settle time.
    a.rhio.rewrite_config(|config| config.s3.as_mut().expect("a section").settle = None);
    start(&mut a, &mut b).await;
    let events = Heard::at(&b).await;
    let mut half = File::create(file(&a, "out", "slow")).expect("a file");
    for piece in ["one ", "two ", "three ", "four"] {
        half.write_all(piece.as_bytes()).expect("it can be written");
        tokio::time::sleep(Duration::from_millis(1200)).await;
        assert_eq!(get(&b, "inbox", "slow").await, None, "after {piece:?}");
    }
    drop(half);
    wait_for_object(&b, "inbox", "slow", b"one two three four").await;
    events.wait_for("slow").await;
    assert_eq!(events.keys(), ["slow"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_file_is_not_read_until_its_writer_closes_it() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    start(&mut a, &mut b).await;
    // More than the reads that run at once.
    let mut halves: Vec<_> =
        (0..30).map(|number| File::create(file(&a, "out", &number.to_string())).unwrap()).collect();
    halves.iter_mut().for_each(|half| half.write_all(b"one ").unwrap());
    for key in ["later", "d/listed"] {
        put(&a, "out", key, key).await;
        wait_for_object(&b, "inbox", key, key.as_bytes()).await;
    }
    assert_eq!(keys(&b, "inbox").await, ["d/listed", "later"]);
    halves.into_iter().for_each(|mut half| half.write_all(b"two").unwrap());
    for number in 0..30 {
        wait_for_object(&b, "inbox", &number.to_string(), b"one two").await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_log_that_stays_open_is_read_after_a_bounded_time() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    a.rhio.set_env("RHIO_TEST_OPEN_FILE_SECONDS", "1");
    start(&mut a, &mut b).await;
    let mut log = File::create(file(&a, "out", "log")).unwrap();
    for lines in 1..3 {
        log.write_all(b"line\n").unwrap();
        wait_for_object(&b, "inbox", "log", &b"line\n".repeat(lines)).await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_change_with_the_same_size_and_mtime_arrives() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    put(&a, "out", "k", "one").await;
    set_time(&file(&a, "out", "k"));
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "k", b"one").await;
    fs::write(file(&a, "out", "k"), "two").expect("it can be written");
    set_time(&file(&a, "out", "k"));
    wait_for_object(&b, "inbox", "k", b"two").await;
    finish(a, b).await;
}

async fn time_of(cluster: &Cluster, key: &str) -> SystemTime {
    fs::metadata(file(cluster, "inbox", key)).and_then(|found| found.modified()).expect("it is there")
}

#[tokio::test]
async fn mtime_is_replicated() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    put(&a, "out", "old", "from 2019").await;
    set_time(&file(&a, "out", "old"));
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "old", b"from 2019").await;
    assert_eq!(time_of(&b, "old").await, SystemTime::UNIX_EPOCH + THEN);
    // Only the mtime changes.
    put(&a, "out", "young", "today").await;
    wait_for_object(&b, "inbox", "young", b"today").await;
    set_time(&file(&a, "out", "young"));
    eventually!(SOON, "the time to arrive", time_of(&b, "young").await == SystemTime::UNIX_EPOCH + THEN);
    let early = SystemTime::UNIX_EPOCH - Duration::from_millis(86_400_250);
    File::open(file(&a, "out", "old")).expect("a file").set_modified(early).expect("its time can be set");
    eventually!(SOON, "a time before 1970 to arrive", time_of(&b, "old").await == early);
    finish(a, b).await;
}

#[tokio::test]
async fn mtime_survives_a_round_trip_through_s3() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    put(&a, "out", "old", "from 2019").await;
    set_time(&file(&a, "out", "old"));
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "old", b"from 2019").await;
    let (headers, _) = b.s3().bucket("inbox").head("old").await.expect("it is there");
    assert_eq!(headers.get("x-amz-meta-mtime").map(String::as_str), Some("1546300800"));
    finish(a, b).await;

    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    let out = a.s3().bucket("out");
    out.put_with("old", "from 2019", &[("x-amz-meta-mtime", "1546300800.0")]).await;
    out.put("plain", "says nothing").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "old", b"from 2019").await;
    assert_eq!(time_of(&b, "old").await, SystemTime::UNIX_EPOCH + THEN);
    // An object without an mtime gets its S3 write time, in whole seconds.
    wait_for_object(&b, "inbox", "plain", b"says nothing").await;
    let (headers, _) = out.head("plain").await.expect("it is there");
    let written = jiff::fmt::rfc2822::parse(&headers["last-modified"]).expect("a time").timestamp();
    assert_eq!(time_of(&b, "plain").await, SystemTime::try_from(written).unwrap());
    finish(a, b).await;
}

#[tokio::test]
async fn a_change_is_seen_at_once() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    // Rule out detection by polling.
    a.rhio.rewrite_config(|config| config.s3.as_mut().expect("a section").poll_interval = "1h".into());
    start(&mut a, &mut b).await;
    for key in ["one", "deep/er/two", "deep/er/three"] {
        put(&a, "out", key, key).await;
        wait_for_object(&b, "inbox", key, key.as_bytes()).await;
    }
    put(&a, "out", "one", "another").await;
    wait_for_object(&b, "inbox", "one", b"another").await;
    finish(a, b).await;
}

/// The failed objects of the only publication or subscription, once `missing` objects are missing.
async fn failed_objects(cluster: &Cluster, list: &str, missing: u64) -> Vec<(String, String)> {
    eventually!(SOON, format!("{missing} objects to be missing among the {list}, each with its reason"), {
        let entry = cluster.rhio.get("/api/v1/status").await.json()[list][0].clone();
        let text = |one: &Value, name: &str| one[name].as_str().unwrap_or_default().to_owned();
        let all = entry["obstacles"].as_array().into_iter().flatten();
        let all: Vec<_> = all.map(|one| (text(one, "name"), text(one, "problem"))).collect();
        if entry["lag"]["objects"] == missing && all.len() == 2 { Ok(all) } else { Err(entry.to_string()) }
    })
}

#[tokio::test]
async fn each_failed_object_has_its_own_reason() {
    use std::os::unix::ffi::OsStrExt as _;
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    a.rhio.allow_event(LogEvent::code("object-unsuitable").text("not a valid object key"));
    b.rhio.allow_event("object-key-taken");
    b.rhio.set_env("RHIO_TEST_AWAITED_SECONDS", "1");
    for name in [&b"x-\xff"[..], b"x-\xfe"] {
        let path = a.folder().join("out").join(std::ffi::OsStr::from_bytes(name));
        fs::write(path, "nobody gets it").expect("it can be written");
    }
    put(&a, "out", "taken", "of a").await;
    put(&b, "inbox", "taken", "of b").await;
    start(&mut a, &mut b).await;
    let named: Vec<_> = failed_objects(&a, "publications", 2).await.into_iter().map(|(name, _)| name).collect();
    assert_eq!(named, ["x-\\xfe", "x-\\xff"]);
    let failed = failed_objects(&b, "subscriptions", 3).await;
    assert!(failed[0].1.contains("not been able to read 2 objects") && failed[1].0 == "taken", "{failed:?}");
    finish(a, b).await;
}

#[tokio::test]
async fn special_files_and_non_utf8_names_are_reported_and_hide_nothing() {
    use std::os::unix::ffi::OsStrExt as _;
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    a.rhio.allow_events([
        LogEvent::code("object-unsuitable").text("not a valid object key"),
        LogEvent::containing("is a symbolic link"),
    ]);
    put(&a, "out", "before", "1").await;
    let odd = a.folder().join("out").join(std::ffi::OsStr::from_bytes(b"no-\xff-text"));
    fs::write(odd, "nobody gets it").expect("it can be written");
    std::os::unix::fs::symlink("/etc/hostname", file(&a, "out", "link")).expect("a link");
    start(&mut a, &mut b).await;
    put(&a, "out", "zz-behind", "2").await;
    wait_for_object(&b, "inbox", "zz-behind", b"2").await;
    sync(&a, &b, "all").await;
    eventually!(SOON, "both to be named, and one to be missed", {
        let status = a.rhio.get("/api/v1/status").await.json();
        let entry = &status["publications"][0];
        let codes: Vec<_> = entry["obstacles"].as_array().into_iter().flatten().map(|one| &one["code"]).collect();
        let named = codes == ["not-an-object", "object-unsuitable"] && entry["lag"]["objects"] == 1;
        if named { Ok(()) } else { Err(entry.to_string()) }
    });
    eventually!(SOON, "the reader to miss it, too", {
        let status = b.rhio.get("/api/v1/status").await.json();
        status["subscriptions"][0]["lag"]["objects"] == 1
    });
    assert_eq!(lines_with(&a, LogEvent::code("object-unsuitable").text("not a valid object key")), 1);
    assert!(!keys(&b, "inbox").await.iter().any(|key| key.contains("link")));
    finish(a, b).await;
}
