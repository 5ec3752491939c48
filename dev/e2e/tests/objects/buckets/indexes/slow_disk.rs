//! While an index waits for its disk, only its bucket does.

use std::fs;
use std::path::PathBuf;

use common::buckets::{Kind, pair_of, put, wait_for_object};
use common::{SOON, finish, publish, start, wait_for_records};
use testkit::{Cluster, eventually};

use super::{entry, index_file};

/// Holds every read, write and sync of a node's indexes.
struct Disk(PathBuf);

impl Disk {
    fn of(cluster: &mut Cluster) -> Self {
        let path = cluster.rhio.folder().join("index-stall");
        cluster.rhio.set_env("RHIO_TEST_INDEX_STALL_FILE", path.to_str().unwrap());
        // With more workers, one that blocks would go unnoticed.
        cluster.rhio.set_env("TOKIO_WORKER_THREADS", "1");
        Self(path)
    }

    fn stall(&self) {
        fs::write(&self.0, "").unwrap();
    }

    fn is_awaited(&self) -> bool {
        !fs::read(&self.0).unwrap().is_empty()
    }

    fn release(&self) {
        fs::remove_file(&self.0).unwrap();
    }
}

async fn assert_responsive(cluster: &Cluster) {
    for path in ["/livez", "/readyz", "/health", "/metrics", "/api/v1/status", "/api/v1/history", "/api/v1/receipts"] {
        assert_eq!(cluster.rhio.get(path).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn status_queries_and_streams_do_not_wait_for_the_disk_of_an_index() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    tokio::join!(a.create_stream("S", &["s.>"]), b.create_stream("S", &["s.>"]));
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    let disks = [Disk::of(&mut a), Disk::of(&mut b)];
    put(&a, "out", "first", "first").await;
    start(&mut a, &mut b).await;
    wait_for_object(&b, "inbox", "first", b"first").await;
    eventually!(SOON, "saved indexes", index_file(&a).is_some() && index_file(&b).is_some());

    // The subscriber stalls first, because a stalled author sends it nothing to save.
    for (number, disk) in disks.iter().rev().enumerate() {
        disk.stall();
        let mut objects = 0;
        eventually!(SOON, "an access to the disk", {
            objects += 1;
            put(&a, "out", "changing", format!("{number} {objects}")).await;
            disk.is_awaited()
        });
    }
    let bucket = async || a.rhio.get("/api/v1/status").await.json()["publications"][1].clone();
    eventually!(SOON, "the lag to be unknown", {
        let entry = bucket().await;
        if entry["bucket"] == "out" && entry["lag"]["objects"].is_null() { Ok(()) } else { Err(entry.to_string()) }
    });
    tokio::join!(assert_responsive(&a), assert_responsive(&b));
    publish(&a, "s.1", &[], "during the stall").await;
    wait_for_records(&b, "S", 1).await;
    assert_eq!(entry(&b, "peers").await["connected"], true);

    disks.iter().for_each(Disk::release);
    put(&a, "out", "last", "last").await;
    wait_for_object(&b, "inbox", "last", b"last").await;
    eventually!(SOON, "no lag", bucket().await["lag"]["objects"] == 0);
    finish(a, b).await;
}
