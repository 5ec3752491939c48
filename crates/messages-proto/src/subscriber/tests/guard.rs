use rhio_core::id::{LocalSeq, OpSeq, SourceSeq};
use rhio_core::settings::start::Start;

use super::site::{Log, Site, at, descriptor, filter};
use crate::subscriber::dedup::io::Rival;
use crate::subscriber::dedup::{DedupError, GuardState, Recheck};

#[test]
fn an_operation_that_was_signed_after_the_comparison_is_compared_if_it_can_have_existing_copies() {
    let mut site = Site::new(Log::new(1, 1..=2));
    site.log.state.pending = Some(4);
    site.restore(1..=4);
    let guard = site.compare().unwrap().guard.unwrap();
    assert_eq!(site.uncompared_until.get(), Some(at(4).time));

    site.log = Log::new(1, 1..=6);
    site.recheck = Recheck { seen: Some(OpSeq(2)), ..Recheck::default() };
    assert_eq!(guard.check(&[], &site.log.batch(3)), Err(DedupError::Recheck(site.recheck)));
    assert_eq!(guard.check(&[], &site.log.batch(5)), Ok(GuardState::Needed));
    assert_eq!(site.watermarks(), Ok(vec![4]));
}

#[test]
fn records_that_predate_their_stream_need_exclusive_access_beside_a_rival() {
    let mut site = Site::new(Log::of_stream(1, at(3).time, 1..=4));
    let rivals = [Rival { author: descriptor(2, 1, 1).author, logs: Vec::new() }];
    let shared = site.compare().unwrap().guard.unwrap();
    site.recheck = Recheck { exclusive: true, full_scan: false, seen: Some(OpSeq(0)) };
    assert_eq!(shared.check(&[], &site.log.batch(1)), Ok(GuardState::Needed));
    assert_eq!(shared.check(&rivals, &site.log.batch(1)), Err(DedupError::Recheck(site.recheck)));

    let exclusive = site.compare().unwrap().guard.unwrap();
    assert_eq!(exclusive.check(&rivals, &site.log.batch(2)), Ok(GuardState::Needed));
    let release = Recheck { seen: Some(OpSeq(2)), ..Recheck::default() };
    assert_eq!(exclusive.check(&rivals, &site.log.batch(3)), Err(DedupError::Recheck(release)));
    assert_eq!(exclusive.check_idle(OpSeq(3), Some(&site.log.state)), Ok(()));
    assert_eq!(exclusive.check_idle(OpSeq(4), Some(&site.log.state)), Err(DedupError::Recheck(Recheck::default())));
}

#[test]
fn a_checkpoint_of_the_same_stream_that_no_record_confirms_is_left_to_the_operator() {
    let mut site = Site::new(Log::new(1, [1, 2, 6]));
    site.checkpoints.push((Log::new(2, [4]), LocalSeq(4)));
    site.last = LocalSeq(4);
    let mut outcome = |start| {
        site.start = start;
        let compared = site.compare().unwrap();
        (compared.watermarks, compared.guard.unwrap().check(&[], &site.log.batch(1)))
    };
    let unverified = DedupError::Unverified { filter: filter("a.>"), through: SourceSeq(4) };
    assert_eq!(outcome(Start::All), (vec![], Err(unverified.clone())));
    assert_eq!(outcome(Start::Sequence(4)), (vec![], Err(unverified)));
    assert_eq!(outcome(Start::Sequence(5)), (vec![4], Ok(GuardState::Needed)));
    assert_eq!(outcome(Start::Sequence(1)), (vec![], Ok(GuardState::Needed)));
}

#[test]
fn a_checkpoint_of_another_stream_with_the_same_name_blocks_nothing() {
    let mut site = Site::new(Log::new(1, [1, 2, 6]));
    site.checkpoints.push((Log::of_stream(2, 7, [4]), LocalSeq(4)));
    site.last = LocalSeq(4);
    let compared = site.compare().unwrap();
    assert_eq!(compared.watermarks, [0; 0]);
    assert_eq!(compared.guard.unwrap().check(&[], &site.log.batch(1)), Ok(GuardState::Needed));
}
