//! From holders: what one of them lacks is not gone, and what several have is put together.

use super::*;
use crate::messages::select::{Selected, Selection};

fn conceded(first: u64, held: u64, before: u64) -> Conceded {
    let trimmed = Trimmed { first: OpSeq(first), from: SourceSeq(held), ..Trimmed::default() };
    Conceded { trimmed, before: OpSeq(before) }
}

fn lacking(from: u64, until: u64) -> Violation {
    Violation::Lacking { from: OpSeq(from), until: OpSeq(until) }
}

#[test]
fn what_a_holder_does_not_have_is_not_gone() {
    let mut author = Author::new();
    let good = author.batch(&[1, 2]);
    let mut bad = good.clone();
    bad.slots[1] = Slot::Gone;
    for word in [conceded(0, 0, 0), conceded(9, 9, 0), conceded(9, 2, 9)] {
        let mut applier = applier().fed_by_holder(word);
        assert_eq!(refused(&mut applier, bad.clone(), good.clone()), lacking(0, 1), "{word:?}");
        assert_eq!(applier.lost(), Lost::default());
    }
}

#[test]
fn it_is_gone_when_its_author_has_said_so_and_nobody_else_has_it() {
    let mut author = Author::new();
    let mut batch = author.batch(&[1, 2, 3]);
    batch.slots[0] = Slot::Gone;
    batch.slots[1] = Slot::Gone;
    let mut applier = applier().fed_by_holder(conceded(0, 3, 1));
    assert_eq!(sources(&applier.receive(batch).unwrap()), [3]);
    applier.written(Some(LocalSeq(1)));
    assert_eq!(applier.commit().unwrap().gone, 2);
}

#[test]
fn what_the_authors_stream_forgot_at_its_end_is_gone_too() {
    let mut author = Author::new();
    let mut batch = author.batch(&[1, 2, 3]);
    (batch.slots[1], batch.slots[2]) = (Slot::Gone, Slot::Gone);
    let fed = |to| {
        let trimmed = Trimmed { to: SourceSeq(to), ..Trimmed::default() };
        applier()
            .fed_by_holder(Conceded { trimmed, before: OpSeq(1) })
            .receive(batch.clone())
            .map(|write| sources(&write))
    };
    assert_eq!(fed(2), Err(lacking(0, 1)));
    assert_eq!(fed(1), Ok(vec![1]));
}

#[test]
fn a_holder_that_begins_later_ends_no_wait_by_that() {
    let mut author = Author::new();
    let batches: Vec<_> = (1..=4).map(|seq| author.batch(&[seq])).collect();
    let pruned = |word: Conceded, first: u64| {
        let mut applier = applier().fed_by_holder(word);
        applier.pruned(OpSeq(first))?;
        applier.receive(batches[first as usize].clone()).map(|_| ())
    };
    assert_eq!(pruned(conceded(9, 9, 0), 2), Err(lacking(0, 2)), "somebody else may have them");
    assert_eq!(pruned(conceded(0, 2, 9), 2), Err(lacking(0, 2)), "the author may have them");
    assert_eq!(pruned(conceded(2, 0, 2), 2), Ok(()), "the author's log begins there");
    assert_eq!(pruned(conceded(0, 3, 2), 2), Ok(()), "the author's stream begins there");
    assert_eq!(pruned(conceded(0, 0, 0), 0), Ok(()), "nothing is missing");
}

#[test]
fn a_holder_has_to_prove_what_it_leaves_out() {
    let mut author = Author::new();
    let records = [(at(1), record(1, "a.x")), (at(2), record(2, "a.y"))];
    let good = author.batch_of(&records);
    let mut proven = good.clone();
    proven.slots[1] = Slot::Proven(Bytes::from_static(b"a.y"), records[1].1.proof());
    let mut left_out = good.clone();
    left_out.slots[1] = Slot::LeftOut;
    let narrow = || applier_of("a.x", vec![], Cursor::default(), FoundRecords::default());
    assert_eq!(sources(&narrow().receive(left_out.clone()).unwrap()), [1], "the author's word is enough");
    let mut held = narrow().fed_by_holder(conceded(0, 0, 0));
    assert!(matches!(refused(&mut held, left_out.clone(), proven), Violation::Withheld { index: 1, .. }));
    // What is here already need not be proven.
    let floor = Floor { filter: filter("a.>"), through: at(2) };
    let mut known = applier_of("a.x", vec![floor], Cursor::default(), FoundRecords::default());
    known = known.fed_by_holder(conceded(0, 0, 0));
    assert!(sources(&known.receive(left_out).unwrap()).is_empty());
}

// What several holders have together.

/// A batch of which only some records are there.
fn partial(batch: &Batch, has: &[usize]) -> Batch {
    let slots = batch.slots.iter().enumerate();
    let slots = slots.map(|(index, slot)| if has.contains(&index) { slot.clone() } else { Slot::Gone });
    Batch { slots: slots.collect(), ..batch.clone() }
}

#[test]
fn what_no_holder_has_whole_is_put_together() {
    let mut author = Author::new();
    let batches = [author.batch(&[1, 2, 3]), author.batch(&[4, 5]), author.batch(&[6, 7])];
    let mut one = applier().fed_by_holder(conceded(0, 0, 0));
    assert_eq!(one.receive(partial(&batches[0], &[0, 2])).unwrap_err(), lacking(0, 1));
    assert!(one.gathers());
    one.gather(partial(&batches[1], &[1])).unwrap();
    one.gather(partial(&batches[2], &[0])).unwrap();
    assert!(one.commit().is_none() && one.pull().next == OpSeq(0), "nothing of it is applied");

    let mut other = applier().fed_by_holder(conceded(0, 0, 0)).with_pieces(one.take_pieces());
    assert_eq!(sources(&other.receive(partial(&batches[0], &[1])).unwrap()), [1, 2, 3]);
    assert_eq!(sources(&other.receive(partial(&batches[1], &[0])).unwrap()), [4, 5]);
    assert_eq!(other.receive(partial(&batches[2], &[0])).unwrap_err(), lacking(2, 3));
    assert!(!other.gathers(), "it has nothing that the first one did not have");
    // The author's word that a record is gone takes back nothing that somebody gave.
    let mut last = other;
    last.written(Some(LocalSeq(3)));
    last.written(Some(LocalSeq(5)));
    last.commit().unwrap();
    last.committed();
    let mut end = applier_of("a.>", vec![], last.durable(), FoundRecords::default()).with_pieces(last.take_pieces());
    assert_eq!(sources(&end.receive(partial(&batches[2], &[1])).unwrap()), [6, 7]);
}

#[test]
fn what_is_gathered_must_be_the_authors() {
    let mut author = Author::new();
    let batches = [author.batch(&[1, 2]), author.batch(&[3, 4]), author.batch(&[5])];
    let mut applier = applier().fed_by_holder(conceded(0, 0, 0));
    applier.receive(partial(&batches[0], &[0])).unwrap_err();
    assert!(applier.gather(batches[2].clone()).is_err(), "one is left out");
    let mut wrong = batches[1].clone();
    wrong.slots[0] = present(&record(9, "a.x"));
    assert!(matches!(applier.gather(wrong), Err(Violation::Digest { index: 0, .. })));
}

#[test]
fn a_holder_may_leave_out_what_the_author_left_out_for_it() {
    let mut author = Author::new();
    let batch = author.batch_of(&[(at(1), record(1, "a.x")), (at(2), record(2, "a.y"))]);
    let operation = Operation::verify(batch.operation.clone()).unwrap();
    let omission = |signer: &SigningKey, text| {
        let said = Omission::new(operation.hash(), filter(text), [1].into_iter());
        Some(SignedOmission::sign(signer, said).raw().clone())
    };
    let narrow = || applier_of("a.x", vec![], Cursor::default(), FoundRecords::default());
    let with = |omission| {
        let slots = vec![batch.slots[0].clone(), Slot::LeftOut];
        Batch { slots, omission, ..batch.clone() }
    };
    // From the author it is kept, for others.
    let good = omission(&key(), "a.x");
    let mut reader = narrow();
    reader.receive(with(good.clone())).unwrap();
    reader.written(Some(LocalSeq(1)));
    assert_eq!(reader.commit().unwrap().omission(0), good.as_ref());

    let held =
        |omission| narrow().fed_by_holder(conceded(0, 0, 0)).receive(with(omission)).map(|write| sources(&write));
    assert_eq!(held(good), Ok(vec![1]));
    assert_eq!(held(omission(&key(), "a.>")), Ok(vec![1]), "whoever wants more was told so");
    let withheld = Err(Violation::Withheld { seq: OpSeq(0), index: 1 });
    assert_eq!(held(None), withheld);
    assert_eq!(held(omission(&SigningKey::from_bytes(&[2; 32]), "a.x")), withheld, "another one says it");
    assert_eq!(held(omission(&key(), "b.x")), withheld, "it is about something else");
}

#[test]
fn what_the_author_had_dropped_is_unclear_through_a_holder_too() {
    let mut author = Author::new();
    let batch = author.batch_of(&[(at(1), record(1, "a.x")), (at(2), record(2, "a.y")), (at(3), record(3, "a.x"))]);
    let operation = Operation::verify(batch.operation.clone()).unwrap();
    let selection = Selection::new(filter("a.x"), vec![], &filter("a.>"));
    let said = selection.omission(&operation, &[Selected::Dropped, Selected::Outside, Selected::Record(0)]).unwrap();
    let omission = Some(SignedOmission::sign(&key(), said).raw().clone());
    let narrow = |floors: Vec<Floor>| applier_of("a.x", floors, Cursor::default(), FoundRecords::default());
    let held = |floors: Vec<Floor>| narrow(floors).fed_by_holder(conceded(0, 0, 0));
    let unclear = |mut applier: Applier, first: Slot| {
        let slots = vec![first, Slot::LeftOut, batch.slots[2].clone()];
        applier.receive(Batch { slots, omission: omission.clone(), ..batch.clone() }).unwrap();
        applier.written(Some(LocalSeq(1)));
        applier.commit().unwrap();
        applier.committed();
        assert_eq!(applier.lost(), Lost::default(), "nobody knows whose it was");
        applier.unclear().unfetched
    };
    assert_eq!(unclear(narrow(vec![]), Slot::Gone), 1, "from the author");
    assert_eq!(unclear(held(vec![]), Slot::LeftOut), 1);
    assert_eq!(unclear(held(vec![]), Slot::Gone), 1);
    assert_eq!(unclear(held(vec![]), batch.slots[0].clone()), 0, "the holder has it all the same");
    let floor = Floor { filter: filter("a.>"), through: at(1) };
    assert_eq!(unclear(held(vec![floor]), Slot::LeftOut), 0, "it came before");
}
