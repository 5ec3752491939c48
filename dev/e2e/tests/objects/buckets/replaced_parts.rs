//! No `_SUCCESS` stands over the parts of two runs of a job.

use common::buckets::{self, Heard, Kind, delete, get, pair_of, put, wait_until_gone};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, delete_stream, entries, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::pipelines::{SUCCESS, commit_other_table, folder, logged, marker_arrivals, overwrite, problems, write};

/// The contents of the parts that were moved aside.
async fn replaced(b: &Cluster) -> Vec<String> {
    let mut contents = Vec::new();
    for key in folder(b, ".rhio-replaced/").await {
        contents.push(String::from_utf8(get(b, "inbox", &key).await.unwrap()).unwrap());
    }
    contents
}

#[tokio::test]
async fn kept_parts_leave_their_folder_before_the_new_marker_also_across_crashes() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    let events = Heard::at(&b).await;
    let old = [SUCCESS, "j/day=1/old-0", "j/old-1"];
    write(&a, &["stays"]).await;
    overwrite(&a, &[], &old[1..]).await;
    start(&mut a, &mut b).await;
    events.wait_for(SUCCESS).await;

    // A folder that is only deleted stays whole.
    logged(&a, 3, async {
        for key in old {
            delete(&a, "out", key).await;
        }
    })
    .await;
    commit_other_table(&a, &b, "other").await;
    assert_eq!(folder(&b, "j/").await, old);

    b.rhio.terminate().await;
    b.rhio.set_env("RHIO_FAILPOINTS", "part-set-aside:2");
    b.start().await;
    write(&a, &["j/new-0"]).await;
    events.wait_for("j/new-0").await;
    assert_eq!(folder(&b, "j/").await, ["j/day=1/old-0", "j/new-0", "j/old-1"]);

    put(&a, "out", SUCCESS, "").await;
    b.rhio.wait_exit(SOON).await.expect("the crash");
    assert_eq!(get(&b, "inbox", SUCCESS).await, None);
    b.rhio.remove_env("RHIO_FAILPOINTS");
    b.start().await;
    eventually!(SOON, "the new marker", marker_arrivals(&events) == 2);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/new-0"]);
    assert_eq!(replaced(&b).await, old[1..]);
    b.rhio.cli_ok(&["verify", "inbox"]).await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_job_that_adds_to_a_table_replaces_only_the_partitions_that_it_writes() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, None).await;
    let events = Heard::at(&b).await;
    overwrite(&a, &[], &["j/expired/0", "j/rewritten/0", "j/unchanged/0"]).await;
    start(&mut a, &mut b).await;
    events.wait_for(SUCCESS).await;
    put(&b, "inbox", "j/rewritten/own", "an application's").await;

    overwrite(&a, &["j/expired/0", "j/rewritten/0"], &["j/rewritten/1"]).await;
    eventually!(SOON, "the new marker", marker_arrivals(&events) == 2);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/expired/0", "j/rewritten/1", "j/rewritten/own", "j/unchanged/0"]);
    assert_eq!(replaced(&b).await, ["j/rewritten/0"]);
    finish(a, b).await;
}

#[tokio::test]
async fn kept_parts_leave_their_folder_when_a_new_epoch_omits_them() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    let events = Heard::at(&b).await;
    overwrite(&a, &[], &["j/old"]).await;
    start(&mut a, &mut b).await;
    events.wait_for(SUCCESS).await;

    a.rhio.terminate().await;
    delete_stream(&a, "RHIO").await;
    overwrite(&a, &["j/old"], &["j/new"]).await;
    a.start().await;
    eventually!(SOON, "the new marker", marker_arrivals(&events) == 2);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/new"]);
    assert_eq!(replaced(&b).await, ["j/old"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_destination_that_allows_no_delete_takes_new_parts_only_if_they_replace_none() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::S3, None).await;
    b.rhio.allow_event("s3-permission");
    let proxy = S3Proxy::of(&mut b).await;
    let events = Heard::at(&b).await;
    proxy.set(|asked| {
        let is_denied = asked.method == "DELETE" && asked.path.contains("/j/");
        if is_denied { Fate::refusal(403, "AccessDenied") } else { Fate::Pass }
    });
    overwrite(&a, &[], &["j/a/0"]).await;
    start(&mut a, &mut b).await;
    events.wait_for(SUCCESS).await;
    overwrite(&a, &[], &["j/a/1"]).await;
    eventually!(SOON, "the second marker", marker_arrivals(&events) == 2);

    let old = [SUCCESS, "j/a/0", "j/a/1"];
    logged(&a, 3, async {
        for key in old {
            delete(&a, "out", key).await;
        }
    })
    .await;
    overwrite(&a, &[], &["j/b/0"]).await;
    eventually!(SOON, "the refusal", problems(&b, "s3-permission").await.len() == 1);
    assert_eq!(folder(&b, "j/").await, old);

    proxy.heal();
    eventually!(SOON, "the third marker", marker_arrivals(&events) == 3);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/b/0"]);
    finish(a, b).await;
}

/// The first run has arrived at an unversioned MinIO, whose deletes wait.
async fn first_run_on_minio(parts: &[&str]) -> (Cluster, Cluster, Heard) {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Minio, None).await;
    b.rhio.allow_event("s3-unconditional");
    let events = Heard::at(&b).await;
    overwrite(&a, &[], parts).await;
    start(&mut a, &mut b).await;
    events.wait_for(SUCCESS).await;
    (a, b, events)
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn new_parts_wait_on_minio_although_their_job_deletes_the_old_ones_last() {
    let (a, mut b, events) = first_run_on_minio(&["j/old"]).await;
    logged(&a, 1, delete(&a, "out", SUCCESS)).await;
    logged(&a, 1, write(&a, &["j/new"])).await;
    commit_other_table(&a, &b, "other").await;
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/old"]);

    overwrite(&a, &["j/old"], &[]).await;
    eventually!(SOON, "the refusal", problems(&b, "s3-unconditional").await.len() == 1);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/old"]);

    b.rhio.terminate().await;
    b.declare_exclusive();
    b.start().await;
    eventually!(SOON, "the new marker", marker_arrivals(&events) == 2);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/new"]);
    assert_eq!(replaced(&b).await, ["j/old"]);
    finish(a, b).await;
}

#[tokio::test]
#[ignore = "needs MinIO: make test-all"]
async fn a_job_on_minio_may_add_parts_but_overwrite_none() {
    let (a, b, events) = first_run_on_minio(&["j/0"]).await;
    overwrite(&a, &[SUCCESS], &["j/1"]).await;
    eventually!(SOON, "the second marker", marker_arrivals(&events) == 2);

    logged(&a, 1, delete(&a, "out", SUCCESS)).await;
    put(&a, "out", "j/0", "another run").await;
    overwrite(&a, &[], &["j/2"]).await;
    eventually!(SOON, "the refusals", problems(&b, "s3-unconditional").await.len() == 2);
    assert_eq!(folder(&b, "j/").await, ["j/0", "j/1", SUCCESS]);
    assert_eq!(get(&b, "inbox", "j/0").await.unwrap(), b"j/0");
    finish(a, b).await;
}

#[tokio::test]
async fn no_part_arrives_below_the_old_marker_during_a_new_epoch() {
    tokio::join!(replace_folder_during_a_new_epoch("keep"), replace_folder_during_a_new_epoch("follow"));
}

async fn replace_folder_during_a_new_epoch(deletes: &str) {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, Some(deletes)).await;
    let source = S3Proxy::of(&mut a).await;
    let events = Heard::at(&b).await;
    overwrite(&a, &[], &["j/old"]).await;
    start(&mut a, &mut b).await;
    events.wait_for(SUCCESS).await;

    a.rhio.terminate().await;
    delete_stream(&a, "RHIO").await;
    overwrite(&a, &["j/old"], &["j/new-0", "j/new-1"]).await;
    source.set(|asked| if asked.path.ends_with("/new-1") { Fate::Hold } else { Fate::Pass });
    a.start().await;
    commit_other_table(&a, &b, "other").await;
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/old"]);

    // The last part cannot be stored while its name is taken.
    b.rhio.allow_event("object-key-taken");
    put(&b, "inbox", "j/new-1", "an application's").await;
    source.heal();
    events.wait_for("j/new-0").await;
    assert_eq!(get(&b, "inbox", SUCCESS).await, None);
    delete(&b, "inbox", "j/new-1").await;
    eventually!(SOON, "the new marker", marker_arrivals(&events) == 2);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/new-0", "j/new-1"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_new_marker_waits_for_the_deletes_that_end_a_new_epochs_scan() {
    let (mut a, mut b) = pair_of(Kind::S3, Kind::Folder, Some("follow")).await;
    let source = S3Proxy::of(&mut a).await;
    let events = Heard::at(&b).await;
    overwrite(&a, &[], &["j/old"]).await;
    start(&mut a, &mut b).await;
    events.wait_for(SUCCESS).await;

    a.rhio.terminate().await;
    delete_stream(&a, "RHIO").await;
    overwrite(&a, &["j/old"], &["j/new", "slow"]).await;
    source.set(|asked| if asked.path.ends_with("/slow") { Fate::Hold } else { Fate::Pass });
    a.start().await;
    events.wait_for("j/new").await;
    commit_other_table(&a, &b, "other").await;
    assert_eq!(folder(&b, "j/").await, ["j/new", "j/old"]);

    source.heal();
    eventually!(SOON, "the new marker", marker_arrivals(&events) == 2);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/new"]);
    finish(a, b).await;
}

fn subscribe(b: &mut Cluster, a: &Cluster, commit_markers: Option<Value>) {
    let mut entry = json!({"node": "a", "remote_bucket": "out", "local_bucket": "inbox"});
    if let Some(patterns) = commit_markers {
        entry["commit_markers"] = patterns;
    }
    entries::configure(b, &[a], &json!({"subscribe": {"s3_buckets": [entry]}}));
}

/// The first run has arrived from an author that moves objects of this age.
async fn first_run_with_move(min_age: &str) -> (Cluster, Cluster, Heard) {
    let (mut a, mut b) = tokio::join!(buckets::cluster("a", Kind::Folder), buckets::cluster("b", Kind::Folder));
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    let published = json!({"bucket": "out", "move": {"nodes": ["b"], "min_age": min_age}});
    entries::configure(&mut a, &[&b], &json!({"publish": {"s3_buckets": [published]}}));
    subscribe(&mut b, &a, None);
    let events = Heard::at(&b).await;
    overwrite(&a, &[], &["j/old"]).await;
    start(&mut a, &mut b).await;
    events.wait_for(SUCCESS).await;
    (a, b, events)
}

#[tokio::test]
async fn parts_that_a_job_deletes_before_they_move_are_set_aside() {
    let (a, b, events) = first_run_with_move("1h").await;
    overwrite(&a, &[SUCCESS, "j/old"], &["j/new"]).await;
    eventually!(SOON, "the new marker", marker_arrivals(&events) == 2);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/new"]);
    assert_eq!(replaced(&b).await, ["j/old"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_marker_waits_for_the_operator_while_it_would_stand_over_moved_parts() {
    const CODE: &str = "table-has-moved-parts";
    let (mut a, mut b, events) = first_run_with_move("0s").await;
    a.rhio.allow_event("move-blocked");
    b.rhio.allow_event(CODE);
    for key in ["j/old", SUCCESS] {
        wait_until_gone(&a, "out", key).await;
    }
    overwrite(&a, &[], &["j/new"]).await;
    eventually!(SOON, "the hold", problems(&b, CODE).await.len() == 1);
    assert_eq!(folder(&b, "j/").await, ["j/new", "j/old"]);

    // The job has replaced its folder. Its own part has moved too by now.
    wait_until_gone(&a, "out", "j/new").await;
    delete(&b, "inbox", "j/old").await;
    eventually!(SOON, "the second marker", marker_arrivals(&events) == 2);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/new"]);

    // The jobs only add parts. A moved marker is then kept like any other object.
    wait_until_gone(&a, "out", SUCCESS).await;
    b.rhio.terminate().await;
    subscribe(&mut b, &a, Some(json!([])));
    b.start().await;
    overwrite(&a, &[], &["j/added"]).await;
    events.wait_for("j/added").await;
    eventually!(SOON, "the third marker", marker_arrivals(&events) == 3);
    assert_eq!(folder(&b, "j/").await, [SUCCESS, "j/_SUCCESS.~af1349b9f5f9a1a6~", "j/added", "j/new"]);
    finish(a, b).await;
}
