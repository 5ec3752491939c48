//! Epoch changes: state that carries over, and keys that the new snapshot omits.

use super::*;

fn keys(tasks: &[Task]) -> Vec<&str> {
    tasks.iter().map(|task| task.key().as_str()).collect()
}

#[test]
fn unchanged_snapshot_needs_no_tasks() {
    let mut plan = TransferPlan::next_epoch(filled(2));
    assert!(plan.needs_older());
    receive(&mut plan, &[put("1", 1), put("0", 1), CatalogEntry::Complete]);
    assert_eq!((plan.next(u64::MAX), plan.progress().low()), (None, 3));
    assert!(!plan.needs_older());
}

#[test]
fn the_copy_of_an_unreadable_object_is_deleted_after_its_epoch_was_dropped() {
    for is_explicit in [true, false] {
        let mut plan = follow();
        plan.restore(Progress::default());
        receive(&mut plan, &[unread("a"), CatalogEntry::Complete]);
        plan.start();
        assert_eq!((plan.next(u64::MAX), plan.stored_objects()), (None, 0));
        if is_explicit {
            receive(&mut plan, &[delete("a")]);
        } else {
            plan = TransferPlan::next_epoch(plan);
            receive(&mut plan, &[CatalogEntry::Complete]);
        }
        assert!(matches!(work(&mut plan, QUIET)[..], [Task::Remove { .. }]), "{is_explicit}");
    }
}

#[test]
fn omitted_keys_are_deleted_at_complete() {
    let mut plan = TransferPlan::next_epoch(filled(4));
    receive(&mut plan, &[put("3", 1), put("2", 2), delete("1")]);
    assert_eq!(keys(&work(&mut plan, QUIET)), ["2", "1"]);
    assert_eq!((plan.stored_objects(), plan.progress().low()), (3, 3), "no implied delete before Complete");
    receive(&mut plan, &[CatalogEntry::Complete]);
    assert!(plan.needs_older() && !plan.progress().contains(3));
    assert_eq!(work(&mut plan, QUIET), [Task::Remove { key: key("0"), entry: 3, hash: hash(1) }]);
    assert!(!plan.needs_older());
    // A second `Complete` has no effect.
    receive(&mut plan, &[CatalogEntry::Complete]);
    assert_eq!((plan.next(u64::MAX), plan.progress().low(), plan.stored_objects()), (None, 5, 2));
}

#[test]
fn complete_is_settled_when_its_deletes_are_applied_or_superseded() {
    let mut plan = TransferPlan::next_epoch(filled(3));
    receive(&mut plan, &[CatalogEntry::Complete, put("0", 1), delete("1")]);
    assert_eq!(plan.progress().above().collect::<Vec<_>>(), [std::ops::RangeInclusive::new(1, 1)]);
    let tasks = work(&mut plan, QUIET);
    assert_eq!(tasks.iter().map(|task| (task.key().as_str(), task.entry())).collect::<Vec<_>>(), [("2", 0), ("1", 2)]);
    assert_eq!((plan.progress().low(), plan.stored_objects()), (3, 1));
}

#[test]
fn keep_mode_only_untracks_omitted_keys() {
    let mut old = TransferPlan::new(Deletes::Keep);
    receive(&mut old, &[put("a", 1), put("b", 1)]);
    work(&mut old, 0);
    let mut plan = TransferPlan::next_epoch(old);
    receive(&mut plan, &[put("a", 1), CatalogEntry::Complete]);
    assert_eq!((plan.next(u64::MAX), plan.progress().low(), plan.stored_objects()), (None, 2, 1));
}

#[test]
fn empty_snapshot_is_held_as_a_mass_delete() {
    let mut plan = TransferPlan::next_epoch(filled(50));
    receive(&mut plan, &[CatalogEntry::Complete]);
    assert_eq!(plan.deletes_held(), Some(UnconfirmedDeletes { count: 50, of: 50 }));
    assert_eq!(plan.next(u64::MAX), None);
    // The next epoch has all objects again.
    let mut plan = TransferPlan::next_epoch(plan);
    assert_eq!((plan.deletes_held(), plan.lag()), (None, Lag::default()));
    receive(&mut plan, &(0..50).map(|n| put(&n.to_string(), 1)).chain([CatalogEntry::Complete]).collect::<Vec<_>>());
    assert_eq!((plan.next(u64::MAX), plan.deletes_held(), plan.stored_objects()), (None, None, 50));
}

#[test]
fn transfer_continues_if_the_new_epoch_repeats_its_version() {
    for (version, continues) in [(1, true), (2, false)] {
        let mut old = follow();
        receive(&mut old, &[put("a", 1), put("b", 1)]);
        next_put(&mut old, 0);
        let mut plan = TransferPlan::next_epoch(old);
        assert!(plan.is_current(&key("a"), 0));
        assert_eq!((plan.next(0), plan.lag()), (None, Lag::default()), "b is not repeated yet");
        receive(&mut plan, &[put("a", version)]);
        assert_eq!(plan.is_current(&key("a"), 0), continues);
        done(&mut plan, "a", 0);
        assert_eq!(plan.progress().contains(0), continues);
        assert_eq!(work(&mut plan, 0).len(), usize::from(!continues));
    }
}

#[test]
fn transfer_that_the_new_epoch_omits_is_deleted() {
    for before_complete in [true, false] {
        let mut old = follow();
        receive(&mut old, &[put("a", 1)]);
        next_put(&mut old, 0);
        let mut plan = TransferPlan::next_epoch(old);
        if before_complete {
            done(&mut plan, "a", 0);
            assert_eq!(plan.stored_objects(), 1);
        }
        receive(&mut plan, &[CatalogEntry::Complete]);
        if !before_complete {
            assert!(!plan.is_current(&key("a"), 0));
            assert_eq!(plan.next(QUIET), None);
            done(&mut plan, "a", 0);
        }
        assert_eq!(keys(&work(&mut plan, QUIET)), ["a"]);
        assert_eq!((plan.objects.len(), plan.progress().low()), (0, 1));
    }
}

#[test]
fn resync_continues_across_epochs() {
    let mut old = filled(3);
    old.begin_check();
    old.see(&key("0"), 1, "");
    let mut plan = TransferPlan::next_epoch(old);
    receive(&mut plan, &[put("0", 1), put("1", 1)]);
    assert_eq!((plan.lag().objects, plan.end_check().objects), (0, 1));
    // A missing key that is repeated after the resync is fetched too.
    receive(&mut plan, &[put("2", 1), CatalogEntry::Complete]);
    assert_eq!(keys(&work(&mut plan, 0)), ["1", "2"]);
}

#[test]
fn new_epoch_clears_conflicts_until_they_recur() {
    let mut old = follow();
    receive(&mut old, &[put("a", 1)]);
    next_put(&mut old, 0);
    old.settle(&key("a"), 0, Outcome::Kept, 0);
    let mut plan = TransferPlan::next_epoch(old);
    assert_eq!((plan.conflicts(), plan.objects.len()), (0, 0));
    receive(&mut plan, &[put("a", 1), CatalogEntry::Complete]);
    next_put(&mut plan, 0);
    plan.settle(&key("a"), 0, Outcome::Kept, 0);
    assert_eq!((plan.conflicts(), plan.progress().count()), (1, 1));
}

#[test]
fn keys_under_inaccessible_paths_are_not_deleted() {
    let mut plan = follow();
    receive(&mut plan, &["link", "dir/a", "dir/b/c", "dire", "gone"].map(|name| put(name, 1)));
    assert_eq!(work(&mut plan, 0).len(), 5);
    let mut plan = TransferPlan::next_epoch(plan);
    let hidden = |name: &str| CatalogEntry::Unread(Unread::hidden(name, "a link").expect("a key"));
    receive(&mut plan, &[hidden("link"), hidden("dir"), CatalogEntry::Complete]);
    let mut removed: Vec<_> = work(&mut plan, QUIET).iter().map(|task| task.key().to_string()).collect();
    removed.sort();
    assert_eq!(removed, ["dire", "gone"]);
    assert_eq!((plan.lag(), plan.unread().count()), (Lag::default(), 0), "inaccessible paths add no lag");
}

#[test]
fn a_pending_delete_of_a_dropped_epochs_object_survives_a_restart() {
    let entries = [delete("0"), delete("unknown"), CatalogEntry::Complete];
    let mut plan = TransferPlan::next_epoch(filled(1));
    receive(&mut plan, &entries);
    assert!(!plan.needs_older());
    let mut replayed = follow();
    replayed.restore(plan.progress().clone());
    receive(&mut replayed, &entries);
    replayed.start();
    assert_eq!(keys(&work(&mut replayed, QUIET)), ["0"]);
}

#[test]
fn a_replay_keeps_a_lost_copy_missing_in_later_epochs() {
    let mut plan = TransferPlan::next_epoch(filled(1));
    // The older epoch has the copy, and this one's checkpoint has found it missing.
    let mut progress = Progress::default();
    progress.receive(1);
    plan.restore(progress);
    receive(&mut plan, &[put("0", 1)]);
    let mut plan = TransferPlan::next_epoch(plan);
    receive(&mut plan, &[put("0", 1)]);
    assert_eq!(keys(&work(&mut plan, 0)), ["0"]);
}
