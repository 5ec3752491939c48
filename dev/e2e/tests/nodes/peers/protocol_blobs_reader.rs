//! A misbehaving bucket subscriber gets no unauthorised data and does not affect other subscribers.

use common::SOON;
use common::blob_peer::{all, ask, request};
use common::buckets::{Kind, bucket_pair, content, put, wait_for_object};
use common::peer::{Peer, closed_with, next_request};
use iroh::endpoint::{ReadError, ReadToEndError};
use rhio_core::id::{BlobHash, OpHash, OpSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::wire::{CloseCode, Frame, Interest, Pull, Want};
use rhio_net::connection::Connection;
use rhio_net::stream::{self, StreamError};
use testkit::{Cluster, LogEvent, Node, PublishBucket, eventually};

const ASKED: &str = "peer_blob_request_invalid";
const BROKE: &str = "peer_protocol_violation";

/// Concurrent requests that are served per peer.
const MAX_SERVED_PER_PEER: usize = 32;

/// An author `a` with a good reader `b` and a bad one, which may read bucket `out` and not bucket `private`.
async fn with_bad_reader() -> (Cluster, Cluster, Peer) {
    let (a, b, [bad]) = with_bad_readers::<1>().await;
    (a, b, bad)
}

async fn with_bad_readers<const COUNT: usize>() -> (Cluster, Cluster, [Peer; COUNT]) {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    a.create_bucket("private").await;
    let bad = futures_util::future::join_all((0..COUNT).map(|_| Peer::beside(&a))).await;
    let nodes = bad.iter().map(|peer| Node { endpoints: Vec::new(), ..peer.as_node() });
    let allow = Some(vec![b.rhio.public_key()]);
    a.rhio.rewrite_config(|config| {
        config.nodes.extend(nodes);
        config.publish_buckets.push(PublishBucket { bucket: "private".into(), allow });
    });
    b.create_bucket("copy").await;
    b.subscribe_bucket("private", "copy", &a);
    common::start(&mut a, &mut b).await;
    (a, b, bad.try_into().unwrap_or_else(|_| panic!("as many as were made")))
}

fn hash(bytes: &[u8]) -> BlobHash {
    BlobHash::from_bytes(*blake3::hash(bytes).as_bytes())
}

async fn assert_unharmed(a: Cluster, b: Cluster) {
    put(&a, "out", "last", "last").await;
    wait_for_object(&b, "inbox", "last", b"last").await;
    common::finish(a, b).await;
}

fn code_of(error: ReadToEndError) -> CloseCode {
    match error {
        ReadToEndError::Read(ReadError::Reset(code)) => CloseCode::from_code(code.into_inner()),
        other => panic!("instead of a reset: {other}"),
    }
}

#[tokio::test]
async fn requests_that_are_not_allowed_close_the_connection() {
    let (mut a, b, bad) = with_bad_reader().await;
    a.rhio.allow_event(ASKED);
    put(&a, "out", "k", "v").await;
    wait_for_object(&b, "inbox", "k", b"v").await;
    let known = hash(b"v");
    let mut collection = request(known, &[0, 1]);
    // Request a hash sequence instead of a single blob.
    collection[33] = 1;
    let cases: [(&str, Vec<u8>); 7] = [
        ("malformed", Vec::new()),
        ("malformed", b"GET / HTTP/1.1\r\n\r\n".to_vec()),
        ("malformed", [request(known, &[0, 1]), vec![0]].concat()),
        ("blob request exceeds", vec![0; 70_000]),
        ("more than 256 ranges", request(known, &vec![1; 4000])),
        ("has no ranges", request(known, &[])),
        ("collections", collection),
    ];
    for (reason, bytes) in cases {
        let mark = a.rhio.log_mark();
        let connection = bad.dial(&a).await;
        let _streams = ask(&connection, &bytes).await;
        assert_eq!(closed_with(&connection).await, CloseCode::Protocol, "{reason}");
        let line = a.rhio.wait_for_event_after(mark, ASKED, SOON).await;
        assert!(line.raw.contains(reason), "{reason} in {}", line.raw);
        assert_eq!(line.field("peer").and_then(|peer| peer.as_str()), Some(bad.public_key().as_str()));
    }
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn content_of_a_bucket_that_a_node_may_not_read_is_not_sent_to_it() {
    let (a, b, bad) = with_bad_reader().await;
    let (open, secret) = (content(1, 50_000), content(2, 50_000));
    put(&a, "out", "open", open.clone()).await;
    put(&a, "private", "secret", secret.clone()).await;
    // Content that is published in both buckets is readable with access to either.
    put(&a, "private", "open", open.clone()).await;
    wait_for_object(&b, "inbox", "open", &open).await;
    wait_for_object(&b, "copy", "secret", &secret).await;
    let connection = bad.dial(&a).await;
    for unreadable in [hash(&secret), hash(b"nobody has this")] {
        let (_send, mut recv) = ask(&connection, &request(unreadable, &[0, 49])).await;
        let refused = all(&mut recv).await.expect_err("it is not sent");
        // The refusal does not reveal whether the content exists.
        assert_eq!(code_of(refused), CloseCode::Refused);
    }
    let (_send, mut recv) = ask(&connection, &request(hash(&open), &[0, 49])).await;
    let sent = all(&mut recv).await.expect("it is sent");
    assert!(sent.len() > open.len() && sent.ends_with(&open[49_152..]));
    // A range past the end gets only the size proof.
    for spans in [&[1 << 40, 1][..], &[1 << 40], &[u64::MAX], &[u64::MAX - 1, 1], &[49, u64::MAX - 49]] {
        let (_send, mut recv) = ask(&connection, &request(hash(&open), spans)).await;
        let proof = all(&mut recv).await.expect("the proof");
        assert_eq!(proof[..8], 50_000u64.to_le_bytes());
        assert!(proof.len() < 20_000, "{spans:?}: {} bytes", proof.len());
    }
    let (_send, mut recv) = ask(&connection, &request(hash(&open), &[0, u64::MAX])).await;
    assert_eq!(all(&mut recv).await.expect("all of it"), sent);
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn many_requests_at_once_are_all_answered() {
    let (a, b, bad) = with_bad_reader().await;
    let small = content(1, 100_000);
    put(&a, "out", "small", small.clone()).await;
    wait_for_object(&b, "inbox", "small", &small).await;
    let connection = bad.dial(&a).await;
    let wanted = request(hash(&small), &[0, 98]);
    let answers = futures_util::future::join_all((0..300).map(async |_| {
        let (_send, mut recv) = ask(&connection, &wanted).await;
        all(&mut recv).await.expect("an answer").len()
    }));
    let answers = answers.await;
    assert!(answers.iter().all(|len| *len == answers[0] && *len > small.len()), "{answers:?}");
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn a_stalled_subscriber_is_limited_and_others_are_served() {
    let (a, b, bad) = with_bad_reader().await;
    // Larger than a stream's flow-control window.
    let large = content(1, 20 << 20);
    put(&a, "out", "large", large.clone()).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    let before = a.rhio.rss_bytes();
    let connection = bad.dial(&a).await;
    let wanted = request(hash(&large), &[0, 20 << 10]);
    let mut open = Vec::new();
    for _ in 0..300 {
        open.push(ask(&connection, &wanted).await);
    }
    // A few are answered, the others wait.
    eventually!(SOON, "as many as may be answered at once", reading(&a, "large") == MAX_SERVED_PER_PEER);
    // While it reads nothing, others are served.
    let other = content(2, 9 << 20);
    put(&a, "out", "other", other.clone()).await;
    wait_for_object(&b, "inbox", "other", &other).await;
    assert_eq!(reading(&a, "large"), MAX_SERVED_PER_PEER);
    let grown = a.rhio.rss_peak_bytes().saturating_sub(before);
    assert!(grown < 160 << 20, "the author's memory grew by {} MiB", grown >> 20);
    // Once it reads again, the queued requests start: none was lost.
    let mut last = open.pop().expect("a stream");
    drop(open);
    let sent = all(&mut last.1).await.expect("an answer");
    assert!(sent.ends_with(&large[large.len() - 100..]));
    assert_unharmed(a, b).await;
}

/// The number of responses for which the author has this object of `out` open.
fn reading(a: &Cluster, key: &str) -> usize {
    let object = a.folder().join("out").join(key).canonicalize().expect("a file");
    let files = std::fs::read_dir(format!("/proc/{}/fd", a.rhio.process_id())).expect("its open files");
    files.flatten().filter(|file| std::fs::read_link(file.path()).is_ok_and(|to| to == object)).count()
}

#[tokio::test]
async fn four_stalled_subscribers_do_not_starve_others() {
    let (a, b, bad) = with_bad_readers::<4>().await;
    let large = content(1, 20 << 20);
    put(&a, "out", "large", large.clone()).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    let wanted = request(hash(&large), &[0, 20 << 10]);
    let mut open = Vec::new();
    for reader in &bad {
        let connection = reader.dial(&a).await;
        for _ in 0..MAX_SERVED_PER_PEER {
            open.push((connection.clone(), ask(&connection, &wanted).await));
        }
    }
    eventually!(SOON, "them to have all they can get", reading(&a, "large") > 3 * MAX_SERVED_PER_PEER);
    let other = content(2, 9 << 20);
    put(&a, "out", "other", other.clone()).await;
    wait_for_object(&b, "inbox", "other", &other).await;
    drop(open);
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn revocation_stops_a_transfer_in_flight() {
    let (mut a, b, bad) = with_bad_reader().await;
    // Larger than a stream's flow-control window.
    let large = content(1, 40 << 20);
    put(&a, "out", "large", large.clone()).await;
    wait_for_object(&b, "inbox", "large", &large).await;
    let connection = bad.dial(&a).await;
    let (_send, mut recv) = ask(&connection, &request(hash(&large), &[0, 40 << 10])).await;
    recv.read_exact(&mut [0; 8]).await.expect("its size");
    let others = Some(vec![b.rhio.public_key()]);
    a.rhio.rewrite_config(|config| config.publish_buckets[0].allow = others);
    a.rhio.reload();
    let reset = tokio::time::timeout(SOON, recv.received_reset()).await.expect("in time").expect("a connection");
    assert_eq!(reset.map(|code| CloseCode::from_code(code.into_inner())), Some(CloseCode::Refused));
    assert_unharmed(a, b).await;
}

async fn ask_for(connection: &Connection, frame: Frame) -> (stream::FrameWriter, stream::FrameReader) {
    let (mut writer, reader) = stream::open(connection).await.expect("a stream");
    writer.send(&frame).await.expect("it is sent");
    (writer, reader)
}

async fn watch(connection: &Connection, bucket: &str) -> (stream::FrameWriter, stream::FrameReader) {
    ask_for(connection, Frame::Watch(Interest::Bucket(bucket.into()))).await
}

/// The log of bucket `out`, as soon as there is one.
async fn known(connection: &Connection) -> LogDescriptor {
    let (_writer, mut reader) = watch(connection, "out").await;
    loop {
        match reader.next().await {
            Ok(Some(Frame::Charter(_))) => {}
            Ok(Some(Frame::Logs(logs))) if logs.is_empty() => {}
            Ok(Some(Frame::Logs(mut logs))) => return logs.remove(0).descriptor,
            other => panic!("instead of a log: {other:?}"),
        }
    }
}

#[tokio::test]
async fn catalogs_need_read_access() {
    let (mut a, b, bad) = with_bad_reader().await;
    a.rhio.allow_event("bucket_subscription_denied");
    a.rhio.allow_event(BROKE);
    put(&a, "private", "secret", "v").await;
    wait_for_object(&b, "copy", "secret", b"v").await;
    let connection = bad.dial(&a).await;
    for bucket in ["private", "nowhere", "../out", "OUT"] {
        let (_writer, mut reader) = watch(&connection, bucket).await;
        match reader.next().await.expect("an answer") {
            Some(Frame::Refused { code: CloseCode::Refused, reason }) => {
                assert!(reason.contains(&bad.public_key()), "{reason}");
            }
            other => panic!("instead of a refusal: {other:?}"),
        }
    }
    // An unexpected frame closes the session and its connection.
    let (mut writer, mut reader) = watch(&connection, "out").await;
    assert!(matches!(reader.next().await, Ok(Some(Frame::Charter(_) | Frame::Logs(_)))));
    writer.send(&Frame::Blob).await.expect("it is sent");
    assert_eq!(closed_with(&connection).await, CloseCode::Protocol);
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn a_claim_to_a_longer_or_different_catalog_needs_proof() {
    let (mut a, b, bad) = with_bad_reader().await;
    a.rhio.allow_events([
        LogEvent::code("subscriber_log_mismatch").field("reason", "ahead of this node"),
        LogEvent::code("subscriber_log_mismatch").field("reason", "conflicting"),
    ]);
    put(&a, "out", "one", "1").await;
    wait_for_object(&b, "inbox", "one", b"1").await;
    let connection = bad.dial(&a).await;
    let before = known(&connection).await;
    // Past the end; at the end with another hash; in the middle without one.
    let some = Some(OpHash::from_bytes([7; 32]));
    for (next, previous) in [(1000, some), (1, some), (u64::MAX, None)] {
        let pull = Pull { log: before.id(), next: OpSeq(next), previous, want: Want::Bucket };
        let (_writer, mut reader) = ask_for(&connection, Frame::Pull(pull)).await;
        let mut answer = loop {
            let (writer, _reader, frame) = next_request(&connection).await.expect("a request");
            if let Frame::Pull(Pull { want: Want::Settle, .. }) = frame {
                break writer;
            }
        };
        answer.send(&Frame::End).await.expect("it is sent");
        let refused = reader.next().await;
        assert!(matches!(refused, Err(StreamError::Closed(CloseCode::Unavailable))), "{refused:?}");
    }
    assert_eq!(known(&connection).await, before, "no other epoch begins");
    assert_unharmed(a, b).await;
}
