use rhio_core::id::SourceSeq;
use rhio_core::log::chain::Chain;
use rhio_core::log::descriptor::{Kind, Source};
use rhio_core::log::record::CanonicalRecord;
use rhio_core::subject::Filter;

use super::*;

fn signer() -> Signer {
    let key = SigningKey::from_bytes(&[1; 32]);
    let source = Source { stream: "s".to_owned(), created: 1, filter: Filter::parse(">").unwrap() };
    let descriptor = LogDescriptor::messages(key.verifying_key().into(), 1, source);
    Signer::new(key, descriptor, Tail::default(), Position::default())
}

fn record(seq: u64, len: usize) -> SourceRecord {
    let record = CanonicalRecord::encode("a", b"", &vec![seq as u8; len]).unwrap();
    SourceRecord { position: Position { seq: SourceSeq(seq), time: seq * 10 }, record }
}

#[test]
fn first_message_is_signed_at_once_and_later_ones_wait_for_the_ack() {
    let mut signer = signer();
    assert!(signer.sign_batch(0).is_none());
    signer.deliver(record(1, 5));
    assert_eq!(signer.sign_batch(0).unwrap().records().len(), 1);
    signer.deliver(record(2, 5));
    signer.deliver(record(4, 5));
    assert!(signer.sign_batch(0).is_none(), "the first operation is not durable yet");
    let first = signer.appended().unwrap();
    let second = signer.sign_batch(0).unwrap().clone();
    let mut chain = Chain::new(first.operation.author(), signer.log(), Kind::Messages);
    chain.accept(&first.operation).unwrap();
    chain.accept(&second).unwrap();
    assert_eq!(second.records().len(), 2);
    assert_eq!(second.before().items, 1);
    assert_eq!(second.through().seq, SourceSeq(4));
}

#[test]
fn redeliveries_are_signed_once() {
    let mut signer = signer();
    for seq in [1, 2, 1, 2, 3, 3] {
        signer.deliver(record(seq, 1));
    }
    let operation = signer.sign_batch(0).unwrap();
    let seqs: Vec<u64> = operation.records().iter().map(|e| e.position.seq.0).collect();
    assert_eq!(seqs, [1, 2, 3]);
}

#[test]
fn batches_are_bounded_in_records_and_in_bytes() {
    let mut many = signer();
    (1..=MAX_RECORDS as u64 + 1).for_each(|seq| many.deliver(record(seq, 1)));
    assert_eq!(many.sign_batch(0).unwrap().records().len(), MAX_RECORDS);

    let mut large = signer();
    large.deliver(record(1, TARGET_BATCH_LEN * 2));
    large.deliver(record(2, TARGET_BATCH_LEN - 100));
    large.deliver(record(3, 200));
    for expected in [1, 2, 3] {
        assert_eq!(large.sign_batch(0).unwrap().first().seq, SourceSeq(expected));
        large.appended().unwrap();
    }
    large.deliver(record(4, QUEUE_BYTES));
    assert!(!large.has_capacity());
}

#[test]
fn a_drained_queue_frees_the_capacity_of_a_burst() {
    let mut signer = signer();
    (1..=QUEUE_RECORDS as u64).for_each(|seq| signer.deliver(record(seq, 1)));
    let mut signed = 0;
    while signer.sign_batch(0).is_some() {
        signed += signer.appended().unwrap().records.len();
    }
    assert_eq!(signed, QUEUE_RECORDS);
    assert!(signer.queue.capacity() <= IDLE_QUEUE_RECORDS, "{}", signer.queue.capacity());
}

#[test]
fn a_log_is_continued_only_when_nothing_can_have_been_lost() {
    let tail = Tail { through: Position { seq: SourceSeq(9), time: 90 }, ..Tail::default() };
    let sure = Evidence { tail: Some(tail), same_server: true, all_answered: false, record: TailRecord::Stored };
    assert_eq!(recover(sure), Continuity::Continue(tail));
    assert_eq!(recover(Evidence { record: TailRecord::Expired, ..sure }), Continuity::Continue(tail));
    assert_eq!(recover(Evidence { same_server: false, all_answered: true, ..sure }), Continuity::Continue(tail));
    let silent = recover(Evidence { same_server: false, ..sure });
    assert_eq!(silent, Continuity::Begin { after: tail.through, reason: RolloverReason::ReaderSilent });
    let stored = Position { seq: SourceSeq(7), time: 70 };
    let forgot = recover(Evidence { record: TailRecord::Forgotten(stored), ..sure });
    assert_eq!(forgot, Continuity::Begin { after: stored, reason: RolloverReason::SourceForgot });
    assert_eq!(forgot.start(), SourceSeq(8));
    assert_eq!(recover(Evidence { tail: None, ..sure }).start(), SourceSeq(1));
}
