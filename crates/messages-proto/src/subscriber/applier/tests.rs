use p2panda_core::SigningKey;
use proptest::prelude::*;
use rhio_core::codec::Decoder;
use rhio_core::id::{OpHash, SourceSeq};
use rhio_core::log::body::Body;
use rhio_core::log::manifest::{Manifest, ManifestEntry};
use rhio_core::log::omission::Omission;
use rhio_core::log::record::CanonicalRecord;
use rhio_core::wire::close::CloseCode;

use super::*;

mod dedup;
mod replicas;

const LOG: LogId = LogId::from_bytes([5; 32]);

fn key() -> SigningKey {
    SigningKey::from_bytes(&[1; 32])
}

fn filter(text: &str) -> Filter {
    Filter::parse(text).unwrap()
}

fn at(seq: u64) -> Position {
    Position { seq: SourceSeq(seq), time: seq * 10 }
}

fn record(seq: u64, subject: &str) -> CanonicalRecord {
    CanonicalRecord::encode(subject, b"", &seq.to_be_bytes()).unwrap()
}

fn present(record: &CanonicalRecord) -> Slot {
    let (record, parts) = CanonicalRecord::read(&mut Decoder::new(record.as_bytes().clone())).unwrap();
    Slot::Present(record, parts)
}

/// Signs consecutive operations.
struct Author {
    key: SigningKey,
    log: LogId,
    head: Option<Head>,
    total: Total,
}

impl Author {
    fn new() -> Self {
        Self { key: key(), log: LOG, head: None, total: Total::default() }
    }

    /// The next operation, listing records with these sequences on subject `a.x`.
    fn batch(&mut self, seqs: &[u64]) -> Batch {
        let records: Vec<_> = seqs.iter().map(|seq| (at(*seq), record(*seq, "a.x"))).collect();
        self.batch_of(&records)
    }

    fn batch_of(&mut self, records: &[(Position, CanonicalRecord)]) -> Batch {
        let entry = |(position, record): &(Position, CanonicalRecord)| ManifestEntry {
            position: *position,
            digest: record.digest(),
        };
        let bytes = records.iter().map(|(_, record)| record.as_bytes().len() as u64).sum();
        let content = Manifest::new(bytes, records.iter().map(entry).collect()).unwrap().into();
        let operation = Operation::sign(&self.key, self.log, self.head, 0, Body { before: self.total, content });
        (self.head, self.total) = (Some(operation.head()), operation.after());
        let slots = records.iter().map(|(_, record)| present(record)).collect();
        Batch { operation: operation.raw().clone(), slots, omission: None }
    }
}

fn applier_of(text: &str, watermarks: Vec<Watermark>, durable: Cursor, found: FoundRecords) -> Applier {
    Applier::new((key().verifying_key().into(), LOG, filter("a.>")), filter(text), watermarks, durable, found)
}

fn applier() -> Applier {
    applier_of("a.>", vec![], Cursor::default(), FoundRecords::default())
}

fn found(records: &[(u64, u64)]) -> FoundRecords {
    let mut found = FoundRecords::default();
    records.iter().for_each(|(seq, local)| found.push_at(b"a.x", at(*seq), LocalSeq(*local)));
    found
}

fn sources(write: &Write) -> Vec<u64> {
    write.records.iter().map(|outgoing| outgoing.position.seq.0).collect()
}

fn locals(write: &Write) -> Vec<u64> {
    write.delete.iter().map(|local| local.0).collect()
}

// Order: written, then committed, then acknowledged.

#[test]
fn operation_is_written_then_committed_then_acknowledged() {
    let (mut author, mut applier) = (Author::new(), applier());
    let write = applier.receive(author.batch(&[1, 2])).unwrap();
    assert_eq!(sources(&write), [1, 2]);
    assert_eq!(applier.commit(), None, "nothing is written yet");
    assert_eq!(applier.committed(), None);
    applier.written(Some(LocalSeq(7)));
    let commit = applier.commit().unwrap();
    assert_eq!((commit.local, commit.gone), (LocalSeq(7), 0));
    assert_eq!(commit.operations, [write.operation.raw().clone()]);
    assert_eq!(applier.durable(), Cursor::default(), "the commit is not stored yet");
    assert_eq!(applier.commit(), None, "one commit at a time");
    assert_eq!(applier.committed(), author.head);
    assert!(applier.is_idle());
    let durable = applier.durable();
    assert_eq!((durable.head, durable.through, durable.total), (author.head, at(2), author.total));
    assert_eq!((durable.local, durable.next()), (LocalSeq(7), OpSeq(1)));
}

#[test]
fn commit_contains_only_written_operations() {
    let (mut author, mut applier) = (Author::new(), applier());
    for seq in 1..=4 {
        applier.receive(author.batch(&[seq])).unwrap();
    }
    applier.written(Some(LocalSeq(1)));
    applier.written(Some(LocalSeq(2)));
    assert_eq!(applier.commit().unwrap().operations.len(), 2);
    applier.written(Some(LocalSeq(3)));
    assert_eq!(applier.committed().unwrap().seq, OpSeq(1), "later writes are not in that commit");
    let next = applier.commit().unwrap();
    assert_eq!((next.operations.len(), next.local), (1, LocalSeq(3)));
    assert_eq!(applier.committed().unwrap().seq, OpSeq(2));
    assert_eq!(applier.commit(), None);
    assert!(!applier.is_idle());
}

#[test]
fn a_commit_is_bounded() {
    let (mut author, mut applier) = (Author::new(), applier());
    for first in 0..3 {
        let seqs: Vec<u64> = (1..=700).map(|n| first * 1000 + n).collect();
        applier.receive(author.batch(&seqs)).unwrap();
        applier.written(None);
    }
    let lengths: Vec<usize> = std::iter::from_fn(|| {
        let commit = applier.commit()?;
        applier.committed();
        Some(commit.operations.len())
    })
    .collect();
    assert_eq!(lengths, [2, 1], "about 25 kB each");
}

#[test]
fn pull_resumes_after_the_last_received_operation() {
    let (mut author, mut applier) = (Author::new(), applier());
    assert_eq!((applier.pull().next, applier.pull().previous), (OpSeq(0), None));
    applier.receive(author.batch(&[1])).unwrap();
    assert_eq!((applier.pull().next, applier.pull().previous), (OpSeq(1), author.head.map(|head| head.hash)));
}

#[test]
fn records_missing_from_the_source_count_as_lost() {
    let (mut author, mut applier) = (Author::new(), applier());
    let mut batch = author.batch(&[1, 2, 3]);
    batch.slots[0] = Slot::Gone;
    batch.slots[2] = Slot::Gone;
    assert_eq!(sources(&applier.receive(batch).unwrap()), [2]);
    applier.written(Some(LocalSeq(1)));
    assert_eq!(applier.commit().unwrap().gone, 2);
    applier.committed();
    assert_eq!(applier.durable().gone, 2);
}

#[test]
fn possible_losses_are_bounded_and_counted_separately() {
    let mut author = Author::new();
    let batch = author.batch(&[10, 12]);
    let reported = Losses { gone: 4, unreplicable: 1, unclear: 100 };
    let operation = Operation::verify(batch.operation).unwrap();
    let manifest = operation.body().manifest().unwrap().clone().with_losses(reported);
    let body = Body { before: Total::default(), content: manifest.into() };
    let operation = Operation::sign(&key(), LOG, None, 0, body);
    let mut slots = batch.slots;
    slots[1] = Slot::Gone;
    let batch = Batch { slots, ..Batch::bare(operation.raw().clone()) };
    let of = |wanted: &str| {
        let mut applier = applier_of(wanted, vec![], Cursor::default(), FoundRecords::default());
        applier.receive(batch.clone()).unwrap();
        applier.written(Some(LocalSeq(1)));
        applier.commit().unwrap();
        applier.committed();
        (applier.lost(), applier.possible_losses())
    };
    // The stream has only assigned twelve sequences.
    let certain = Lost { unsigned: 4, unfetched: 1, unreplicable: 1 };
    assert_eq!(of("a.>"), (certain, Lost { unsigned: 12, ..Lost::default() }));
    assert_eq!(of("a.x"), (Lost::default(), Lost { unsigned: 16, ..certain }), "their subjects are unknown");
}

// Rejected batches leave the applier unchanged, so a valid batch is still accepted.

/// Sends a batch that must be refused, then `good`, which must not.
fn refused(applier: &mut Applier, bad: Batch, good: Batch) -> Violation {
    let before = applier.pull();
    let violation = applier.receive(bad).unwrap_err();
    assert_eq!(applier.pull(), before);
    applier.receive(good).unwrap();
    violation
}

#[test]
fn a_forged_signature_is_refused() {
    let good = Author::new().batch(&[1]);
    // Flip a bit in every byte of the header and body, which includes the signature.
    for at in 3..good.operation.len() {
        let mut raw = good.operation.to_vec();
        raw[at] ^= 1;
        let bad = Batch { operation: raw.into(), ..good.clone() };
        assert!(matches!(refused(&mut applier(), bad, good.clone()), Violation::Operation(_)), "bit at {at}");
    }
}

#[test]
fn another_authors_or_another_logs_operation_is_refused() {
    let good = Author::new().batch(&[1]);
    let other = SigningKey::from_bytes(&[2; 32]);
    let bad = Author { key: other, ..Author::new() }.batch(&[1]);
    let violation = refused(&mut applier(), bad, good.clone());
    assert!(matches!(violation, Violation::Operation(OperationError::Author { .. })));
    assert_eq!(violation.code(), CloseCode::Unverified);
    let bad = Author { log: LogId::from_bytes([6; 32]), ..Author::new() }.batch(&[1]);
    assert_eq!(refused(&mut applier(), bad, good), Violation::Operation(OperationError::Log));
}

#[test]
fn broken_backlink_is_rejected_as_divergence() {
    let (mut author, mut applier) = (Author::new(), applier());
    applier.receive(author.batch(&[1])).unwrap();
    let head = author.head.map(|head| Head { hash: OpHash::from_bytes([9; 32]), ..head });
    let bad = Author { head, total: author.total, ..Author::new() }.batch(&[2]);
    let violation = refused(&mut applier, bad, author.batch(&[2]));
    assert_eq!(violation, Violation::Operation(OperationError::Backlink(OpSeq(1))));
    assert_eq!(violation.code(), CloseCode::Diverged);
}

#[test]
fn out_of_order_operation_is_rejected() {
    let (mut author, mut applier) = (Author::new(), applier());
    let first = author.batch(&[1]);
    let second = author.batch(&[2]);
    let violation = refused(&mut applier, second.clone(), first.clone());
    let sequence = |expected, got| OperationError::Sequence { expected: OpSeq(expected), got: OpSeq(got) };
    assert_eq!(violation, Violation::Operation(sequence(0, 1)));
    assert_eq!(refused(&mut applier, first, second), Violation::Operation(sequence(1, 0)));
}

#[test]
fn a_log_that_jumps_back_in_positions_or_totals_is_refused() {
    let backwards = |head: Option<Head>, total: Total, seq: u64, good: Batch, applier: &mut Applier| {
        let bad = Author { head, total, ..Author::new() }.batch(&[seq]);
        let violation = refused(applier, bad, good);
        assert_eq!(violation, Violation::Operation(OperationError::Backwards(OpSeq(1))));
    };
    for (records, bytes, seq) in [(0, 0, 5), (0, 0, 4), (1, 0, 6), (0, 1, 6)] {
        let (mut author, mut applier) = (Author::new(), applier());
        applier.receive(author.batch(&[5])).unwrap();
        let total = Total { items: author.total.items + records, bytes: author.total.bytes + bytes };
        backwards(author.head, total, seq, author.batch(&[6]), &mut applier);
    }
}

#[test]
fn record_with_a_wrong_digest_is_rejected() {
    let mut author = Author::new();
    let good = author.batch(&[1, 2]);
    let mut bad = good.clone();
    bad.slots.swap(0, 1);
    assert_eq!(refused(&mut applier(), bad, good), Violation::Digest { seq: OpSeq(0), index: 0 });
}

#[test]
fn a_batch_needs_one_slot_for_each_record() {
    for count in [0, 1, 3] {
        let good = Author::new().batch(&[1, 2]);
        let mut bad = good.clone();
        bad.slots.resize(count, Slot::Gone);
        let slots = Violation::Slots { seq: OpSeq(0), expected: 2, got: count };
        assert_eq!(refused(&mut applier(), bad, good), slots);
    }
}

#[test]
fn withholding_a_requested_record_is_a_violation() {
    let good = Author::new().batch(&[1, 2]);
    let mut bad = good.clone();
    bad.slots[1] = Slot::LeftOut;
    let withheld = Violation::Withheld { seq: OpSeq(0), index: 1 };
    assert_eq!(refused(&mut applier(), bad.clone(), good), withheld);
    // Under a narrower filter, withholding cannot be detected without the record's subject.
    let mut narrow = applier_of("a.y", vec![], Cursor::default(), FoundRecords::default());
    bad.slots[0] = Slot::LeftOut;
    assert!(sources(&narrow.receive(bad).unwrap()).is_empty());
}

#[test]
fn subject_proof_is_accepted_only_for_an_unrequested_subject() {
    let good = Author::new().batch(&[1, 2]);
    let proven = |slot: &Slot, subject: Option<&'static [u8]>| match slot {
        Slot::Present(record, parts) => {
            Slot::Proven(subject.map_or_else(|| parts.subject.clone(), Bytes::from_static), record.proof())
        }
        other => panic!("{other:?} is not a record"),
    };
    let withheld = Violation::Withheld { seq: OpSeq(0), index: 0 };
    let mut bad = good.clone();
    bad.slots[0] = proven(&good.slots[0], None);
    assert_eq!(refused(&mut applier(), bad, good.clone()), withheld);

    // With a false subject, the proof does not yield the signed digest.
    let mut narrow = applier_of("a.y", vec![], Cursor::default(), FoundRecords::default());
    let mut valid = good.clone();
    valid.slots = good.slots.iter().map(|slot| proven(slot, None)).collect();
    let mut bad = valid.clone();
    bad.slots[1] = proven(&good.slots[1], Some(b"b.z"));
    let digest = Violation::Digest { seq: OpSeq(0), index: 1 };
    assert_eq!(refused(&mut narrow, bad, valid), digest);
}

#[test]
fn unrequested_record_is_rejected() {
    let mut narrow = applier_of("a.y", vec![], Cursor::default(), FoundRecords::default());
    let bad = Author::new().batch(&[1]);
    let mut good = bad.clone();
    good.slots[0] = Slot::LeftOut;
    assert_eq!(refused(&mut narrow, bad, good), Violation::Unasked { seq: OpSeq(0), index: 0 });
}

#[test]
fn batch_beyond_the_in_flight_limit_is_rejected() {
    let (mut author, mut applier) = (Author::new(), applier());
    for seq in 1..=MAX_STAGED as u64 {
        assert!(applier.has_capacity());
        applier.receive(author.batch(&[seq])).unwrap();
    }
    assert!(!applier.has_capacity());
    let next = author.batch(&[1000]);
    assert_eq!(applier.receive(next.clone()).unwrap_err(), Violation::Flood);
    applier.written(Some(LocalSeq(1)));
    applier.commit().unwrap();
    applier.committed();
    applier.receive(next).unwrap();
}

#[test]
fn capacity_counts_received_bytes_instead_of_claimed_bytes() {
    let mut applier = applier();
    let mut total = Total::default();
    let mut head = None;
    let big = CanonicalRecord::encode("a.x", b"", &vec![0; MAX_STAGED_BYTES / 2]).unwrap();
    for (seq, claimed) in [(1, u64::MAX), (2, u64::MAX), (3, 0)] {
        let entry = ManifestEntry { position: at(seq), digest: big.digest() };
        let content = Manifest::new(claimed, vec![entry]).unwrap().into();
        let operation = Operation::sign(&key(), LOG, head, 0, Body { before: total, content });
        (head, total) = (Some(operation.head()), operation.after());
        assert_eq!(applier.has_capacity(), seq < 3);
        if seq < 3 {
            applier.receive(Batch { slots: vec![present(&big)], ..Batch::bare(operation.raw().clone()) }).unwrap();
            applier.written(Some(LocalSeq(seq)));
        }
    }
    applier.commit().unwrap();
    applier.committed();
    assert!(applier.has_capacity());
}

// Pruned logs.

#[test]
fn a_log_may_begin_later_when_its_author_pruned_it() {
    let (mut author, mut applier) = (Author::new(), applier());
    applier.receive(author.batch(&[1])).unwrap();
    author.batch(&[2, 3]);
    author.batch(&[4]);
    let later = author.batch(&[6]);
    let next = author.batch(&[7]);
    assert!(applier.receive(later.clone()).is_err(), "no pruning was announced");
    applier.pruned(OpSeq(3)).unwrap();
    assert_eq!(sources(&applier.receive(later).unwrap()), [6]);
    applier.receive(next).unwrap();
    (0..3).for_each(|_| applier.written(None));
    assert_eq!(applier.commit().unwrap().gone, 3, "pruned records count as lost");
}

#[test]
fn pruned_records_below_a_watermark_are_not_lost() {
    for (through, gone) in [(4, 0), (3, 3)] {
        let mut author = Author::new();
        author.batch(&[1, 2, 3]);
        let watermark = Watermark { filter: filter("a.>"), through: at(through) };
        let mut applier = applier_of("a.x", vec![watermark], Cursor::default(), FoundRecords::default());
        applier.pruned(OpSeq(1)).unwrap();
        assert_eq!(sources(&applier.receive(author.batch(&[4, 5])).unwrap()).last(), Some(&5));
        applier.written(None);
        assert_eq!(applier.commit().unwrap().gone, gone, "up to {through}");
    }
}

#[test]
fn a_log_is_not_pruned_backwards() {
    let (mut author, mut applier) = (Author::new(), applier());
    applier.receive(author.batch(&[1])).unwrap();
    applier.receive(author.batch(&[2])).unwrap();
    let pruned = Violation::Pruned { expected: OpSeq(2), got: OpSeq(1) };
    assert_eq!(applier.pruned(OpSeq(1)), Err(pruned));
    assert_eq!(applier.pruned(OpSeq(2)), Ok(()), "nothing is skipped");
    applier.receive(author.batch(&[3])).unwrap();
}

#[test]
fn positions_and_totals_must_advance_across_a_pruned_range() {
    let mut author = Author::new();
    let first = author.batch(&[5]);
    author.batch(&[6]);
    let good = author.batch(&[9]);
    let jump = |total: Total, seq: u64| {
        let head = Some(Head { seq: OpSeq(1), hash: OpHash::from_bytes([0; 32]) });
        Author { head, total, ..Author::new() }.batch(&[seq])
    };
    let fewer = Total { items: 0, ..author.total };
    for bad in [jump(author.total, 5), jump(fewer, 9)] {
        let mut applier = applier();
        applier.receive(first.clone()).unwrap();
        applier.pruned(OpSeq(2)).unwrap();
        let backwards = Violation::Operation(OperationError::Backwards(OpSeq(2)));
        assert_eq!(refused(&mut applier, bad, good.clone()), backwards);
    }
}

#[test]
fn claimed_pruned_totals_do_not_overflow() {
    let mut applier = applier();
    applier.pruned(OpSeq(1)).unwrap();
    let head = Some(Head { seq: OpSeq(0), hash: OpHash::from_bytes([0; 32]) });
    let total = Total { items: u64::MAX, bytes: u64::MAX };
    let mut batch = Author { head, total, ..Author::new() }.batch(&[1]);
    batch.slots[0] = Slot::Gone;
    applier.receive(batch).unwrap();
    applier.written(None);
    assert_eq!(applier.commit().unwrap().gone, u64::MAX);
    applier.committed();
}

#[test]
fn a_commit_covers_the_stored_messages_that_a_watermark_skips() {
    let mut found = FoundRecords::default();
    for seq in 1..=3 {
        found.push_at(b"a.x", at(seq), LocalSeq(seq + 100));
    }
    let watermark = Watermark { filter: filter("a.>"), through: at(3) };
    let (mut author, mut applier) = (Author::new(), applier_of("a.>", vec![watermark], Cursor::default(), found));
    for (seqs, local) in [(&[1, 2][..], 102), (&[3], 103)] {
        let mut write = applier.accept(author.batch(seqs)).unwrap();
        applier.place(&mut write);
        assert!(write.records.is_empty());
        applier.written(None);
        applier.commit().unwrap();
        applier.committed();
        assert_eq!(applier.durable().local, LocalSeq(local));
    }
}

#[test]
fn a_commit_does_not_end_between_operations_that_were_written_together() {
    let mut author = Author::new();
    let mut applier = applier();
    // Each operation takes more than a third of a commit.
    for first in [1, 701, 1401] {
        applier.receive(author.batch(&Vec::from_iter(first..first + 700))).unwrap();
    }
    applier.stored(Some(LocalSeq(700)), true);
    applier.stored(None, false);
    applier.stored(Some(LocalSeq(2100)), true);
    for (operations, local) in [(1, 700), (2, 2100)] {
        let commit = applier.commit().unwrap();
        assert_eq!((commit.operations.len(), commit.local), (operations, LocalSeq(local)));
        applier.committed();
    }
    assert!(applier.is_idle());
}
