//! A faulty bucket replica: its data is rejected, it is named in the log, and only what the author signed counts.

use std::sync::Arc;

use common::SOON;
use common::bad_author::{self, Scene as Trade};
use common::blob_peer::{Author, Blob, CatalogLog, Manner, Then};
use common::buckets::{Kind, cluster, content, keys, wait_for_keys, wait_for_object};
use common::peer::{Peer, closed_with};
use p2panda_core::SigningKey;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;
use rhio_core::wire::{CloseCode, Frame};
use rhio_net::connection::Connection;
use rhio_net::stream;
use testkit::{Cluster, LogEvent, SubscribeBucket, eventually};

/// The codes of rejected catalog data and of rejected object content.
const REJECTED: [&str; 2] = ["peer_data_rejected", "peer_content_rejected"];

const REMOTE: &str = "goods";
const LOCAL: &str = "wares";

/// A subscriber of an offline author, and a scripted replica.
struct Scene {
    reader: Cluster,
    replica: Peer,
    log: CatalogLog,
}

impl Scene {
    async fn new() -> Self {
        let mut reader = cluster("reader", Kind::Folder).await;
        reader.create_bucket(LOCAL).await;
        let replica = Peer::beside(&reader).await;
        let author = SigningKey::generate();
        let (node, public_key) = (replica.as_node(), author.verifying_key().to_hex());
        reader.rhio.rewrite_config(|config| {
            config.nodes.push(node);
            config.subscribe_buckets.push(SubscribeBucket {
                remote_bucket: REMOTE.into(),
                local_bucket: LOCAL.into(),
                public_key,
                deletes: Some("follow".into()),
            });
        });
        common::expect_faulty_peer(&mut reader, "bucket", LOCAL);
        reader.rhio.allow_events(["object-changing", "object-content-failed"]);
        reader.start().await;
        Self { reader, replica, log: CatalogLog::of(&author, REMOTE) }
    }

    /// Checks that the subscriber reports this node as the source of rejected data.
    async fn is_named(&self, replica: &Peer, reason: &str) {
        let line = eventually!(SOON, format!("a rejection with '{reason}'"), {
            self.reader
                .rhio
                .logs()
                .into_iter()
                .find(|line| REJECTED.contains(&line.code()) && line.error().contains(reason))
        });
        assert_eq!(line.field("peer").and_then(|peer| peer.as_str()), Some(replica.public_key().as_str()));
    }
}

async fn serve(peer: &mut Peer, answers: &Arc<Author>) -> Connection {
    let connection = peer.accept().await;
    tokio::spawn(Arc::clone(answers).serve(connection.clone()));
    connection
}

fn honest() -> Manner {
    Box::new(|_, _| Then::End)
}

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(name).expect("a key")
}

#[tokio::test]
async fn unsigned_content_is_rejected_and_fetched_elsewhere() {
    let mut scene = Scene::new().await;
    let blob = Blob::new(content(1, 100_000)).await;
    let data = blob.data.clone();
    scene.log.add(vec![blob.put("k"), CatalogEntry::Complete]);
    let wrong: Manner = Box::new(|_, response| {
        let last = response.len() - 1;
        response[last] ^= 1;
        Then::End
    });
    let faulty = Author::new(scene.log.clone().held(), vec![(blob, wrong)]);
    let connection = serve(&mut scene.replica, &faulty).await;
    scene.is_named(&scene.replica, "hash mismatch at byte offset").await;
    assert_eq!(closed_with(&connection).await, CloseCode::Unverified);
    assert!(keys(&scene.reader, LOCAL).await.is_empty(), "nothing of it is visible");

    let mut other = Peer::beside(&scene.reader).await;
    let node = other.as_node();
    scene.reader.rhio.rewrite_config(|config| config.nodes.push(node));
    scene.reader.rhio.reload();
    let good = Author::new(scene.log.clone().held(), vec![(Blob::new(data.clone()).await, honest())]);
    let _connection = serve(&mut other, &good).await;
    wait_for_object(&scene.reader, LOCAL, "k", &data).await;
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn an_old_catalog_does_not_restore_deleted_objects() {
    let mut scene = Scene::new().await;
    let (gone, fine) = (Blob::new(b"gone".to_vec()).await, Blob::new(b"fine".to_vec()).await);
    scene.log.add(vec![gone.put("gone"), CatalogEntry::Complete]);
    let old = scene.log.clone();
    scene.log.add(vec![CatalogEntry::Delete(key("gone")), fine.put("fine")]);
    let replica = Author::new(scene.log.clone().held(), vec![(gone, honest()), (fine, honest())]);
    let connection = serve(&mut scene.replica, &replica).await;
    wait_for_keys(&scene.reader, LOCAL, &["fine"]).await;

    // The replica advertises its old catalog, and then presents it as new.
    replica.set_answer(old.clone().held());
    stream::close(&connection, CloseCode::Done);
    let connection = serve(&mut scene.replica, &replica).await;
    scene.reader.rhio.wait_for_event(LogEvent::subscription().text("has no newer"), SOON).await;
    assert_eq!(keys(&scene.reader, LOCAL).await, ["fine"]);
    let mut pretended = old.state();
    pretended.head = scene.log.head.map(|mut head| {
        head.seq = head.seq.next();
        head
    });
    let mut answer = old.clone().held();
    answer.watch = vec![old.grant(), Frame::Logs(vec![pretended]).encode()];
    answer.pull = Box::new(move |_| old.operations.iter().map(common::blob_peer::frame).collect());
    replica.set_answer(answer);
    stream::close(&connection, CloseCode::Done);
    let connection = serve(&mut scene.replica, &replica).await;
    assert_eq!(closed_with(&connection).await, CloseCode::Unverified);
    scene.is_named(&scene.replica, "").await;
    assert_eq!(keys(&scene.reader, LOCAL).await, ["fine"]);
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn a_delete_that_the_author_has_not_signed_deletes_nothing() {
    let mut scene = Scene::new().await;
    let blob = Blob::new(b"here".to_vec()).await;
    scene.log.add(vec![blob.put("k"), CatalogEntry::Complete]);
    let replica = Author::new(scene.log.clone().held(), vec![(blob, honest())]);
    let connection = serve(&mut scene.replica, &replica).await;
    wait_for_keys(&scene.reader, LOCAL, &["k"]).await;
    // An operation in the author's log, signed with the replica's key.
    let forged = scene.log.sign(&scene.replica.key, scene.log.total, vec![CatalogEntry::Delete(key("k"))]);
    let mut state = scene.log.state();
    state.head = Some(forged.head());
    let told = vec![scene.log.grant(), Frame::Logs(vec![state]).encode()];
    replica.set_answer(common::blob_peer::Answer::new(told, vec![common::blob_peer::frame(&forged)]));
    stream::close(&connection, CloseCode::Done);
    let connection = serve(&mut scene.replica, &replica).await;
    assert_eq!(closed_with(&connection).await, CloseCode::Unverified);
    scene.is_named(&scene.replica, "").await;
    assert_eq!(keys(&scene.reader, LOCAL).await, ["k"]);
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn small_objects_fail_over_from_a_faulty_replica() {
    const OBJECTS: u64 = 70;
    let mut scene = Trade::new().await;
    let mut faulty = Peer::beside(&scene.b).await;
    let node = faulty.as_node();
    scene.b.rhio.rewrite_config(|config| config.nodes.push(node));
    scene.b.rhio.reload();
    let mut log = scene.log();
    let (mut right, mut wrong, mut entries) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..OBJECTS {
        let data = content(number, 5_000);
        let spoilt: Manner = Box::new(|_, response| {
            let last = response.len() - 1;
            response[last] ^= 1;
            Then::End
        });
        // The author has the object, and serves it later.
        let late: Manner = Box::new(|_, _| Then::Reset(77));
        wrong.push((Blob::new(data.clone()).await, spoilt));
        right.push((Blob::new(data).await, late));
        entries.extend(right.last().map(|(blob, _)| blob.put(&number.to_string())));
    }
    let hashes: Vec<_> = right.iter().map(|(blob, _)| blob.hash).collect();
    log.add(entries.into_iter().chain([CatalogEntry::Complete]).collect());
    let (replica, author) = (Author::new(log.clone().held(), wrong), Author::new(log.answers(), right));
    let _to_author = serve(&mut scene.bad, &author).await;
    let _to_faulty = serve(&mut faulty, &replica).await;
    eventually!(SOON, "the faulty replica to be named", {
        let lines = scene.b.rhio.logs();
        let by = |line: &testkit::LogLine| line.field("peer").and_then(|peer| peer.as_str().map(str::to_owned));
        lines.iter().any(|line| REJECTED.contains(&line.code()) && by(line) == Some(faulty.public_key()))
    });
    author.reform();
    for number in 0..OBJECTS {
        wait_for_object(&scene.b, bad_author::LOCAL, &number.to_string(), &content(number, 5_000)).await;
    }
    let asked = hashes.iter().map(|hash| replica.asked_for(*hash).len());
    assert!(asked.clone().all(|times| times <= 1) && asked.sum::<usize>() > 0, "it is not asked again");
    scene.finish().await;
}
