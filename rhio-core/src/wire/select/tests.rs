use p2panda_core::SigningKey;

use super::*;
use crate::id::{LogId, SourceSeq};
use crate::log::manifest::{Manifest, ManifestEntry};
use crate::log::record::CanonicalRecord;
use crate::log::total::Total;
use crate::log::writer::Writer;

const LOG: LogId = LogId::from_bytes([5; 32]);

fn filter(text: &str) -> Filter {
    Filter::parse(text).unwrap()
}

fn record(seq: u64, subject: &str) -> SourceRecord {
    let record = CanonicalRecord::encode(subject, b"", b"").unwrap();
    SourceRecord { position: Position { seq: SourceSeq(seq), time: seq * 10 }, record }
}

fn operation(records: &[SourceRecord]) -> Operation {
    let entries = records.iter().map(|r| ManifestEntry { position: r.position, digest: r.record.digest() }).collect();
    let mut writer = Writer::new(SigningKey::from_bytes(&[1; 32]), LOG, None, Total::default());
    writer.stage(Manifest::new(1, entries).unwrap(), 0).unwrap().clone()
}

#[test]
fn only_wanted_records_go_out_and_missing_ones_are_marked() {
    let all = [record(1, "a.x"), record(2, "b.x"), record(4, "a.y"), record(6, "a.z")];
    let operation = operation(&all);
    let selection = Selection::new(filter("a.>"), vec![], &filter(">"));
    let replaced = SourceRecord { position: Position { time: 999, ..all[3].position }, ..all[3].clone() };
    let stored = [all[0].clone(), all[1].clone(), record(3, "a.stray"), replaced];
    let selected = selection.select(&operation, &stored);
    assert_eq!(selected, [Selected::Record(0), Selected::Outside, Selected::Outside, Selected::Gone]);
}

#[test]
fn records_missing_from_the_source_are_gone() {
    let all = [record(1, "a.x"), record(2, "a.y")];
    let operation = operation(&all);
    let selection = Selection::new(filter("a.>"), vec![], &filter("a.>"));
    assert_eq!(selection.select(&operation, &all[1..]), [Selected::Gone, Selected::Record(0)]);
}

#[test]
fn dropped_records_are_distinguished_from_unwanted_ones() {
    let all = [record(1, "a.x"), record(2, "b.x"), record(4, "b.y"), record(6, "a.z")];
    let operation = operation(&all);
    let selection = Selection::new(filter("a.>"), vec![], &filter(">"));
    let mut selected = selection.select(&operation, &all[3..]);
    selection.mark_dropped(&operation, &mut selected, SourceSeq(4));
    let dropped = Selected::Dropped;
    assert_eq!(selected, [dropped, dropped, Selected::Outside, Selected::Record(0)]);
    assert!(selected[0].slot(&all).is_err_and(|absent| matches!(absent, crate::wire::Absent::Gone)));
    // The omission lists dropped records too, so subscribers of a replica need not search for them.
    let omission = selection.omission(&operation, &selected).unwrap();
    assert!(omission.has(0) && omission.has(2) && !omission.has(3));
}

#[test]
fn records_below_a_watermark_are_left_out() {
    let all = [record(1, "a.x"), record(2, "a.y"), record(3, "a.z")];
    let operation = operation(&all);
    let watermarks = vec![Watermark { filter: filter("a.x"), through: Position { seq: SourceSeq(2), time: 20 } }];
    let selection = Selection::new(filter("a.>"), watermarks, &filter(">"));
    assert!(!selection.is_below_watermarks(all[0].position), "the watermark does not cover a.y");
    assert_eq!(selection.select(&operation, &all), [Selected::LeftOut, Selected::Record(1), Selected::Record(2)]);
}

#[test]
fn replica_proves_unwanted_records_and_marks_missing_ones() {
    let all = [record(1, "a.x"), record(2, "a.y"), record(3, "a.x")];
    let operation = operation(&all);
    let whole = filter("a.>");
    let selection = Selection::new(filter("a.x"), vec![], &whole);
    let selected = selection.select_at_replica(&operation, &all[..2], None);
    assert_eq!(selected, [Selected::Record(0), Selected::Proven(1), Selected::Gone]);
    let Err(crate::wire::Absent::Proven(subject, proof)) = selected[1].slot(&all) else { panic!("no proof") };
    assert_eq!((subject, proof.digest(subject)), (&b"a.y"[..], all[1].record.digest()));
    let watermark = Watermark { filter: whole.clone(), through: all[2].position };
    let known = Selection::new(filter("a.x"), vec![watermark], &whole);
    assert_eq!(known.select_at_replica(&operation, &[], None), [Selected::LeftOut; 3]);
}

#[test]
fn replica_forwards_the_authors_omission() {
    let all = [record(1, "a.x"), record(2, "b.x"), record(3, "a.x"), record(4, "a.y")];
    let operation = operation(&all);
    let narrow = |text| Selection::new(filter(text), vec![], &filter(">"));
    let selected = narrow("a.*").select(&operation, &all);
    let omission = narrow("a.*").omission(&operation, &selected).unwrap();
    assert!(omission.concerns(operation.hash(), &filter("a.*")) && omission.has(1) && !omission.has(0));
    // The replica has lost the third record.
    let present = [all[0].clone(), all[3].clone()];
    let (gone, outside) = (Selected::Gone, Selected::Outside);
    let serve = |text| narrow(text).select_at_replica(&operation, &present, Some(&omission));
    assert_eq!(serve("a.*"), [Selected::Record(0), outside, gone, Selected::Record(1)]);
    assert_eq!(serve("a.x"), [Selected::Record(0), outside, gone, Selected::Proven(1)]);
    assert_eq!(serve(">"), [Selected::Record(0), gone, gone, Selected::Record(1)], "another replica may have more");
    let all_wanted = [Selected::Record(0); 4];
    assert_eq!(narrow("a.*").omission(&operation, &all_wanted), None);
}
