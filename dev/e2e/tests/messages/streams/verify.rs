//! `rhio verify` for streams and KV buckets, and `rhio resync --prune`.

use common::admin::{api, send};
use common::{
    SOON, delete_stream, expect_nats_outage, finish, publish, replicating_pair, start, stream, update_stream,
    wait_for_commits,
};
use serde_json::{Value, json};
use testkit::{Cluster, eventually};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::streams::removal::{buckets, wait_for_value};
use crate::streams::stores::bucket;

async fn verify(cluster: &Cluster, arguments: &[&str], expected: &str) -> Value {
    let output = cluster.rhio.cli(&[&["verify", "--json"][..], arguments].concat()).await;
    let job: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(job["verifications"][0]["result"], expected, "{job}");
    assert_eq!(output.status.code(), Some(i32::from(expected != "equal")));
    job["verifications"][0].clone()
}

/// One field of the differences of one kind.
fn listed(report: &Value, kind: &str, field: &str) -> Value {
    let differences = report["differences"].as_array().unwrap().iter();
    differences.filter(|difference| difference["kind"] == kind).map(|difference| difference[field].clone()).collect()
}

async fn prune(cluster: &Cluster) -> Value {
    let output = cluster.rhio.cli_ok(&["resync", "KV_K", "--prune", "--json"]).await;
    serde_json::from_str::<Value>(&output).unwrap()["pruned"][0].clone()
}

/// The header block of a message in stream `S`.
pub async fn header_block(cluster: &Cluster, seq: u64) -> String {
    let stored = api(&cluster.client().await, "STREAM.MSG.GET.S", json!({"seq": seq})).await;
    let block = data_encoding::BASE64.decode(stored["message"]["hdrs"].as_str().unwrap().as_bytes()).unwrap();
    String::from_utf8(block).unwrap()
}

/// Appends a message with the headers of a replicated one.
async fn append_copy(cluster: &Cluster, seq: u64, payload: &str) {
    append(cluster, &header_block(cluster, seq).await, payload).await;
}

/// Appends a message to stream `S`. A client library would reorder its headers.
pub async fn append(cluster: &Cluster, block: &str, payload: &str) {
    let count = cluster.stream_len("S").await;
    let (headers, total) = (block.len(), block.len() + payload.len());
    let commands = format!("CONNECT {{\"headers\":true}}\r\nHPUB s.x {headers} {total}\r\n{block}{payload}\r\n");
    let mut socket = TcpStream::connect(("127.0.0.1", cluster.nats.port())).await.unwrap();
    socket.write_all(commands.as_bytes()).await.unwrap();
    eventually!(SOON, "the copy to be stored", cluster.stream_len("S").await > count);
}

#[tokio::test]
async fn each_kind_of_difference_is_named() {
    let (mut a, mut b) = replicating_pair().await;
    start(&mut a, &mut b).await;
    send(&a, 0..10).await;
    wait_for_commits(&b, 10).await;
    assert_eq!(verify(&b, &["S", "--deep"], "equal").await["compared"], 10);

    b.rhio.cli_ok(&["pause", "S"]).await;
    send(&a, 10..11).await;
    assert_eq!(verify(&b, &["S"], "unknown").await["in_flight"], 1);

    for (seq, payload) in [(3, "longer"), (4, "x"), (5, "4")] {
        append_copy(&b, seq, payload).await;
    }
    for seq in [1, 3, 4] {
        stream(&b, "S").await.delete_message(seq).await.unwrap();
    }
    publish(&b, "s.local", &[], "local").await;
    let report = verify(&b, &["S"], "different").await;
    let found = ["missing", "altered", "out_of_order", "extra"].map(|kind| listed(&report, kind, "source_sequence"));
    assert_eq!(found, [json!([1]), json!([3]), json!([3]), json!([5, null])], "{report}");
    let report = verify(&b, &["S", "--deep"], "different").await;
    assert_eq!(listed(&report, "altered", "source_sequence"), json!([3, 4]));
    assert_eq!(b.stream_len("S").await, 11);
    finish(a, b).await;
}

#[tokio::test]
async fn retention_and_writes_in_progress_are_no_difference() {
    let (mut a, mut b, source, _) = buckets().await;
    for cluster in [&a, &b] {
        cluster.create_stream("S", &["s.>"]).await;
    }
    update_stream(&b, "S", json!({"max_msgs": 20})).await;
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    start(&mut a, &mut b).await;
    send(&a, 0..40).await;
    source.put("0", "first".into()).await.unwrap();
    wait_for_commits(&b, 41).await;
    api(&a.client().await, "STREAM.PURGE.S", json!({"seq": 26})).await;
    assert_eq!(verify(&b, &["S"], "equal").await["excused"], 5);

    let writing = async {
        for number in 40..u32::MAX {
            send(&a, number..number + 1).await;
            source.put((number % 7).to_string(), "value".into()).await.unwrap();
        }
    };
    let verifying = async {
        for name in ["S", "KV_K"] {
            verify(&b, &[name], "equal").await;
            verify(&b, &[name, "--deep"], "equal").await;
        }
    };
    tokio::select! {
        () = writing => unreachable!(),
        () = verifying => {}
    }
    finish(a, b).await;
}

/// The guide's repair.
async fn restore_subject(cluster: &Cluster, name: &str, subject: &str) {
    api(&cluster.client().await, &format!("STREAM.PURGE.{name}"), json!({"filter": subject})).await;
    let mark = cluster.rhio.log_mark();
    cluster.rhio.cli_ok(&["resync", name]).await;
    cluster.rhio.wait_for_event_after(mark, "stream_resynced", SOON).await;
}

#[tokio::test]
async fn a_local_write_that_replaces_the_only_copy_is_a_difference() {
    let (mut a, mut b, source, copy) = buckets().await;
    for cluster in [&a, &b] {
        update_stream(cluster, "KV_K", json!({"max_msgs_per_subject": 1})).await;
        cluster.create_stream_with("S", &["s.>"], json!({"max_msgs": 1})).await;
    }
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    send(&a, 0..5).await;
    for _ in 0..5 {
        source.put("k", "right".into()).await.unwrap();
    }
    start(&mut a, &mut b).await;
    wait_for_value(&copy, "k", "right").await;
    common::wait_for_records(&b, "S", 1).await;
    wait_for_commits(&b, 2).await;

    publish(&b, "s.x", &[], "wrong").await;
    assert_eq!(verify(&b, &["S"], "different").await["extra"], 1);
    copy.put("k", "wrong".into()).await.unwrap();
    assert_eq!(listed(&verify(&b, &["KV_K"], "different").await, "altered", "name"), json!(["$KV.K.k"]));
    copy.delete("k").await.unwrap();
    assert_eq!(listed(&verify(&b, &["KV_K"], "different").await, "missing", "name"), json!(["$KV.K.k"]));
    restore_subject(&b, "KV_K", "$KV.K.k").await;
    verify(&b, &["KV_K", "--deep"], "equal").await;
    wait_for_value(&copy, "k", "right").await;
    finish(a, b).await;
}

#[tokio::test]
async fn a_resync_reports_what_it_leaves_out_but_not_what_retention_removed() {
    let (mut a, mut b) = replicating_pair().await;
    update_stream(&b, "S", json!({"max_msgs_per_subject": 5})).await;
    start(&mut a, &mut b).await;
    for subject in ["s.damaged"; 5].into_iter().chain(["s.full"; 7]) {
        publish(&a, subject, &[], "value").await;
    }
    wait_for_commits(&b, 12).await;
    stream(&b, "S").await.delete_message(3).await.unwrap();
    eventually!(SOON, "the resync's result", {
        let reply = b.rhio.cli_ok(&["resync", "S"]).await;
        if reply.contains("left out 1 missing message that") { Ok(()) } else { Err(reply) }
    });
    assert_eq!(b.stream_len("S").await, 9);
    restore_subject(&b, "S", "s.damaged").await;
    // The restored messages now follow the other subject's.
    let report = verify(&b, &["S", "--deep"], "different").await;
    assert_eq!(json!([report["compared"], report["missing"], report["out_of_order"]]), json!([10, 0, 1]));
    finish(a, b).await;
}

#[tokio::test]
async fn only_the_authors_compacted_keys_are_pruned() {
    let (mut a, mut b, source, copy) = buckets().await;
    for cluster in [&mut a, &mut b] {
        expect_nats_outage(cluster);
    }
    copy.put("shared", "local".into()).await.unwrap();
    start(&mut a, &mut b).await;
    for key in ["gone", "gone", "shared", "live"] {
        source.put(key, "value".into()).await.unwrap();
    }
    wait_for_commits(&b, 4).await;
    copy.put("local", "local".into()).await.unwrap();
    // What a delete leaves when it is compacted before rhio reads it.
    for key in ["gone", "shared"] {
        api(&a.client().await, "STREAM.PURGE.KV_K", json!({"filter": format!("$KV.K.{key}")})).await;
    }

    b.rhio.cli_ok(&["resync", "KV_K"]).await;
    let report = verify(&b, &["KV_K"], "different").await;
    assert_eq!(listed(&report, "extra", "name"), json!(["$KV.K.local", "$KV.K.gone", "$KV.K.shared"]));
    let pruned = prune(&b).await;
    assert_eq!((&pruned["keys"], &pruned["kept"]), (&json!(["$KV.K.gone"]), &json!(1)));
    assert!(copy.entry("gone").await.unwrap().is_none());

    a.rhio.terminate().await;
    delete_stream(&a, "KV_K").await;
    bucket(&a).await.put("new", "value".into()).await.unwrap();
    a.rhio.start().await;
    wait_for_value(&copy, "new", "value").await;
    assert_eq!(prune(&b).await["removed"], 0);
    for key in ["shared", "live", "local"] {
        assert!(copy.get(key).await.unwrap().is_some(), "{key}");
    }
    finish(a, b).await;
}

/// Writes two revisions of each key.
async fn put_keys(bucket: &async_nats::jetstream::kv::Store, group: &str, count: u32) {
    for key in (0..count).chain(0..count) {
        bucket.put(format!("{group}.{key}"), "value".into()).await.unwrap();
    }
}

#[tokio::test]
async fn a_mass_prune_is_held_until_exactly_those_keys_are_confirmed() {
    let (mut a, mut b, source, copy) = buckets().await;
    // Neither local keys nor older revisions count towards the fifth.
    put_keys(&copy, "local", 200).await;
    start(&mut a, &mut b).await;
    for (group, count) in [("fifth", 12), ("mass", 24), ("rest", 24)] {
        put_keys(&source, group, count).await;
    }
    wait_for_commits(&b, 120).await;
    let client = a.client().await;
    let purge = async |filter: &str| api(&client, "STREAM.PURGE.KV_K", json!({"filter": filter})).await;
    let assert_held = async |counts: &str| {
        let before = b.stream_len("KV_K").await;
        let output = b.rhio.cli(&["resync", "KV_K", "--prune"]).await;
        assert_eq!(b.stream_len("KV_K").await, before, "{output:?}");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(error.contains(counts) && error.contains("rhio confirm-deletes '"), "{error}");
        error.split('\'').nth(1).unwrap().to_owned()
    };

    purge("$KV.K.fifth.>").await;
    assert_eq!(prune(&b).await["removed"], 12);
    assert_eq!(b.rhio.cli(&["confirm-deletes", "KV_K"]).await.status.code(), Some(1));

    purge("$KV.K.mass.>").await;
    assert_held("24 of 48").await;
    let suggested = assert_held("24 of 48").await;
    b.rhio.cli_ok(&["confirm-deletes", &suggested]).await;
    purge("$KV.K.>").await;
    assert_held("48 of 48").await;

    b.rhio.cli_ok(&["confirm-deletes", "KV_K"]).await;
    assert_eq!(prune(&b).await["removed"], 48);
    assert_eq!(b.stream_len("KV_K").await, 400);
    finish(a, b).await;
}
