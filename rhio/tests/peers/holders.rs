//! A holder that lies: what it swaps is refused and it is named; what it says in the author's place changes nothing.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use common::peer::{Log, Peer, batch, next_request};
use common::{SOON, records, texts, wait_for_records, waits_with};
use p2panda_core::SigningKey;
use rhio_core::id::{OpSeq, PublicKey};
use rhio_core::log::operation::Operation;
use rhio_core::log::record::SourceRecord;
use rhio_core::peers::access::Readers;
use rhio_core::peers::grant::{Admission, Grant, LogTerms, Offer, SignedGrant};
use rhio_core::wire::{Absent, CloseCode, Frame, encode_batch};
use rhio_net::connection::Connection;
use rhio_net::stream::{FrameReader, FrameWriter};
use testkit::{Cluster, LogEvent, Subscribe, eventually};

/// Far enough away.
const LATER: u64 = 9_000_000_000_000;

/// A reader of an author that is never there, and a holder that a test plays.
struct Scene {
    reader: Cluster,
    holder: Peer,
    log: Log,
    first: (Operation, SourceRecord),
    second: (Operation, SourceRecord),
}

impl Scene {
    async fn new() -> Self {
        let mut reader = Cluster::new("reader").await;
        reader.create_stream("S", &["s.>"]).await;
        let holder = Peer::beside(&reader).await;
        let author = SigningKey::generate();
        let (node, public_key) = (holder.as_node(), author.verifying_key().to_hex());
        reader.rhio.rewrite_config(|config| {
            config.nodes.push(node);
            config.subscribe.push(Subscribe::new("s.>", "S", public_key));
        });
        reader.rhio.allow_event(LogEvent::subscription().field("subject", "s.>"));
        let mut log = Log::of(&author);
        let mut next = |text: &str| {
            let record = log.record("s.x", text);
            (log.sign(&record), record)
        };
        let (first, second) = (next("one"), next("two"));
        reader.start().await;
        Self { reader, holder, log, first, second }
    }

    /// What the author has said about its publication.
    fn charter(&self, change: impl FnOnce(&mut Grant)) -> Bytes {
        self.charter_by(&self.log.key, change)
    }

    fn charter_by(&self, key: &SigningKey, change: impl FnOnce(&mut Grant)) -> Bytes {
        let descriptor = &self.log.descriptor;
        let created = descriptor.source().expect("messages").created;
        let terms = LogTerms { epoch: descriptor.epoch, created, closed: None, trimmed: Default::default() };
        let (offer, admission) = (Offer::of(descriptor), Admission::Anyone);
        let mut charter = Grant { offer, version: 1, until: LATER, admission, logs: vec![terms] };
        change(&mut charter);
        Frame::Charter(SignedGrant::sign(key, charter).raw().clone()).encode()
    }

    fn logs(&self) -> Bytes {
        Frame::Logs(vec![self.log.state()]).encode()
    }

    fn both(&self) -> Vec<Bytes> {
        vec![batch(&self.first.0, &self.first.1), batch(&self.second.0, &self.second.1)]
    }

    /// Plays the holder on the next connection: what it tells, and what it answers to a pull.
    async fn serve(&mut self, told: Vec<Bytes>, answers: Vec<Bytes>) -> Connection {
        let connection = self.holder.accept().await;
        let serving = connection.clone();
        tokio::spawn(async move {
            let mut open: Vec<(FrameWriter, FrameReader)> = Vec::new();
            while let Some((mut writer, reader, frame)) = next_request(&serving).await {
                let frames = match frame {
                    Frame::Seek { .. } => &told,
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

    /// The reader with a second holder, and with little patience for either.
    async fn with_two_holders(self) -> (Cluster, [Peer; 2]) {
        let Self { mut reader, holder, .. } = self;
        let other = Peer::beside(&reader).await;
        let node = other.as_node();
        reader.rhio.rewrite_config(|config| config.nodes.push(node));
        reader.rhio.set_env("RHIO_TEST_HOLDER_SECONDS", "1");
        reader.rhio.restart().await;
        (reader, [holder, other])
    }

    /// The holder is refused for this reason, and nothing of it is written.
    async fn refuses(mut self, told: Vec<Bytes>, answers: Vec<Bytes>, code: CloseCode, reason: &str) {
        let connection = self.serve(told, answers).await;
        assert_eq!(common::peer::closed_with(&connection).await, code);
        let line = self.reader.rhio.wait_for_event("peer_data_rejected", SOON).await;
        assert!(line.error().contains(reason), "{reason} in {}", line.raw);
        assert_eq!(line.field("peer").and_then(|peer| peer.as_str()), Some(self.holder.public_key().as_str()));
        assert!(records(&self.reader, "S").await.is_empty());
        self.reader.rhio.finish().await;
    }

    /// The reader takes nothing from the holder of such a charter, although that would serve it.
    async fn takes_nothing(mut self, change: impl FnOnce(&mut Grant)) {
        let (told, answers) = (vec![self.charter(change), self.logs()], self.both());
        let _connection = self.serve(told, answers).await;
        waits_with(&self.reader, "peer-no-address", "add 'endpoints'").await;
        assert!(records(&self.reader, "S").await.is_empty());
        self.reader.rhio.finish().await;
    }

    /// The reader waits for what nobody has, with so many messages.
    async fn waits(mut self, told: Vec<Bytes>, answers: Vec<Bytes>, arrived: usize) {
        let _connection = self.serve(told, answers).await;
        waits_with(&self.reader, "held-by-nobody", "start the author").await;
        assert_eq!(records(&self.reader, "S").await.len(), arrived);
        self.reader.rhio.finish().await;
    }
}

#[tokio::test]
async fn a_holder_of_an_author_that_is_never_there_serves_its_reader() {
    let mut scene = Scene::new().await;
    let (told, answers) = (vec![scene.charter(|_| ()), scene.logs()], scene.both());
    let _connection = scene.serve(told, answers).await;
    assert_eq!(texts(&wait_for_records(&scene.reader, "S", 2).await), ["one", "two"]);
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn a_payload_that_was_swapped_is_refused_and_the_holder_named() {
    let scene = Scene::new().await;
    let (told, answers) = (vec![scene.charter(|_| ()), scene.logs()], vec![batch(&scene.first.0, &scene.second.1)]);
    scene.refuses(told, answers, CloseCode::Unverified, "does not match its signed digest").await;
}

#[tokio::test]
async fn a_record_that_is_left_out_without_a_proof_is_refused() {
    let scene = Scene::new().await;
    let left_out = encode_batch(scene.first.0.raw(), std::iter::once(Err(Absent::LeftOut)));
    let told = vec![scene.charter(|_| ()), scene.logs()];
    scene.refuses(told, vec![left_out], CloseCode::Unverified, "was requested but omitted").await;
}

#[tokio::test]
async fn gone_and_trimmed_are_not_a_holders_to_say() {
    for later in [false, true] {
        let scene = Scene::new().await;
        let gone = encode_batch(scene.first.0.raw(), std::iter::once(Err(Absent::Gone)));
        let second = batch(&scene.second.0, &scene.second.1);
        let lies = if later { vec![Frame::Pruned { first: OpSeq(1) }.encode(), second] } else { vec![gone, second] };
        let told = vec![scene.charter(|_| ()), scene.logs()];
        scene.waits(told, lies, 0).await;
    }
}

#[tokio::test]
async fn gone_counts_when_the_author_has_said_it() {
    let mut scene = Scene::new().await;
    let held = scene.second.1.position.seq;
    let charter = scene.charter(|charter| charter.logs[0].trimmed.from = held);
    let gone = encode_batch(scene.first.0.raw(), std::iter::once(Err(Absent::Gone)));
    let (told, answers) = (vec![charter, scene.logs()], vec![gone, batch(&scene.second.0, &scene.second.1)]);
    let _connection = scene.serve(told, answers).await;
    assert_eq!(texts(&wait_for_records(&scene.reader, "S", 1).await), ["two"]);
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn a_log_is_not_closed_because_a_holder_says_so() {
    let mut scene = Scene::new().await;
    let mut state = scene.log.state();
    (state.closed, state.head) = (true, Some(scene.first.0.head()));
    let told = vec![scene.charter(|_| ()), Frame::Logs(vec![state]).encode()];
    let answers = scene.both();
    let _connection = scene.serve(told, answers).await;
    assert_eq!(texts(&wait_for_records(&scene.reader, "S", 2).await), ["one", "two"]);
    scene.reader.rhio.finish().await;
}

#[tokio::test]
async fn a_charter_that_the_author_has_not_signed_is_refused() {
    let scene = Scene::new().await;
    let forged = scene.charter_by(&SigningKey::generate(), |_| ());
    let (told, answers) = (vec![forged, scene.logs()], scene.both());
    scene.refuses(told, answers, CloseCode::Protocol, "forwarding grant signature").await;
}

#[tokio::test]
async fn nothing_is_taken_from_a_holder_whose_time_is_over() {
    Scene::new().await.takes_nothing(|charter| charter.until = 2).await;
}

#[tokio::test]
async fn nothing_is_taken_from_a_holder_that_serves_whom_the_author_does_not_admit() {
    let somebody = PublicKey::from(SigningKey::generate().verifying_key());
    let others = Admission::of(&Readers::Listed([somebody].into()), [7; 16]);
    Scene::new().await.takes_nothing(|charter| charter.admission = others).await;
}

/// Plays a holder that has everything. The first one that is asked for it only pretends to send.
async fn hold_or_pretend(mut holder: Peer, told: Vec<Bytes>, answers: Vec<Bytes>, first: Arc<OnceLock<String>>) {
    let me = holder.public_key();
    let mut open: Vec<(FrameWriter, FrameReader)> = Vec::new();
    loop {
        let connection = holder.accept().await;
        while let Some((mut writer, reader, frame)) = next_request(&connection).await {
            let is_pull = matches!(frame, Frame::Pull(_));
            if is_pull && *first.get_or_init(|| me.clone()) == me {
                pretend(&mut writer, &answers[0]).await;
            } else {
                let frames = if is_pull { &answers } else { &told };
                for bytes in frames {
                    let _ = writer.send_bytes(bytes.clone()).await;
                }
            }
            open.push((writer, reader));
        }
    }
}

/// Sends a frame so slowly that it would be whole after a minute, until nobody reads it any more.
async fn pretend(writer: &mut FrameWriter, frame: &Bytes) {
    for at in 0..frame.len() {
        if writer.send_bytes(frame.slice(at..=at)).await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
async fn a_holder_that_only_pretends_to_send_is_left_for_another_one() {
    let scene = Scene::new().await;
    let (told, answers) = (vec![scene.charter(|_| ()), scene.logs()], scene.both());
    let (reader, holders) = scene.with_two_holders().await;
    let first = Arc::new(OnceLock::new());
    for holder in holders {
        tokio::spawn(hold_or_pretend(holder, told.clone(), answers.clone(), Arc::clone(&first)));
    }
    assert_eq!(texts(&wait_for_records(&reader, "S", 2).await), ["one", "two"]);
    assert!(reader.rhio.has_text("timeout waiting for messages that replica"));
    reader.rhio.finish().await;
}

/// Plays a holder that has everything and tells the `truth`. The first one that is pulled from has one operation, and tells `lies`.
async fn hold_or_boast(
    mut holder: Peer,
    [truth, lies]: [Vec<Bytes>; 2],
    answers: Vec<Bytes>,
    first: Arc<OnceLock<String>>,
) {
    let me = holder.public_key();
    let mut open: Vec<(FrameWriter, FrameReader)> = Vec::new();
    loop {
        let connection = holder.accept().await;
        while let Some((mut writer, reader, frame)) = next_request(&connection).await {
            let frames: Vec<Bytes> = match frame {
                Frame::Pull(pull) => {
                    let held = if *first.get_or_init(|| me.clone()) == me { 1 } else { answers.len() };
                    answers.iter().take(held).skip(pull.next.0 as usize).cloned().collect()
                }
                _ if first.get().is_none_or(|liar| *liar == me) => lies.clone(),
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
async fn a_head_from_the_future_makes_no_lag_and_its_holder_is_left_for_another_one() {
    let scene = Scene::new().await;
    let mut future = scene.log.state();
    future.head.as_mut().expect("a head").seq = OpSeq(1_000_000);
    future.total.items = 1_000_001;
    let told = [scene.logs(), Frame::Logs(vec![future]).encode()].map(|logs| vec![scene.charter(|_| ()), logs]);
    let answers = scene.both();
    let (reader, holders) = scene.with_two_holders().await;
    let first = Arc::new(OnceLock::new());
    for holder in holders {
        tokio::spawn(hold_or_boast(holder, told.clone(), answers.clone(), Arc::clone(&first)));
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
