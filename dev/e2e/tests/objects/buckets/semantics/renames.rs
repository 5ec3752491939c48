//! Renames are no mass delete.

use std::fs;

use common::buckets::{Kind, content, keys, pair_of, put};
use common::{SOON, counted, finish, start, wait_for_commits};
use testkit::{Cluster, eventually};

const COUNT: u32 = 24;

async fn wait_until_equal(a: &Cluster, b: &Cluster) {
    let source = keys(a, "out").await;
    eventually!(SOON, "the source's keys", {
        let found = keys(b, "inbox").await;
        if found == source { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

#[tokio::test]
async fn a_renamed_folder_needs_no_confirmation_and_a_deleted_one_does() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, Some("follow")).await;
    // Deletes that arrive before their puts are held until then.
    b.rhio.allow_event("deletes-held");
    put(&a, "out", "stays", "stays").await;
    for number in 0..COUNT {
        // Each content occurs twice.
        put(&a, "out", &format!("first/{number}"), content((number / 2).into(), 100)).await;
    }
    start(&mut a, &mut b).await;
    wait_for_commits(&b, COUNT + 1).await;
    let bucket = a.folder().join("out");

    b.rhio.terminate().await;
    let expected = counted(&a, "rhio_sealed_messages_total").await + f64::from(2 * COUNT);
    fs::rename(bucket.join("first"), bucket.join("second")).unwrap();
    eventually!(SOON, "the rename to be logged", counted(&a, "rhio_sealed_messages_total").await >= expected);
    b.start().await;
    wait_until_equal(&a, &b).await;

    fs::rename(bucket.join("second"), bucket.join("third")).unwrap();
    wait_until_equal(&a, &b).await;

    let before = keys(&b, "inbox").await;
    fs::rename(bucket.join("third"), a.folder().join(".removed")).unwrap();
    eventually!(SOON, "a hold", {
        let entry = b.rhio.get("/api/v1/status").await.json()["subscriptions"][0].clone();
        let is_held = entry["waits_for"].as_str().is_some_and(|text| text.contains("24 of 25 objects"));
        if is_held { Ok(()) } else { Err(entry.to_string()) }
    });
    assert_eq!(keys(&b, "inbox").await, before);
    finish(a, b).await;
}
