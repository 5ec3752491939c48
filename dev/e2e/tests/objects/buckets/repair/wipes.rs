//! A destination that loses its objects, and is never seen missing.

use common::buckets::{Kind, delete, keys, pair_of, put, sync};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, finish, start};
use testkit::{Cluster, eventually};

/// Waits until the buckets have the same keys, and the receipt and the health say so.
async fn wait_until_synced(a: &Cluster, b: &Cluster) {
    let source = keys(a, "out").await;
    eventually!(SOON, "every object", {
        let found = keys(b, "inbox").await;
        if found == source { Ok(()) } else { Err(format!("{} of {} objects", found.len(), source.len())) }
    });
    wait_for_receipt(a, "synced").await;
    wait_for_health(b, "Running").await;
}

async fn wait_for_receipt(a: &Cluster, state: &str) {
    eventually!(SOON, format!("a receipt that is {state}"), {
        let rows = a.rhio.get("/api/v1/receipts").await.json();
        if rows[0]["state"] == state { Ok(()) } else { Err(rows.to_string()) }
    });
}

async fn wait_for_health(b: &Cluster, status: &str) {
    eventually!(SOON, format!("health to be {status}"), {
        let health = b.rhio.get("/health").await.json();
        if health["status"] == status { Ok(()) } else { Err(health.to_string()) }
    });
}

async fn filled_pair(destination: Kind) -> (Cluster, Cluster) {
    let (a, b) = pair_of(Kind::Folder, destination, None).await;
    for number in 0..20 {
        put(&a, "out", &format!("object-{number}"), number.to_string()).await;
    }
    (a, b)
}

async fn recreate_bucket(b: &Cluster) {
    b.s3().bucket("inbox").remove().await;
    b.create_bucket("inbox").await;
}

#[tokio::test]
async fn a_destination_that_is_wiped_during_a_stop_or_an_outage_is_refilled() {
    let (mut a, mut b) = filled_pair(Kind::S3).await;
    let proxy = S3Proxy::of(&mut b).await;
    b.rhio.allow_event("destination_bucket_deleted");
    b.rhio.allow_text("AccessDenied");
    start(&mut a, &mut b).await;
    wait_until_synced(&a, &b).await;

    b.rhio.terminate().await;
    recreate_bucket(&b).await;
    put(&a, "out", "while-stopped", "new").await;
    b.start().await;
    wait_until_synced(&a, &b).await;

    // Only with a new object does the outage end the session.
    for new_key in [None, Some("during-the-outage")] {
        proxy.set(|_| Fate::refusal(403, "AccessDenied"));
        if let Some(key) = new_key {
            put(&a, "out", key, "new").await;
        }
        eventually!(SOON, "the outage to show", b.rhio.get("/readyz").await.status != 200);
        recreate_bucket(&b).await;
        proxy.heal();
        wait_until_synced(&a, &b).await;
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_destination_that_loses_half_of_its_copies_is_named() {
    let (mut a, mut b) = filled_pair(Kind::S3).await;
    b.rhio.set_env("RHIO_TEST_SAMPLE_MILLIS", "200");
    b.rhio.allow_event("deletes-held");
    common::expect_restarts(&mut b);
    start(&mut a, &mut b).await;
    wait_until_synced(&a, &b).await;

    b.rhio.terminate().await;
    for key in keys(&b, "inbox").await.iter().take(11) {
        delete(&b, "inbox", key).await;
    }
    b.start().await;
    b.rhio.wait_for_event("deletes-held", SOON).await;
    wait_for_health(&b, "Degraded").await;
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    wait_until_synced(&a, &b).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_destination_that_is_emptied_without_an_outage_waits_for_the_operator() {
    emptied_in_place(Kind::S3).await;
}

#[tokio::test]
async fn a_folder_that_is_emptied_in_place_waits_for_the_operator() {
    emptied_in_place(Kind::Folder).await;
}

async fn emptied_in_place(destination: Kind) {
    let (mut a, mut b) = filled_pair(destination).await;
    b.rhio.set_env("RHIO_TEST_SAMPLE_MILLIS", "200");
    b.rhio.allow_event("deletes-held");
    start(&mut a, &mut b).await;

    for command in ["resync", "confirm-deletes"] {
        wait_until_synced(&a, &b).await;
        // No sample may see half of the deletes.
        b.rhio.pause();
        for key in keys(&b, "inbox").await {
            delete(&b, "inbox", &key).await;
        }
        b.rhio.resume();
        eventually!(SOON, "the loss to degrade health", {
            let health = b.rhio.get("/health").await;
            let is_named = health.body.contains(&format!("rhio {command} 'inbox'"));
            if is_named && health.json()["status"] == "Degraded" { Ok(()) } else { Err(health.body) }
        });
        wait_for_receipt(&a, "behind").await;
        assert_eq!(keys(&b, "inbox").await, [""; 0]);
        b.rhio.cli_ok(&[command, "inbox"]).await;
    }

    // What an application has consumed stays deleted, and is not signed for.
    wait_for_health(&b, "Running").await;
    b.rhio.restart().await;
    sync(&a, &b, "restarted").await;
    assert_eq!(keys(&b, "inbox").await, ["sync-restarted-1", "sync-restarted-2"]);
    wait_for_receipt(&a, "behind").await;
    wait_for_health(&b, "Running").await;
    finish(a, b).await;
}
