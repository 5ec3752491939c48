//! One site is restored from a backup. The other loses nothing, and the restored one is refilled.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use common::buckets::{self, Kind, copy_files, delete, get, keys, put, wait_for_object};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, counted, entries, finish, start};
use serde_json::json;
use tempfile::TempDir;
use testkit::{Cluster, NatsOptions, ObjectServer, eventually};

use super::super::sites::{has_problem, health_is, identical, leaf_site, send};
use super::{FILES, KEPT, Model, configure, equals, has_bucket, is_ready, move_site, running, sections};

const ROLLED_BACK: &str = "bucket-rolled-back";

struct Backup {
    of: PathBuf,
    copy: TempDir,
}

impl Backup {
    fn take(of: &Path) -> Self {
        let copy = tempfile::tempdir().unwrap();
        copy_files("-a", of, copy.path());
        Self { of: of.to_owned(), copy }
    }

    /// `flags` are those of `cp`.
    fn restore(&self, flags: &str) {
        fs::remove_dir_all(&self.of).unwrap();
        copy_files(flags, self.copy.path(), &self.of);
    }
}

/// Two sites with folders, which have both written objects.
async fn filled() -> (Cluster, Cluster, Model) {
    let (mut a, mut b, mut model) = equals().await;
    model.put_many(&b, "b", 4, "first").await;
    move_site(&b, &a, &model).await;
    a.rhio.allow_events([ROLLED_BACK, "destination_bucket_deleted", "bucket-missing", "object-key-taken"]);
    b.rhio.allow_event("object-missed");
    (a, b, model)
}

/// Each site creates, overwrites and deletes an object. The last two also hit an object of the other site.
async fn change_at_both(a: &Cluster, b: &Cluster, model: &mut Model) {
    for (site, own, other) in [(a, "a", "b"), (b, "b", "a")] {
        model.put(site, &format!("{own}-new"), "new").await;
        model.put(site, &format!("{own}0"), "later on").await;
        model.delete(site, &format!("{own}1")).await;
        model.put(site, &format!("{other}2"), "an edit!").await;
        model.delete(site, &format!("{other}3")).await;
    }
    for site in [a, b] {
        model.reaches(site).await;
    }
}

/// Once later changes have gone both ways, any misread one would have too.
async fn is_refilled(restored: &Cluster, healthy: &Cluster, model: &mut Model) {
    model.reaches(restored).await;
    // An edit replaces only the version that was copied, and the restored files are new ones.
    for site in [restored, healthy] {
        eventually!(SOON, "equal buckets", site.rhio.cli(&["verify", FILES]).await.status.success());
    }
    assert_eq!(model.compare(healthy).await, Ok(()));
    model.delete(restored, "b0").await;
    model.put(healthy, "a0", "after the refill").await;
    for site in [restored, healthy] {
        model.reaches(site).await;
    }
    for site in [restored, healthy] {
        health_is(site, "Running").await;
    }
}

async fn kept(site: &Cluster, key: &str) -> Vec<Vec<u8>> {
    let mut versions = Vec::new();
    for name in keys(site, FILES).await {
        if name.starts_with(KEPT) && name.ends_with(&format!("/{key}")) {
            versions.extend(get(site, FILES, &name).await);
        }
    }
    versions
}

#[tokio::test]
async fn a_restored_volume_is_refilled_and_later_writes_stay() {
    let (mut a, b, mut model) = filled().await;
    a.rhio.terminate().await;
    let backup = Backup::take(a.folder());
    a.start().await;
    change_at_both(&a, &b, &mut model).await;
    model.put(&a, "a4", "replaced unseen").await;
    model.reaches(&b).await;

    a.rhio.kill();
    backup.restore("-a");
    model.put(&a, "a4", "after the restore").await;
    model.put(&a, "fresh", "after the restore").await;
    a.start().await;
    is_refilled(&a, &b, &mut model).await;
    assert_eq!(kept(&a, "a4").await, [b"replaced unseen"]);
    assert_eq!(kept(&a, "a0").await, [b"first a0"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_restore_that_resets_the_times_is_no_edit() {
    let (mut a, b, mut model) = filled().await;
    a.rhio.terminate().await;
    let backup = Backup::take(a.folder());
    a.start().await;
    change_at_both(&a, &b, &mut model).await;

    a.rhio.kill();
    backup.restore("-r");
    // A slow restore writes this object long after the others.
    let last = fs::File::options().write(true).open(a.folder().join(FILES).join("a0")).unwrap();
    last.set_modified(SystemTime::now() + Duration::from_secs(10)).unwrap();
    drop(last);
    model.put(&a, "fresh", "after the restore").await;
    a.start().await;
    is_refilled(&a, &b, &mut model).await;
    assert_eq!(kept(&a, "a1").await, [b"first a1"]);
    finish(a, b).await;
}

#[tokio::test]
async fn the_other_sites_edits_replace_restored_objects() {
    let (mut a, b, mut model) = filled().await;
    a.rhio.terminate().await;
    let backup = Backup::take(a.folder());
    a.start().await;
    model.put(&a, "a1", "later on").await;
    model.reaches(&b).await;
    b.rhio.cli_ok(&["verify", FILES]).await;

    a.rhio.kill();
    for key in ["a1", "a2"] {
        model.put(&b, key, "during the outage").await;
    }
    backup.restore("-a");
    a.start().await;
    is_refilled(&a, &b, &mut model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn no_change_takes_effect_before_the_stamp_follows_it() {
    let (mut a, mut b) = tokio::join!(buckets::cluster("a", Kind::S3), buckets::cluster("b", Kind::Folder));
    configure(&mut a, &b, false);
    configure(&mut b, &a, false);
    a.rhio.allow_event("bucket-unavailable");
    let proxy = S3Proxy::of(&mut a).await;
    tokio::join!(a.create_bucket(FILES), b.create_bucket(FILES));
    let mut model = Model::default();
    model.put_many(&a, "a", 2, "first").await;
    start(&mut a, &mut b).await;
    model.reaches(&b).await;
    eventually!(SOON, "equal buckets", a.rhio.cli(&["verify", FILES]).await.status.success());

    let writes_stamp = |asked: &Asked| asked.is_write() && asked.path.contains("-stamp-");
    proxy.set(move |asked| if writes_stamp(asked) { Fate::refusal(500, "InternalError") } else { Fate::Pass });
    put(&a, FILES, "a0", "lost with the volume").await;
    model.put(&b, "b0", "first").await;
    wait_for_object(&a, FILES, "b0", b"first").await;
    let attempts = proxy.count(writes_stamp) + 20;
    eventually!(SOON, "several failed writes of the stamp", proxy.count(writes_stamp) >= attempts);
    assert_eq!(model.compare(&b).await, Ok(()));

    // The backup has the current stamp.
    a.rhio.terminate().await;
    put(&a, FILES, "a0", "first a0").await;
    delete(&a, FILES, "b0").await;
    proxy.heal();
    a.start().await;
    model.reaches(&a).await;
    model.put(&a, "a1", "after the restore").await;
    model.reaches(&b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_restored_machine_is_refilled_although_it_has_run_alone() {
    let (mut a, mut b, mut model) = filled().await;
    a.rhio.terminate().await;
    let disks = [a.folder(), &a.rhio.folder().join("blobs")].map(Backup::take);
    let state = a.nats.snapshot_store();
    a.start().await;
    change_at_both(&a, &b, &mut model).await;

    a.rhio.kill();
    a.nats.kill();
    b.rhio.terminate().await;
    for disk in &disks {
        disk.restore("-a");
    }
    a.nats.restore_store(&state);
    a.nats.restart().await;
    a.start().await;
    model.put(&a, "fresh", "after the restore").await;
    eventually!(SOON, "the catalog", a.rhio.get("/api/v1/blobs").await.body.contains("fresh"));
    b.start().await;
    is_refilled(&a, &b, &mut model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn the_active_sites_s3_server_is_restored_while_rhio_runs() {
    let (mut a, mut b, mut model) = running().await;
    for site in [&mut a, &mut b] {
        site.rhio.allow_events([ROLLED_BACK, "bucket-unavailable", "object-unreadable", "peer-unavailable"]);
    }
    model.put_many(&b, "b", 2, "first").await;
    model.reaches(&a).await;
    is_ready(&b, &a, &model).await;
    a.s3_mut().stop().await;
    let backup = Backup::take(&a.s3().data_path());
    a.s3_mut().restart().await;
    for (site, key) in [(&a, "a0"), (&a, "a-new"), (&b, "b0"), (&b, "b-new")] {
        model.put(site, key, "later on").await;
    }
    for site in [&a, &b] {
        model.reaches(site).await;
    }

    a.s3_mut().kill();
    backup.restore("-a");
    a.s3_mut().restart().await;
    model.reaches(&a).await;
    model.delete(&a, "b1").await;
    model.put(&a, "a1", "after the refill").await;
    is_ready(&b, &a, &model).await;
    finish(a, b).await;
}

async fn minio_site(name: &str) -> Cluster {
    let (mut site, server) = tokio::join!(leaf_site(name, NatsOptions::new()), ObjectServer::minio());
    site.keep_in(server);
    site
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn writes_are_at_risk_while_a_refill_waits_for_exclusive_on_minio() {
    let (mut a, mut b) = tokio::join!(minio_site("a"), minio_site("b"));
    configure(&mut a, &b, true);
    configure(&mut b, &a, true);
    a.rhio.allow_event(ROLLED_BACK);
    a.create_stream("S", &["s"]).await;
    a.create_bucket(FILES).await;
    let mut model = Model::default();
    model.put(&a, "a0", "deleted after the backup").await;
    start(&mut a, &mut b).await;
    has_bucket(&b).await;
    is_ready(&b, &a, &model).await;
    let stamp = keys(&a, FILES).await.into_iter().find(|key| key.contains("-stamp-")).unwrap();
    let old_stamp = get(&a, FILES, &stamp).await.unwrap();
    model.put(&a, "a1", "written after the backup").await;
    model.delete(&a, "a0").await;
    is_ready(&b, &a, &model).await;

    a.rhio.terminate().await;
    let stopped = Instant::now();
    put(&a, FILES, &stamp, old_stamp).await;
    put(&a, FILES, "a0", "deleted after the backup").await;
    delete(&a, FILES, "a1").await;
    a.start().await;
    eventually!(SOON, "the remedy of the refill's cause", {
        let problems = a.rhio.get("/health").await.json()["problems"].take();
        let refill = problems.as_array().into_iter().flatten().find(|it| it["code"] == ROLLED_BACK);
        let remedy = refill.and_then(|it| it["remedy"].as_str()).unwrap_or_default();
        if remedy.contains("'exclusive: true'") { Ok(()) } else { Err(problems.to_string()) }
    });
    model.put(&a, "meanwhile", "only at the primary").await;
    // The stream is complete again, so only the bucket puts writes at risk.
    send(&a.client().await, "s", 0..1).await;
    identical(&a, &b, "S").await;
    // The standby may have noticed the stop a moment after it.
    let at_least = stopped.elapsed().as_secs_f64() / 2.0;
    let site = eventually!(SOON, "a standby that names the bucket", {
        let site = b.rhio.get("/api/v1/status").await.json()["site"].take();
        if site["reason"].as_str().is_some_and(|it| it.contains(FILES)) { Ok(site) } else { Err(site) }
    });
    assert!(site["ready"] == false && site["seconds_at_risk"].as_f64() > Some(at_least), "{site}");
    assert!(counted(&b, "rhio_site_at_risk_seconds").await > at_least);
    assert_eq!(counted(&b, "rhio_site_ready").await, 0.0);

    let mut exclusive = sections(&b, true);
    exclusive["subscribe"]["s3_buckets"][0]["exclusive"] = json!(true);
    entries::configure(&mut a, &[&b], &exclusive);
    a.rhio.reload();
    is_ready(&b, &a, &model).await;
    finish(a, b).await;
}

#[tokio::test]
async fn without_the_other_site_a_rollback_waits_for_the_operator() {
    let (mut a, mut b, mut model) = filled().await;
    a.rhio.terminate().await;
    let backup = Backup::take(a.folder());
    a.start().await;
    put(&a, FILES, "unwanted", "new").await;
    eventually!(SOON, "the object", get(&b, FILES, "unwanted").await.is_some());

    b.rhio.terminate().await;
    a.rhio.terminate().await;
    backup.restore("-a");
    a.start().await;
    has_problem(&a, "rhio confirm-deletes").await;
    a.rhio.cli_ok(&["confirm-deletes", FILES]).await;
    b.start().await;
    model.put(&a, "last", "new").await;
    model.reaches(&b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_rollback_that_no_stamp_shows_is_held_at_the_other_site() {
    let (mut a, mut b, mut model) = equals().await;
    b.rhio.allow_events(["deletes-held", "overwrites-held"]);
    a.rhio.terminate().await;
    let backup = Backup::take(a.folder());
    a.start().await;
    model.put(&a, "a0", "later on").await;
    model.put(&a, "a-new", "new").await;
    model.reaches(&b).await;

    // As in a bucket that has refused the stamp since the backup, that is current afterwards.
    a.rhio.terminate().await;
    let stamp = keys(&a, FILES).await.into_iter().find(|key| key.contains("-stamp-")).unwrap();
    let current = get(&a, FILES, &stamp).await.unwrap();
    delete(&a, FILES, "a-new").await;
    copy_files("-a", &backup.copy.path().join(FILES), &a.folder().join(FILES));
    put(&a, FILES, &stamp, current).await;
    a.start().await;
    has_problem(&b, "a restore from a backup; the deletes of 1 and the new versions of 1").await;
    assert_eq!(model.compare(&b).await, Ok(()));
    finish(a, b).await;
}

#[tokio::test]
async fn an_application_that_deletes_the_stamp_causes_no_refill() {
    let (a, b, mut model) = equals().await;
    for key in keys(&a, FILES).await.iter().filter(|key| key.starts_with(".rhio")) {
        delete(&a, FILES, key).await;
    }
    model.delete(&a, "a0").await;
    model.reaches(&b).await;
    move_site(&a, &b, &model).await;
    finish(a, b).await;
}
