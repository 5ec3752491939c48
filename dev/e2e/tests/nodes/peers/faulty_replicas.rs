//! A faulty replica: altered data is rejected and the replica is named, and claims that only the author may make are
//! ignored.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use common::peer::{Log, Peer, batch, next_request};
use common::{SOON, records, texts, wait_for_records, waits_with};
use p2panda_core::SigningKey;
use rhio_core::id::{OpSeq, PublicKey};
use rhio_core::log::operation::Operation;
use rhio_core::log::record::SourceRecord;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::peers::grant::{Admission, Grant, LogTerms, Offer, SignedGrant};
use rhio_core::wire::{Absent, CloseCode, Frame, encode_batch};
use rhio_net::connection::Connection;
use rhio_net::stream::{FrameReader, FrameWriter};
use testkit::{Cluster, Subscribe, eventually};

/// A timestamp in the far future.
const LATER: u64 = 9_000_000_000_000;

/// A subscriber of an offline author, and a scripted replica.
struct Scene {
    reader: Cluster,
    replica: Peer,
    log: Log,
    first: (Operation, SourceRecord),
    second: (Operation, SourceRecord),
}

impl Scene {
    async fn new() -> Self {
        let mut reader = Cluster::new("reader").await;
        reader.create_stream("S", &["s.>"]).await;
        let replica = Peer::beside(&reader).await;
        let author = SigningKey::generate();
        let (node, public_key) = (replica.as_node(), author.verifying_key().to_hex());
        reader.rhio.rewrite_config(|config| {
            config.nodes.push(node);
            config.subscribe.push(Subscribe::new("s.>", "S", public_key));
        });
        common::expect_faulty_peer(&mut reader, "subject", "s.>");
        let mut log = Log::of(&author);
        let mut next = |text: &str| {
            let record = log.record("s.x", text);
            (log.sign(&record), record)
        };
        let (first, second) = (next("one"), next("two"));
        reader.start().await;
        Self { reader, replica, log, first, second }
    }

    /// The author's forwarding grant for its publication.
    fn grant(&self, change: impl FnOnce(&mut Grant)) -> Bytes {
        self.grant_by(&self.log.key, change)
    }

    fn grant_by(&self, key: &SigningKey, change: impl FnOnce(&mut Grant)) -> Bytes {
        let descriptor = &self.log.descriptor;
        let created = descriptor.source().expect("messages").created;
        let terms = LogTerms { epoch: descriptor.epoch, created, closed: None, trimmed: Default::default() };
        let (offer, admission) = (Offer::of(descriptor), Admission::Anyone);
        let mut grant = Grant { offer, version: 1, until: LATER, admission, logs: vec![terms] };
        change(&mut grant);
        Frame::Charter(SignedGrant::sign(key, grant).raw().clone()).encode()
    }

    fn logs(&self) -> Bytes {
        Frame::Logs(vec![self.log.state()]).encode()
    }

    fn both(&self) -> Vec<Bytes> {
        vec![batch(&self.first.0, &self.first.1), batch(&self.second.0, &self.second.1)]
    }

    /// Acts as the replica on the next connection, with these announcements and these responses to a pull.
    async fn serve(&mut self, announced: Vec<Bytes>, answers: Vec<Bytes>) -> Connection {
        let connection = self.replica.accept().await;
        let serving = connection.clone();
        tokio::spawn(async move {
            let mut open: Vec<(FrameWriter, FrameReader)> = Vec::new();
            while let Some((mut writer, reader, frame)) = next_request(&serving).await {
                let frames = match frame {
                    Frame::Seek { .. } => &announced,
                    Frame::Pull(_) => &answers,
                    _ => &Vec::new(),
                };
                for bytes in frames {
                    let _ = writer.send_bytes(bytes.clone()).await;
                }
                open.push((writer, reader));
            }
        });
        connection
    }

    /// Adds a second replica, and gives the subscriber a short timeout for both.
    async fn with_two_replicas(self) -> (Cluster, [Peer; 2]) {
        let Self { mut reader, replica, .. } = self;
        let other = Peer::beside(&reader).await;
        let node = other.as_node();
        reader.rhio.rewrite_config(|config| config.nodes.push(node));
        reader.rhio.set_env("RHIO_TEST_HOLDER_SECONDS", "1");
        reader.rhio.restart().await;
        (reader, [replica, other])
    }

    /// Asserts that the replica is rejected for this reason, and that none of its data is written.
    async fn refuses(mut self, announced: Vec<Bytes>, answers: Vec<Bytes>, code: CloseCode, reason: &str) {
        let connection = self.serve(announced, answers).await;
        assert_eq!(common::peer::closed_with(&connection).await, code);
        let line = self.reader.rhio.wait_for_event("peer_data_rejected", SOON).await;
        assert!(line.error().contains(reason), "{reason} in {}", line.raw);
        assert_eq!(line.field("peer").and_then(|peer| peer.as_str()), Some(self.replica.public_key().as_str()));
        assert!(records(&self.reader, "S").await.is_empty());
        self.reader.rhio.finish().await;
    }

    /// Asserts that the subscriber pulls nothing from a replica with such a grant, although the replica would serve it.
    async fn takes_nothing(mut self, change: impl FnOnce(&mut Grant)) {
        let (announced, answers) = (vec![self.grant(change), self.logs()], self.both());
        let _connection = self.serve(announced, answers).await;
        waits_with(&self.reader, "peer-no-address", "add 'endpoints'").await;
        assert!(records(&self.reader, "S").await.is_empty());
        self.reader.rhio.finish().await;
    }

    /// Asserts that the subscriber stores the given number of messages and waits for the unavailable rest.
    async fn waits(mut self, announced: Vec<Bytes>, answers: Vec<Bytes>, arrived: usize) {
        let _connection = self.serve(announced, answers).await;
        waits_with(&self.reader, "held-by-nobody", "start the author").await;
        assert_eq!(records(&self.reader, "S").await.len(), arrived);
        self.reader.rhio.finish().await;
    }
}

#[tokio::test]
async fn a_replica_of_an_offline_author_serves_a_subscriber() {
    let mut scene = Scene::new().await;
    let (announced, answers) = (vec![scene.grant(|_| ()), scene.logs()], scene.both());
    let _connection = scene.serve(announced, answers).await;
    assert_eq!(texts(&wait_for_records(&scene.reader, "S", 2).await), ["one", "two"]);
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn a_swapped_payload_is_rejected_and_the_replica_named() {
    let scene = Scene::new().await;
    let (announced, answers) = (vec![scene.grant(|_| ()), scene.logs()], vec![batch(&scene.first.0, &scene.second.1)]);
    scene.refuses(announced, answers, CloseCode::Unverified, "does not match its signed digest").await;
}

#[tokio::test]
async fn a_record_that_is_left_out_without_a_proof_is_refused() {
    let scene = Scene::new().await;
    let left_out = encode_batch(scene.first.0.raw(), std::iter::once(Err(Absent::LeftOut)), None);
    let announced = vec![scene.grant(|_| ()), scene.logs()];
    scene.refuses(announced, vec![left_out], CloseCode::Unverified, "was requested but omitted").await;
}

#[tokio::test]
async fn a_replica_cannot_declare_records_gone_or_trimmed() {
    for later in [false, true] {
        let scene = Scene::new().await;
        let gone = encode_batch(scene.first.0.raw(), std::iter::once(Err(Absent::Gone)), None);
        let second = batch(&scene.second.0, &scene.second.1);
        let lies = if later { vec![Frame::Pruned { first: OpSeq(1) }.encode(), second] } else { vec![gone, second] };
        let announced = vec![scene.grant(|_| ()), scene.logs()];
        scene.waits(announced, lies, 0).await;
    }
}

#[tokio::test]
async fn gone_counts_when_the_author_signed_it() {
    let mut scene = Scene::new().await;
    scene.reader.rhio.allow_event("messages-lost");
    let held = scene.second.1.position.seq;
    let grant = scene.grant(|grant| grant.logs[0].trimmed.from = held);
    let gone = encode_batch(scene.first.0.raw(), std::iter::once(Err(Absent::Gone)), None);
    let (announced, answers) = (vec![grant, scene.logs()], vec![gone, batch(&scene.second.0, &scene.second.1)]);
    let _connection = scene.serve(announced, answers).await;
    assert_eq!(texts(&wait_for_records(&scene.reader, "S", 1).await), ["two"]);
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn a_replica_cannot_close_a_log() {
    let mut scene = Scene::new().await;
    let mut state = scene.log.state();
    (state.closed, state.head) = (true, Some(scene.first.0.head()));
    let announced = vec![scene.grant(|_| ()), Frame::Logs(vec![state]).encode()];
    let answers = scene.both();
    let _connection = scene.serve(announced, answers).await;
    assert_eq!(texts(&wait_for_records(&scene.reader, "S", 2).await), ["one", "two"]);
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn a_grant_that_the_author_did_not_sign_is_rejected() {
    let scene = Scene::new().await;
    let forged = scene.grant_by(&SigningKey::generate(), |_| ());
    let (announced, answers) = (vec![forged, scene.logs()], scene.both());
    scene.refuses(announced, answers, CloseCode::Protocol, "forwarding grant signature").await;
}

#[tokio::test]
async fn a_replica_with_an_expired_grant_is_not_used() {
    Scene::new().await.takes_nothing(|grant| grant.until = 2).await;
}

#[tokio::test]
async fn a_replica_is_not_used_by_a_node_that_the_grant_excludes() {
    let somebody = PublicKey::from(SigningKey::generate().verifying_key());
    let others = Admission::of(&AllowedPeers::Listed([somebody].into()), [7; 16]);
    Scene::new().await.takes_nothing(|grant| grant.admission = others).await;
}

/// Acts as a full replica. The first one that gets a pull only trickles its response.
async fn serve_or_trickle(mut replica: Peer, announced: Vec<Bytes>, answers: Vec<Bytes>, first: Arc<OnceLock<String>>) {
    let me = replica.public_key();
    let mut open: Vec<(FrameWriter, FrameReader)> = Vec::new();
    loop {
        let connection = replica.accept().await;
        while let Some((mut writer, reader, frame)) = next_request(&connection).await {
            let is_pull = matches!(frame, Frame::Pull(_));
            if is_pull && *first.get_or_init(|| me.clone()) == me {
                trickle(&mut writer, &answers[0]).await;
            } else {
                let frames = if is_pull { &answers } else { &announced };
                for bytes in frames {
                    let _ = writer.send_bytes(bytes.clone()).await;
                }
            }
            open.push((writer, reader));
        }
    }
}

/// Sends a frame so slowly that it would take a minute, until the receiver stops reading.
async fn trickle(writer: &mut FrameWriter, frame: &Bytes) {
    for at in 0..frame.len() {
        if writer.send_bytes(frame.slice(at..=at)).await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
async fn a_trickling_replica_is_replaced() {
    let scene = Scene::new().await;
    let (announced, answers) = (vec![scene.grant(|_| ()), scene.logs()], scene.both());
    let (reader, replicas) = scene.with_two_replicas().await;
    let first = Arc::new(OnceLock::new());
    for replica in replicas {
        tokio::spawn(serve_or_trickle(replica, announced.clone(), answers.clone(), Arc::clone(&first)));
    }
    assert_eq!(texts(&wait_for_records(&reader, "S", 2).await), ["one", "two"]);
    assert!(reader.rhio.has_text("timeout waiting for messages that replica"));
    reader.rhio.finish().await;
}

/// Acts as a full replica that announces `truth`. The first one that gets a pull has only one operation, and announces
/// `lies`.
async fn serve_or_overclaim(
    mut replica: Peer,
    [truth, lies]: [Vec<Bytes>; 2],
    answers: Vec<Bytes>,
    first: Arc<OnceLock<String>>,
) {
    let me = replica.public_key();
    let mut open: Vec<(FrameWriter, FrameReader)> = Vec::new();
    loop {
        let connection = replica.accept().await;
        while let Some((mut writer, reader, frame)) = next_request(&connection).await {
            let frames: Vec<Bytes> = match frame {
                Frame::Pull(pull) => {
                    let held = if *first.get_or_init(|| me.clone()) == me { 1 } else { answers.len() };
                    answers.iter().take(held).skip(pull.next.0 as usize).cloned().collect()
                }
                _ if first.get().is_none_or(|faulty| *faulty == me) => lies.clone(),
                _ => truth.clone(),
            };
            for bytes in frames {
                let _ = writer.send_bytes(bytes).await;
            }
            open.push((writer, reader));
        }
    }
}

#[tokio::test]
async fn a_false_head_causes_no_lag_and_its_replica_is_replaced() {
    let scene = Scene::new().await;
    let mut future = scene.log.state();
    future.head.as_mut().expect("a head").seq = OpSeq(1_000_000);
    future.total.items = 1_000_001;
    let announced = [scene.logs(), Frame::Logs(vec![future]).encode()].map(|logs| vec![scene.grant(|_| ()), logs]);
    let answers = scene.both();
    let (reader, replicas) = scene.with_two_replicas().await;
    let first = Arc::new(OnceLock::new());
    for replica in replicas {
        tokio::spawn(serve_or_overclaim(replica, announced.clone(), answers.clone(), Arc::clone(&first)));
    }
    eventually!(SOON, "everything to arrive", {
        let arrived = reader.stream_len("S").await;
        let status = reader.rhio.get("/api/v1/subscriptions").await.json();
        assert!(status[0]["lag"]["messages"].is_null(), "only the author says how much there is: {status}");
        arrived >= 2
    });
    assert_eq!(texts(&records(&reader, "S").await), ["one", "two"]);
    assert!(reader.rhio.has_text("timeout waiting for messages that replica"));
    reader.rhio.finish().await;
}
