//! A subscriber that violates the protocol or stops reading is disconnected where necessary and named in the log. Other
//! subscribers are still served.

use bytes::Bytes;
use common::peer::{Peer, closed_with, next_request, pull, watch};
use common::{SOON, publish, wait_for_records};
use futures_util::future::join_all;
use rhio_core::id::{LogId, OpHash, OpSeq};
use rhio_core::log::operation::Head;
use rhio_core::subject::Filter;
use rhio_core::wire::{Batch, CloseCode, Frame, Interest, Pull, VERSION, Want};
use rhio_net::protocol::{extension, resume, source_stream};
use rhio_net::stream;
use testkit::{Cluster, LogEvent, eventually};

const BROKE: &str = "peer_protocol_violation";

/// An author `a` with a good reader `b` and a bad one.
async fn scene() -> (Cluster, Cluster, Peer) {
    let (a, b, [bad]) = scene_with().await;
    (a, b, bad)
}

/// Like `scene`, with `N` scripted peers.
async fn scene_with<const N: usize>() -> (Cluster, Cluster, [Peer; N]) {
    let (mut a, mut b) = common::replicating_pair().await;
    let others = join_all((0..N).map(|_| Peer::beside(&a))).await;
    for peer in &others {
        let mut node = peer.as_node();
        node.endpoints.clear();
        a.rhio.rewrite_config(|config| config.nodes.push(node));
    }
    common::start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "first").await;
    wait_for_records(&b, "S", 1).await;
    let Ok(others) = others.try_into() else { panic!("as many as were made") };
    (a, b, others)
}

async fn assert_unharmed(a: Cluster, b: Cluster) {
    publish(&a, "s.x", &[], "last").await;
    a.check("S", ">", &b, "S").await.until_clean(SOON).await.assert_clean();
    common::finish(a, b).await;
}

#[tokio::test]
async fn a_protocol_violation_is_logged_and_closes_the_connection() {
    let (mut a, b, bad) = scene().await;
    a.rhio.allow_event(BROKE);
    for (bytes, reason) in [
        (&b"GET / HTTP/1.1\r\n\r\n"[..], "version 71"),
        (&[VERSION, 3, 0xff, 0xff, 0xff, 0xff], "frame length is 4294967295"),
        (&[VERSION, 1, 0, 0, 0, 4, 1, 0, 1, b' '], "filter"),
        (&[VERSION, resume::REQUEST, 0xff, 0xff, 0xff, 0xff], "frame length"),
        (&[VERSION, resume::REQUEST, 0, 0, 0, 1, 4], "prefix length"),
        (&[VERSION, 7, 0, 0, 0, 0], "unexpected frame"),
        (&[VERSION, 4, 0, 0, 0, 4, 0, 0, 0, 0], "unexpected frame"),
    ] {
        let mark = a.rhio.log_mark();
        let connection = bad.dial(&a).await;
        let (mut writer, _reader) = stream::open(&connection).await.expect("a stream");
        writer.send_bytes(Bytes::copy_from_slice(bytes)).await.expect("it is sent");
        assert_eq!(closed_with(&connection).await, CloseCode::Protocol);
        let line = a.rhio.wait_for_event_after(mark, BROKE, SOON).await;
        assert!(line.raw.contains(reason), "{reason} in {}", line.raw);
        assert_eq!(line.field("peer").and_then(|peer| peer.as_str()), Some(bad.public_key().as_str()));
    }
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn a_stream_that_ends_in_the_middle_of_a_frame_breaks_the_protocol() {
    let (mut a, b, bad) = scene().await;
    a.rhio.allow_event(BROKE);
    let connection = bad.dial(&a).await;
    let (mut writer, _reader) = stream::open(&connection).await.expect("a stream");
    writer.send_bytes(Bytes::from_static(&[VERSION, 1, 0, 0, 0, 9, 1, 0, 7, b's'])).await.expect("it is sent");
    writer.finish().await;
    assert_eq!(closed_with(&connection).await, CloseCode::Protocol);
    let line = a.rhio.wait_for_event(BROKE, SOON).await;
    assert!(line.raw.contains("truncated frame"), "{}", line.raw);
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn a_batch_is_resumed_only_after_its_own_prefix() {
    let (a, b, peer) = scene().await;
    let connection = peer.dial(&a).await;
    let (_watch_writer, _watch_reader, logs) = watch(&connection, "s.>").await;
    let pull_after = async |prefix: &[u8]| {
        let (mut writer, reader) = stream::open(&connection).await.expect("a stream");
        let request = resume::Request::of(prefix).expect("a prefix");
        writer.send_extension(resume::REQUEST, &request.encode()).await.expect("it is sent");
        writer.send(&pull(&logs[0])).await.expect("it is sent");
        (writer, reader)
    };
    let (_writer, mut reader) = pull_after(&[VERSION, 4, 0, 0, 0, 0, 1, 2, 3]).await;
    let Ok(Some(batch @ Frame::Batch(_))) = reader.next().await else { panic!("not a whole batch") };
    let frame = batch.encode();

    let (_writer, mut reader) = pull_after(&frame[..100]).await;
    assert_eq!(reader.next_extension(resume::RESPONSE, 0).await.expect("a response"), Some(Bytes::new()));
    let mut rest = vec![0; frame.len() - 100];
    reader.into_stream().expect("nothing is buffered").read_exact(&mut rest).await.expect("the remainder");
    assert_eq!(rest, frame[100..]);
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn an_unexpected_frame_closes_the_session() {
    let (mut a, b, bad) = scene().await;
    a.rhio.allow_event(BROKE);
    let connection = bad.dial(&a).await;
    let (_watch_writer, _watch_reader, logs) = watch(&connection, "s.>").await;
    let (mut writer, mut reader) = stream::open(&connection).await.expect("a stream");
    writer.send(&pull(&logs[0])).await.expect("it is sent");
    reader.next().await.expect("a batch");
    writer.send(&Frame::End).await.expect("it is sent");
    assert_eq!(closed_with(&connection).await, CloseCode::Protocol);
    a.rhio.wait_for_event(BROKE, SOON).await;
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn an_ack_for_unsent_operations_is_rejected() {
    let (mut a, mut b) = common::pair().await;
    a.create_stream_with("Q", &["q.>"], serde_json::json!({"retention": "workqueue"})).await;
    a.publish("q.>", "Q");
    b.create_stream("Q", &["q.>"]).await;
    b.subscribe("q.>", "Q", &a);
    let bad = Peer::beside(&a).await;
    let mut node = bad.as_node();
    node.endpoints.clear();
    a.rhio.rewrite_config(|config| config.nodes.push(node));
    a.rhio.allow_event(BROKE);
    a.start().await;
    publish(&a, "q.x", &[], "kept").await;
    let connection = bad.dial(&a).await;
    let (_watch_writer, _watch_reader, logs) = watch(&connection, "q.>").await;
    for seq in [7, u64::MAX] {
        let (mut writer, mut reader) = stream::open(&connection).await.expect("a stream");
        writer.send(&pull(&logs[0])).await.expect("it is sent");
        let head = Head { seq: OpSeq(seq), hash: OpHash::from_bytes([7; 32]) };
        writer.send(&Frame::Applied(head)).await.expect("it is sent");
        // The session ends after the frames in flight.
        while let Ok(Some(_)) = reader.next().await {}
        assert_eq!(a.stream_len("Q").await, 1);
    }
    common::expect_departures(&mut b);
    b.start().await;
    wait_for_records(&b, "Q", 1).await;
    eventually!(SOON, "the queue to be empty", a.stream_len("Q").await == 0);
    common::finish(a, b).await;
}

#[tokio::test]
async fn an_unknown_log_is_not_served() {
    let (a, b, bad) = scene().await;
    let connection = bad.dial(&a).await;
    let (mut writer, mut reader) = stream::open(&connection).await.expect("a stream");
    let filter = Filter::parse("s.>").expect("a filter");
    let log = LogId::from_bytes([3; 32]);
    let want = Want::Messages { filter, watermarks: Vec::new() };
    let pull = Pull { log, next: OpSeq(0), previous: None, want };
    writer.send(&Frame::Pull(pull)).await.expect("it is sent");
    let answer = reader.next().await;
    assert!(matches!(answer, Err(stream::StreamError::Closed(CloseCode::Unavailable))), "{answer:?}");
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn a_claim_to_a_longer_log_is_checked_and_harmless() {
    let (mut a, b, bad) = scene().await;
    a.rhio.allow_event(LogEvent::code("subscriber_log_mismatch").field("reason", "ahead of this node"));
    let connection = bad.dial(&a).await;
    let (_watch_writer, _watch_reader, logs) = watch(&connection, "s.>").await;
    let (mut writer, mut reader) = stream::open(&connection).await.expect("a stream");
    let Frame::Pull(mut claim) = pull(&logs[0]) else { panic!("a pull") };
    (claim.next, claim.previous) = (OpSeq(1000), Some(OpHash::from_bytes([7; 32])));
    writer.send(&Frame::Pull(claim)).await.expect("it is sent");
    // The author requests the operations that it may have lost, and gets garbage.
    let asked = tokio::time::timeout(SOON, async {
        loop {
            let (writer, _reader, frame) = next_request(&connection).await.expect("a request");
            if let Frame::Pull(Pull { want: Want::Settle, .. }) = frame {
                return writer;
            }
        }
    });
    let mut answer = asked.await.expect("it is asked");
    answer.send(&Frame::Batch(Batch::bare(Bytes::from_static(b"rubbish")))).await.expect("it is sent");
    let refused = reader.next().await;
    assert!(matches!(refused, Err(stream::StreamError::Closed(CloseCode::Unavailable))), "{refused:?}");
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn repeated_unproven_claims_block_no_subscriber() {
    let (mut a, b, bad) = scene().await;
    let refusals = [
        LogEvent::code("subscriber_log_mismatch").field("reason", "conflicting"),
        LogEvent::code("subscriber_log_mismatch").field("reason", "ahead of this node"),
    ];
    a.rhio.allow_events(refusals);
    let connection = bad.dial(&a).await;
    let (_watch_writer, _watch_reader, logs) = watch(&connection, "s.>").await;
    let mut open = Vec::new();
    for count in 2..7 {
        for next in [1, 1_000_000_000] {
            let Frame::Pull(claim) = pull(&logs[0]) else { panic!("a pull") };
            let claim = Pull { next: OpSeq(next), previous: Some(OpHash::from_bytes([7; 32])), ..claim };
            let (mut writer, reader) = stream::open(&connection).await.expect("a stream");
            writer.send(&Frame::Pull(claim)).await.expect("it is sent");
            open.push((writer, reader));
        }
        for refusal in refusals {
            a.rhio.wait_for_event(refusal, SOON).await;
        }
        publish(&a, "s.x", &[], "live").await;
        wait_for_records(&b, "S", count).await;
    }
    let (_watch_writer, _watch_reader, now) = watch(&connection, "s.>").await;
    assert_eq!(now.len(), 1, "it is the same log: {now:?}");
    assert_eq!(now[0].descriptor, logs[0].descriptor);
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn many_half_sent_frames_are_cheap_and_block_nothing() {
    let (a, b, bad) = scene().await;
    let before = a.rhio.rss_bytes();
    let connection = bad.dial(&a).await;
    let mut open = Vec::new();
    for _ in 0..400 {
        let (mut writer, reader) = stream::open(&connection).await.expect("a stream");
        // The header announces half a mebibyte.
        writer.send_bytes(Bytes::from_static(&[VERSION, 4, 0, 8, 0, 0, 1])).await.expect("it is sent");
        open.push((writer, reader));
    }
    a.publisher(&["s.x"]).await.publish(500).await;
    a.check("S", ">", &b, "S").await.until_clean(SOON).await.assert_clean();
    let grown = a.rhio.rss_bytes().saturating_sub(before);
    assert!(grown < 32 << 20, "the author's memory grew by {} MiB", grown >> 20);
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn new_connections_of_a_node_replace_old_ones() {
    let (a, b, bad) = scene().await;
    let mut all = Vec::new();
    for _ in 0..12 {
        all.push(bad.dial(&a).await);
    }
    eventually!(SOON, "the oldest to be closed", {
        all.iter().filter(|connection| connection.close_reason().is_none()).count() <= 4
    });
    assert_eq!(closed_with(&all[0]).await, CloseCode::Superseded);
    assert_unharmed(a, b).await;
}

// On one thread, checking the messages could keep the reader's connection from sending keep-alives.
#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_never_reads_costs_the_author_and_the_others_nothing() {
    let (a, b, bad) = scene().await;
    let connection = bad.dial(&a).await;
    let (_watch_writer, _watch_reader, logs) = watch(&connection, "s.>").await;
    let mut open = Vec::new();
    for _ in 0..4 {
        let (mut writer, reader) = stream::open(&connection).await.expect("a stream");
        writer.send(&pull(&logs[0])).await.expect("it is sent");
        open.push((writer, reader));
    }
    let before = a.rhio.rss_bytes();
    a.publisher(&["s.x"]).await.size(32 * 1024).publish(2000).await;
    let report = a.check("S", "s.>", &b, "S").await.until_clean(SOON).await;
    assert_eq!(report.arrived, 2001);
    let grown = a.rhio.rss_peak_bytes().saturating_sub(before);
    assert!(grown < 128 << 20, "the author's memory grew by {} MiB", grown >> 20);
    // They have not taken all of their connection's window either.
    tokio::time::timeout(SOON, watch(&connection, "s.>")).await.expect("another stream is answered");
    drop(open);
    assert_unharmed(a, b).await;
}

/// How many sockets the author's rhio has open, nearly all of them to its NATS.
fn sockets(a: &Cluster) -> usize {
    let files = std::fs::read_dir(format!("/proc/{}/fd", a.rhio.process_id())).expect("its open files");
    let target = |file: std::fs::DirEntry| std::fs::read_link(file.path()).ok();
    files.flatten().filter_map(target).filter(|to| to.to_string_lossy().starts_with("socket:")).count()
}

#[tokio::test]
async fn log_replays_for_a_stalled_subscriber_are_bounded() {
    let (a, b, bad) = scene().await;
    // More than is kept in memory.
    a.publisher(&["s.x"]).await.size(32 * 1024).publish(500).await;
    eventually!(SOON, "all of it", b.stream_len("S").await == 501);
    let before = sockets(&a);
    let connection = bad.dial(&a).await;
    let (_watch_writer, _watch_reader, logs) = watch(&connection, "s.>").await;
    let mut open = Vec::new();
    for _ in 0..400 {
        let (mut writer, reader) = stream::open(&connection).await.expect("a stream");
        writer.send(&pull(&logs[0])).await.expect("it is sent");
        open.push((writer, reader));
    }
    // Each served pull uses one socket for the log and one for its messages. A few were open before.
    let most = before + 2 * 64;
    eventually!(SOON, "as many to be served as may be", sockets(&a) >= most - 16);
    publish(&a, "s.x", &[], "live").await;
    eventually!(SOON, "a live message", b.stream_len("S").await == 502);
    let now = sockets(&a);
    assert!(now <= most + 16, "{now} sockets, and {before} before");
    drop(open);
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn two_nodes_at_their_stream_limit_leave_capacity_for_a_third() {
    let (mut a, b, [first, second, newcomer]) = scene_with().await;
    a.rhio.allow_event("peer_stream_limit");
    let nothing = Frame::Watch(Interest::Messages(Filter::parse("nobody.publishes").expect("a filter")));
    let mut open = Vec::new();
    for bad in [&first, &second] {
        for _ in 0..4 {
            let connection = bad.dial(&a).await;
            for _ in 0..1536 {
                let (mut writer, reader) = stream::open(&connection).await.expect("a stream");
                writer.send(&nothing).await.expect("it is sent");
                open.push((connection.clone(), writer, reader));
            }
        }
    }
    let connection = newcomer.dial(&a).await;
    let watching = tokio::time::timeout(SOON, watch(&connection, "s.>"));
    let (_watch_writer, _watch_reader, logs) = watching.await.expect("it is served");
    assert_eq!(logs.len(), 1);
    drop(open);
    assert_unharmed(a, b).await;
}

#[tokio::test]
async fn an_invalid_source_stream_frame_is_a_violation() {
    let (mut a, b, bad) = scene().await;
    a.rhio.allow_event("peer_protocol_violation");
    let frame = |name: &[u8]| extension::encode(source_stream::REQUEST, name);
    for invalid in [frame(b"S.>"), frame(&[b'S'; 256]), frame(b"orders").slice(..8)] {
        let connection = bad.dial(&a).await;
        let (mut writer, _reader) = stream::open(&connection).await.expect("a stream");
        writer.send_bytes(invalid).await.expect("it is sent");
        writer.finish().await;
        assert_eq!(closed_with(&connection).await, CloseCode::Protocol);
    }
    assert_unharmed(a, b).await;
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "lasts longer than a catch-up turn"]
    async fn lagging_pulls_take_turns() {
        let (a, b, reader) = scene().await;
        // More than a session sends without an acknowledgement.
        a.publisher(&["s.x"]).await.size(32 * 1024).publish(1_500).await;
        eventually!(SOON, "all of it", b.stream_len("S").await == 1_501);
        let connection = reader.dial(&a).await;
        let (_watch_writer, _watch_reader, logs) = watch(&connection, "s.>").await;
        let served = tokio::sync::watch::Sender::new(0);
        let pulls = (0..100).map(|_| async {
            let (mut writer, mut reader) = stream::open(&connection).await.expect("a stream");
            writer.send(&pull(&logs[0])).await.expect("it is sent");
            loop {
                let Some(Frame::Batch(batch)) = reader.next().await.expect("no refusal") else { panic!("no batch") };
                let operation = rhio_core::log::operation::Operation::verify(batch.operation).expect("an operation");
                assert_ne!(Some(operation.head()), logs[0].head, "one pull has ended before all have started");
                served.send_modify(|count| *count += u32::from(operation.seq().0 == 0));
                writer.send(&Frame::Applied(operation.head())).await.expect("it is sent");
                // A slow destination, so that no pull ends within its turn.
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
        });
        let mut count = served.subscribe();
        tokio::select! {
            _ = join_all(pulls) => {}
            all = tokio::time::timeout(4 * SOON, count.wait_for(|count| *count == 100)) => assert!(all.is_ok()),
        }
        assert_unharmed(a, b).await;
    }
}
