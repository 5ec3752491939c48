use std::sync::Arc;

use p2panda_core::SigningKey;
use rhio_core::id::LogId;
use rhio_core::log::body::Body;
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_core::log::manifest::{Manifest, ManifestEntry};
use rhio_core::log::operation::Operation;
use rhio_core::log::record::CanonicalRecord;
use rhio_core::subject::Filter;
use rhio_core::wire::Watermark;

use super::sent::{PayloadStatus, RequestedPayloads, Sent};
use super::*;

fn at(seq: u64) -> Position {
    Position { seq: SourceSeq(seq), time: seq * 10 }
}

fn offset(epoch: u64, operation: u64) -> LogOffset {
    LogOffset { epoch, operation: OpSeq(operation) }
}

fn key() -> SigningKey {
    SigningKey::from_bytes(&[7; 32])
}

fn wanted(filter: &str, watermark: Option<u64>) -> RequestedPayloads {
    let filter = Filter::parse(filter).unwrap();
    let watermark = watermark.map(|seq| Watermark { filter: filter.clone(), through: at(seq) });
    RequestedPayloads::new(&filter, watermark.as_slice()).unwrap()
}

fn nothing_sent() -> Sent {
    let source = Source { stream: "Q".into(), created: 1, filter: Filter::parse("q.>").unwrap() };
    Sent::new(&LogDescriptor::messages(key().verifying_key().into(), 1, source)).unwrap()
}

/// Sends operation 0, which lists the messages from 1 on.
fn send(mut sent: Sent, payloads: &[PayloadStatus]) -> Sent {
    let digest = CanonicalRecord::encode("q.a", b"", b"").unwrap().digest();
    let entries = (1..=payloads.len() as u64).map(|seq| ManifestEntry { position: at(seq), digest });
    let body = Body { before: Default::default(), content: Manifest::new(10, entries.collect()).unwrap().into() };
    sent.add(&Operation::sign(&key(), LogId::from_bytes([1; 32]), None, 1, body), payloads, SourceSeq(1));
    sent
}

fn acknowledged(filter: &str, offset: LogOffset, sent: Sent, skipped: u64) -> SubscriberAcks {
    let mut committed = SubscriberAcks::default();
    let subjects = wanted(filter, None).subjects;
    let peer = key().verifying_key().into();
    committed.record(SubscriberAck { peer, subjects, offset, skipped: at(skipped), sent: vec![Arc::new(sent)] });
    committed
}

/// The commit of a subscriber that was sent everything.
fn committed(filter: &str, offset: LogOffset) -> SubscriberAcks {
    acknowledged(filter, offset, send(nothing_sent(), &[PayloadStatus::Sent; 9]), 0)
}

fn three_signed() -> AckLedger<u64> {
    let mut ledger = ledger(&[(1, "q.a"), (2, "q.a"), (3, "q.a")]);
    ledger.signed([1, 2, 3].map(at), offset(1, 0));
    ledger
}

fn released(sent: Sent, skipped: u64) -> Vec<u64> {
    three_signed().release(&acknowledged("q.>", offset(1, 0), sent, skipped), 0)
}

fn ledger(messages: &[(u64, &str)]) -> AckLedger<u64> {
    let mut ledger = AckLedger::new(1, SourceSeq(1), 0);
    messages.iter().for_each(|(seq, subject)| ledger.delivered(at(*seq), subject.as_bytes(), *seq));
    ledger
}

#[test]
fn a_message_that_the_log_passed_over_is_never_released() {
    let mut ledger = ledger(&[(1, "q.a"), (2, "q.a"), (3, "q.a")]);
    ledger.signed([at(1)], offset(1, 0));
    ledger.signed([at(3)], offset(1, 0));
    assert_eq!(ledger.release(&committed("q.>", offset(9, 9)), 0), [1, 3]);
    assert_eq!(ledger.unsigned(SourceSeq(3)).collect::<Vec<_>>(), [at(2)]);
}

#[test]
fn a_reused_sequence_number_is_another_message() {
    let reused = Position { time: 99, ..at(1) };
    let mut ledger = ledger(&[(1, "q.a")]);
    ledger.signed([at(1)], offset(1, 0));
    ledger.delivered(reused, b"q.a", 7);
    ledger.signed([at(1)], offset(1, 0));
    assert_eq!(ledger.release(&committed("q.>", offset(1, 0)), 0), [0; 0]);
    assert_eq!(ledger.unsigned(reused.seq).collect::<Vec<_>>(), [reused]);
}

#[test]
fn a_release_needs_a_commit_of_that_operation_under_a_matching_filter() {
    let mut ledger = ledger(&[(1, "q.a"), (2, "q.b"), (3, "q.a")]);
    for (seq, offset) in [(1, offset(1, 5)), (2, offset(1, 5)), (3, offset(2, 0))] {
        ledger.signed([at(seq)], offset);
    }
    assert_eq!(ledger.release(&committed("q.>", offset(1, 4)), 0), [0; 0]);
    assert_eq!(ledger.release(&committed("q.a", offset(1, 5)), 0), [1]);
    assert_eq!(ledger.release(&committed("q.a", offset(2, 0)), 0), [3]);
    assert_eq!(ledger.stall(STALL_MS - 1), None);
    assert_eq!(ledger.stall(STALL_MS), Some(QueueStall { count: 1, oldest: SourceSeq(2), subject: b"q.b" }));
}

#[test]
fn a_redelivery_keeps_its_proof_and_expiry_frees_the_entry() {
    let mut ledger = ledger(&[(1, "q.a"), (2, "q.a"), (3, "q.a")]);
    ledger.signed([at(1)], offset(1, 0));
    ledger.signed([at(3)], offset(1, 0));
    ledger.delivered(at(3), b"q.a", 33);
    ledger.truncate(SourceSeq(3));
    assert_eq!(ledger.stall(STALL_MS).unwrap().count, 1);
    assert_eq!(ledger.release(&committed("q.>", offset(1, 0)), 0), [33]);
}

#[test]
fn a_lookup_releases_only_signed_and_restored_messages() {
    let mut ledger = ledger(&[(1, "q.a"), (2, "q.a"), (3, "q.a"), (4, "q.a")]);
    let outcomes = [Outcome::Signed(offset(1, 0)), Outcome::Restored, Outcome::Gone, Outcome::Skipped];
    assert_eq!(ledger.resolve((1..).map(at).zip(outcomes).collect(), 0), [SourceSeq(4)]);
    ledger.delivered(at(4), b"q.a", 44);
    assert_eq!(ledger.release(&committed("q.>", offset(9, 9)), 0), [1, 2]);
    assert_eq!(ledger.take_passed(0), Some(vec![4]));
}

#[test]
fn a_position_releases_only_payloads_that_were_sent_and_not_skipped() {
    use PayloadStatus::{Gone, Sent, Withheld};
    assert_eq!(released(nothing_sent(), 0), [0; 0]);
    assert_eq!(released(send(nothing_sent(), &[Sent, Withheld, Sent]), 0), [1, 3]);
    assert_eq!(released(send(nothing_sent(), &[Sent; 3]), 2), [3]);
    let resent = send(send(nothing_sent(), &[Sent, Sent, Withheld]), &[Gone, Withheld, Sent]);
    assert_eq!(released(resent, 0), [2]);
}

#[test]
fn unrecorded_operations_count_only_where_no_replica_or_watermark_explains_them() {
    for (is_only_reader, watermark, expected) in
        [(true, None, &[1, 2, 3][..]), (true, Some(2), &[3]), (false, None, &[])]
    {
        let mut sent = nothing_sent();
        sent.resume(OpSeq(1), &wanted("q.>", watermark), is_only_reader);
        sent.resume(OpSeq(1), &wanted("q.>", None), true);
        assert_eq!(released(sent, 0), expected);
    }
}

#[test]
fn stranded_messages_are_reported_until_they_are_confirmed_or_deleted() {
    let (mut ledger, committed) = (three_signed(), acknowledged("q.>", offset(1, 0), nothing_sent(), 0));
    assert_eq!(ledger.poll_stranded(&committed, 0), None);
    assert_eq!(ledger.poll_stranded(&committed, STALL_MS).unwrap().count, 3);
    ledger.confirm(|_, seq, _| seq.0 != 2);
    assert_eq!(ledger.release(&committed, STALL_MS), [1, 3]);
    assert_eq!(
        ledger.poll_stranded(&committed, STALL_MS),
        Some(QueueStall { count: 1, oldest: SourceSeq(2), subject: b"q.a" })
    );
    ledger.deleted(at(2));
    assert_eq!(ledger.poll_stranded(&committed, STALL_MS), None);
}

#[test]
fn a_purged_message_does_not_count_as_drained() {
    let mut ledger = three_signed();
    ledger.confirm(|_, seq, _| seq.0 == 1);
    ledger.truncate(SourceSeq(4));
    let stored = Drained::default().extended(&ledger.drained(u64::MAX)).unwrap();
    // Message 4 left while no process ran.
    let mut restarted = AckLedger::<u64>::new(1, SourceSeq(5), 0);
    restarted.truncate(SourceSeq(6));
    let stored = stored.extended(&restarted.drained(u64::MAX)).unwrap();
    assert_eq!((1..9).filter(|seq| stored.contains(at(*seq))).collect::<Vec<_>>(), [1, 5]);
}
