//! Rollbacks of a subscriber whose bucket checkpoint has records of lost and outdated copies.

use common::buckets::{Kind, delete, get, keys, put, wait_for_keys, wait_for_object};
use common::{SOON, delete_stream, expect_restarts, finish, records, start};
use rhio_core::log::catalog::progress::Progress;
use testkit::{Cluster, eventually};

use crate::compat::versions::Version::{Current, V0_6};
use crate::compat::versions::{cluster, switch};

/// The first numbers of outdated copies and of groups with lost copies.
const OUTDATED: u64 = 1 << 62;
const LOST: u64 = 1 << 63;

#[derive(Debug, Default, PartialEq, Eq)]
struct Recorded {
    outdated: u64,
    lost: u64,
}

/// Counts the records in the checkpoint that was written last.
async fn recorded(node: &Cluster) -> Recorded {
    let checkpoint = records(node, "RHIO").await.into_iter().rfind(|record| record.subject.contains(".landed."));
    let Some(mut rest) = checkpoint.map(|record| record.payload).filter(|payload| payload.first() == Some(&0xFE))
    else {
        return Recorded::default();
    };
    let _form = rest.split_to(1);
    let mut field = || {
        let len = u32::from_be_bytes(rest.split_to(4)[..].try_into().unwrap());
        rest.split_to(len as usize)
    };
    let _selector = field();
    let numbers: Vec<u64> = Progress::decode(field()).unwrap().above().flatten().collect();
    Recorded {
        outdated: numbers.iter().filter(|number| (OUTDATED..LOST).contains(*number)).count() as u64,
        lost: numbers.iter().filter(|number| **number >= LOST).count() as u64,
    }
}

/// Writes a new object and deletes another. Then the destination must have exactly the `others` beside the new one.
async fn replace(a: &Cluster, b: &Cluster, [old, new]: [&str; 2], others: &[&str]) {
    put(a, "out", new, new).await;
    delete(a, "out", old).await;
    wait_for_object(b, "inbox", new, new.as_bytes()).await;
    let mut wanted = [others, &[new]].concat();
    wanted.sort_unstable();
    wait_for_keys(b, "inbox", &wanted).await;
}

/// `is_partial`: the subscriber stores only what is pinned.
async fn roll_back_with_records(is_partial: bool) {
    let (mut a, mut b) = tokio::join!(cluster("a", Kind::Folder, Current), cluster("b", Kind::Folder, Current));
    testkit::link(&mut a, &mut b);
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    let author = a.rhio.public_key();
    let fetch = if is_partial { ", fetch: on_demand" } else { "" };
    b.rhio.config.extra = format!(
        "subscribe: {{ s3_buckets: [{{ remote_bucket: out, local_bucket: inbox, public_key: \"{author}\", deletes: follow{fetch} }}] }}\n"
    );
    for node in [&mut a, &mut b] {
        expect_restarts(node);
        node.rhio.allow_text("symbolic link");
    }
    let all = ["p/0", "p/hidden/kept", "p/hidden/lost", "p/kept", "u/changed"];
    for key in all {
        put(&a, "out", key, key).await;
    }
    start(&mut a, &mut b).await;
    let select = async |node: &Cluster, command: &str, prefix: &str| {
        if is_partial {
            node.rhio.cli_ok(&[command, &format!("{author}/out/{prefix}")]).await;
        }
    };
    select(&b, "pin", "p/").await;
    select(&b, "pin", "u/").await;
    wait_for_keys(&b, "inbox", &all).await;
    // This returns once no transfer is in flight.
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    select(&b, "unpin", "u/").await;

    // An author that has lost its state cannot list what is behind a link, so its new epoch does not repeat those keys.
    a.rhio.terminate().await;
    delete_stream(&a, "RHIO").await;
    let folder = a.folder().join("out/p/hidden");
    let moved = a.folder().join("moved");
    std::fs::rename(&folder, &moved).unwrap();
    std::os::unix::fs::symlink(&moved, &folder).unwrap();
    put(&a, "out", "u/changed", "second version").await;
    a.start().await;
    replace(&a, &b, ["p/0", "p/1"], &all[1..]).await;
    delete(&b, "inbox", "p/hidden/lost").await;
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    let wanted = Recorded { outdated: is_partial.into(), lost: 1 };
    eventually!(SOON, format!("a checkpoint with {wanted:?}"), {
        let found = recorded(&b).await;
        if found == wanted { Ok(()) } else { Err(format!("{found:?}")) }
    });
    assert_eq!(b.rhio.terminate().await.code(), Some(0));
    assert_eq!(recorded(&b).await, wanted, "the checkpoint that the release loads");

    switch(&mut b, V0_6).await;
    replace(&a, &b, ["p/1", "p/2"], &["p/hidden/kept", "p/kept", "u/changed"]).await;
    std::fs::remove_file(&folder).unwrap();
    std::fs::rename(&moved, &folder).unwrap();
    replace(&a, &b, ["p/2", "p/3"], &all[1..]).await;
    let copy = if is_partial { "u/changed" } else { "second version" };
    assert_eq!(get(&b, "inbox", "u/changed").await.unwrap(), copy.as_bytes());

    switch(&mut b, Current).await;
    replace(&a, &b, ["p/3", "p/4"], &all[1..]).await;
    select(&b, "pin", "u/").await;
    let source = keys(&a, "out").await;
    for key in &source {
        wait_for_object(&b, "inbox", key, &get(&a, "out", key).await.unwrap()).await;
    }
    assert_eq!(keys(&b, "inbox").await, source);
    finish(a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_full_replica_rolls_back_with_a_lost_copy() {
    roll_back_with_records(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary: make test-compat"]
async fn a_partial_replica_rolls_back_with_a_lost_and_an_outdated_copy() {
    roll_back_with_records(true).await;
}
