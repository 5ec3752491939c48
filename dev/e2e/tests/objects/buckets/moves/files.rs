//! A file moves only once it is finished and its copy is durable, and the status names what keeps it.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::PathBuf;
use std::process::Command;

use common::buckets::{Kind, content, delete, get, keys, put, wait_for_keys, wait_for_object, wait_until_gone};
use common::{SOON, entries, finish, start, waits_with};
use rustix::io::Errno;
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, S3Section, eventually};

use crate::buckets::failures::Mount;
use crate::buckets::moves::{assert_hub_has, hub, progress_is, publish, sites, to_b};

/// A system call that fails in one node, as on a file system that a test cannot mount.
struct Fault(PathBuf);

impl Fault {
    fn new(node: &mut Cluster, call: &str, error: Errno) -> Self {
        let folder = node.rhio.folder().to_owned();
        let library = folder.join("faults.so");
        fs::write(folder.join("faults.c"), include_str!("faults.c")).unwrap();
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", "faults.c", "-ldl", "-o"]).arg(&library).current_dir(&folder);
        assert!(compile.status().unwrap().success());
        let switch = folder.join("fault");
        node.rhio.set_env("LD_PRELOAD", library.to_str().unwrap());
        node.rhio.set_env("FAULT_CALL", call);
        node.rhio.set_env("FAULT_ERRNO", &error.raw_os_error().to_string());
        node.rhio.set_env("FAULT_FILE", switch.to_str().unwrap());
        Self(switch)
    }

    fn begin(&self) {
        fs::write(&self.0, "").unwrap();
    }

    fn end(&self) {
        fs::remove_file(&self.0).unwrap();
    }
}

async fn problems(node: &Cluster) -> String {
    node.rhio.get("/health").await.json()["problems"].to_string()
}

async fn await_problem(node: &Cluster, text: &str) {
    eventually!(SOON, text, {
        let problems = problems(node).await;
        if problems.contains(text) { Ok(()) } else { Err(problems) }
    });
}

async fn await_first_copy(hub: &Cluster) {
    eventually!(SOON, "a stored copy", {
        hub.rhio.get("/api/v1/status").await.json()["subscriptions"][0]["applied"]["messages"] == 1
    });
}

async fn notices(node: &Cluster) -> String {
    node.rhio.get("/api/v1/status").await.json()["publications"][0]["notices"].to_string()
}

async fn await_notice(node: &Cluster, text: &str) {
    eventually!(SOON, text, {
        let notices = notices(node).await;
        if notices.contains(text) { Ok(()) } else { Err(notices) }
    });
}

#[tokio::test]
async fn a_file_that_rhio_may_not_check_stays_and_is_named() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("1s")).await;
    a.rhio.allow_event("move-blocked");
    let fault = Fault::new(&mut a, "F_SETLEASE", Errno::ACCESS);
    fault.begin();
    put(&a, "out", "log", "log").await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "the file's fate", problems(&a).await.contains("CAP_LEASE") || keys(&a, "out").await.is_empty());
    assert_eq!(keys(&a, "out").await, ["log"]);
    let findings = String::from_utf8(a.rhio.cli(&["check"]).await.stdout).unwrap();
    assert!(findings.contains("moves only with CAP_LEASE"), "{findings}");

    fault.end();
    wait_until_gone(&a, "out", "log").await;
    eventually!(SOON, "no problem", problems(&a).await == "[]");
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root and setpriv: make test-extra"]
async fn the_packaged_service_sees_the_writer_of_another_users_file() {
    const NOBODY: u32 = 65_534;
    let unit = include_str!("../../../../../../packaging/rhio.service");
    let capabilities = |setting: &str| {
        let names = unit.lines().filter_map(|line| line.strip_prefix(setting)).flat_map(str::split_whitespace);
        names.fold("-all".to_owned(), |all, name| format!("{all},+{}", name.trim_start_matches("CAP_").to_lowercase()))
    };
    let ambient = capabilities("AmbientCapabilities=");
    let bounding = capabilities("CapabilityBoundingSet=");
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let launcher = folder.path().join("service");
    let program = folder.path().join("rhio");
    // The daemon's own path may be closed to that user.
    let script = format!(
        "#!/bin/sh\nchown -R {NOBODY} .\nexec unshare --mount sh -c 'mount --bind {} {program} && exec setpriv --reuid {NOBODY} \
         --regid {NOBODY} --clear-groups --no-new-privs --bounding-set={bounding} --inh-caps={ambient} \
         --ambient-caps={ambient} {program} \"$@\"' - \"$@\"\n",
        testkit::find_rhio().unwrap().display(),
        program = program.display(),
    );
    fs::write(&program, "").unwrap();
    fs::write(&launcher, script).unwrap();
    fs::set_permissions(&launcher, fs::Permissions::from_mode(0o755)).unwrap();
    let out = folder.path().join("out");
    fs::create_dir(&out).unwrap();
    chown(&out, Some(NOBODY), None).unwrap();
    let mut a = Cluster::with("a", NatsOptions::new(), |rhio| {
        rhio.binary(&launcher).open_api().s3(S3Section::folder(folder.path()))
    })
    .await;
    let mut b = hub("b", &a).await;
    publish(&mut a, &[&b], to_b("1h"));
    fs::write(out.join("log"), "first").unwrap();
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "log", b"first").await;
    let mut log = fs::File::options().append(true).open(out.join("log")).unwrap();
    publish(&mut a, &[&b], to_b("1s"));
    a.rhio.restart().await;
    let is_kept = async || notices(&a).await.contains("'log' stays until it is no longer open");
    eventually!(SOON, "the file's fate", is_kept().await || !out.join("log").exists());
    assert!(out.join("log").exists(), "the open file was deleted");
    log.write_all(b", second").unwrap();
    drop(log);
    progress_is(&a, |it| it["freed_objects"] == 1).await;
    assert_eq!(get(&b, "inbox", "log").await.unwrap(), b"first, second");
    finish(a, b).await;
}

async fn assert_waits_for_min_age(mut a: Cluster, mut b: Cluster) {
    a.rhio.allow_event("move-blocked");
    put(&a, "out", "aged", "aged").await;
    start(&mut a, &mut b).await;
    wait_until_gone(&a, "out", "aged").await;

    publish(&mut a, &[&b], to_b("0s"));
    a.rhio.restart().await;
    put(&a, "out", "scan", "scan").await;
    await_problem(&a, "set 'move.min_age'").await;
    assert_eq!(keys(&a, "out").await, ["scan"]);
    let findings = String::from_utf8(a.rhio.cli(&["check"]).await.stdout).unwrap();
    assert!(findings.contains("its file system does not tell"), "{findings}");

    publish(&mut a, &[&b], to_b("1s"));
    a.rhio.reload();
    assert_hub_has(&a, &b, &BTreeMap::from([("scan".to_owned(), b"scan".to_vec())])).await;
    await_notice(&a, "unchanged for 'min_age'").await;
    eventually!(SOON, "no problem", problems(&a).await == "[]");
    finish(a, b).await;
}

#[tokio::test]
async fn min_age_decides_on_a_file_system_that_refuses_every_lease() {
    let (mut a, b) = sites(Kind::Folder, to_b("1s")).await;
    Fault::new(&mut a, "F_SETLEASE", Errno::AGAIN).begin();
    assert_waits_for_min_age(a, b).await;
}

#[tokio::test]
async fn min_age_decides_in_a_folder_that_is_exported_over_nfs() {
    let (mut a, b) = sites(Kind::Folder, to_b("1s")).await;
    let Fault(exports) = Fault::new(&mut a, "etab", Errno::NOENT);
    fs::write(exports, format!("{}\t*(rw,sync)\n", a.folder().canonicalize().unwrap().display())).unwrap();
    assert_waits_for_min_age(a, b).await;
}

#[tokio::test]
async fn an_original_stays_until_its_copy_is_synced() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("1h")).await;
    a.rhio.allow_event("move-blocked");
    let fault = Fault::new(&mut b, "fsync", Errno::IO);
    put(&a, "out", "day/scan", "scan").await;
    start(&mut a, &mut b).await;
    await_first_copy(&b).await;

    fault.begin();
    publish(&mut a, &[&b], to_b("0s"));
    a.rhio.reload();
    await_problem(&a, "fsync").await;
    assert_eq!(keys(&a, "out").await, ["day/scan"]);
    fault.end();
    wait_until_gone(&a, "out", "day/scan").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_lost_copy_is_a_problem_for_as_long_as_its_original_stays() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("1h")).await;
    a.rhio.allow_event("move-blocked");
    put(&a, "out", "scan", "scan").await;
    start(&mut a, &mut b).await;
    await_first_copy(&b).await;
    delete(&b, "inbox", "scan").await;

    publish(&mut a, &[&b], to_b("0s"));
    for _ in 0..2 {
        a.rhio.restart().await;
        await_problem(&a, "node 'b' has lost or altered its copies").await;
    }
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    wait_until_gone(&a, "out", "scan").await;
    eventually!(SOON, "no problem", problems(&a).await == "[]");
    finish(a, b).await;
}

/// Gives the hub's subscription these settings.
fn subscribe(hub: &mut Cluster, edge: &Cluster, settings: &Value) {
    let mut entry = json!({"node": "a", "remote_bucket": "out", "local_bucket": "inbox"});
    entry.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    entries::configure(hub, &[edge], &json!({"subscribe": {"s3_buckets": [entry]}}));
}

async fn assert_named_until_widened(settings: Value, cause: &str) {
    let (mut a, mut b) = sites(Kind::Folder, to_b("0s")).await;
    a.rhio.allow_events(["move-blocked", "bucket_subscription_denied"]);
    b.rhio.allow_event("not-published-for-us");
    subscribe(&mut b, &a, &settings);
    start(&mut a, &mut b).await;
    put(&a, "out", "night/scan", "scan").await;
    await_problem(&a, cause).await;
    assert!(problems(&a).await.contains("'night/scan'"));
    assert_eq!(keys(&a, "out").await, ["night/scan"]);

    subscribe(&mut b, &a, &json!({}));
    wait_until_gone(&a, "out", "night/scan").await;
    eventually!(SOON, "no problem", problems(&a).await == "[]");
    finish(a, b).await;
}

#[tokio::test]
async fn an_object_that_the_hub_leaves_out_is_a_problem_until_the_hub_takes_it() {
    tokio::join!(
        Box::pin(assert_named_until_widened(json!({"prefix": "day/"}), "outside the 'prefix'")),
        Box::pin(assert_named_until_widened(json!({"fetch": "on_demand"}), "'fetch'")),
        Box::pin(assert_named_until_widened(json!({"remote_bucket": "typo"}), "does not subscribe")),
    );
}

#[tokio::test]
async fn a_dropped_subscription_is_a_problem_until_its_objects_are_gone() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("0s")).await;
    a.rhio.allow_event("move-blocked");
    start(&mut a, &mut b).await;
    put(&a, "out", "first", "first").await;
    wait_until_gone(&a, "out", "first").await;
    entries::configure(&mut b, &[&a], &json!({}));
    eventually!(SOON, "no subscription", b.rhio.get("/api/v1/status").await.json()["subscriptions"][0].is_null());

    put(&a, "out", "scan", "scan").await;
    await_problem(&a, "'scan' stays, because node 'b' does not store it: it does not subscribe").await;
    delete(&a, "out", "scan").await;
    eventually!(SOON, "no problem", problems(&a).await == "[]");
    finish(a, b).await;
}

#[tokio::test]
async fn a_key_that_is_taken_at_the_hub_is_a_problem_until_its_object_is_renamed() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("0s")).await;
    a.rhio.allow_event("move-blocked");
    b.rhio.allow_event("object-key-taken");
    put(&b, "inbox", "scan", "the hub's own").await;
    put(&a, "out", "scan", "scan").await;
    start(&mut a, &mut b).await;
    let block = "'scan' stays, because node 'b' does not store it: it reports object-key-taken";
    await_problem(&a, block).await;
    tokio::join!(a.rhio.restart(), b.rhio.restart());
    await_problem(&a, block).await;

    fs::rename(b.folder().join("inbox/scan"), b.folder().join("inbox/own")).unwrap();
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    wait_until_gone(&a, "out", "scan").await;
    eventually!(SOON, "no problem", problems(&a).await == "[]");
    finish(a, b).await;
}

#[tokio::test]
async fn a_hub_without_its_bucket_is_a_problem_until_that_exists() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("0s")).await;
    a.rhio.allow_event("move-blocked");
    b.rhio.allow_event("bucket-missing");
    subscribe(&mut b, &a, &json!({"local_bucket": "later"}));
    put(&a, "out", "scan", "scan").await;
    a.start().await;
    b.rhio.spawn().unwrap();
    await_problem(&a, "'scan' stays, because node 'b' does not store it: it reports bucket-missing").await;

    b.create_bucket("later").await;
    wait_until_gone(&a, "out", "scan").await;
    eventually!(SOON, "no problem", problems(&a).await == "[]");
    finish(a, b).await;
}

#[tokio::test]
async fn a_versioned_bucket_is_named() {
    let (mut a, mut b) = sites(Kind::S3, to_b("1h")).await;
    a.s3().bucket("out").keep_versions().await;
    start(&mut a, &mut b).await;
    await_notice(&a, "lifecycle rule").await;
    finish(a, b).await;
}

#[tokio::test]
async fn hard_links_move_together() {
    let (mut a, mut b) = sites(Kind::Folder, to_b("1h")).await;
    let links = ["0", "1", "2", "3", "4"];
    put(&a, "out", "0", "linked").await;
    for link in &links[1..] {
        fs::hard_link(a.folder().join("out/0"), a.folder().join("out").join(link)).unwrap();
    }
    start(&mut a, &mut b).await;
    wait_for_keys(&b, "inbox", &links).await;

    publish(&mut a, &[&b], to_b("0s"));
    a.rhio.restart().await;
    progress_is(&a, |it| it["freed_objects"] == 5).await;
    assert!(keys(&a, "out").await.is_empty());
    // A link that is published again is a new version, which waits for `min_age`.
    assert_eq!(a.rhio.get("/api/v1/status").await.json()["publications"][0]["sealed"]["messages"], 0);
    assert_eq!(keys(&b, "inbox").await, links);
    finish(a, b).await;
}

/// An edge whose bucket, NATS store and `blobs_dir` are on this disk, and its hub.
async fn sharing(disk: &Mount) -> (Cluster, Cluster) {
    let (mut a, b) = sites(Kind::Folder, to_b("0s")).await;
    for folder in ["nats", "out"] {
        fs::create_dir(disk.path().join(folder)).unwrap();
    }
    a.nats.stop().await;
    fs::remove_dir_all(a.nats.store_path()).unwrap();
    symlink(disk.path().join("nats"), a.nats.store_path()).unwrap();
    a.nats.restart().await;
    a.rhio.rewrite_config(|config| {
        config.s3 = Some(S3Section::folder(disk.path()));
        config.blobs_dir = Some(disk.path().join("blobs").display().to_string());
    });
    (a, b)
}

/// Records until a write fails, and returns the number of files, of which the last is cut short.
fn record(disk: &Mount, name: &str) -> usize {
    let bytes = |number| content(fastrand::u64(..) ^ number as u64, 4 << 20);
    1 + (0..)
        .take_while(|number| fs::write(disk.path().join(format!("out/{name}{number}")), bytes(*number)).is_ok())
        .count()
}

async fn await_space(disk: &Mount) {
    eventually!(SOON, "some space", rustix::fs::statvfs(disk.path()).unwrap().f_bavail > 100);
}

/// `fill` runs while the hub is away, and returns how many files it has written.
async fn assert_drains(fill: impl AsyncFnOnce(&mut Cluster, &Mount) -> usize) {
    let disk = Mount::new("128m");
    let (mut a, mut b) = sharing(&disk).await;
    a.rhio.allow_events(["move-blocked", "blobs-dir", "index-disk", "object_rehash_failed"]);
    b.rhio.allow_event("object-unread");
    common::expect_nats_outage(&mut a);
    common::expect_stalls(&mut a);
    common::expect_departures(&mut b);
    a.start().await;
    fs::write(disk.path().join("out/first"), "first").unwrap();
    progress_is(&a, |it| it["waiting_objects"] == 1).await;
    let files = 1 + fill(&mut a, &disk).await;
    b.start().await;
    let left = || fs::read_dir(disk.path().join("out")).unwrap().count();
    eventually!(SOON * 2, "an empty edge", if left() == 0 { Ok(()) } else { Err(problems(&a).await) });
    assert_eq!(keys(&b, "inbox").await.len(), files);
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs root: make test-extra"]
async fn a_full_disk_drains() {
    assert_drains(async |_, disk| {
        fs::write(disk.path().join("ballast"), vec![0; 110 << 20]).unwrap();
        let files = record(disk, "a");
        // Each further attempt leaves an empty file, whose catalog entry takes space.
        (0..500).for_each(|number| fs::write(disk.path().join(format!("out/{number:0200}")), "").unwrap());
        files + 500
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root: make test-extra"]
async fn a_full_disk_drains_although_its_writer_takes_the_first_released_space() {
    assert_drains(async |_, disk| {
        let files = record(disk, "a");
        await_space(disk).await;
        files + record(disk, "b")
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root: make test-extra"]
async fn a_full_disk_drains_after_restarts() {
    assert_drains(async |a, disk| {
        a.rhio.terminate().await;
        a.nats.stop().await;
        let files = record(disk, "a");
        a.nats.restart().await;
        a.rhio.spawn().unwrap();
        await_space(disk).await;
        // It has derived its limit from the full disk.
        a.nats.restart().await;
        files
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root: make test-extra"]
async fn a_full_disk_that_nats_has_written_to_is_named_and_drains_after_its_restart() {
    const FILES: usize = 100;
    assert_drains(async |a, disk| {
        a.rhio.allow_event("nats-storage-full");
        let fill = |name: &str| fs::write(disk.path().join(name), vec![0; 128 << 20]).unwrap_err();
        fill("ballast");
        fs::remove_file(disk.path().join("blobs/reserve")).unwrap();
        fill("more");
        (0..FILES).for_each(|number| fs::write(disk.path().join(format!("out/{number:0200}")), "").unwrap());
        waits_with(a, "nats-storage-full", "restart").await;

        fs::remove_file(disk.path().join("ballast")).unwrap();
        eventually!(SOON, "a problem that outlasts the full disk", {
            let problems = problems(a).await;
            let is_named = problems.contains("no space left") && !problems.contains("the disk of");
            if is_named { Ok(()) } else { Err(problems) }
        });
        a.nats.restart().await;
        FILES
    })
    .await;
}
