//! Fork detection: an author that signs two versions of a log is reported, with both operations as proof.

use std::process::Command;
use std::sync::Arc;

use bytes::Bytes;
use common::SOON;
use common::bad_author::{LOCAL, Scene};
use common::blob_peer::{Author, Blob, Then};
use common::buckets::{keys, wait_for_keys};
use common::peer::{Log, Peer, batch, next_request};
use rhio_core::log::fork::{Contradiction, Fork};
use rhio_core::log::operation::Operation;
use rhio_core::peers::grant::{Admission, Grant, LogTerms, Offer, SignedGrant};
use rhio_core::wire::{CloseCode, Frame};
use rhio_net::stream::{self, FrameReader, FrameWriter};
use testkit::{Cluster, Subscribe, eventually};

/// Waits until the node has a fork proof against this author, and verifies it independently.
async fn proof(cluster: &Cluster, author: &str) -> Fork {
    let forks = eventually!(SOON, "a proof", {
        let forks = cluster.rhio.get("/api/v1/forks").await.json();
        if forks[0].is_object() { Ok(forks) } else { Err("there is none") }
    });
    assert_eq!(forks[0]["author"], author);
    let operations = [0, 1].map(|index| {
        let raw = forks[0]["operations"][index]["raw"].as_str().expect("hex");
        Operation::verify(hex::decode(raw).expect("hex").into()).expect("the author's signature")
    });
    let [first, second] = operations;
    Fork::of(first, second).expect("they contradict each other")
}

/// Checks that the node reports the fork, whatever the author sends afterwards.
async fn is_reported(cluster: &Cluster) {
    eventually!(SOON, "it to be told", {
        let health = cluster.rhio.get("/health").await.json();
        let problems = health["problems"].as_array().cloned().unwrap_or_default();
        problems.iter().any(|problem| problem["code"] == "author-forked")
    });
    let metrics = cluster.rhio.get("/metrics").await.body;
    assert!(metrics.contains("\nrhio_forks 1\n"));
}

/// Checks that `rhio status` names both operations and where to get them.
async fn is_shown(cluster: &Cluster, fork: &Fork) {
    let mut command = Command::new(common::built_rhio());
    command.arg("--config").arg(cluster.rhio.config_path()).arg("status");
    command.current_dir(cluster.rhio.folder()).env_clear();
    let output = tokio::task::spawn_blocking(move || command.output().expect("rhio runs")).await.expect("it ends");
    let shown = String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
    let (first, second) = (fork.first(), fork.second());
    let place = format!("number {} of log {}", first.seq().0, first.log().short());
    for words in [place, first.hash().to_string(), second.hash().to_string(), "/api/v1/forks".to_owned()] {
        assert!(shown.contains(&words), "{words} in {shown}");
    }
}

/// A grant in which the author closes the log.
fn grant(log: &Log) -> Bytes {
    let (created, closed) = (log.descriptor.source().expect("messages").created, Some(log.tail.head));
    let terms = LogTerms { epoch: log.descriptor.epoch, created, closed, trimmed: Default::default() };
    let (offer, admission) = (Offer::of(&log.descriptor), Admission::Anyone);
    let grant = Grant { offer, version: 1, until: 9_000_000_000_000, admission, logs: vec![terms] };
    Frame::Charter(SignedGrant::sign(&log.key, grant).raw().clone()).encode()
}

/// Acts as the author on the next connection: announces this log, and sends these operations from the requested number
/// on.
async fn play(author: &mut Peer, log: &Log, operations: Vec<(Operation, Bytes)>) -> rhio_net::connection::Connection {
    let connection = author.accept().await;
    let (serving, told) = (connection.clone(), vec![grant(log), Frame::Logs(vec![log.state()]).encode()]);
    tokio::spawn(async move {
        let mut open: Vec<(FrameWriter, FrameReader)> = Vec::new();
        while let Some((mut writer, reader, frame)) = next_request(&serving).await {
            let frames: Vec<Bytes> = match frame {
                Frame::Watch(_) => told.clone(),
                Frame::Pull(pull) => {
                    let wanted = operations.iter().filter(|(operation, _)| operation.seq() >= pull.next);
                    wanted.map(|(_, frame)| frame.clone()).collect()
                }
                _ => Vec::new(),
            };
            for bytes in frames {
                let _ = writer.send_bytes(bytes).await;
            }
            open.push((writer, reader));
        }
    });
    connection
}

/// A subscriber and its scripted author.
async fn reader() -> (Cluster, Peer) {
    let mut reader = Cluster::new("reader").await;
    reader.create_stream("S", &["s.>"]).await;
    let author = Peer::beside(&reader).await;
    let (node, public_key) = (author.as_node(), author.public_key());
    reader.rhio.rewrite_config(|config| {
        config.nodes.push(node);
        config.subscribe.push(Subscribe::new("s.>", "S", public_key));
    });
    common::expect_faulty_peer(&mut reader, "subject", "s.>");
    reader.rhio.allow_event("author-forked");
    reader.start().await;
    (reader, author)
}

fn sign(log: &mut Log, text: &str) -> (Operation, Bytes) {
    let record = log.record("s.x", text);
    let operation = log.sign(&record);
    let frame = batch(&operation, &record);
    (operation, frame)
}

#[tokio::test]
async fn two_versions_of_a_log_of_messages() {
    let (mut reader, mut author) = reader().await;
    let (mut one, mut other) = (Log::of(&author.key), Log::of(&author.key));
    let first = sign(&mut one, "for some");
    let connection = play(&mut author, &one, vec![first]).await;
    common::wait_for_commits(&reader, 1).await;
    let others = vec![sign(&mut other, "for others"), sign(&mut other, "and more")];
    stream::close(&connection, CloseCode::Done);
    let _connection = play(&mut author, &other, others).await;
    let found = proof(&reader, &author.public_key()).await;
    assert_eq!((found.contradiction(), found.first().seq().0), (Contradiction::SameNumber, 0));
    is_reported(&reader).await;
    is_shown(&reader, &found).await;
    assert_eq!(common::texts(&common::records(&reader, "S").await), ["for some"], "the other version is refused");

    // The fork survives a restart.
    reader.rhio.kill();
    reader.start().await;
    assert_eq!(proof(&reader, &author.public_key()).await, found);
    is_reported(&reader).await;

    // It is reported until the operator removes the author. The proof stays.
    reader.rhio.rewrite_config(|config| (config.nodes, config.subscribe) = Default::default());
    reader.rhio.reload();
    eventually!(SOON, "it to be over", reader.rhio.get("/metrics").await.body.contains("\nrhio_forks 0\n"));
    assert_eq!(proof(&reader, &author.public_key()).await, found);
    reader.rhio.finish().await;
}

#[tokio::test]
async fn a_version_that_is_shorter() {
    let (reader, mut author) = reader().await;
    let (mut one, mut other) = (Log::of(&author.key), Log::of(&author.key));
    let long = vec![sign(&mut one, "for some"), sign(&mut one, "and more"), sign(&mut one, "and more again")];
    let connection = play(&mut author, &one, long).await;
    common::wait_for_commits(&reader, 3).await;
    let short = vec![sign(&mut other, "for others"), sign(&mut other, "and no more")];
    stream::close(&connection, CloseCode::Done);
    let _connection = play(&mut author, &other, short).await;
    let found = proof(&reader, &author.public_key()).await;
    assert_eq!((found.contradiction(), found.first().seq().0), (Contradiction::SameNumber, 1));
    assert_eq!(common::records(&reader, "S").await.len(), 3, "what came first stays");
    reader.rhio.finish().await;
}

#[tokio::test]
async fn two_versions_of_a_catalog() {
    let mut scene = Scene::new().await;
    scene.b.rhio.allow_event("author-forked");
    let (one, other) = (Blob::new(b"one".to_vec()).await, Blob::new(b"other".to_vec()).await);
    let (mut first, mut second) = (scene.log(), scene.log());
    first.add(vec![one.put("one")]);
    second.add(vec![other.put("other")]);
    let author =
        Author::new(first.held(), vec![(one, Box::new(|_, _| Then::End)), (other, Box::new(|_, _| Then::End))]);
    let connection = scene.bad.accept().await;
    tokio::spawn(Arc::clone(&author).serve(connection.clone()));
    wait_for_keys(&scene.b, LOCAL, &["one"]).await;
    author.set_answer(second.held());
    stream::close(&connection, CloseCode::Done);
    let connection = scene.bad.accept().await;
    tokio::spawn(Arc::clone(&author).serve(connection));
    let found = proof(&scene.b, &scene.bad.public_key()).await;
    assert_eq!(found.contradiction(), Contradiction::SameNumber);
    is_reported(&scene.b).await;
    assert_eq!(keys(&scene.b, LOCAL).await, ["one"]);
    scene.finish().await;
}
