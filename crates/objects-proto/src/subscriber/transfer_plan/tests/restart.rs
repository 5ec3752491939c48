//! Recovery from the stored log and checkpoint.

use super::*;

fn settled(entries: &[u64]) -> Progress {
    let mut progress = Progress::default();
    entries.iter().for_each(|entry| progress.insert(*entry));
    progress
}

fn replay(mut plan: TransferPlan, progress: &[u64], log: &[CatalogEntry]) -> TransferPlan {
    plan.restore(settled(progress));
    receive(&mut plan, log);
    assert_eq!((plan.next(u64::MAX), plan.next_due()), (None, None), "no task during a replay");
    plan.start();
    plan
}

fn entries(tasks: &[Task]) -> Vec<u64> {
    tasks.iter().map(Task::entry).collect()
}

#[test]
fn settled_entries_are_not_repeated() {
    let log = [put("a", 1), put("b", 1), put("c", 1), delete("c"), put("d", 1)];
    let mut plan = replay(follow(), &[0, 2, 3], &log);
    assert_eq!((plan.stored_objects(), plan.find(&hash(1))), (1, Some(&key("a"))), "b and d are uncertain");
    assert_eq!(entries(&work(&mut plan, QUIET)), [1, 4]);
    // The restored state is certain, so a repeated put needs no task.
    receive(&mut plan, &[put("a", 1), put("c", 1)]);
    assert_eq!(entries(&work(&mut plan, QUIET)), [6]);
    assert_eq!(plan.progress().low(), 7);
}

#[test]
fn superseded_entry_does_not_count_as_applied() {
    // The checkpoint does not show whether entries 0 and 1 were applied or only superseded.
    let mut plan = replay(follow(), &[0, 1], &[put("a", 1), put("a", 2), put("a", 1)]);
    assert_eq!(entries(&work(&mut plan, 0)), [2]);
    // The first delete was superseded by the second, so the copy still exists.
    let mut plan = replay(follow(), &[0, 1], &[put("a", 1), delete("a"), delete("a")]);
    assert_eq!(work(&mut plan, QUIET), [Task::Remove { key: key("a"), entry: 2, hash: hash(1) }]);
    // A delete was superseded by an unreadable version, which is deleted later.
    let mut plan = replay(follow(), &[0, 1], &[put("a", 1), delete("a"), unread("a")]);
    assert_eq!((plan.stored_objects(), work(&mut plan, QUIET)), (1, vec![]), "the copy may still exist");
    receive(&mut plan, &[delete("a")]);
    assert_eq!(work(&mut plan, QUIET), [Task::Remove { key: key("a"), entry: 3, hash: hash(1) }]);
    // An implied delete was superseded by an explicit one.
    let old = replay(follow(), &[0], &[put("a", 1)]);
    let mut plan = replay(TransferPlan::next_epoch(old), &[0], &[CatalogEntry::Complete, delete("a")]);
    assert_eq!(entries(&work(&mut plan, QUIET)), [1]);
}

#[test]
fn task_in_flight_at_a_crash_may_have_taken_effect() {
    let mut plan = replay(follow(), &[], &[put("a", 1)]);
    receive(&mut plan, &[delete("a")]);
    assert_eq!(work(&mut plan, QUIET), [Task::Remove { key: key("a"), entry: 1, hash: hash(1) }]);
    let mut plan = replay(follow(), &[0], &[put("a", 1), put("a", 2)]);
    receive(&mut plan, &[put("a", 1)]);
    assert_eq!(entries(&work(&mut plan, 0)), [2]);
    let mut plan = replay(follow(), &[0], &[put("a", 1), delete("a")]);
    receive(&mut plan, &[put("a", 1)]);
    assert_eq!(entries(&work(&mut plan, 0)), [2], "the delete may have been in flight");
}

#[test]
fn restart_in_a_new_epoch_recovers_the_old_epochs_copies() {
    let log = [put("a", 1), put("b", 1), put("c", 1), put("d", 1)];
    let old = || replay(follow(), &[0, 1, 2], &log);
    let new = [put("a", 1), put("b", 2), CatalogEntry::Complete];
    // Without a checkpoint of the new epoch, unchanged objects still need no task.
    let mut plan = replay(TransferPlan::next_epoch(old()), &[], &new);
    assert!(plan.needs_older());
    assert_eq!(plan.progress().above().collect::<Vec<_>>(), [] as [std::ops::RangeInclusive<u64>; 0]);
    assert_eq!((plan.progress().low(), plan.lag().removals), (1, 2));
    let tasks = work(&mut plan, QUIET);
    let keys: Vec<_> = tasks.iter().map(|task| task.key().as_str()).collect();
    assert_eq!(keys, ["b", "c", "d"], "d may have been stored");
    // The new epoch is fully checkpointed.
    let mut plan = replay(TransferPlan::next_epoch(old()), &[0, 1, 2], &new);
    assert_eq!((plan.next(u64::MAX), plan.stored_objects(), plan.needs_older()), (None, 2, false));
    // The old epoch is not needed then.
    let mut alone = replay(follow(), &[0, 1, 2], &new);
    assert_eq!((alone.next(u64::MAX), alone.stored_objects()), (None, 2));
    receive(&mut plan, &[put("a", 1)]);
    receive(&mut alone, &[put("a", 1)]);
    assert_eq!((plan.next(0), alone.next(0)), (None, None));
}

#[test]
fn progress_beyond_the_stored_log_is_discarded() {
    // Entry 0 was superseded by entry 1, which the stored log has lost.
    let mut before = follow();
    receive(&mut before, &[put("a", 1), put("a", 1)]);
    let mut plan = follow();
    plan.restore(before.progress().clone());
    receive(&mut plan, &[put("a", 1)]);
    plan.start();
    assert_eq!((plan.next(0), plan.find(&hash(1))), (None, None));
    // The copy is still uncertain after another restart.
    let progress = Progress::decode(plan.progress().encode()).unwrap();
    let mut plan = follow();
    plan.restore(progress);
    receive(&mut plan, &[put("a", 1)]);
    plan.start();
    assert_eq!(plan.find(&hash(1)), None);
    receive(&mut plan, &[put("a", 1)]);
    assert_eq!(entries(&work(&mut plan, 0)), [1]);
    // Entries beyond the stored log become unsettled.
    let mut plan = replay(follow(), &[0, 1], &[put("a", 1)]);
    assert_eq!((plan.progress().low(), plan.progress().received()), (1, 2));
    receive(&mut plan, &[put("b", 1)]);
    assert_eq!(entries(&work(&mut plan, 0)), [1]);
}

#[test]
fn deletes_are_still_held_after_a_restart() {
    let log: Vec<_> = (0..40).map(|n| put(&n.to_string(), 1)).chain((0..39).map(|n| delete(&n.to_string()))).collect();
    let puts: Vec<_> = (0..40).collect();
    let plan = replay(follow(), &puts, &log);
    assert_eq!(plan.deletes_held(), Some(UnconfirmedDeletes { count: 39, of: 40 }));
}

#[test]
fn a_delete_beyond_a_truncated_checkpoint_does_not_imply_a_copy() {
    let end = 2 * rhio_core::log::catalog::progress::MAX_RANGES as u64 + 4;
    let progress = settled(&(1..=end).filter(|entry| entry % 2 == 1 || *entry == end).collect::<Vec<_>>());
    let mut log: Vec<_> = (0..end).map(|_| put("a", 1)).collect();
    log.push(delete("b"));
    let mut plan = follow();
    plan.restore(Progress::decode(progress.encode()).unwrap());
    receive(&mut plan, &log);
    plan.start();
    assert_eq!(plan.lag().removals, 0);
}
