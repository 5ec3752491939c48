use rhio_core::id::BlobHash;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::log::catalog::{CatalogEntry, Put, Unread};
use rhio_core::object::{Attributes, ObjectKey};

use super::*;

mod commits;
mod epochs;
mod expectation;
mod moves;
mod overwrites;
mod pipelines;
mod refused;
mod renames;
mod restart;
mod rollbacks;
mod screening;

const QUIET: u64 = DELETE_DEBOUNCE_MS;

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(name).unwrap()
}

fn hash(version: u8) -> BlobHash {
    BlobHash::from_bytes([version; 32])
}

fn put(name: &str, version: u8) -> CatalogEntry {
    let (key, hash, etag) = (key(name), hash(version), String::new());
    CatalogEntry::Put(Put { key, hash, size: u64::from(version), modified: 1, etag, attributes: Attributes::default() })
}

fn delete(name: &str) -> CatalogEntry {
    CatalogEntry::Delete(key(name))
}

fn follow() -> TransferPlan {
    TransferPlan::new(Deletes::Follow)
}

/// Receives entries at the end of the log.
fn receive(plan: &mut TransferPlan, entries: &[CatalogEntry]) {
    plan.receive(plan.received(), entries, 0);
}

/// Issues the next task, which must be a put, and returns its key, entry and version.
fn next_put(plan: &mut TransferPlan, now: u64) -> (String, u64, u8) {
    match plan.next(now) {
        Some(Task::Store { key, entry, put, .. }) => (key.as_str().to_owned(), entry, put.hash.as_bytes()[0]),
        other => panic!("{other:?}"),
    }
}

fn done(plan: &mut TransferPlan, name: &str, entry: u64) {
    plan.settle(&key(name), entry, Outcome::Done, 0);
}

/// Completes and returns all tasks that are due.
fn work(plan: &mut TransferPlan, now: u64) -> Vec<Task> {
    let tasks: Vec<_> = std::iter::from_fn(|| {
        let task = plan.next(now)?;
        plan.settle(task.key(), task.entry(), Outcome::Done, now);
        Some(task)
    })
    .collect();
    tasks
}

/// A plan with `count` stored objects.
fn filled(count: usize) -> TransferPlan {
    let mut plan = follow();
    let puts: Vec<_> = (0..count).map(|n| put(&n.to_string(), 1)).collect();
    receive(&mut plan, &puts);
    assert_eq!(work(&mut plan, 0).len(), count);
    plan
}

fn delete_first(plan: &mut TransferPlan, count: usize) {
    let deletes: Vec<_> = (0..count).map(|n| delete(&n.to_string())).collect();
    receive(plan, &deletes);
}

#[test]
fn tasks_follow_log_order_with_one_per_key() {
    let mut plan = follow();
    receive(&mut plan, &[put("b", 1), put("a", 1), put("b", 2)]);
    assert_eq!(plan.lag(), Lag { objects: 2, bytes: 3, removals: 0 });
    assert!(plan.progress().contains(0), "superseded");
    assert_eq!(next_put(&mut plan, 0), ("a".to_owned(), 1, 1));
    assert_eq!(next_put(&mut plan, 0), ("b".to_owned(), 2, 2));
    assert_eq!(plan.next(0), None);
    done(&mut plan, "b", 2);
    assert_eq!(plan.progress().low(), 1);
    done(&mut plan, "a", 1);
    assert_eq!((plan.progress().low(), plan.lag(), plan.stored_objects()), (3, Lag::default(), 2));
    // Received again: skipped.
    plan.receive(1, &[put("a", 1), put("b", 2)], 0);
    assert_eq!((plan.next(0), plan.received()), (None, 3));
}

#[test]
fn stored_version_is_settled_without_a_task() {
    let mut plan = follow();
    receive(&mut plan, &[put("a", 1)]);
    work(&mut plan, 0);
    receive(&mut plan, &[put("a", 1)]);
    assert_eq!((plan.next(0), plan.progress().low()), (None, 2));
    // Changed attributes need a task, even with the same content.
    let CatalogEntry::Put(mut other) = put("a", 1) else { unreachable!() };
    other.attributes = Attributes::keep([("content-type".to_owned(), "a/b".to_owned())]);
    receive(&mut plan, &[CatalogEntry::Put(other)]);
    assert_eq!(next_put(&mut plan, 0), ("a".to_owned(), 2, 1));
}

/// An identical rewrite with a new mtime.
fn put_again(name: &str, version: u8, modified: u64) -> CatalogEntry {
    let CatalogEntry::Put(put) = put(name, version) else { unreachable!() };
    CatalogEntry::Put(Put { modified, ..put })
}

#[test]
fn identical_rewrite_rechecks_the_copy() {
    let mut plan = follow();
    receive(&mut plan, &[put("a", 1)]);
    work(&mut plan, 0);
    receive(&mut plan, &[put_again("a", 1, 2)]);
    assert_eq!((plan.lag().objects, plan.progress().low()), (1, 1));
    let Some(Task::Store { entry: 1, before: PriorState::Same, .. }) = plan.next(0) else {
        panic!("expected a check of the existing copy")
    };
    // After another rewrite the task continues, and a second check follows.
    receive(&mut plan, &[put_again("a", 1, 3)]);
    assert!(plan.is_current(&key("a"), 1));
    done(&mut plan, "a", 1);
    let Some(Task::Store { entry: 2, before: PriorState::Same, .. }) = plan.next(0) else {
        panic!("expected a second check")
    };
    plan.fail(&key("a"), 2, 0);
    // The failure makes the copy's state uncertain.
    let next = plan.next(MIN_BACKOFF_MS);
    assert!(matches!(next, Some(Task::Store { entry: 2, before: PriorState::Other, .. })), "{next:?}");
    done(&mut plan, "a", 2);
    assert_eq!((plan.progress().low(), plan.lag()), (3, Lag::default()));
}

#[test]
fn unreadable_object_counts_as_missing_and_has_no_task() {
    let mut plan = follow();
    receive(&mut plan, &[put("a", 1), put("b", 1)]);
    work(&mut plan, 0);
    receive(&mut plan, &[unread("a"), unread("new")]);
    assert_eq!((plan.next(u64::MAX), plan.next_due()), (None, None));
    assert_eq!((plan.lag(), plan.stored_objects()), (Lag { objects: 2, bytes: 14, removals: 0 }, 2));
    let (listed, _) = plan.page(0, 9);
    let missing: Vec<_> = listed.iter().filter(|one| !one.here).map(|one| (one.key.as_str(), &one.unread)).collect();
    assert_eq!(missing, [("a", &Some("frozen".to_owned())), ("new", &Some("frozen".to_owned()))]);
    // A new epoch repeats the unreadable key. Its old copy stays, and only the omitted key is deleted.
    let mut plan = TransferPlan::next_epoch(plan);
    receive(&mut plan, &[unread("a"), CatalogEntry::Complete]);
    assert_eq!(work(&mut plan, QUIET), [Task::Remove { key: key("b"), entry: 1, hash: hash(1) }]);
    // One object becomes readable, and another is deleted.
    receive(&mut plan, &[put("a", 2), unread("c"), delete("c")]);
    assert_eq!(work(&mut plan, QUIET).iter().map(Task::entry).collect::<Vec<_>>(), [2]);
    assert_eq!((plan.progress().low(), plan.lag(), plan.stored_objects()), (5, Lag::default(), 1));
}

#[test]
fn resync_requeues_missing_and_differing_objects() {
    let mut plan = filled(4);
    receive(&mut plan, &[put("theirs", 1), unread("ice")]);
    let (_, entry, _) = next_put(&mut plan, 0);
    plan.settle(&key("theirs"), entry, Outcome::Kept, 0);
    plan.begin_check();
    // "1" is missing, and "2" has a different size.
    for (name, size) in [("0", 1), ("2", 9), ("3", 1), ("theirs", 1), ("nobody's", 1)] {
        plan.see(&key(name), size, "");
    }
    assert_eq!(plan.end_check(), Lag { objects: 4, bytes: 10, removals: 0 });
    assert_eq!((plan.progress().low(), plan.stored_objects()), (1, 3));
    // The conflict skips its backoff.
    let tasks = work(&mut plan, 0);
    assert_eq!(tasks.iter().map(|task| task.key().as_str()).collect::<Vec<_>>(), ["1", "2", "theirs"]);
    assert_eq!((plan.progress().low(), plan.stored_objects()), (5, 5));
    plan.begin_check();
    assert_eq!(plan.end_check().objects, 6, "an empty bucket lacks everything");
}

/// An entry for an object that the author cannot read.
fn unread(name: &str) -> CatalogEntry {
    CatalogEntry::Unread(Unread::new(key(name), 7, "frozen"))
}

#[test]
fn a_superseded_transfer_frees_its_key_and_settles_nothing() {
    for succeeds in [true, false] {
        let mut plan = follow();
        receive(&mut plan, &[put("a", 1)]);
        work(&mut plan, 0);
        receive(&mut plan, &[put("a", 2)]);
        assert_eq!(next_put(&mut plan, 0).1, 1);
        assert!(plan.is_current(&key("a"), 1) && !plan.is_current(&key("a"), 0));
        // The author reverts to the stored version, but the transfer may have overwritten it.
        receive(&mut plan, &[put("a", 1)]);
        assert!(!plan.is_current(&key("a"), 1) && !plan.is_current(&key("a"), 2));
        assert_eq!((plan.next(0), plan.find(&hash(1))), (None, None));
        if succeeds {
            done(&mut plan, "a", 1);
        } else {
            plan.fail(&key("a"), 1, 0);
        }
        assert!(!plan.progress().contains(2));
        assert_eq!(next_put(&mut plan, 0), ("a".to_owned(), 2, 1));
        // A duplicate report of the old task is ignored.
        done(&mut plan, "a", 1);
        assert!(!plan.progress().contains(2));
        done(&mut plan, "a", 2);
        assert_eq!((plan.progress().low(), plan.find(&hash(1))), (3, Some(&key("a"))));
    }
}

#[test]
fn transfer_continues_when_its_entry_is_repeated() {
    let mut plan = follow();
    receive(&mut plan, &[put("a", 1)]);
    next_put(&mut plan, 0);
    receive(&mut plan, &[put("a", 1)]);
    assert!(plan.is_current(&key("a"), 0));
    assert_eq!(plan.next(0), None);
    plan.fail(&key("a"), 0, 0);
    assert_eq!(next_put(&mut plan, MIN_BACKOFF_MS), ("a".to_owned(), 1, 1));
    done(&mut plan, "a", 1);
    assert_eq!((plan.progress().low(), plan.lag()), (2, Lag::default()));
}

#[test]
fn retries_back_off_and_yield_to_first_attempts() {
    let mut plan = follow();
    receive(&mut plan, &[put("a", 1)]);
    let mut now = 0;
    for wait in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
        next_put(&mut plan, now);
        plan.fail(&key("a"), 0, now);
        assert_eq!(plan.next_due(), Some(now + wait * 1000));
        assert_eq!(plan.next(now + wait * 1000 - 1), None);
        now += wait * 1000;
    }
    receive(&mut plan, &[put("b", 1)]);
    assert_eq!(plan.next_due(), Some(0));
    assert_eq!(next_put(&mut plan, now).0, "b");
    assert_eq!(next_put(&mut plan, now).0, "a");
    plan.fail(&key("a"), 0, now);
    // A new version resets the backoff.
    receive(&mut plan, &[put("a", 2)]);
    assert_eq!(next_put(&mut plan, now), ("a".to_owned(), 2, 2));
    plan.fail(&key("a"), 2, now);
    assert_eq!(plan.next_due(), Some(now + 1000));
}

#[test]
fn a_conflict_stays_visible_and_is_retried_with_backoff() {
    let mut plan = follow();
    receive(&mut plan, &[put("a", 1)]);
    next_put(&mut plan, 0);
    plan.settle(&key("a"), 0, Outcome::Kept, 7);
    assert_eq!((plan.conflicts(), plan.conflicting().collect::<Vec<_>>()), (1, vec![&key("a")]));
    assert_eq!((plan.progress().count(), plan.lag().objects, plan.stored_objects()), (0, 1, 0));
    let mut now = 7;
    for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300] {
        now += seconds * 1000;
        assert_eq!(plan.next_due(), Some(now));
        next_put(&mut plan, now);
        plan.settle(&key("a"), 0, Outcome::Kept, now);
    }
    next_put(&mut plan, now + MAX_BACKOFF_MS);
    done(&mut plan, "a", 0);
    assert_eq!((plan.conflicts(), plan.progress().low()), (0, 1));

    // A delete of a key that is known to have no copy is settled at once.
    receive(&mut plan, &[put("b", 1)]);
    next_put(&mut plan, 0);
    plan.settle(&key("b"), 1, Outcome::Kept, 0);
    receive(&mut plan, &[delete("b")]);
    assert_eq!((plan.conflicts(), plan.progress().low(), plan.lag()), (0, 3, Lag::default()));
}

#[test]
fn keep_mode_settles_deletes_and_untracks_their_objects() {
    let mut plan = TransferPlan::new(Deletes::Keep);
    receive(&mut plan, &[put("a", 1), put("b", 1)]);
    work(&mut plan, 0);
    receive(&mut plan, &[delete("a"), delete("b"), delete("none")]);
    assert_eq!((plan.next(u64::MAX), plan.progress().low()), (None, 5));
    assert_eq!((plan.stored_objects(), plan.find(&hash(1)), plan.objects.len()), (0, None, 0));
    // A transfer in flight is superseded and leaves no state behind.
    receive(&mut plan, &[put("a", 1)]);
    next_put(&mut plan, 0);
    receive(&mut plan, &[delete("a")]);
    assert!(!plan.is_current(&key("a"), 5));
    done(&mut plan, "a", 5);
    assert_eq!((plan.progress().low(), plan.stored_objects(), plan.objects.len()), (7, 0, 0));
}

#[test]
fn deletes_are_debounced() {
    let mut plan = filled(3);
    plan.receive(3, &[delete("0")], 100);
    plan.receive(4, &[delete("1")], 900);
    assert_eq!((plan.next(900 + QUIET - 1), plan.next_due()), (None, Some(900 + QUIET)));
    assert_eq!(plan.lag(), Lag { objects: 0, bytes: 0, removals: 2 });
    let task = plan.next(900 + QUIET).unwrap();
    assert_eq!(task, Task::Remove { key: key("0"), entry: 3, hash: hash(1) });
    done(&mut plan, "0", 3);
    plan.next(900 + QUIET).unwrap();
    plan.settle(&key("1"), 4, Outcome::Kept, 0);
    assert_eq!((plan.progress().low(), plan.stored_objects(), plan.objects.len()), (5, 1, 1));
}

#[test]
fn continuous_deletes_start_after_the_maximum_delay() {
    let mut plan = filled(500);
    let mut first = None;
    for n in 0..100 {
        let now = n * (QUIET / 2);
        plan.receive(500 + n, &[delete(&n.to_string())], now);
        if !work(&mut plan, now).is_empty() {
            first = first.or(Some(now));
        }
    }
    assert_eq!(first, Some(MAX_DELETE_DELAY_MS));
}

#[test]
fn put_supersedes_a_pending_delete() {
    let mut plan = filled(2);
    receive(&mut plan, &[delete("0"), put("0", 1), delete("1"), put("1", 2), put("new", 1), delete("new")]);
    assert_eq!(work(&mut plan, QUIET).iter().map(Task::entry).collect::<Vec<_>>(), [5]);
    assert_eq!((plan.progress().low(), plan.stored_objects()), (8, 2));
}

#[test]
fn delete_after_a_failed_transfer_removes_a_possible_copy() {
    let mut plan = follow();
    receive(&mut plan, &[put("a", 1)]);
    next_put(&mut plan, 0);
    receive(&mut plan, &[delete("a")]);
    assert_eq!(plan.next(QUIET), None, "the transfer has not ended");
    plan.fail(&key("a"), 0, 0);
    assert_eq!(work(&mut plan, QUIET), [Task::Remove { key: key("a"), entry: 1, hash: hash(1) }]);
    assert_eq!((plan.progress().low(), plan.objects.len()), (2, 0));
}

#[test]
fn a_mass_delete_is_held_until_it_is_confirmed() {
    let mut few = filled(10);
    delete_first(&mut few, 10);
    assert_eq!((few.deletes_held(), work(&mut few, QUIET).len()), (None, 10));
    let mut fifth = filled(100);
    delete_first(&mut fifth, 20);
    assert_eq!((fifth.deletes_held(), work(&mut fifth, QUIET).len()), (None, 20));

    let mut plan = filled(100);
    delete_first(&mut plan, 21);
    assert_eq!(plan.deletes_held(), Some(UnconfirmedDeletes { count: 21, of: 100 }));
    assert_eq!((work(&mut plan, QUIET), plan.next_due()), (vec![], None));
    plan.confirm_deletes();
    let first = plan.next(QUIET).unwrap();
    plan.fail(first.key(), first.entry(), QUIET);
    assert_eq!(work(&mut plan, QUIET).len(), 20);
    assert_eq!(work(&mut plan, QUIET * 2).len(), 1);

    // A confirmation does not cover later deletes.
    receive(&mut plan, &(30..60).map(|n| delete(&n.to_string())).collect::<Vec<_>>());
    assert_eq!(plan.deletes_held(), Some(UnconfirmedDeletes { count: 30, of: 79 }));
    // New puts supersede the held deletes.
    receive(&mut plan, &(30..60).map(|n| put(&n.to_string(), 1)).collect::<Vec<_>>());
    assert_eq!((plan.deletes_held(), work(&mut plan, u64::MAX).len()), (None, 0));
}

/// Deletes the first objects one by one, and applies what is not held.
fn trickle(plan: &mut TransferPlan, count: u64, interval_ms: u64) {
    for number in 0..count {
        plan.receive(plan.received(), &[delete(&number.to_string())], number * interval_ms);
        work(plan, (number + 1) * interval_ms);
    }
}

#[test]
fn a_steady_mass_delete_is_held_at_a_fifth_and_slower_retention_is_not() {
    let mut fast = filled(100);
    trickle(&mut fast, 90, 2_000);
    assert_eq!(fast.deletes_held(), Some(UnconfirmedDeletes { count: 70, of: 80 }));
    let mut slow = filled(100);
    trickle(&mut slow, 100, 6_000);
    assert_eq!((slow.deletes_held(), slow.stored_objects()), (None, 0));
}

#[test]
fn a_hold_outlasts_its_minute_a_restart_and_an_epoch() {
    const LATER: u64 = 3_600_000;
    let held = Some(UnconfirmedDeletes { count: 2, of: 80 });
    let puts: Vec<_> = (0..100).map(|number| put(&number.to_string(), 1)).collect();
    let delete_some = |plan: &mut TransferPlan| {
        trickle(plan, 21, 2_000);
        plan.receive(plan.received(), &[delete("21")], LATER);
    };
    let mut plan = filled(100);
    delete_some(&mut plan);
    assert_eq!(plan.deletes_held(), held);

    let mut restarted = follow();
    restarted.restore(plan.progress().clone());
    receive(&mut restarted, &puts);
    delete_some(&mut restarted);
    restarted.start();
    assert_eq!(restarted.deletes_held(), held);

    let mut plan = TransferPlan::next_epoch(plan);
    plan.receive(0, &[&puts[22..], &[CatalogEntry::Complete]].concat(), LATER);
    assert_eq!(plan.deletes_held(), held);
    plan.confirm_deletes();
    assert_eq!(work(&mut plan, LATER + QUIET).len(), 2);
    plan.receive(plan.received(), &[delete("22")], LATER + QUIET);
    assert_eq!(plan.deletes_held(), None);
}

#[test]
fn failed_delete_is_not_retried_while_deletes_are_held() {
    let mut plan = filled(100);
    delete_first(&mut plan, 1);
    let task = plan.next(QUIET).unwrap();
    plan.fail(task.key(), task.entry(), QUIET);
    receive(&mut plan, &(1..40).map(|n| delete(&n.to_string())).collect::<Vec<_>>());
    assert_eq!((plan.next(u64::MAX), plan.next_due()), (None, None));
    plan.confirm_deletes();
    assert_eq!(plan.next_due(), Some(QUIET));
    assert_eq!(work(&mut plan, u64::MAX).len(), 40);
}

#[test]
fn a_tiny_object_starts_before_a_backlog_of_larger_ones() {
    let sized = |name: &str, size| match put(name, 1) {
        CatalogEntry::Put(put) => CatalogEntry::Put(Put { size, ..put }),
        other => other,
    };
    let mut plan = follow();
    receive(&mut plan, &[sized("film", 1 << 30), sized("clip", 500_000), sized("alarm", 200)]);
    assert_eq!([(); 3].map(|()| next_put(&mut plan, 0).0), ["alarm", "film", "clip"]);
}
