use rhio_core::id::LocalSeq;

use super::site::{Log, Site, at, descriptor, now, source_message};
use crate::subscriber::applier::Cursor;
use crate::subscriber::dedup::io::Rival;
use crate::subscriber::dedup::lost_copies;

#[test]
fn an_empty_destination_gives_no_watermark() {
    assert_eq!(Site::new(Log::new(1, 1..=6)).watermarks(), Ok(vec![]));
}

#[test]
fn a_backup_covers_the_log_up_to_its_last_message() {
    let mut site = Site::new(Log::new(1, 1..=6));
    site.restore(3..=4);
    assert_eq!(site.watermarks(), Ok(vec![4]));
    assert_eq!(site.uncompared_until.get(), Some(at(4).time), "the watermark itself is not stored");
}

#[test]
fn a_message_with_the_same_position_and_other_content_is_no_existing_copy() {
    let mut site = Site::new(Log::new(1, 1..=6));
    site.restore(1..=3);
    site.messages[2].payload = "other".into();
    assert_eq!(site.watermarks(), Ok(vec![2]));
}

#[test]
fn an_earlier_key_covers_what_it_has_written_after_its_checkpoint() {
    let earlier = Log::new(2, 1..=2);
    let mut site = Site::new(Log::new(1, 1..=6));
    site.replicate(&earlier.state.descriptor, 1..=4);
    site.checkpoints.push((earlier, LocalSeq(2)));
    assert_eq!(site.watermarks(), Ok(vec![4]));
}

#[test]
fn an_earlier_key_does_not_cover_a_write_that_later_ones_have_overtaken() {
    let earlier = Log::new(2, 1..=2);
    let mut site = Site::new(Log::new(1, 1..=6));
    site.replicate(&earlier.state.descriptor, [1, 2, 4, 5]);
    site.checkpoints.push((earlier, LocalSeq(2)));
    assert_eq!(site.watermarks(), Ok(vec![2]));
}

/// The new log could not write message 4 again, so a delete would lose it. Message 3 follows it instead.
#[test]
fn an_overtaking_message_stays_if_the_source_has_deleted_it() {
    let earlier = Log::new(2, 1..=2);
    let mut site = Site::new(Log::new(1, [1, 2, 3, 5]));
    site.replicate(&earlier.state.descriptor, [1, 2, 4]);
    site.checkpoints.push((earlier, LocalSeq(2)));
    let compared = site.compare().unwrap();
    assert_eq!((compared.watermarks, compared.uncommitted), (vec![2], vec![]));
}

#[test]
fn a_dropped_write_is_found_at_the_start_of_the_log() {
    let earlier = Log::new(2, 1..=2);
    let mut site = Site::new(Log::new(1, 3..=6));
    site.replicate(&earlier.state.descriptor, [1, 2, 4, 5]);
    site.messages.drain(..2);
    site.checkpoints.push((earlier, LocalSeq(2)));
    assert_eq!(site.watermarks(), Ok(vec![2]));
}

#[test]
fn an_applications_message_does_not_hide_a_dropped_write() {
    let earlier = Log::new(2, 1..=2);
    let mut site = Site::new(Log::new(1, 1..=6));
    site.replicate(&earlier.state.descriptor, [1, 2]);
    site.append(source_message(99));
    site.replicate(&earlier.state.descriptor, [4, 5]);
    site.checkpoints.push((earlier, LocalSeq(2)));
    assert_eq!(site.watermarks(), Ok(vec![2]));
}

#[test]
fn a_destination_that_loses_its_existing_copies_refutes_the_commits_without_a_write() {
    let mut site = Site::new(Log::new(1, 1..=6));
    site.restore(1..=4);
    assert_eq!(site.watermarks(), Ok(vec![4]));
    assert_eq!(now(lost_copies(&site)), Ok(None));
    site.messages.pop();
    site.last = LocalSeq(3);
    assert!(now(lost_copies(&site)).unwrap().is_some_and(|end| end.supports(LocalSeq(0))));
}

#[test]
fn a_checkpoint_covers_consumed_messages_but_not_lost_ones() {
    let mut site = Site::new(Log::new(1, 1..=6));
    site.checkpoints.push((Log::new(2, 1..=4), LocalSeq(4)));
    site.last = LocalSeq(4);
    assert_eq!(site.watermarks(), Ok(vec![4]));
    site.last = LocalSeq(3);
    assert_eq!(site.watermarks(), Ok(vec![]));
}

#[test]
fn a_rival_covers_only_an_unbroken_prefix() {
    let rival = descriptor(2, 1, 2);
    let mut site = Site::new(Log::new(1, 1..=6));
    site.replicate(&rival, [1, 2, 6]);
    site.checkpoints.push((Log::new(2, [1, 2, 6]), LocalSeq(3)));
    assert_eq!(site.watermarks(), Ok(vec![6]), "an author that is no longer subscribed");
    site.rivals.push(Rival { author: rival.author, logs: vec![rival] });
    assert_eq!(site.watermarks(), Ok(vec![2]));
}

/// The subscription has committed message 1 after the last message of a backup.
fn resumed_after_a_backup() -> Site {
    let mut site = Site::new(Log::new(1, 1..=6));
    site.restore(2..=4);
    let head = Some(site.log.operations[0].operation.head());
    site.cursor = Cursor { head, through: at(1), local: LocalSeq(4), ..Cursor::default() };
    site
}

#[test]
fn only_an_unfinished_comparison_scans_before_the_checkpoint() {
    let site = resumed_after_a_backup();
    assert_eq!(site.watermarks(), Ok(vec![]));
    site.uncompared_until.set(Some(at(4).time));
    assert_eq!(site.watermarks(), Ok(vec![4]));
}

#[test]
fn nothing_is_scanned_once_the_checkpoint_has_passed_the_start_of_the_log() {
    let mut site = resumed_after_a_backup();
    site.cursor.through.time = site.log.state.descriptor.epoch * 1_000_000;
    assert!(site.compare().unwrap().guard.is_none());
    assert_eq!(site.scans.get(), 0);
}
