//! Receipts, `rhio receipts` and `rhio wait`.

use std::time::Duration;

use common::buckets::{Kind, cluster, delete, keys, put};
use common::ha::{self, Fault};
use common::s3_proxy::{Fate, S3Proxy};
use common::{SOON, by_key, delete_stream, expect_departures, pair, publish, stream};
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::{Cluster, eventually, link};

/// `c` reaches the author `a` only through `b`.
async fn chain() -> [Cluster; 3] {
    let (mut a, mut b, mut c) =
        tokio::join!(cluster("a", Kind::Folder), cluster("b", Kind::Folder), cluster("c", Kind::Folder));
    link(&mut a, &mut b);
    link(&mut b, &mut c);
    a.rhio.config.nodes.push(by_key(&c));
    c.rhio.config.nodes.push(by_key(&a));
    [&mut a, &mut b, &mut c].into_iter().for_each(expect_departures);
    [a, b, c]
}

/// Waits for receipts alone. The command's exit status must agree with its JSON.
async fn wait(author: &Cluster, target: &str, nodes: &[&Cluster], timeout: &str) -> Value {
    wait_with(author, target, nodes, &["--strict=false", "--allow-empty", "--timeout", timeout]).await
}

async fn wait_with(author: &Cluster, target: &str, nodes: &[&Cluster], flags: &[&str]) -> Value {
    let keys: Vec<_> = nodes.iter().map(|node| node.rhio.public_key()).collect();
    let mut arguments = vec!["wait", target, "--json"];
    arguments.extend_from_slice(flags);
    arguments.extend(keys.iter().flat_map(|key| ["--node", key]));
    let output = author.rhio.cli(&arguments).await;
    let result: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(i32::from(result["state"] != "done")), "{result}");
    result
}

/// Asserts that a wait fails by default for this reason, in the CLI and over HTTP.
async fn assert_unsafe(author: &Cluster, target: &str, node: &Cluster, reason: &str) {
    let by_cli = wait_with(author, target, &[node], &["--timeout", "60s"]).await;
    let path = format!("/api/v1/receipts/wait?target={target}&nodes={}&wait=1", node.rhio.public_key());
    let mut token = String::new();
    let by_http = eventually!(SOON, "a verdict", {
        let result = author.rhio.get(&format!("{path}{token}")).await.json();
        token = format!("&token={}", result["token"].as_str().unwrap());
        if result["state"] == "waiting" { Err(result.to_string()) } else { Ok(result) }
    });
    for result in [by_cli, by_http] {
        assert!(result["state"] == "failed" && result["error"].as_str().unwrap().contains(reason), "{result}");
    }
}

async fn signed(author: &Cluster, target: &str, nodes: &[&Cluster]) -> Value {
    let result = wait(author, target, nodes, "60s").await;
    assert_eq!(result["state"], "done", "{result}");
    result
}

/// Polls one wait over HTTP until exactly this is missing. Returns the path that continues it.
async fn lacks(author: &Cluster, target: &str, node: &Cluster, reason: &str, examples: &[&str]) -> String {
    let path = format!("/api/v1/receipts/wait?target={target}&nodes={}&wait=0.1", node.rhio.public_key());
    let mut token = String::new();
    eventually!(SOON, format!("{target} to lack {examples:?}"), {
        let result = author.rhio.get(&format!("{path}{token}")).await.json();
        token = result["token"].as_str().map(|token| format!("&token={token}")).unwrap_or_default();
        let missing = result["missing"].as_array().filter(|missing| missing.len() == 1).map(|missing| &missing[0]);
        match missing {
            Some(missing) if missing["reason"] == reason && missing["examples"] == json!(examples) => {
                Ok(format!("{path}{token}"))
            }
            _ => Err(result.to_string()),
        }
    })
}

/// Waits until `rhio receipts` shows this state for each of the reader's publications.
async fn shows(author: &Cluster, reader: &Cluster, state: &str) {
    eventually!(SOON, format!("the state {state}"), {
        let all = author.rhio.get("/api/v1/receipts").await.json();
        let rows: Vec<_> =
            all.as_array().unwrap().iter().filter(|row| row["public_key"] == reader.rhio.public_key()).collect();
        let is_shown = rows.iter().all(|row| row["state"] == state && row["signed_at"].is_string());
        if is_shown && !rows.is_empty() { Ok(()) } else { Err(all.to_string()) }
    });
}

#[tokio::test]
async fn buckets_are_signed_for_through_a_replica_and_corrected_after_a_loss() {
    let [mut a, mut b, mut c] = chain().await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"), c.create_bucket("inbox"));
    a.publish_bucket("out");
    a.rhio.rewrite_config(|config| config.publish_bucket_options = vec![(0, "exclude: ['*.tmp']".to_owned())]);
    b.subscribe_bucket("out", "inbox", &a);
    c.subscribe_bucket("out", "inbox", &a);
    for key in ["d/1", "d/2", "x/a.tmp"] {
        put(&a, "out", key, key).await;
    }
    tokio::join!(a.start(), b.start(), c.start());
    assert_eq!(signed(&a, "out/d/", &[&b, &c]).await["objects"], 2);
    assert_eq!(keys(&c, "inbox").await, ["d/1", "d/2"]);
    shows(&a, &c, "synced").await;
    assert_eq!(a.rhio.cli_ok(&["receipts"]).await.matches("fully synced").count(), 2);

    assert_eq!(signed(&a, "out/empty/", &[&b]).await["objects"], 0);
    assert_unsafe(&a, "out/empty/", &b, "check the name and the prefix").await;
    assert_eq!(wait_with(&a, "out/empty/", &[&b], &["--strict=false"]).await["state"], "failed");
    let excluded = wait(&a, "out", &[&b], "60s").await;
    assert_eq!((&excluded["state"], &excluded["missing"][0]["examples"]), (&json!("failed"), &json!(["x/a.tmp"])));
    for (target, node, error) in
        [("other", &b, "no bucket or stream"), ("out", &a, "is this node"), ("out/d/*", &b, "plain text")]
    {
        assert!(wait(&a, target, &[node], "1h").await["error"].as_str().unwrap().contains(error));
    }
    let unknown = a.rhio.cli(&["wait", "out", "--node", "nobody", "--timeout", "1h"]).await;
    assert_eq!(unknown.status.code(), Some(1));

    c.rhio.terminate().await;
    b.rhio.allow_event("object-key-taken");
    put(&b, "inbox", "taken", "the subscriber's own").await;
    put(&a, "out", "taken", "the author's").await;
    put(&a, "out", "taken2", "no").await;
    b.rhio.wait_for_event("object-key-taken", SOON).await;
    signed(&a, "out/taken2", &[&b]).await;
    let (of_b, of_c) = (b.rhio.public_key(), c.rhio.public_key());
    for (target, copies, timeout, code) in [
        ("out/taken2", "1", "60s", 0),
        ("out/taken2", "2", "0", 1),
        ("out/taken", "1", "0", 1),
        ("out/taken2", "0", "1h", 1),
    ] {
        let output = a
            .rhio
            .cli(&[
                "wait",
                target,
                "--strict=false",
                "--node",
                &of_b,
                "--node",
                &of_c,
                "--copies",
                copies,
                "--timeout",
                timeout,
            ])
            .await;
        assert_eq!(output.status.code(), Some(code), "{target} with {copies} copies: {output:?}");
    }
    lacks(&a, "out/taken", &b, "no_receipt", &["taken"]).await;

    // A loss is corrected, and an object that is deleted before it arrives fails the wait.
    b.rhio.cli_ok(&["pause", "inbox"]).await;
    delete(&b, "inbox", "d/1").await;
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    lacks(&a, "out/d/", &b, "no_receipt", &["d/1"]).await;
    shows(&a, &b, "behind").await;
    put(&a, "out", "e/gone", "gone").await;
    let poll = lacks(&a, "out/e/", &b, "no_receipt", &["e/gone"]).await;
    delete(&a, "out", "e/gone").await;
    eventually!(SOON, "the wait to fail", a.rhio.get(&poll).await.json()["missing"][0]["reason"] == "deleted");

    // A wait outlasts a restart of the author with lost state, and an overwrite.
    put(&a, "out", "d/2", "second").await;
    let (key, url) = (b.rhio.public_key(), a.rhio.http_url());
    let waiting = ["wait", "out/d/", "--strict=false", "--node", &key, "--timeout", "60s", "--url", &url];
    tokio::join!(c.rhio.cli_ok(&waiting), async {
        lacks(&a, "out/d/", &b, "no_receipt", &["d/1", "d/2"]).await;
        a.rhio.terminate().await;
        delete_stream(&a, "RHIO").await;
        a.start().await;
        put(&a, "out", "d/2", "the third").await;
        b.rhio.cli_ok(&["resume", "inbox"]).await;
    });
    assert_eq!(keys(&b, "inbox").await[..2], ["d/1", "d/2"]);

    signed(&a, "out/d/", &[&b]).await;
    b.rhio.allow_events(["bucket-missing", "destination_bucket_deleted"]);
    std::fs::remove_dir_all(b.folder().join("inbox")).unwrap();
    // An audit that fails is not a yes.
    assert_ne!(wait(&a, "out/d/", &[&b], "0").await["state"], "done");
    shows(&a, &b, "behind").await;
}

#[tokio::test]
async fn streams_are_signed_for_through_a_replica_and_corrected_after_a_loss() {
    let [mut a, mut b, mut c] = chain().await;
    for node in [&a, &b, &c] {
        node.create_stream("S", &["s.>"]).await;
    }
    a.publish("s.even", "S");
    a.publish("s.odd", "S");
    b.subscribe("s.>", "S", &a);
    let entry = format!("{{ subject: 's.>', stream: S, public_key: '{}', start: 3 }}", a.rhio.public_key());
    c.rhio.rewrite_config(|config| config.extra = format!("subscribe:\n  nats_subjects: [{entry}]"));
    for subject in ["s.odd", "s.even"].repeat(3) {
        publish(&a, subject, &[], "x").await;
    }
    tokio::join!(a.start(), b.start(), c.start());
    assert_eq!(signed(&a, "S", &[&b]).await["messages"], 6);
    lacks(&a, "S", &c, "no_receipt", &["1-2"]).await;

    publish(&a, "s.private", &[], "x").await;
    lacks(&a, "S", &b, "unpublished", &["7"]).await;
    publish(&a, "s.even", &[], "x").await;
    stream(&a, "S").await.delete_message(7).await.unwrap();
    assert_eq!(signed(&a, "S", &[&b]).await["messages"], 7);

    // The signer loses its state.
    c.rhio.terminate().await;
    b.rhio.terminate().await;
    delete_stream(&b, "RHIO").await;
    b.start().await;
    publish(&a, "s.odd", &[], "x").await;
    signed(&a, "S", &[&b]).await;

    stream(&b, "S").await.purge().filter("s.even").await.unwrap();
    lacks(&a, "S", &b, "no_receipt", &["2", "4", "6", "8"]).await;
    b.rhio.cli_ok(&["resync", "S"]).await;
    shows(&a, &b, "synced").await;

    // The author gets the receipts again after losing them, and keeps them while their signer is down.
    a.rhio.terminate().await;
    let (state, stored) = (stream(&a, "RHIO").await, format!("$RHIO.{}.receipt.*", a.rhio.public_key()));
    state.purge().filter(&stored).await.unwrap();
    a.start().await;
    eventually!(SOON, "the signer's receipts to be stored", {
        let subjects = state.info_with_subjects(&stored).await.unwrap();
        subjects.count().await == 2
    });
    b.rhio.kill();
    a.rhio.terminate().await;
    a.start().await;
    let audit = &signed(&a, "S", &[&b]).await["audits"][0];
    assert!(audit["state"] == "offline" && audit["receipt_age_seconds"].is_u64(), "{audit}");
    let output = a.rhio.cli(&["wait", "S", "--strict=false", "--node", &b.rhio.public_key()]).await;
    assert!(String::from_utf8_lossy(&output.stderr).contains("its copies were not checked"));
    assert_unsafe(&a, "S", &b, "is not connected").await;
}

/// Waits until the reader's audit has found this many objects lost, and its receipt lacks exactly these.
async fn has_lost(author: &Cluster, reader: &Cluster, examples: &[&str]) {
    eventually!(SOON, format!("the loss of {examples:?}"), {
        let result = wait(author, "out/d/", &[reader], "0").await;
        assert_ne!(result["state"], "done");
        let is_found = result["audits"][0]["lost"] == examples.len();
        if is_found && result["missing"][0]["examples"] == json!(examples) { Ok(()) } else { Err(result.to_string()) }
    });
}

/// The audit reads `max_keys` keys at a time, and keeps further losses as entry numbers.
async fn audits_a_bucket(kind: Kind, max_keys: &str) {
    let (mut a, mut b) = tokio::join!(cluster("a", kind), cluster("b", kind));
    b.rhio.set_env("RHIO_TEST_AUDIT_KEYS", max_keys);
    link(&mut a, &mut b);
    [&mut a, &mut b].into_iter().for_each(expect_departures);
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket_with("out", "inbox", &a, Some("follow"));
    for key in ["d/1", "d/2", "d/3", "e/1"] {
        put(&a, "out", key, key).await;
    }
    tokio::join!(a.start(), b.start());
    assert_eq!(signed(&a, "out", &[&b]).await["audits"][0]["follows_deletes"], true);
    let waiting = ["wait", "out/d/", "--strict=false", "--node", &b.rhio.public_key(), "--timeout", "0"];
    let stderr = async || String::from_utf8(a.rhio.cli(&waiting).await.stderr).unwrap();
    eventually!(SOON, "the warning", stderr().await.contains("deletes its copies too"));
    assert_unsafe(&a, "out/d/", &b, "set 'deletes: keep'").await;

    // A read corrects the receipt without a wait.
    delete(&b, "inbox", "e/1").await;
    let copy = b.rhio.folder().join("copy");
    b.rhio.cli_ok(&["get", &format!("{}/out/e/1", a.rhio.public_key()), "-o", copy.to_str().unwrap()]).await;
    shows(&a, &b, "behind").await;

    b.rhio.cli_ok(&["pause", "inbox"]).await;
    delete(&b, "inbox", "d/1").await;
    put(&b, "inbox", "d/2", "own").await;
    has_lost(&a, &b, &["d/1", "d/2"]).await;
    eventually!(SOON, "the remedy", stderr().await.contains("rhio resync"));
    b.rhio.cli_ok(&["resume", "inbox"]).await;

    // The next process does not sign for the losses either.
    b.rhio.terminate().await;
    b.start().await;
    put(&a, "out", "f", "new").await;
    signed(&a, "out/f", &[&b]).await;
    assert_eq!(a.rhio.get("/api/v1/receipts").await.json()[0]["missing"][0]["count"], 3);
    assert_eq!(keys(&b, "inbox").await, ["d/2", "d/3", "f"]);

    delete(&b, "inbox", "d/2").await;
    b.rhio.cli_ok(&["resync", "inbox"]).await;
    shows(&a, &b, "synced").await;
    signed(&a, "out", &[&b]).await;
}

#[tokio::test]
async fn a_wait_audits_the_destination_bucket() {
    tokio::join!(Box::pin(audits_a_bucket(Kind::Folder, "1")), Box::pin(audits_a_bucket(Kind::S3, "1000")));
}

#[tokio::test]
async fn a_strict_wait_for_one_copy_includes_the_audit_of_a_slower_node() {
    let (mut a, mut b, mut c) =
        tokio::join!(cluster("a", Kind::Folder), cluster("b", Kind::Folder), cluster("c", Kind::S3));
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"), c.create_bucket("inbox"));
    a.publish_bucket("out");
    for subscriber in [&mut b, &mut c] {
        link(&mut a, subscriber);
        subscriber.subscribe_bucket("out", "inbox", &a);
    }
    [&mut a, &mut b, &mut c].into_iter().for_each(expect_departures);
    let proxy = S3Proxy::of(&mut c).await;
    put(&a, "out", "k", "content").await;
    tokio::join!(a.start(), b.start(), c.start());
    let flags = ["--strict", "--timeout", "60s", "--copies", "1"];
    eventually!(SOON, "both audits", wait_with(&a, "out", &[&b, &c], &flags[..3]).await["state"] == "done");

    proxy.set(|asked| if asked.is_listing() { Fate::Delay(Duration::from_secs(1)) } else { Fate::Pass });
    let result = wait_with(&a, "out", &[&b, &c], &flags).await;
    assert!(result["state"] == "done" && result["audits"][1]["state"] == "audited", "{result}");
}

#[tokio::test]
async fn a_wait_sees_a_purge_at_once_and_restored_messages_after_a_restart() {
    let (mut a, mut b) = common::replicating_pair().await;
    [&mut a, &mut b].into_iter().for_each(expect_departures);
    tokio::join!(a.start(), b.start());
    for _ in 0..3 {
        publish(&a, "s.x", &[], "x").await;
        signed(&a, "S", &[&b]).await;
    }
    stream(&b, "S").await.purge().await.unwrap();
    assert_ne!(wait(&a, "S", &[&b], "0").await["state"], "done");
    b.rhio.terminate().await;
    b.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "0");
    b.start().await;
    let state = stream(&b, "RHIO").await;
    eventually!(SOON, "the log replica to be pruned", {
        let subjects: Vec<_> = state.info_with_subjects(">").await.unwrap().map(Result::unwrap).collect().await;
        let is_pruned = subjects.iter().any(|(subject, count)| subject.contains(".ops.") && *count < 3);
        if is_pruned { Ok(()) } else { Err(format!("{subjects:?}")) }
    });
    b.rhio.cli_ok(&["resync", "S"]).await;
    assert_eq!(signed(&a, "S", &[&b]).await["messages"], 3);
}

#[tokio::test]
async fn a_stream_receipt_covers_exactly_what_the_destination_stores() {
    let (mut a, mut b) = pair().await;
    let same = || (json!({}), json!({}));
    for (name, (source, destination)) in [
        ("QUEUE", (json!({ "retention": "workqueue" }), json!({ "retention": "workqueue" }))),
        ("LARGE", (json!({}), json!({ "max_msg_size": 1024 }))),
        ("SHORT", (json!({}), json!({ "max_msgs": 2 }))),
        ("NARROW", same()),
        ("BOTH", same()),
        ("GONE", same()),
    ] {
        let (all, wanted) = (format!("{name}.>"), format!("{name}.a"));
        a.create_stream_with(name, &[&all], source).await;
        b.create_stream_with(name, &[&all], destination).await;
        a.publish(if name == "BOTH" { &wanted } else { &all }, name);
        b.subscribe(if matches!(name, "NARROW" | "BOTH") { &wanted } else { &all }, name, &a);
        for (subject, len) in [(&wanted, 1), (&format!("{name}.b"), 2_000), (&wanted, 1)] {
            publish(if name == "BOTH" && len > 1 { &b } else { &a }, subject, &[], vec![0; len]).await;
        }
    }
    b.publish("BOTH.b", "BOTH");
    a.subscribe("BOTH.b", "BOTH", &b);
    b.rhio.allow_events(["message-not-replicable", "messages-lost"]);
    b.rhio.set_env("RHIO_TEST_TOO_LARGE_SECONDS", "0");
    a.start().await;
    let queued = lacks(&a, "QUEUE", &b, "no_receipt", &["1-3"]).await;
    b.start().await;
    eventually!(SOON, "the queue's receipt", a.rhio.get(&queued).await.json()["state"] == "done");
    lacks(&a, "LARGE", &b, "no_receipt", &["2"]).await;
    lacks(&a, "NARROW", &b, "no_receipt", &["2"]).await;
    lacks(&a, "SHORT", &b, "no_receipt", &["1"]).await;

    eventually!(SOON, "the other author's message", a.stream_len("BOTH").await == 3);
    let writes = a.publisher(&["BOTH.a"]).await.run(100);
    assert_eq!(signed(&a, "BOTH", &[&b]).await["foreign"], 1);
    writes.stop().await;

    signed(&a, "GONE", &[&b]).await;
    b.rhio.cli_ok(&["pause", "GONE"]).await;
    b.rhio.allow_event("stream-missing");
    delete_stream(&b, "GONE").await;
    eventually!(SOON, "the receipt to be withdrawn", {
        let all = a.rhio.get("/api/v1/receipts").await.json();
        all.as_array().unwrap().iter().any(|row| row["stream"] == "GONE" && row["state"] == "behind")
    });
    eventually!(SOON, "a failed audit", wait(&a, "GONE", &[&b], "0").await["audits"][0]["state"] == "failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wait_through_a_standby_outlasts_a_failover_and_keeps_its_snapshot() {
    let (a, mut b) = common::replicating_pair().await;
    for _ in 0..2 {
        publish(&a, "s.x", &[], "x").await;
    }
    let mut site = ha::site(a, 2, &mut b).await;
    site.start().await;
    let standby = site.standby().await;
    let path = format!("/api/v1/receipts/wait?target=S&nodes={}&wait=0.2", b.rhio.public_key());
    let token = eventually!(SOON, "a snapshot", {
        let wait = site.replicas[standby].rhio.get(&path).await.json();
        if wait["messages"] == 2 { Ok(wait["token"].as_str().unwrap().to_owned()) } else { Err(wait.to_string()) }
    });
    site.fail_over(Fault::Terminate).await;
    publish(&site.cluster, "s.x", &[], "later").await;
    b.start().await;
    eventually!(SOON, "the receipt", {
        let wait = site.replicas[standby].rhio.get(&format!("{path}&token={token}")).await.json();
        if wait["state"] == "done" && wait["messages"] == 2 { Ok(()) } else { Err(wait.to_string()) }
    });
}
