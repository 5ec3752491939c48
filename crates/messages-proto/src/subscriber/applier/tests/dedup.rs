//! Deduplication against the records that the destination already has.

use super::*;

#[test]
fn stored_records_are_not_rewritten() {
    let mut author = Author::new();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found(&[(1, 11), (2, 12), (3, 14)]));
    let first = applier.receive(author.batch(&[1, 2])).unwrap();
    assert_eq!((sources(&first), locals(&first)), (vec![], vec![]));
    let second = applier.receive(author.batch(&[3, 4])).unwrap();
    assert_eq!((sources(&second), locals(&second)), (vec![4], vec![]));
    applier.written(None);
    assert_eq!(applier.commit().unwrap().local, LocalSeq(12), "the sequence of the last found record");
    applier.committed();
    applier.written(Some(LocalSeq(15)));
    assert_eq!(applier.commit().unwrap().local, LocalSeq(15));
}

#[test]
fn records_after_a_gap_are_deleted_and_rewritten_in_order() {
    let mut author = Author::new();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found(&[(1, 11), (3, 12), (5, 13)]));
    let write = applier.receive(author.batch(&[1, 2, 3])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![2, 3], vec![13, 12]));
    let write = applier.receive(author.batch(&[5])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![5], vec![]));
}

#[test]
fn stored_records_stay_after_the_source_drops_them() {
    let mut author = Author::new();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found(&[(1, 11), (2, 12), (3, 13)]));
    let mut batch = author.batch(&[1, 2, 3]);
    batch.slots[0] = Slot::Gone;
    batch.slots[1] = Slot::Gone;
    let write = applier.receive(batch).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![], vec![]));
}

#[test]
fn messages_republished_by_an_application_are_never_deleted() {
    // 1 and 2 were republished, before and after the gap at 3.
    let existing = found(&[(1, 11), (1, 12), (2, 13), (1, 14), (4, 15), (2, 16), (4, 17), (5, 18)]);
    let mut author = Author::new();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), existing);
    let write = applier.receive(author.batch(&[1, 2])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![], vec![]));
    let write = applier.receive(author.batch(&[3, 4, 5])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![3, 4, 5], vec![18, 15]));
    // After a crash during that repair, the republished copies come first.
    let existing = found(&[(1, 11), (2, 12), (4, 17), (3, 19), (4, 20)]);
    let mut applier = applier_of("a.>", vec![], Cursor::default(), existing);
    let write = applier.receive(Author::new().batch(&[1, 2, 3, 4, 5])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![5], vec![]));
}

#[test]
fn reused_sequence_is_not_a_duplicate() {
    // The source lost the replicated records 2 and 3, and reused their sequences.
    let mut found = found(&[(1, 11), (2, 12), (3, 13)]);
    let again = |seq: u64| Position { seq: SourceSeq(seq), time: 500 + seq };
    let mut author = Author::new();
    let batch =
        author.batch_of(&[(at(1), record(1, "a.x")), (again(2), record(2, "a.y")), (again(3), record(3, "a.y"))]);
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found.clone());
    let write = applier.receive(batch.clone()).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![2, 3], vec![]), "records that the source lost stay");
    // The destination also has one of the new records.
    found.push_at(b"a.y", again(2), LocalSeq(14));
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found);
    let write = applier.receive(batch).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![3], vec![]));
}

#[test]
fn records_without_a_timestamp_match_by_sequence() {
    let mut author = Author::new();
    let mut found = FoundRecords::default();
    found.push(SourceSeq(1), LocalSeq(11));
    found.push(SourceSeq(3), LocalSeq(12));
    assert_eq!((found.len(), found.is_empty()), (2, false));
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found);
    let write = applier.receive(author.batch(&[1, 2, 3])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![2, 3], vec![12]));
}

#[test]
fn deliberately_skipped_record_is_not_a_gap() {
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found(&[(1, 11), (3, 12)]));
    let mut write = applier.accept(Author::new().batch(&[1, 2, 3])).unwrap();
    assert_eq!(sources(&write), [1, 2, 3]);
    write.records.retain(|record| record.position != at(2));
    applier.place(&mut write);
    assert_eq!((sources(&write), locals(&write)), (vec![], vec![]));
    applier.written(None);
    assert_eq!(applier.commit().unwrap().local, LocalSeq(12));
}

proptest! {
    #[test]
    fn records_evicted_by_the_subject_limit_are_not_rewritten(
        subjects in prop::collection::vec(0..3_usize, 1..40),
        written in 0..40_usize,
        limit in 1..4_usize,
        fixed in any::<bool>(),
    ) {
        let subject = |seq: u64| ["a.x", "a.y", "a.z"][subjects[seq as usize - 1]];
        let (written, last) = (written.min(subjects.len()) as u64, subjects.len() as u64);
        let mut existing = FoundRecords::default();
        for seq in 1..=written {
            if (seq + 1..=written).filter(|newer| subject(*newer) == subject(seq)).count() < limit {
                existing.push_at(subject(seq).as_bytes(), at(seq), LocalSeq(seq));
            }
        }
        let existing = existing.with_subject_limit(limit);
        let existing = if fixed { existing.without_deletes() } else { existing };
        let records: Vec<_> = (1..=last).map(|seq| (at(seq), record(seq, subject(seq)))).collect();
        let mut applier = applier_of("a.>", vec![], Cursor::default(), existing);
        let write = applier.receive(Author::new().batch_of(&records)).unwrap();
        assert_eq!(sources(&write), (written + 1..=last).collect::<Vec<_>>());
        assert_eq!((locals(&write), write.late), (vec![], 0));
    }
}

#[test]
fn missing_value_within_the_subject_limit_is_written() {
    let existing = found(&[(1, 11), (3, 12), (4, 13)]).with_subject_limit(3).without_deletes();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), existing);
    let write = applier.receive(Author::new().batch(&[1, 2, 3, 4])).unwrap();
    assert_eq!((sources(&write), write.late), (vec![2], 1));
}

#[test]
fn last_value_of_a_key_confirms_its_evicted_predecessors() {
    let records = applier().receive(Author::new().batch(&[1, 2, 3, 4])).unwrap().records;
    let stored = |existing: &[(u64, u64)], limit| {
        let existing = found(existing).with_subject_limit(limit).among(&records);
        existing.iter().map(|(position, local)| (position.seq.0, local.0)).collect::<Vec<_>>()
    };
    assert_eq!(stored(&[(3, 13)], 1), [(1, 13), (2, 13), (3, 13)]);
    assert_eq!(stored(&[(2, 12), (3, 13)], 2), [(1, 12), (2, 12), (3, 13)]);
    assert_eq!(stored(&[(3, 13)], 2), [(3, 13)], "the one before it was dropped");
}

#[test]
fn without_deletes_missing_records_are_appended_once() {
    let mut author = Author::new();
    let existing = found(&[(1, 11), (4, 12), (5, 13), (2, 14)]).without_deletes();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), existing);
    let write = applier.receive(author.batch(&[1, 2, 3, 4, 5, 6])).unwrap();
    assert_eq!((sources(&write), locals(&write), write.late), (vec![3, 6], vec![], 1));
    applier.written(Some(LocalSeq(16)));
    assert_eq!(applier.commit().unwrap().local, LocalSeq(16));
}

// Records from other logs of the same stream.

#[test]
fn records_from_an_earlier_log_are_not_rewritten() {
    let watermarks = vec![Watermark { filter: filter("a.x"), through: at(2) }];
    let mut author = Author::new();
    let batch = author.batch_of(&[(at(1), record(1, "a.x")), (at(2), record(2, "a.y")), (at(3), record(3, "a.x"))]);
    let mut applier = applier_of("a.>", watermarks.clone(), Cursor::default(), FoundRecords::default());
    assert_eq!(applier.pull().want, Want::Messages { filter: filter("a.>"), watermarks: watermarks.clone() });
    let mut valid = batch.clone();
    valid.slots[0] = Slot::LeftOut;
    assert_eq!(sources(&applier.receive(valid).unwrap()), [2, 3]);
    // The record is skipped even if the provider sends it.
    let mut applier = applier_of("a.>", watermarks.clone(), Cursor::default(), FoundRecords::default());
    assert_eq!(sources(&applier.receive(batch.clone()).unwrap()), [2, 3]);
    // Records above the watermarks must not be left out.
    let mut bad = batch.clone();
    bad.slots[2] = Slot::LeftOut;
    let mut applier = applier_of("a.>", watermarks, Cursor::default(), FoundRecords::default());
    assert_eq!(refused(&mut applier, bad, batch), Violation::Withheld { seq: OpSeq(0), index: 2 });
}

#[test]
fn watermark_does_not_hide_a_reused_sequence() {
    let watermarks = vec![Watermark { filter: filter("a.>"), through: at(2) }];
    let again = Position { seq: SourceSeq(2), time: 500 };
    let batch = Author::new().batch_of(&[(at(1), record(1, "a.x")), (again, record(2, "a.x"))]);
    let mut applier = applier_of("a.>", watermarks, Cursor::default(), FoundRecords::default());
    assert_eq!(sources(&applier.receive(batch).unwrap()), [2]);
}
