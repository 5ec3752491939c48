//! Proofs: export at the author and at a subscriber, and offline verification.

use std::path::Path;
use std::process::{Command, Output};

use common::buckets::{delete, put, wait_for_object};
use common::{SOON, expect_departures, publish, wait_for_records};
use rhio_core::receipts::format::MAX_CHAIN_LEN;
use serde_json::{Value, json};
use testkit::{Cluster, eventually, link};

const TOKEN: &str = "sesame-0123456789";

/// Runs `rhio proof verify` with an empty environment, beside an invalid configuration file.
fn verify(folder: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(testkit::find_rhio().unwrap());
    command.env_clear().env("AWS_EC2_METADATA_DISABLED", "true").current_dir(folder);
    command.args(["proof", "verify"]).args(arguments).output().unwrap()
}

fn assert_fails(output: &Output, reason: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && stderr.contains(reason), "{reason}: {output:?}");
}

async fn try_export(cluster: &Cluster, item: &str, file: &Path) -> Output {
    cluster.rhio.cli(&["proof", "export", item, "-o", file.to_str().unwrap(), "--json"]).await
}

/// Exports until the proof has exactly these signers, and returns its report.
async fn export(cluster: &Cluster, item: &str, file: &Path, signers: &[&Cluster]) -> Value {
    let mut expected: Vec<_> = signers.iter().map(|signer| signer.rhio.public_key()).collect();
    expected.sort();
    eventually!(SOON, format!("a proof for {item} signed by {expected:?}"), {
        let output = try_export(cluster, item, file).await;
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let keys = report["signers"].as_array().map(|all| all.iter().map(|signer| &signer["public_key"]));
        if keys.is_some_and(|keys| keys.eq(&expected)) { Ok(report) } else { Err(format!("{output:?}")) }
    })
}

#[tokio::test]
async fn a_proof_names_the_author_and_exactly_the_nodes_that_stored_the_item() {
    let (mut a, mut b, mut c) =
        tokio::join!(Cluster::with_folder("a"), Cluster::with_folder("b"), Cluster::with_folder("c"));
    a.create_stream("S", &["s.>", "private.>"]).await;
    a.create_bucket("out").await;
    a.publish("s.>", "S");
    a.publish_bucket("out");
    // The author's CLI uses HTTP, and the subscriber's the tunnel.
    a.rhio.config.extra.push_str(&format!("api: {{ token: {TOKEN} }}\n"));
    a.rhio.set_env("RHIO_TEST_PRUNE_SECONDS", "1");
    for (subscriber, filter) in [(&mut b, "s.>"), (&mut c, "s.two")] {
        link(&mut a, subscriber);
        subscriber.create_stream("COPY", &["s.>"]).await;
        subscriber.subscribe(filter, "COPY", &a);
        expect_departures(subscriber);
    }
    b.create_bucket("inbox").await;
    b.subscribe_bucket("out", "inbox", &a);
    put(&a, "out", "data/a b&c.txt", "first").await;
    tokio::join!(a.start(), b.start(), c.start());
    // Waiting for each gives it an operation of its own.
    for (subject, stored) in [("s.one", 1), ("private.x", 1), ("s.two", 2), ("s.one", 3)] {
        publish(&a, subject, &[], "secret payload").await;
        wait_for_records(&b, "COPY", stored).await;
    }
    wait_for_object(&b, "inbox", "data/a b&c.txt", b"first").await;
    put(&a, "out", "data/a b&c.txt", "second version").await;
    wait_for_object(&b, "inbox", "data/a b&c.txt", b"second version").await;

    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    std::fs::write(folder.join("config.yaml"), "not: [valid").unwrap();
    let (object, message, other) = (folder.join("object"), folder.join("message"), folder.join("other"));
    let (author, signer) = (a.rhio.public_key(), b.rhio.public_key());

    let report = export(&a, "out/data/a b&c.txt", &object, &[&b]).await;
    let hash = blake3::hash(b"second version").to_string();
    let item = json!({ "kind": "object", "bucket": "out", "key": "data/a b&c.txt", "hash": hash, "size": 14 });
    assert_eq!((&report["author"], &report["item"]), (&json!(author), &item));
    let verified = verify(folder, &["object", "--json"]);
    assert_eq!(serde_json::from_slice::<Value>(&verified.stdout).unwrap(), report);

    let report = export(&a, "S/3", &message, &[&b, &c]).await;
    assert_eq!((&report["item"]["sequence"], &report["item"]["subject"]), (&json!(3), &json!("s.two")));
    let first = export(&a, "S/1", &other, &[&b]).await;
    assert_eq!((&first["item"]["subject"], &first["signers"][0]["binding"]), (&json!("s.one"), &json!("chain")));

    for (name, expected) in [("out/data/a b&c.txt", &item["hash"]), ("S/3", &report["item"]["digest"])] {
        let copy = export(&b, name, &other, &[&b]).await;
        assert_eq!((&copy["author"], &copy["exporter"]), (&json!(author), &json!(signer)));
        assert!([&copy["item"]["hash"], &copy["item"]["digest"]].contains(&expected), "{copy}");
    }

    // One operation for each: the object leaves the first search windows and the reach of the chain.
    for n in 0..=MAX_CHAIN_LEN {
        let stored = a.rhio.request("PUT", &format!("/api/v1/objects/out/later/{n}"), Some(TOKEN), "x").await;
        assert!(stored.status < 300, "{}", stored.body);
    }
    export(&a, &format!("out/later/{MAX_CHAIN_LEN}"), &other, &[&b]).await;
    let distant = export(&a, "out/data/a b&c.txt", &other, &[&b]).await;
    assert_eq!((&distant["item"], &distant["signers"][0]["binding"]), (&item, &json!("position")));
    assert_eq!(export(&a, "out/later/0", &other, &[&b]).await["signers"][0]["binding"], "chain");

    std::fs::remove_file(&other).unwrap();
    for (item, reason) in [
        ("nothing/x", "not a bucket or stream"),
        ("out/missing", "not in the catalog"),
        ("S/2", "not published"),
        ("S/99", "not in the log"),
        ("S/x", "not a sequence number"),
        ("S", "not BUCKET/KEY"),
    ] {
        assert_fails(&try_export(&a, item, &other).await, reason);
    }
    assert!(!other.exists());
    assert_eq!(a.rhio.get("/api/v1/proof?item=S/3").await.status, 401);

    let stream = async_nats::jetstream::new(a.client().await).get_stream("S").await.unwrap();
    stream.purge().await.unwrap();
    delete(&a, "out", "data/a b&c.txt").await;
    for (cluster, item, reason) in [(&a, "S/1", "pruned"), (&b, "out/data/a b&c.txt", "has deleted")] {
        eventually!(SOON, format!("{item}: {reason}"), {
            let stderr = String::from_utf8(try_export(cluster, item, &other).await.stderr).unwrap();
            if stderr.contains(reason) { Ok(()) } else { Err(stderr) }
        });
    }
    // The log keeps its last operation, which still proves the message without its subject.
    assert_eq!(export(&a, "S/4", &other, &[&b]).await["item"]["subject"], Value::Null);
    let non_signer = c.rhio.public_key();
    tokio::join!(a.rhio.finish(), b.rhio.finish(), c.rhio.finish());

    std::fs::write(folder.join("content"), "second version").unwrap();
    let required = ["object", "--author", &author, "--signer", &signer, "--require-chain", "--content", "content"];
    let output = verify(folder, &required);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && [&author, &signer, &hash].iter().all(|part| text.contains(*part)), "{output:?}");
    assert_fails(&verify(folder, &["object", "--author", &signer]), "the author is");
    assert_fails(&verify(folder, &["object", "--signer", &non_signer]), "no receipt of");
    assert_fails(&verify(folder, &["object", "--content", "message"]), "but the object has");
    assert_fails(&verify(folder, &["message", "--content", "content"]), "applies to objects");
    assert_fails(&verify(folder, &["absent"]), "failed to read");

    let mut bytes = std::fs::read(&message).unwrap();
    assert!(bytes.len() < 2048 && !bytes.windows(6).any(|window| window == b"secret"), "{} bytes", bytes.len());
    bytes[300] ^= 1;
    std::fs::write(&message, bytes).unwrap();
    let altered = verify(folder, &["message", "--json"]);
    assert_fails(&altered, "is invalid");
    assert_eq!(serde_json::from_slice::<Value>(&altered.stdout).unwrap()["valid"], false);
}

#[test]
fn a_receipt_that_is_bound_by_position_is_flagged() {
    let vectors = include_str!("../../../../../rhio-core/tests/vectors/proofs.txt");
    let proof = vectors.lines().find_map(|line| line.strip_prefix("object ")).unwrap();
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("proof"), hex::decode(proof).unwrap()).unwrap();
    let text = String::from_utf8(verify(folder.path(), &["proof"]).stdout).unwrap();
    assert!(text.contains("two histories"), "{text}");
    let line = text.lines().find(|line| line.ends_with("bound by position")).unwrap();
    let signer = line.split_whitespace().nth(1).unwrap();
    assert!(verify(folder.path(), &["proof", "--signer", signer]).status.success());
    assert_fails(&verify(folder.path(), &["proof", "--signer", signer, "--require-chain"]), "by position only");
}
