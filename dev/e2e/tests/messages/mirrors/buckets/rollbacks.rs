//! One site is restored from a backup. The other loses nothing, and the restored one is refilled.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use common::buckets::{self, Kind, copy_files, delete, get, keys, put, wait_for_object};
use common::s3_proxy::{Asked, Fate, S3Proxy};
use common::{SOON, finish, start};
use tempfile::TempDir;
use testkit::{Cluster, eventually};

use super::super::sites::{has_problem, health_is};
use super::{FILES, KEPT, Model, configure, equals, is_ready, move_site, running};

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
