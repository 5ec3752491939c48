//! An author that violates the protocol is rejected and named in the log. None of its data is written, and other
//! entries keep running.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use common::peer::{Log, Peer, batch, next_request};
use common::{SOON, publish, records, texts, wait_for_records};
use futures_util::StreamExt;
use p2panda_core::SigningKey;
use rhio_core::id::OpSeq;
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_core::log::operation::Operation;
use rhio_core::subject::Filter;
use rhio_core::wire::{Absent, CloseCode, Frame, LogState, Pull, VERSION, Want, encode_batch};
use rhio_net::stream::{self, FrameReader, FrameWriter};
use testkit::{Cluster, LogEvent};

/// A bad author's script: its log list, and its response to a pull.
type Logs = Box<dyn Fn(&Log) -> Bytes>;
type Answer = Box<dyn Fn(&mut Log) -> Vec<Bytes>>;

/// A subscriber `b` of a bad author, and of a good one, `a`, in another stream.
struct Scene {
    a: Cluster,
    b: Cluster,
    bad: Peer,
}

async fn scene() -> Scene {
    let (mut a, mut b) = common::pair().await;
    for cluster in [&a, &b] {
        cluster.create_stream("GOOD", &["good.>"]).await;
    }
    a.publish("good.>", "GOOD");
    b.subscribe("good.>", "GOOD", &a);
    let bad = Peer::beside(&b).await;
    let (node, public_key) = (bad.as_node(), bad.public_key());
    b.rhio.rewrite_config(|config| {
        config.nodes.push(node);
        config.subscribe.push(testkit::Subscribe::new("s.>", "S", public_key));
    });
    // The good author's entry must be quiet.
    common::expect_faulty_peer(&mut b, "stream", "S");
    common::start(&mut a, &mut b).await;
    Scene { a, b, bad }
}

fn tell(log: &Log) -> Bytes {
    Frame::Logs(vec![log.state()]).encode()
}

fn claim(log: &Log, change: impl FnOnce(&mut LogState)) -> Bytes {
    let mut state = log.state();
    change(&mut state);
    Frame::Logs(vec![state]).encode()
}

/// Serves one connection: answers watches and pulls. The streams stay open until the other side is gone.
async fn serve(connection: rhio_net::connection::Connection, log: &mut Log, logs: &Logs, answer: &Answer) {
    let mut open: Vec<(FrameWriter, FrameReader)> = Vec::new();
    while let Some((mut writer, reader, frame)) = next_request(&connection).await {
        let answers = match frame {
            Frame::Watch(_) => vec![logs(log)],
            Frame::Pull(_) => answer(log),
            _ => Vec::new(),
        };
        for bytes in answers {
            let _ = writer.send_bytes(bytes).await;
        }
        open.push((writer, reader));
    }
}

/// Asserts that this behaviour is rejected with this reason and code, and that the author is accepted once it behaves.
async fn refuses(reason: &str, code: CloseCode, logs: Logs, answer: Answer) {
    let Scene { a, b, mut bad } = scene().await;
    let connection = bad.accept().await;
    let mut log = Log::of(&bad.key);
    serve(connection.clone(), &mut log, &logs, &answer).await;
    assert_eq!(common::peer::closed_with(&connection).await, code);
    let line = b.rhio.wait_for_event("peer_data_rejected", SOON).await;
    assert!(line.error().contains(reason), "{reason} in {}", line.raw);
    assert_eq!(line.field("peer").and_then(|peer| peer.as_str()), Some(bad.public_key().as_str()));
    assert_eq!(records(&b, "S").await.len(), 0, "nothing of it is written");
    publish(&a, "good.x", &[], "fine").await;
    wait_for_records(&b, "GOOD", 1).await;

    // The subscriber is unharmed, and accepts the same node once it behaves.
    let honest: Answer = Box::new(|log| {
        let record = log.record("s.x", "honest");
        let operation = log.sign(&record);
        vec![batch(&operation, &record)]
    });
    let arrived = async {
        loop {
            let connection = bad.accept().await;
            serve(connection, &mut Log::of(&bad.key), &(Box::new(tell) as Logs), &honest).await;
        }
    };
    tokio::select! {
        () = arrived => {}
        records = wait_for_records(&b, "S", 1) => assert_eq!(texts(&records), ["honest"]),
    }
    common::finish(a, b).await;
}

/// Like `refuses`, for a response to a pull.
async fn refuses_answer(reason: &str, code: CloseCode, answer: impl Fn(&mut Log) -> Vec<Bytes> + 'static) {
    refuses(reason, code, Box::new(tell), Box::new(answer)).await;
}

#[tokio::test]
async fn garbage_instead_of_logs() {
    let garbage: Logs = Box::new(|_| Bytes::from_static(b"GET / HTTP/1.1\r\n\r\n"));
    refuses("invalid frame", CloseCode::Protocol, garbage, Box::new(|_| Vec::new())).await;
}

#[tokio::test]
async fn a_log_of_another_author() {
    let other: Logs = Box::new(|_| tell(&Log::of(&SigningKey::from_bytes(&[9; 32]))));
    refuses("a log that was not requested", CloseCode::Protocol, other, Box::new(|_| Vec::new())).await;
}

#[tokio::test]
async fn garbage_instead_of_a_batch() {
    refuses_answer("invalid frame", CloseCode::Protocol, |_| vec![Bytes::from(vec![0xaa; 100])]).await;
}

#[tokio::test]
async fn a_frame_of_another_version() {
    refuses_answer("version 1", CloseCode::Protocol, |_| vec![Bytes::from_static(&[1, 4, 0, 0, 0, 1, 0])]).await;
}

#[tokio::test]
async fn an_oversized_frame() {
    let frame = Bytes::from_static(&[VERSION, 4, 0xff, 0xff, 0xff, 0xff]);
    refuses_answer("frame length is 4294967295", CloseCode::Protocol, move |_| vec![frame.clone()]).await;
}

#[tokio::test]
async fn a_decompression_bomb() {
    // Ten bytes that claim to be 16 MiB.
    let frame = Bytes::from([&[VERSION, 0x84, 0, 0, 0, 14, 1, 0, 0, 0][..], &[0; 10]].concat());
    refuses_answer("compressed payload is 16777216", CloseCode::Protocol, move |_| vec![frame.clone()]).await;
}

#[tokio::test]
async fn an_unexpected_frame() {
    refuses_answer("unexpected frame", CloseCode::Protocol, |_| vec![Frame::End.encode()]).await;
}

#[tokio::test]
async fn a_truncated_batch() {
    refuses_answer("is truncated at field", CloseCode::Protocol, |log| {
        let record = log.record("s.x", "text");
        let mut frame = batch(&log.sign(&record), &record).to_vec();
        frame.truncate(frame.len() - 3);
        let len = (frame.len() - 6) as u32;
        frame[2..6].copy_from_slice(&len.to_be_bytes());
        vec![frame.into()]
    })
    .await;
}

#[tokio::test]
async fn an_operation_with_a_wrong_signature() {
    refuses_answer("invalid data from the peer: invalid operation", CloseCode::Unverified, |log| {
        let record = log.record("s.x", "text");
        let frame = batch(&log.sign(&record), &record);
        // The signature follows the 32-byte key in the header.
        let key = *log.key.verifying_key().as_bytes();
        let at = frame.windows(32).position(|window| window == key).expect("the author's key") + 32 + 10;
        let mut frame = frame.to_vec();
        frame[at] ^= 1;
        vec![frame.into()]
    })
    .await;
}

#[tokio::test]
async fn an_operation_signed_with_another_key() {
    refuses_answer("is signed by", CloseCode::Unverified, |log| {
        let record = log.record("s.x", "text");
        let operation = log.sign_as(&SigningKey::from_bytes(&[9; 32]), &record);
        vec![batch(&operation, &record)]
    })
    .await;
}

#[tokio::test]
async fn an_operation_of_another_log() {
    refuses_answer("belongs to a different log", CloseCode::Unverified, |log| {
        let mut other = Log::of(&log.key);
        other.descriptor.epoch += 1;
        let record = other.record("s.x", "text");
        vec![batch(&other.sign(&record), &record)]
    })
    .await;
}

#[tokio::test]
async fn a_chain_that_begins_in_the_middle() {
    refuses_answer("has sequence number 1, expected 0", CloseCode::Unverified, |log| {
        let first = log.record("s.x", "first");
        log.sign(&first);
        let second = log.record("s.x", "second");
        vec![batch(&log.sign(&second), &second)]
    })
    .await;
}

#[tokio::test]
async fn a_record_that_differs_from_the_signed_one() {
    refuses_answer("does not match its signed digest", CloseCode::Unverified, |log| {
        let signed = log.record("s.x", "signed");
        let other = log.record("s.x", "other!");
        vec![batch(&log.sign(&signed), &other)]
    })
    .await;
}

#[tokio::test]
async fn a_record_that_was_not_asked_for() {
    refuses_answer("was not requested", CloseCode::Protocol, |log| {
        let record = log.record("t.x", "text");
        vec![batch(&log.sign(&record), &record)]
    })
    .await;
}

#[tokio::test]
async fn a_record_that_is_left_out() {
    refuses_answer("was requested but omitted", CloseCode::Unverified, |log| {
        let record = log.record("s.x", "text");
        let operation = log.sign(&record);
        vec![encode_batch(operation.raw(), std::iter::once(Err(Absent::LeftOut)), None)]
    })
    .await;
}

#[tokio::test]
async fn a_batch_without_its_records() {
    refuses_answer("has 0 record slots, expected 1", CloseCode::Protocol, |log| {
        let record = log.record("s.x", "text");
        let operation: Operation = log.sign(&record);
        vec![encode_batch(operation.raw(), std::iter::empty(), None)]
    })
    .await;
}

/// Sends one valid operation and then an invalid one. Asserts that only the first is stored.
async fn refuses_after_a_good_one(reason: &str, code: CloseCode, next: impl Fn(&mut Log) -> Bytes + 'static) {
    let Scene { a, mut b, mut bad } = scene().await;
    b.rhio.allow_event("author-forked");
    let connection = bad.accept().await;
    let mut log = Log::of(&bad.key);
    let answer: Answer = Box::new(move |log| {
        let record = log.record("s.x", "good");
        let good = batch(&log.sign(&record), &record);
        vec![good, next(log)]
    });
    serve(connection.clone(), &mut log, &(Box::new(tell) as Logs), &answer).await;
    assert_eq!(common::peer::closed_with(&connection).await, code);
    let line = b.rhio.wait_for_event("peer_data_rejected", SOON).await;
    assert!(line.error().contains(reason), "{reason} in {}", line.raw);
    assert!(texts(&records(&b, "S").await).iter().all(|text| text == "good"));
    publish(&a, "good.x", &[], "fine").await;
    wait_for_records(&b, "GOOD", 1).await;
    common::finish(a, b).await;
}

#[tokio::test]
async fn a_chain_that_is_broken() {
    refuses_after_a_good_one("does not match the previous operation", CloseCode::Diverged, |log| {
        let mut other = Log::of(&log.key);
        let record = other.record("s.x", "another past");
        other.sign(&record);
        let record = other.record("s.x", "forked");
        batch(&other.sign(&record), &record)
    })
    .await;
}

#[tokio::test]
async fn a_log_that_jumps_back() {
    refuses_after_a_good_one("has sequence number 0, expected 1", CloseCode::Unverified, |log| {
        let mut again = Log::of(&log.key);
        let record = again.record("s.x", "again");
        batch(&again.sign(&record), &record)
    })
    .await;
}

#[tokio::test]
async fn a_log_whose_positions_go_back() {
    refuses_after_a_good_one("do not follow from the previous operation", CloseCode::Unverified, |log| {
        let mut record = log.record("s.x", "again");
        record.position.seq.0 -= 1;
        batch(&log.sign(&record), &record)
    })
    .await;
}

#[tokio::test]
async fn a_log_pruned_to_before_the_subscribers_position() {
    refuses_after_a_good_one("pruned up to operation 0", CloseCode::Protocol, |_| {
        Frame::Pruned { first: OpSeq(0) }.encode()
    })
    .await;
}

#[tokio::test]
async fn a_stalled_author_is_dropped_and_redialled() {
    let Scene { a, mut b, mut bad } = scene().await;
    b.rhio.allow_event(LogEvent::code("replication_stalled").field("stream", "S"));
    let mut promised = Log::of(&bad.key);
    let record = promised.record("s.x", "never sent");
    promised.sign(&record);
    let (head, total, through) = (promised.tail.head, promised.tail.total, promised.tail.through);
    let logs: Logs =
        Box::new(move |log| claim(log, |state| (state.head, state.total, state.through) = (head, total, through)));
    // An incomplete frame.
    let silent: Answer = Box::new(|_| vec![Bytes::from_static(&[VERSION, 4, 0, 1, 0, 0, 1, 2, 3])]);
    let connection = bad.accept().await;
    serve(connection.clone(), &mut Log::of(&bad.key), &logs, &silent).await;
    assert_eq!(common::peer::closed_with(&connection).await, CloseCode::Stalled);
    let line = b.rhio.wait_for_event("replication_stalled", SOON).await;
    assert_eq!(line.field("peer").and_then(|peer| peer.as_str()), Some(bad.public_key().as_str()));
    // The subscriber redials.
    bad.accept().await;
    publish(&a, "good.x", &[], "fine").await;
    wait_for_records(&b, "GOOD", 1).await;
    common::finish(a, b).await;
}

#[tokio::test]
async fn an_author_that_sends_no_log_list_is_reported_and_retried() {
    let Scene { a, b, mut bad } = scene().await;
    let connection = bad.accept().await;
    let question = next_request(&connection).await.expect("a question");
    b.rhio.wait_for_event("no-progress", SOON).await;
    common::waits_with(&b, "no-progress", "check the network").await;
    let (_, _, again) = next_request(&connection).await.expect("another question");
    assert_eq!(question.2, again);
    publish(&a, "good.x", &[], "fine").await;
    wait_for_records(&b, "GOOD", 1).await;
    common::finish(a, b).await;
}

/// A recovering author queries its subscribers in turn. One that resumed right after its response could fetch
/// operations from the next one that the author has not recovered yet.
#[tokio::test]
async fn a_subscriber_waits_until_its_author_has_queried_all_others() {
    let Scene { a, b, mut bad } = scene().await;
    let connection = bad.accept().await;
    let mut log = Log::of(&bad.key);
    let id = log.descriptor.id();
    let (pulls, over) = (AtomicU64::new(0), Arc::new(AtomicBool::new(false)));
    let is_over = Arc::clone(&over);
    let answer: Answer = Box::new(move |log| {
        let number = pulls.fetch_add(1, Ordering::SeqCst);
        assert!(number == 0 || is_over.load(Ordering::SeqCst), "it goes on too early");
        let record = log.record("s.x", &number.to_string());
        let operation = log.sign(&record);
        vec![batch(&operation, &record)]
    });
    let asking = async {
        wait_for_records(&b, "S", 1).await;
        let (mut writer, mut reader) = stream::open(&connection).await.expect("a stream");
        let pull = Pull { log: id, next: OpSeq(0), previous: None, want: Want::Settle };
        writer.send(&Frame::Pull(pull)).await.expect("it is sent");
        assert!(matches!(reader.next().await, Ok(Some(Frame::Batch(_)))), "it gives back what it has");
        assert!(matches!(reader.next().await, Ok(Some(Frame::End))));
        for text in ["time", "goes", "by"] {
            publish(&a, "good.x", &[], text).await;
        }
        wait_for_records(&b, "GOOD", 3).await;
        over.store(true, Ordering::SeqCst);
        drop((writer, reader));
        texts(&wait_for_records(&b, "S", 2).await)
    };
    let logs: Logs = Box::new(tell);
    tokio::select! {
        () = serve(connection.clone(), &mut log, &logs, &answer) => panic!("the connection has ended"),
        texts = asking => assert_eq!(texts, ["0", "1"]),
    }
    common::finish(a, b).await;
}

#[tokio::test]
async fn a_subject_that_the_destination_does_not_capture_is_never_published() {
    let modes: [fn(testkit::Subscribe) -> testkit::Subscribe; 4] = [
        |plain| plain,
        testkit::Subscribe::strict_order,
        testkit::Subscribe::deduplicate,
        testkit::Subscribe::exclusive,
    ];
    let run = async |mode: fn(testkit::Subscribe) -> testkit::Subscribe, subject: &'static str| {
        let mut b = Cluster::new("b").await;
        b.create_stream("S", &["s.>"]).await;
        let mut bad = Peer::beside(&b).await;
        b.rhio.rewrite_config(|config| {
            config.nodes.push(bad.as_node());
            config.subscribe.push(mode(testkit::Subscribe::new(">", "S", bad.public_key())));
        });
        common::expect_restarts(&mut b);
        b.rhio.allow_event("stream-does-not-capture");
        let client = b.client().await;
        let mut published = client.subscribe(subject).await.unwrap();
        client.flush().await.unwrap();
        b.start().await;

        let mut log = Log::of(&bad.key);
        let source = Source { filter: Filter::parse(">").unwrap(), ..log.descriptor.source().unwrap().clone() };
        log.descriptor = LogDescriptor::messages(log.descriptor.author, log.descriptor.epoch, source);
        let record = log.record(subject, "");
        let frame = batch(&log.sign(&record), &record);
        let answer: Answer = Box::new(move |_| vec![frame.clone()]);
        let serving = async {
            loop {
                serve(bad.accept().await, &mut log, &(Box::new(tell) as Logs), &answer).await;
            }
        };
        let checking = async {
            common::waits_with(&b, "stream-does-not-capture", "").await;
            client.publish(subject, "marker".into()).await.unwrap();
            assert_eq!(published.next().await.unwrap().payload, "marker");
            if !subject.starts_with('$') {
                common::update_stream(&b, "S", serde_json::json!({"subjects": ["s.>", subject]})).await;
                assert_eq!(common::subjects(&wait_for_records(&b, "S", 1).await), [subject]);
            }
        };
        tokio::select! {
            () = serving => {}
            () = checking => {}
        }
        b.rhio.finish().await;
    };
    let cases = modes.map(|mode| run(mode, "core.x")).into_iter().chain([run(modes[0], "$JS.API.STREAM.INFO.other")]);
    futures_util::future::join_all(cases).await;
}
