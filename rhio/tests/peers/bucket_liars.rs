//! A holder of a bucket that lies: nothing of it becomes visible, it is named, and what its author signed counts.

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

/// A reader of an author that is never there, and a holder that a test plays.
struct Scene {
    reader: Cluster,
    holder: Peer,
    log: CatalogLog,
}

impl Scene {
    async fn new() -> Self {
        let mut reader = cluster("reader", Kind::Folder).await;
        reader.create_bucket(LOCAL).await;
        let holder = Peer::beside(&reader).await;
        let author = SigningKey::generate();
        let (node, public_key) = (holder.as_node(), author.verifying_key().to_hex());
        reader.rhio.rewrite_config(|config| {
            config.nodes.push(node);
            config.subscribe_buckets.push(SubscribeBucket {
                remote_bucket: REMOTE.into(),
                local_bucket: LOCAL.into(),
                public_key,
                deletes: Some("follow".into()),
            });
        });
        reader.rhio.allow_event(LogEvent::subscription().has("bucket"));
        reader.rhio.allow_event("peer_connect_failed");
        reader.start().await;
        Self { reader, holder, log: CatalogLog::of(&author, REMOTE) }
    }

    /// The reader names this node as the one that it refused something of.
    async fn is_named(&self, holder: &Peer, reason: &str) {
        let line = eventually!(SOON, format!("a rejection with '{reason}'"), {
            self.reader
                .rhio
                .logs()
                .into_iter()
                .find(|line| REJECTED.contains(&line.code()) && line.error().contains(reason))
        });
        assert_eq!(line.field("peer").and_then(|peer| peer.as_str()), Some(holder.public_key().as_str()));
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
async fn content_that_the_author_has_not_signed_is_refused_and_comes_from_somebody_else() {
    let mut scene = Scene::new().await;
    let blob = Blob::new(content(1, 100_000)).await;
    let data = blob.data.clone();
    scene.log.add(vec![blob.put("k"), CatalogEntry::Complete]);
    let wrong: Manner = Box::new(|_, response| {
        let last = response.len() - 1;
        response[last] ^= 1;
        Then::End
    });
    let liar = Author::new(scene.log.clone().held(), vec![(blob, wrong)]);
    let connection = serve(&mut scene.holder, &liar).await;
    scene.is_named(&scene.holder, "hash mismatch at byte offset").await;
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
async fn an_old_catalog_brings_nothing_back_that_its_author_has_deleted() {
    let mut scene = Scene::new().await;
    let (gone, fine) = (Blob::new(b"gone".to_vec()).await, Blob::new(b"fine".to_vec()).await);
    scene.log.add(vec![gone.put("gone"), CatalogEntry::Complete]);
    let old = scene.log.clone();
    scene.log.add(vec![CatalogEntry::Delete(key("gone")), fine.put("fine")]);
    let holder = Author::new(scene.log.clone().held(), vec![(gone, honest()), (fine, honest())]);
    let connection = serve(&mut scene.holder, &holder).await;
    wait_for_keys(&scene.reader, LOCAL, &["fine"]).await;

    // It tells of what it had before, and then pretends that this is new.
    holder.set_answer(old.clone().held());
    stream::close(&connection, CloseCode::Done);
    let connection = serve(&mut scene.holder, &holder).await;
    scene.reader.rhio.wait_for_event(LogEvent::subscription().text("has no newer"), SOON).await;
    assert_eq!(keys(&scene.reader, LOCAL).await, ["fine"]);
    let mut pretended = old.state();
    pretended.head = scene.log.head.map(|mut head| {
        head.seq = head.seq.next();
        head
    });
    let mut answer = old.clone().held();
    answer.watch = vec![old.charter(), Frame::Logs(vec![pretended]).encode()];
    answer.pull = Box::new(move |_| old.operations.iter().map(common::blob_peer::frame).collect());
    holder.set_answer(answer);
    stream::close(&connection, CloseCode::Done);
    let connection = serve(&mut scene.holder, &holder).await;
    assert_eq!(closed_with(&connection).await, CloseCode::Unverified);
    scene.is_named(&scene.holder, "").await;
    assert_eq!(keys(&scene.reader, LOCAL).await, ["fine"]);
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn a_delete_that_the_author_has_not_signed_deletes_nothing() {
    let mut scene = Scene::new().await;
    let blob = Blob::new(b"here".to_vec()).await;
    scene.log.add(vec![blob.put("k"), CatalogEntry::Complete]);
    let holder = Author::new(scene.log.clone().held(), vec![(blob, honest())]);
    let connection = serve(&mut scene.holder, &holder).await;
    wait_for_keys(&scene.reader, LOCAL, &["k"]).await;
    // In the author's log, and by the holder's hand.
    let forged = scene.log.sign(&scene.holder.key, scene.log.total, vec![CatalogEntry::Delete(key("k"))]);
    let mut state = scene.log.state();
    state.head = Some(forged.head());
    let told = vec![scene.log.charter(), Frame::Logs(vec![state]).encode()];
    holder.set_answer(common::blob_peer::Answer::new(told, vec![common::blob_peer::frame(&forged)]));
    stream::close(&connection, CloseCode::Done);
    let connection = serve(&mut scene.holder, &holder).await;
    assert_eq!(closed_with(&connection).await, CloseCode::Unverified);
    scene.is_named(&scene.holder, "").await;
    assert_eq!(keys(&scene.reader, LOCAL).await, ["k"]);
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn one_of_two_that_lies_is_named_and_left_and_small_objects_come_from_the_other() {
    const OBJECTS: u64 = 70;
    let mut scene = Trade::new().await;
    let mut liar = Peer::beside(&scene.b).await;
    let node = liar.as_node();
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
        // Its author has it, and gives it later.
        let late: Manner = Box::new(|_, _| Then::Reset(77));
        wrong.push((Blob::new(data.clone()).await, spoilt));
        right.push((Blob::new(data).await, late));
        entries.extend(right.last().map(|(blob, _)| blob.put(&number.to_string())));
    }
    let hashes: Vec<_> = right.iter().map(|(blob, _)| blob.hash).collect();
    log.add(entries.into_iter().chain([CatalogEntry::Complete]).collect());
    let (holder, author) = (Author::new(log.clone().held(), wrong), Author::new(log.answers(), right));
    let _to_author = serve(&mut scene.bad, &author).await;
    let _to_liar = serve(&mut liar, &holder).await;
    eventually!(SOON, "the liar to be named", {
        let lines = scene.b.rhio.logs();
        let by = |line: &testkit::LogLine| line.field("peer").and_then(|peer| peer.as_str().map(str::to_owned));
        lines.iter().any(|line| REJECTED.contains(&line.code()) && by(line) == Some(liar.public_key()))
    });
    author.reform();
    for number in 0..OBJECTS {
        wait_for_object(&scene.b, bad_author::LOCAL, &number.to_string(), &content(number, 5_000)).await;
    }
    let asked = hashes.iter().map(|hash| holder.asked_for(*hash).len());
    assert!(asked.clone().all(|times| times <= 1) && asked.sum::<usize>() > 0, "it is not asked again");
    scene.finish().await;
}
