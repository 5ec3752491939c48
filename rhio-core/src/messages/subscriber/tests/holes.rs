use super::site::{Log, STORED_AT, Site, at, descriptor};
use crate::id::SourceSeq;
use crate::messages::subscriber::dedup::DedupError;
use crate::messages::subscriber::dedup::io::Skipped;
use crate::messages::subscriber::start::Start;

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
