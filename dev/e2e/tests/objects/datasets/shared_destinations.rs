//! Two subscribers with one destination hold one copy.

use common::admin::{backup, restore, send};
use common::buckets::{Kind, cluster, keys, put, wait_for_object};
use common::{SOON, expect_departures, expect_nats_outage, wait_for_commits};
use testkit::{Cluster, eventually, link};

/// The author `a`, linked to `b` and `c`, which have this kind of storage.
async fn sites(kind: Kind) -> [Cluster; 3] {
    let (mut a, mut b, mut c) = tokio::join!(cluster("a", Kind::Folder), cluster("b", kind), cluster("c", kind));
    link(&mut a, &mut b);
    link(&mut a, &mut c);
    [&mut a, &mut b, &mut c].into_iter().for_each(expect_departures);
    [a, b, c]
}

async fn wait(sites: &[Cluster; 3], target: &str, timeout: &str) -> std::process::Output {
    let [a, b, c] = sites;
    let nodes = [b, c].map(|node| node.rhio.public_key());
    a.rhio.cli(&["wait", target, "--node", &nodes[0], "--node", &nodes[1], "--strict", "--timeout", timeout]).await
}

async fn assert_two_copies(sites: &[Cluster; 3], target: &str) {
    let output = wait(sites, target, "30s").await;
    assert!(output.status.success(), "{output:?}");
}

/// Each node has signed for everything, but the wait for both never succeeds.
async fn assert_one_copy(sites: &[Cluster; 3], target: &str) {
    for node in &sites[1..] {
        sites[0].rhio.cli_ok(&["wait", target, "--node", &node.rhio.public_key(), "--timeout", "30s"]).await;
    }
    eventually!(SOON, "the wait to name the shared destination", {
        let output = wait(sites, target, "2s").await;
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        if stderr.contains("the same destination as") { Ok(()) } else { Err(stderr) }
    });
}

/// Starts the three nodes, of which `b` and `c` replicate one object into their `inbox`.
async fn replicate_object(sites: &mut [Cluster; 3]) {
    let [a, b, c] = sites;
    a.create_bucket("out").await;
    put(a, "out", "only", "copy").await;
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", a);
    c.subscribe_bucket("out", "inbox", a);
    tokio::join!(a.start(), b.start());
    wait_for_object(b, "inbox", "only", b"copy").await;
    c.start().await;
}

#[tokio::test]
async fn one_folder_under_two_paths_is_one_copy() {
    let mut sites = sites(Kind::Folder).await;
    let [_, b, c] = &sites;
    b.create_bucket("inbox").await;
    std::os::unix::fs::symlink(b.folder().join("inbox"), c.folder().join("inbox")).unwrap();
    replicate_object(&mut sites).await;
    assert_one_copy(&sites, "out").await;
}

#[tokio::test]
async fn buckets_of_one_name_are_two_copies_only_on_two_servers() {
    let mut sites = sites(Kind::S3).await;
    tokio::join!(sites[1].create_bucket("inbox"), sites[2].create_bucket("inbox"));
    replicate_object(&mut sites).await;
    assert_two_copies(&sites, "out").await;
    sites[2].rhio.cli_ok(&["pause", "inbox"]).await;
    assert_two_copies(&sites, "out").await;
    for node in &sites[1..] {
        assert_eq!(keys(node, "inbox").await, ["only"]);
    }

    let [_, b, c] = &mut sites;
    let mut s3 = b.rhio.config.s3.clone().unwrap();
    s3.endpoint = s3.endpoint.replace("127.0.0.1", "localhost");
    c.rhio.rewrite_config(|config| config.s3 = Some(s3));
    c.rhio.restart().await;
    assert_one_copy(&sites, "out").await;
}

/// Starts the three nodes, of which `b` and `c` replicate three messages into their stream `S`.
async fn replicate_messages(sites: &mut [Cluster; 3]) {
    let [a, b, c] = sites;
    a.create_stream("S", &["s.>"]).await;
    send(a, 0..3).await;
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", a);
    c.subscribe("s.>", "S", a);
    tokio::join!(a.start(), b.start());
    wait_for_commits(b, 3).await;
    c.start().await;
}

#[tokio::test]
async fn one_stream_is_one_copy() {
    let mut sites = sites(Kind::Folder).await;
    let [_, b, c] = &mut sites;
    b.create_stream("S", &["s.>"]).await;
    c.rhio.config.nats(&b.nats);
    // The second node's connection may fence the first's.
    [b, c].into_iter().for_each(expect_nats_outage);
    replicate_messages(&mut sites).await;
    assert_one_copy(&sites, "S").await;
}

#[tokio::test]
async fn streams_that_were_restored_from_one_backup_are_two_copies() {
    let mut sites = sites(Kind::Folder).await;
    let [_, b, c] = &sites;
    b.create_stream("S", &["s.>"]).await;
    restore(c, &backup(b, "S").await).await;
    replicate_messages(&mut sites).await;
    assert_two_copies(&sites, "S").await;
}
