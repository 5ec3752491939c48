//! An author that sends an invalid catalog is rejected and named in the log. Nothing becomes visible or is left behind,
//! other entries keep running, and the author is accepted once it behaves.

use std::sync::Arc;

use bytes::Bytes;
use common::SOON;
use common::bad_author::{LOCAL, REMOTE, Scene, serve_all};
use common::blob_peer::{Answer, Author, Blob, CatalogLog, Then, frame};
use common::buckets::{get, put, wait_for_object};
use common::peer::{Log, batch, closed_with};
use p2panda_core::SigningKey;
use rhio_core::log::body::Body;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::descriptor::About;
use rhio_core::log::total::Total;
use rhio_core::wire::{CloseCode, Frame, LogState};

/// An invalid response, with the expected reason and close code.
struct Bad {
    reason: &'static str,
    code: CloseCode,
    answer: Answer,
}

fn bad(reason: &'static str, code: CloseCode, answer: Answer) -> Bad {
    Bad { reason, code, answer }
}

/// A protocol violation in the log list or in the response to a pull.
fn protocol(reason: &'static str, watch: Vec<Bytes>, pull: Vec<Bytes>) -> Bad {
    bad(reason, CloseCode::Protocol, Answer::new(watch, pull))
}

fn unverified(reason: &'static str, watch: Vec<Bytes>, pull: Vec<Bytes>) -> Bad {
    bad(reason, CloseCode::Unverified, Answer::new(watch, pull))
}

/// Plays each bad response on its own connection and asserts that it is rejected. Then the author behaves.
async fn refuses(scene: Scene, honest: CatalogLog, blob: Blob, all: Vec<Bad>) {
    let Scene { a, b, mut bad } = scene;
    let data = blob.data.clone();
    let author = Author::new(Answer::new(Vec::new(), Vec::new()), vec![(blob, Box::new(|_, _| Then::End))]);
    for Bad { reason, code, answer } in all {
        author.set_answer(answer);
        let mark = b.rhio.log_mark();
        let connection = bad.accept().await;
        let served = tokio::spawn(Arc::clone(&author).serve(connection.clone()));
        assert_eq!(closed_with(&connection).await, code, "{reason}");
        served.await.expect("it ends");
        let line = b.rhio.wait_for_event_after(mark, "peer_data_rejected", SOON).await;
        assert!(line.error().contains(reason), "{reason} in {}", line.raw);
        assert_eq!(line.field("peer").and_then(|peer| peer.as_str()), Some(bad.public_key().as_str()));
        assert_eq!(get(&b, LOCAL, "k").await, None, "{reason}: something of it is visible");
    }
    put(&a, "out", "good", "fine").await;
    wait_for_object(&b, "inbox", "good", b"fine").await;
    // The subscriber is unharmed, and accepts the same node once it behaves.
    author.set_answer(honest.answers());
    tokio::select! {
        () = serve_all(&mut bad, &author) => {}
        () = wait_for_object(&b, LOCAL, "k", &data) => {}
    }
    Scene { a, b, bad }.finish().await;
}

async fn honest() -> (Scene, Blob, CatalogLog) {
    let scene = Scene::new().await;
    let log = scene.log();
    (scene, Blob::new(b"honest".to_vec()).await, log)
}

/// The honest log's state, changed.
fn told(log: &CatalogLog, change: impl FnOnce(&mut LogState)) -> Bytes {
    let mut state = log.state();
    change(&mut state);
    Frame::Logs(vec![state]).encode()
}

/// Like `refuses`, before any operation is accepted. Use few cases: the subscriber's backoff grows with each.
async fn refuses_first(scene: Scene, mut log: CatalogLog, blob: Blob, all: Vec<Bad>) {
    log.add(vec![blob.put("k"), CatalogEntry::Complete]);
    refuses(scene, log, blob, all).await;
}

#[tokio::test]
async fn unrequested_catalogs() {
    let (scene, blob, log) = honest().await;
    let stranger = SigningKey::from_bytes(&[9; 32]).verifying_key().into();
    let messages = Log::of(&scene.bad.key);
    let unasked = |watch| unverified("a log that was not requested", vec![watch], vec![]);
    let all = vec![
        unasked(told(&log, |state| state.descriptor.about = About::Bucket("other".into()))),
        unasked(told(&log, |state| state.descriptor.author = stranger)),
        unasked(Frame::Logs(vec![messages.state()]).encode()),
    ];
    refuses_first(scene, log, blob, all).await;
}

#[tokio::test]
async fn catalogs_in_the_wrong_order() {
    let (scene, blob, log) = honest().await;
    let all = vec![
        protocol("invalid frame", vec![Bytes::from_static(b"GET / HTTP/1.1\r\n\r\n")], vec![]),
        // From here on the subscriber has the descriptor of the honest log.
        protocol("unexpected frame", vec![log.told(), frame(&log.next(vec![blob.put("k")]))], vec![]),
        unverified("an outdated catalog epoch", vec![told(&log, |state| state.descriptor.epoch -= 1)], vec![]),
    ];
    refuses_first(scene, log, blob, all).await;
}

#[tokio::test]
async fn operations_with_invalid_signatures() {
    let (scene, blob, log) = honest().await;
    let entries = || vec![blob.put("k")];
    let mut forged = frame(&log.next(entries())).to_vec();
    // The signature follows the 32-byte key in the header.
    let key = *log.key.verifying_key().as_bytes();
    let at = forged.windows(32).position(|window| window == key).expect("the author's key") + 32 + 10;
    forged[at] ^= 1;
    let mut altered = frame(&log.next(entries())).to_vec();
    let at = altered.len() - 10;
    altered[at] ^= 1;
    let foreign = log.sign(&SigningKey::from_bytes(&[9; 32]), Total::default(), entries());
    let mut other = log.clone();
    other.descriptor.epoch += 1;
    let all = vec![
        unverified("rejected invalid data from the peer", vec![log.told()], vec![forged.into()]),
        unverified("rejected invalid data from the peer", vec![log.told()], vec![altered.into()]),
        unverified("is signed by", vec![log.told()], vec![frame(&foreign)]),
        unverified("belongs to a different log", vec![log.told()], vec![frame(&other.next(entries()))]),
    ];
    refuses_first(scene, log, blob, all).await;
}

#[tokio::test]
async fn operations_that_skip_or_count_wrong() {
    let (scene, blob, log) = honest().await;
    let entries = || vec![blob.put("k")];
    let mut skipped = log.clone();
    skipped.add(vec![blob.put("before")]);
    let miscounted = log.sign(&log.key, Total { items: 1, bytes: 0 }, entries());
    let overflowing = log.sign(&log.key, Total { items: u64::MAX, bytes: u64::MAX }, entries());
    let all = vec![
        unverified("has sequence number 1, expected 0", vec![log.told()], vec![frame(&skipped.next(entries()))]),
        unverified("do not follow from the previous operation", vec![log.told()], vec![frame(&miscounted)]),
        unverified("do not follow from the previous operation", vec![log.told()], vec![frame(&overflowing)]),
    ];
    refuses_first(scene, log, blob, all).await;
}

#[tokio::test]
async fn message_data_in_place_of_a_catalog() {
    let (scene, blob, log) = honest().await;
    let mut messages = Log::of(&scene.bad.key);
    let record = messages.record("s.x", "text");
    let operation = messages.sign(&record);
    let manifest = operation.body().manifest().expect("it is about messages").clone();
    let body = Body { before: Total::default(), content: manifest.into() };
    let misplaced = frame(&log.sign_any(&log.key, body));
    let all = vec![
        unverified("does not match the kind of its log", vec![log.told()], vec![misplaced]),
        unverified("messages in a bucket catalog", vec![log.told()], vec![batch(&operation, &record)]),
        protocol("unexpected frame", vec![log.told()], vec![Frame::End.encode()]),
    ];
    refuses_first(scene, log, blob, all).await;
}

#[tokio::test]
async fn operations_that_break_the_chain() {
    let mut scene = Scene::new().await;
    scene.b.rhio.allow_event("author-forked");
    let blob = Blob::new(b"honest".to_vec()).await;
    let mut log = scene.log();
    let mut fork = log.clone();
    log.add(vec![blob.put("first")]);
    fork.add(vec![blob.put("of another past")]);
    let first = log.clone();
    let entries = || vec![blob.put("k")];
    let after = |operation: Bytes| {
        let first = first.clone();
        let watch = vec![first.told()];
        Answer { watch, pull: Box::new(move |pull| [first.sent(pull), vec![operation.clone()]].concat()) }
    };
    let again = frame(&first.operations[0]);
    let mut skipped = first.clone();
    skipped.add(vec![blob.put("between")]);
    let uncounted = first.sign(&first.key, Total::default(), entries());
    let all = vec![
        bad("does not match the previous operation", CloseCode::Unverified, after(frame(&fork.next(entries())))),
        bad("has sequence number 0, expected 1", CloseCode::Unverified, after(again)),
        bad("has sequence number 2, expected 1", CloseCode::Unverified, after(frame(&skipped.next(entries())))),
        bad("do not follow from the previous operation", CloseCode::Unverified, after(frame(&uncounted))),
    ];
    log.add(vec![blob.put("k"), CatalogEntry::Complete]);
    refuses(scene, log, blob, all).await;
}

#[tokio::test]
async fn a_stalled_author_is_dropped_and_redialled() {
    let Scene { a, mut b, mut bad } = Scene::new().await;
    b.rhio.allow_event(testkit::LogEvent::code("replication_stalled").field("bucket", LOCAL));
    let blob = Blob::new(b"promised".to_vec()).await;
    let mut log = CatalogLog::of(&bad.key, REMOTE);
    log.add(vec![blob.put("k")]);
    let author = Author::new(Answer::new(vec![log.told()], Vec::new()), Vec::new());
    let connection = bad.accept().await;
    let served = tokio::spawn(Arc::clone(&author).serve(connection.clone()));
    put(&a, "out", "good", "fine").await;
    wait_for_object(&b, "inbox", "good", b"fine").await;
    assert_eq!(closed_with(&connection).await, CloseCode::Stalled);
    served.await.expect("it ends");
    let line = b.rhio.wait_for_event("replication_stalled", SOON).await;
    assert_eq!(line.field("peer").and_then(|peer| peer.as_str()), Some(bad.public_key().as_str()));
    // The subscriber redials.
    bad.accept().await;
    Scene { a, b, bad }.finish().await;
}
