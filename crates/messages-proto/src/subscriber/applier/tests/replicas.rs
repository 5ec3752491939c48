//! Replicas as providers: missing records are not losses, and partial operations are assembled.

use rhio_core::peers::grant::RetainedRange;
use rhio_core::wire::select::{Selected, Selection};

use super::*;

fn conceded(first: u64, via_replica: u64, before: u64) -> LossBounds {
    let trimmed = RetainedRange { first: OpSeq(first), from: SourceSeq(via_replica), ..RetainedRange::default() };
    LossBounds { trimmed, before: OpSeq(before) }
}

fn lacking(from: u64, until: u64) -> Violation {
    Violation::Lacking { from: OpSeq(from), until: OpSeq(until) }
}

#[test]
fn record_missing_from_a_replica_is_not_lost() {
    let mut author = Author::new();
    let good = author.batch(&[1, 2]);
    let mut bad = good.clone();
    bad.slots[1] = Slot::Gone;
    for bounds in [conceded(0, 0, 0), conceded(9, 9, 0), conceded(9, 2, 9)] {
        let mut applier = applier().with_replica_provider(bounds);
        assert_eq!(refused(&mut applier, bad.clone(), good.clone()), lacking(0, 1), "{bounds:?}");
        assert_eq!(applier.lost(), Lost::default());
    }
}

#[test]
fn record_is_lost_once_trimmed_and_unavailable_elsewhere() {
    let mut author = Author::new();
    let mut batch = author.batch(&[1, 2, 3]);
    batch.slots[0] = Slot::Gone;
    batch.slots[1] = Slot::Gone;
    let mut applier = applier().with_replica_provider(conceded(0, 3, 1));
    assert_eq!(sources(&applier.receive(batch).unwrap()), [3]);
    applier.written(Some(LocalSeq(1)));
    assert_eq!(applier.commit().unwrap().gone, 2);
}

#[test]
fn records_truncated_from_the_source_are_lost() {
    let mut author = Author::new();
    let mut batch = author.batch(&[1, 2, 3]);
    (batch.slots[1], batch.slots[2]) = (Slot::Gone, Slot::Gone);
    let fed = |to| {
        let trimmed = RetainedRange { to: SourceSeq(to), ..RetainedRange::default() };
        applier()
            .with_replica_provider(LossBounds { trimmed, before: OpSeq(1) })
            .receive(batch.clone())
            .map(|write| sources(&write))
    };
    assert_eq!(fed(2), Err(lacking(0, 1)));
    assert_eq!(fed(1), Ok(vec![1]));
}

#[test]
fn pruning_at_a_replica_does_not_prove_a_loss() {
    let mut author = Author::new();
    let batches: Vec<_> = (1..=4).map(|seq| author.batch(&[seq])).collect();
    let pruned = |bounds: LossBounds, first: u64| {
        let mut applier = applier().with_replica_provider(bounds);
        applier.pruned(OpSeq(first))?;
        applier.receive(batches[first as usize].clone()).map(|_| ())
    };
    assert_eq!(pruned(conceded(9, 9, 0), 2), Err(lacking(0, 2)), "another replica may have them");
    assert_eq!(pruned(conceded(0, 2, 9), 2), Err(lacking(0, 2)), "the author may have them");
    assert_eq!(pruned(conceded(2, 0, 2), 2), Ok(()), "the author's log begins there");
    assert_eq!(pruned(conceded(0, 3, 2), 2), Ok(()), "the author's stream begins there");
    assert_eq!(pruned(conceded(0, 0, 0), 0), Ok(()), "nothing is missing");
}

#[test]
fn replica_must_prove_its_omissions() {
    let mut author = Author::new();
    let records = [(at(1), record(1, "a.x")), (at(2), record(2, "a.y"))];
    let good = author.batch_of(&records);
    let mut proven = good.clone();
    proven.slots[1] = Slot::Proven(Bytes::from_static(b"a.y"), records[1].1.proof());
    let mut left_out = good.clone();
    left_out.slots[1] = Slot::LeftOut;
    let narrow = || applier_of("a.x", vec![], Cursor::default(), FoundRecords::default());
    assert_eq!(sources(&narrow().receive(left_out.clone()).unwrap()), [1], "the author needs no proof");
    let mut via_replica = narrow().with_replica_provider(conceded(0, 0, 0));
    assert!(matches!(refused(&mut via_replica, left_out.clone(), proven), Violation::Withheld { index: 1, .. }));
    // Records below a watermark need no proof.
    let watermark = Watermark { filter: filter("a.>"), through: at(2) };
    let mut known = applier_of("a.x", vec![watermark], Cursor::default(), FoundRecords::default());
    known = known.with_replica_provider(conceded(0, 0, 0));
    assert!(sources(&known.receive(left_out).unwrap()).is_empty());
}

// Assembly from several replicas.

/// A batch with only the records at the indexes `has`.
fn partial(batch: &Batch, has: &[usize]) -> Batch {
    let slots = batch.slots.iter().enumerate();
    let slots = slots.map(|(index, slot)| if has.contains(&index) { slot.clone() } else { Slot::Gone });
    Batch { slots: slots.collect(), ..batch.clone() }
}

#[test]
fn partial_operations_are_assembled_across_replicas() {
    let mut author = Author::new();
    let batches = [author.batch(&[1, 2, 3]), author.batch(&[4, 5]), author.batch(&[6, 7])];
    let mut one = applier().with_replica_provider(conceded(0, 0, 0));
    assert_eq!(one.receive(partial(&batches[0], &[0, 2])).unwrap_err(), lacking(0, 1));
    assert!(one.gathers());
    one.gather(partial(&batches[1], &[1])).unwrap();
    one.gather(partial(&batches[2], &[0])).unwrap();
    assert!(one.commit().is_none() && one.pull().next == OpSeq(0), "nothing of it is applied");

    let mut other = applier().with_replica_provider(conceded(0, 0, 0)).with_pieces(one.take_pieces());
    assert_eq!(sources(&other.receive(partial(&batches[0], &[1])).unwrap()), [1, 2, 3]);
    assert_eq!(sources(&other.receive(partial(&batches[1], &[0])).unwrap()), [4, 5]);
    assert_eq!(other.receive(partial(&batches[2], &[0])).unwrap_err(), lacking(2, 3));
    assert!(!other.gathers(), "the second replica adds nothing");
    // A buffered record is used even if the author reports it as gone.
    let mut last = other;
    last.written(Some(LocalSeq(3)));
    last.written(Some(LocalSeq(5)));
    last.commit().unwrap();
    last.committed();
    let mut end = applier_of("a.>", vec![], last.durable(), FoundRecords::default()).with_pieces(last.take_pieces());
    assert_eq!(sources(&end.receive(partial(&batches[2], &[1])).unwrap()), [6, 7]);
}

#[test]
fn read_ahead_batches_are_verified() {
    let mut author = Author::new();
    let batches = [author.batch(&[1, 2]), author.batch(&[3, 4]), author.batch(&[5])];
    let mut applier = applier().with_replica_provider(conceded(0, 0, 0));
    applier.receive(partial(&batches[0], &[0])).unwrap_err();
    assert!(applier.gather(batches[2].clone()).is_err(), "an operation is skipped");
    let mut wrong = batches[1].clone();
    wrong.slots[0] = present(&record(9, "a.x"));
    assert!(matches!(applier.gather(wrong), Err(Violation::Digest { index: 0, .. })));
}

#[test]
fn replica_may_omit_records_with_a_signed_omission() {
    let mut author = Author::new();
    let batch = author.batch_of(&[(at(1), record(1, "a.x")), (at(2), record(2, "a.y"))]);
    let operation = Operation::verify(batch.operation.clone()).unwrap();
    let omission = |signer: &SigningKey, text| {
        let reported = Omission::new(operation.hash(), filter(text), [1].into_iter());
        Some(SignedOmission::sign(signer, reported).raw().clone())
    };
    let narrow = || applier_of("a.x", vec![], Cursor::default(), FoundRecords::default());
    let with = |omission| {
        let slots = vec![batch.slots[0].clone(), Slot::LeftOut];
        Batch { slots, omission, ..batch.clone() }
    };
    // An omission from the author is stored for forwarding.
    let good = omission(&key(), "a.x");
    let mut subscriber = narrow();
    subscriber.receive(with(good.clone())).unwrap();
    subscriber.written(Some(LocalSeq(1)));
    assert_eq!(subscriber.commit().unwrap().omission(0), good.as_ref());

    let via_replica = |omission| {
        narrow().with_replica_provider(conceded(0, 0, 0)).receive(with(omission)).map(|write| sources(&write))
    };
    assert_eq!(via_replica(good), Ok(vec![1]));
    assert_eq!(via_replica(omission(&key(), "a.>")), Ok(vec![1]), "an omission for a wider filter applies");
    let withheld = Err(Violation::Withheld { seq: OpSeq(0), index: 1 });
    assert_eq!(via_replica(None), withheld);
    assert_eq!(via_replica(omission(&SigningKey::from_bytes(&[2; 32]), "a.x")), withheld, "wrong signer");
    assert_eq!(via_replica(omission(&key(), "b.x")), withheld, "unrelated filter");
}

#[test]
fn dropped_record_is_a_possible_loss_from_any_provider() {
    let mut author = Author::new();
    let batch = author.batch_of(&[(at(1), record(1, "a.x")), (at(2), record(2, "a.y")), (at(3), record(3, "a.x"))]);
    let operation = Operation::verify(batch.operation.clone()).unwrap();
    let selection = Selection::new(filter("a.x"), vec![], &filter("a.>"));
    let reported =
        selection.omission(&operation, &[Selected::Dropped, Selected::Outside, Selected::Record(0)]).unwrap();
    let omission = Some(SignedOmission::sign(&key(), reported).raw().clone());
    let narrow = |watermarks: Vec<Watermark>| applier_of("a.x", watermarks, Cursor::default(), FoundRecords::default());
    let via_replica = |watermarks: Vec<Watermark>| narrow(watermarks).with_replica_provider(conceded(0, 0, 0));
    let possible_losses = |mut applier: Applier, first: Slot| {
        let slots = vec![first, Slot::LeftOut, batch.slots[2].clone()];
        applier.receive(Batch { slots, omission: omission.clone(), ..batch.clone() }).unwrap();
        applier.written(Some(LocalSeq(1)));
        applier.commit().unwrap();
        applier.committed();
        assert_eq!(applier.lost(), Lost::default(), "the subject is unknown");
        applier.possible_losses().unfetched
    };
    assert_eq!(possible_losses(narrow(vec![]), Slot::Gone), 1, "from the author");
    assert_eq!(possible_losses(via_replica(vec![]), Slot::LeftOut), 1);
    assert_eq!(possible_losses(via_replica(vec![]), Slot::Gone), 1);
    assert_eq!(possible_losses(via_replica(vec![]), batch.slots[0].clone()), 0, "the replica still has the record");
    let watermark = Watermark { filter: filter("a.>"), through: at(1) };
    assert_eq!(possible_losses(via_replica(vec![watermark]), Slot::LeftOut), 0, "below the watermark");
}
