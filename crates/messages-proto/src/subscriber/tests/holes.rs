use rhio_core::id::SourceSeq;
use rhio_core::settings::start::Start;

use super::site::{Log, STORED_AT, Site, at, descriptor, source_message};
use crate::subscriber::dedup::DedupError;
use crate::subscriber::dedup::io::Skipped;
use crate::subscriber::readers::StoredMessage;

/// The destination has these messages under an earlier key, and the state stream is newer.
fn without_checkpoints(seqs: impl IntoIterator<Item = u64>) -> Site {
    let mut site = Site::new(Log::new(1, 1..=8));
    site.replicate(&descriptor(2, 1, 1), seqs);
    site.subscribed_at = STORED_AT + 1;
    site
}

#[test]
fn an_unbroken_history_is_continued() {
    let site = without_checkpoints(1..=5);
    assert_eq!(site.watermarks(), Ok(vec![5]));
    assert_eq!(site.presumed.get(), None);
}

#[test]
fn a_subject_that_is_behind_the_others_is_left_to_the_operator() {
    let mut site = without_checkpoints([1, 2, 3, 5, 7]);
    assert_eq!(site.watermarks(), Err(DedupError::Unrecorded(SourceSeq(7))));
    site.start = Start::Sequence(8);
    assert_eq!(site.watermarks(), Ok(vec![7]));
    site.start = Start::Sequence(1);
    assert_eq!(site.watermarks(), Ok(vec![]));
}

#[test]
fn a_message_between_two_of_its_subject_was_dropped_if_no_sequence_is_unused() {
    assert_eq!(without_checkpoints([1, 2, 3, 5, 6]).watermarks(), Ok(vec![3]));
}

/// Other writers' messages are stored at sequences 4 and 5, where message 4 is missing.
fn with_other_writers_in_a_gap() -> Site {
    let mut site = without_checkpoints(1..=3);
    site.append(source_message(99));
    site.append(StoredMessage { subject: "b.x".into(), ..source_message(98) });
    site.replicate(&descriptor(2, 1, 1), 5..=8);
    site
}

#[test]
fn a_delete_elsewhere_does_not_hide_a_dropped_write() {
    let mut site = with_other_writers_in_a_gap();
    site.messages.remove(1);
    site.messages.remove(6);
    let compared = site.compare().unwrap();
    assert_eq!((compared.watermarks, compared.uncommitted), (vec![3], vec![5, 6, 8]));
}

#[test]
fn a_delete_in_the_gap_may_have_been_that_of_the_missing_message() {
    let mut site = with_other_writers_in_a_gap();
    site.messages.remove(3);
    assert_eq!(site.watermarks(), Ok(vec![8]));
    assert_eq!(site.presumed.get(), Some(Skipped { at_most: 1, through: at(4) }));
}

#[test]
fn a_copy_from_the_original_rhio_is_no_dropped_write_under_either_key() {
    for author in [1, 2] {
        let mut site = without_checkpoints([]);
        site.copy(descriptor(author, 1, 1).author, 3..=6);
        site.replicate(&descriptor(2, 1, 1), [1, 2, 7, 8]);
        assert_eq!(site.watermarks(), Ok(vec![8]), "author {author}");
    }
}

#[test]
fn a_dropped_write_is_found_after_the_copies_from_the_original_rhio() {
    let minutes_later = 20_000_000_000;
    let recent = |offsets: &[u64]| offsets.iter().map(|offset| minutes_later + offset).collect::<Vec<_>>();
    let mut site = without_checkpoints([]);
    site.log = Log::new(1, [vec![1, 2], recent(&[1, 2, 3, 4, 5])].concat());
    site.subscribed_at = u64::MAX;
    site.copy(site.log.state.descriptor.author, 1..=2);
    site.replicate(&descriptor(2, 1, 1), recent(&[1, 2, 4, 5]));
    assert_eq!(site.watermarks(), Ok(recent(&[2])));
}

#[test]
fn a_message_that_was_deleted_at_the_destination_is_not_written_again() {
    let mut site = without_checkpoints(1..=6);
    site.messages.remove(3);
    assert_eq!(site.watermarks(), Ok(vec![6]));
    assert_eq!(site.presumed.get(), Some(Skipped { at_most: 1, through: at(4) }));
}

#[test]
fn messages_that_the_destination_can_have_removed_are_reported() {
    let mut site = without_checkpoints(1..=5);
    site.messages.drain(..2);
    assert_eq!(site.watermarks(), Ok(vec![5]));
    assert_eq!(site.presumed.get(), Some(Skipped { at_most: 2, through: at(2) }));
}

#[test]
fn a_log_that_ends_too_early_decides_nothing() {
    let mut site = without_checkpoints(1..=5);
    site.log = Log::new(1, 1..=3);
    site.log.state.pending = Some(2);
    assert_eq!(site.watermarks(), Err(DedupError::NothingPublished));
    let replica = descriptor(3, 1, 1).author;
    site.replica = Some(replica);
    assert_eq!(site.watermarks(), Err(DedupError::ReplicaExhausted(replica)));
}

#[test]
fn a_paused_queue_starts_before_another_origins_messages_but_not_before_its_own() {
    let mut site = without_checkpoints(1..=5);
    site.log = Log::new(1, 1..=3);
    site.log.state.pending = Some(2);
    site.log.state.consumed = true;
    assert_eq!(site.watermarks(), Ok(vec![3]));
    assert_eq!(site.uncompared_until.get(), Some(at(5).time));
    site.replicate(&descriptor(1, 1, 1), [6]);
    assert_eq!(site.watermarks(), Err(DedupError::Unrecorded(SourceSeq(6))));
}
