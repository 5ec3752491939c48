use proptest::prelude::*;

use super::Evidence::{Foreign, Intended, Unknown};
use super::*;

fn origin(filter: &str) -> Origin {
    Origin { incarnation: "i".into(), mapping: Default::default(), filter: filter.into() }
}

fn at(seq: u64) -> Position {
    Position { seq: SourceSeq(seq), time: seq }
}

/// Messages 1 to 4 are intended for sequences 11 to 14.
fn begun() -> Intents {
    let mut intents = Intents::default();
    intents.begin(&origin("a"), "c", LocalSeq(10), &[1, 2, 3, 4].map(at));
    intents
}

fn stored(intents: &Intents) -> Vec<u64> {
    let stored = intents.stored(&origin(">"));
    (0..20).filter(|seq| stored.contains(at(*seq), b"a")).collect()
}

#[test]
fn the_last_sequence_gives_the_stored_prefix_unless_a_foreign_write_leaves_doubt() {
    let cases: [(u64, &[Evidence], &[u64], bool); 8] = [
        (9, &[], &[], false),
        (10, &[Foreign], &[], false),
        (12, &[], &[1, 2], false),
        (14, &[], &[1, 2, 3, 4], false),
        (13, &[Unknown, Foreign], &[1], true),
        (14, &[Intended, Foreign, Intended, Intended], &[1, 3, 4], true),
        (15, &[Intended], &[1], true),
        (15, &[Unknown, Unknown, Unknown, Unknown, Foreign], &[1, 2, 3, 4], true),
    ];
    for (end, evidence, expected, is_foreign) in cases {
        let mut intents = begun();
        assert_eq!(intents.resolve(LocalSeq(end), evidence).has_foreign_writes, is_foreign, "{end} {evidence:?}");
        assert_eq!(stored(&intents), expected, "{end} {evidence:?}");
    }
}

#[test]
fn other_subjects_reused_sequences_and_lost_messages_are_not_stored() {
    let mut intents = begun();
    intents.resolve(LocalSeq(14), &[]);
    let known = intents.stored(&origin(">"));
    assert!(!known.contains(at(2), b"b"));
    assert!(!known.contains(Position { time: 5, ..at(2) }, b"a"));
    intents.resolve(LocalSeq(13), &[]);
    assert!(stored(&intents).is_empty());
}

#[test]
fn a_message_of_an_application_or_another_node_is_not_the_last_write() {
    let mut intents = begun();
    intents.resolve(LocalSeq(14), &[]);
    assert!(intents.is_last_write(Some(b"i/4/4")));
    assert!(!intents.is_last_write(None));
    assert!(!intents.is_last_write(Some(b"other/4/4")));
    assert!(!intents.is_last_write(Some(b"i/5/5")));
}

#[test]
fn a_rewind_does_not_cover_the_messages_up_to_the_previous_write() {
    let mut intents = begun();
    intents.resolve(LocalSeq(14), &[]);
    intents.committed(&origin("a"), SourceSeq(3));
    intents.begin(&origin("a"), "c", LocalSeq(14), &[at(1)]);
    intents.resolve(LocalSeq(15), &[]);
    assert_eq!(stored(&intents), [1]);
}

#[test]
fn the_stored_format_is_stable() {
    let origin = serde_json::json!({"incarnation": "i", "mapping": ["", ""], "filter": "a"});
    let json = serde_json::json!({
        "spans": [{"origin": origin, "first": 1, "last": 4, "time": 4, "missing": [[1, 4]], "local": 0}],
        "open": {"origin": origin, "claim": "c", "base": 10, "seqs": [[1, 4]]},
    });
    assert_eq!(serde_json::from_value::<Intents>(json).unwrap(), begun());
}

proptest! {
    /// Two publications write to a queue that keeps nothing. A step stores any prefix, and may commit and crash.
    #[test]
    fn every_message_is_stored_once_and_in_order(
        steps in prop::collection::vec((0..2_usize, 1..6_usize, 0..6_usize, any::<bool>(), any::<bool>()), 0..60),
    ) {
        let (mut intents, mut end) = (Intents::default(), LocalSeq(0));
        let (mut checkpoints, mut delivered) = ([0; 2], [0; 2]);
        for (index, len, arrived, commits, crashes) in steps {
            let origin = origin(["a", "b"][index]);
            let known = intents.stored(&origin);
            let pending = (checkpoints[index] + 1..).map(at).filter(|at| !known.contains(*at, origin.filter.as_bytes()));
            let positions: Vec<_> = pending.take(len).collect();
            intents.begin(&origin, "c", end, &positions);
            let durable = intents.clone();
            for position in positions.iter().take(arrived) {
                delivered[index] += 1;
                prop_assert_eq!(position.seq.0, delivered[index]);
                end = end.next();
            }
            intents.resolve(end, &[]);
            if commits {
                checkpoints[index] = delivered[index];
                intents.committed(&origin, SourceSeq(checkpoints[index]));
            }
            if crashes {
                intents = durable;
                prop_assert!(!intents.resolve(end, &[]).has_foreign_writes);
            }
        }
    }
}
