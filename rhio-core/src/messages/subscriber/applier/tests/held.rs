//! What the local stream holds already is not written again.

use super::*;

#[test]
fn what_is_there_is_not_written_again() {
    let mut author = Author::new();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found(&[(1, 11), (2, 12), (3, 14)]));
    let first = applier.receive(author.batch(&[1, 2])).unwrap();
    assert_eq!((sources(&first), locals(&first)), (vec![], vec![]));
    let second = applier.receive(author.batch(&[3, 4])).unwrap();
    assert_eq!((sources(&second), locals(&second)), (vec![4], vec![]));
    applier.written(None);
    assert_eq!(applier.commit().unwrap().local, LocalSeq(12), "the last place of what was found");
    applier.committed();
    applier.written(Some(LocalSeq(15)));
    assert_eq!(applier.commit().unwrap().local, LocalSeq(15));
}

#[test]
fn what_stands_behind_a_gap_is_taken_out_and_written_in_its_turn() {
    let mut author = Author::new();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found(&[(1, 11), (3, 12), (5, 13)]));
    let write = applier.receive(author.batch(&[1, 2, 3])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![2, 3], vec![13, 12]));
    let write = applier.receive(author.batch(&[5])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![5], vec![]));
}

#[test]
fn what_is_gone_at_the_source_since_it_was_written_stays() {
    let mut author = Author::new();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found(&[(1, 11), (2, 12), (3, 13)]));
    let mut batch = author.batch(&[1, 2, 3]);
    batch.slots[0] = Slot::Gone;
    batch.slots[1] = Slot::Gone;
    let write = applier.receive(batch).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![], vec![]));
}

#[test]
fn what_an_app_has_sent_again_with_the_headers_it_got_is_never_taken_out() {
    // 1 and 2 were sent again, before and after something is out of place: 3 is lacking.
    let there = found(&[(1, 11), (1, 12), (2, 13), (1, 14), (4, 15), (2, 16), (4, 17), (5, 18)]);
    let mut author = Author::new();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), there);
    let write = applier.receive(author.batch(&[1, 2])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![], vec![]));
    let write = applier.receive(author.batch(&[3, 4, 5])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![3, 4, 5], vec![18, 15]));
    // After a crash behind that the copies come first.
    let there = found(&[(1, 11), (2, 12), (4, 17), (3, 19), (4, 20)]);
    let mut applier = applier_of("a.>", vec![], Cursor::default(), there);
    let write = applier.receive(Author::new().batch(&[1, 2, 3, 4, 5])).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![5], vec![]));
}

#[test]
fn another_message_under_the_same_number_is_not_taken_for_the_record() {
    // The source forgot its records 2 and 3, which are here, and gave their numbers to later messages.
    let mut found = found(&[(1, 11), (2, 12), (3, 13)]);
    let again = |seq: u64| Position { seq: SourceSeq(seq), time: 500 + seq };
    let mut author = Author::new();
    let batch =
        author.batch_of(&[(at(1), record(1, "a.x")), (again(2), record(2, "a.y")), (again(3), record(3, "a.y"))]);
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found.clone());
    let write = applier.receive(batch.clone()).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![2, 3], vec![]), "what only this node has stays");
    // And the same when the new ones are here as well.
    found.push_at(b"a.y", again(2), LocalSeq(14));
    let mut applier = applier_of("a.>", vec![], Cursor::default(), found);
    let write = applier.receive(batch).unwrap();
    assert_eq!((sources(&write), locals(&write)), (vec![3], vec![]));
}

#[test]
fn numbers_alone_are_compared_when_no_time_is_known() {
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
fn what_is_left_out_on_purpose_is_no_hole() {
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
    fn what_had_to_make_room_for_newer_messages_of_its_subject_is_not_written_again(
        subjects in prop::collection::vec(0..3_usize, 1..40),
        written in 0..40_usize,
        most in 1..4_usize,
        fixed in any::<bool>(),
    ) {
        let subject = |seq: u64| ["a.x", "a.y", "a.z"][subjects[seq as usize - 1]];
        let (written, last) = (written.min(subjects.len()) as u64, subjects.len() as u64);
        let mut there = FoundRecords::default();
        for seq in 1..=written {
            if (seq + 1..=written).filter(|newer| subject(*newer) == subject(seq)).count() < most {
                there.push_at(subject(seq).as_bytes(), at(seq), LocalSeq(seq));
            }
        }
        let there = there.keeping(most);
        let there = if fixed { there.fixed() } else { there };
        let records: Vec<_> = (1..=last).map(|seq| (at(seq), record(seq, subject(seq)))).collect();
        let mut applier = applier_of("a.>", vec![], Cursor::default(), there);
        let write = applier.receive(Author::new().batch_of(&records)).unwrap();
        assert_eq!(sources(&write), (written + 1..=last).collect::<Vec<_>>());
        assert_eq!((locals(&write), write.late), (vec![], 0));
    }
}

#[test]
fn a_value_that_should_still_be_there_is_missing() {
    let there = found(&[(1, 11), (3, 12), (4, 13)]).keeping(3).fixed();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), there);
    let write = applier.receive(Author::new().batch(&[1, 2, 3, 4])).unwrap();
    assert_eq!((sources(&write), write.late), (vec![2], 1));
}

#[test]
fn of_a_burst_to_one_key_the_last_value_tells_that_all_before_it_were_stored() {
    let records = applier().receive(Author::new().batch(&[1, 2, 3, 4])).unwrap().records;
    let stored = |there: &[(u64, u64)], most| {
        let there = found(there).keeping(most).among(&records);
        there.iter().map(|(position, local)| (position.seq.0, local.0)).collect::<Vec<_>>()
    };
    assert_eq!(stored(&[(3, 13)], 1), [(1, 13), (2, 13), (3, 13)]);
    assert_eq!(stored(&[(2, 12), (3, 13)], 2), [(1, 12), (2, 12), (3, 13)]);
    assert_eq!(stored(&[(3, 13)], 2), [(3, 13)], "the one before it was dropped");
}

#[test]
fn where_nothing_can_be_taken_out_what_lacks_comes_behind_and_nothing_twice() {
    let mut author = Author::new();
    let there = found(&[(1, 11), (4, 12), (5, 13), (2, 14)]).fixed();
    let mut applier = applier_of("a.>", vec![], Cursor::default(), there);
    let write = applier.receive(author.batch(&[1, 2, 3, 4, 5, 6])).unwrap();
    assert_eq!((sources(&write), locals(&write), write.late), (vec![3, 6], vec![], 1));
    applier.written(Some(LocalSeq(16)));
    assert_eq!(applier.commit().unwrap().local, LocalSeq(16));
}

// What came through other logs of the same stream.

#[test]
fn what_an_earlier_log_brought_is_not_written_again() {
    let floors = vec![Floor { filter: filter("a.x"), through: at(2) }];
    let mut author = Author::new();
    let batch = author.batch_of(&[(at(1), record(1, "a.x")), (at(2), record(2, "a.y")), (at(3), record(3, "a.x"))]);
    let mut applier = applier_of("a.>", floors.clone(), Cursor::default(), FoundRecords::default());
    assert_eq!(applier.pull().want, Want::Messages { filter: filter("a.>"), floors: floors.clone() });
    let mut polite = batch.clone();
    polite.slots[0] = Slot::LeftOut;
    assert_eq!(sources(&applier.receive(polite).unwrap()), [2, 3]);
    // A provider that sends it all the same does no harm.
    let mut applier = applier_of("a.>", floors.clone(), Cursor::default(), FoundRecords::default());
    assert_eq!(sources(&applier.receive(batch.clone()).unwrap()), [2, 3]);
    // Above the floors nothing may be left out.
    let mut bad = batch.clone();
    bad.slots[2] = Slot::LeftOut;
    let mut applier = applier_of("a.>", floors, Cursor::default(), FoundRecords::default());
    assert_eq!(refused(&mut applier, bad, batch), Violation::Withheld { seq: OpSeq(0), index: 2 });
}

#[test]
fn a_floor_does_not_hide_a_later_message_under_an_old_number() {
    let floors = vec![Floor { filter: filter("a.>"), through: at(2) }];
    let again = Position { seq: SourceSeq(2), time: 500 };
    let batch = Author::new().batch_of(&[(at(1), record(1, "a.x")), (again, record(2, "a.x"))]);
    let mut applier = applier_of("a.>", floors, Cursor::default(), FoundRecords::default());
    assert_eq!(sources(&applier.receive(batch).unwrap()), [2]);
}
