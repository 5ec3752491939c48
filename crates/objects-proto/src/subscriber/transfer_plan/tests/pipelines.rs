//! Commit markers, renames, and versions that do not arrive.

use std::collections::BTreeMap;

use proptest::prelude::*;
use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;

use super::*;
use crate::markers;

pub(super) fn ordered() -> TransferPlan {
    follow().with_markers(CommitMarkers::standard())
}

fn unread(name: &str) -> CatalogEntry {
    CatalogEntry::Unread(Unread::new(key(name), 1, "archived"))
}

pub(super) fn names(tasks: &[Task]) -> Vec<&str> {
    tasks.iter().map(|task| task.key().as_str()).collect()
}

pub(super) fn restart(plan: &TransferPlan, mut new: TransferPlan, log: &[CatalogEntry]) -> TransferPlan {
    new.restore(plan.progress().clone());
    receive(&mut new, log);
    new.start();
    new
}

#[test]
fn stuck_data_holds_only_the_markers_of_its_table_also_after_a_restart() {
    let commits = ["t/_delta_log/1.json", "t/_delta_log/2.json"];
    let mut log =
        vec![unread("t/day=1/a"), put(commits[0], 1), put(commits[1], 2), put("u/a", 3), put("u/_SUCCESS", 4)];
    let mut plan = ordered();
    receive(&mut plan, &log);
    assert_eq!(names(&work(&mut plan, 0)), ["u/a", "u/_SUCCESS"]);
    assert_eq!(plan.held_markers().collect::<Vec<_>>(), [(&key(commits[0]), &key("t/day=1/a"))]);
    assert_eq!(plan.next_due(), None);

    log.push(put("t/day=1/a", 5));
    receive(&mut plan, &log[5..]);
    let mut plan = restart(&plan, ordered(), &log);
    for expected in ["t/day=1/a", commits[0], commits[1]] {
        let (name, entry, _) = next_put(&mut plan, 0);
        assert_eq!((name.as_str(), plan.next(0)), (expected, None));
        done(&mut plan, &name, entry);
    }
}

#[test]
fn later_writes_do_not_hold_a_marker() {
    let mut plan = ordered();
    receive(&mut plan, &[put("t/a", 1), put("t/_SUCCESS", 2), put("t/b", 3)]);
    assert_eq!([next_put(&mut plan, 0).1, next_put(&mut plan, 0).1], [0, 2]);
    receive(&mut plan, &[put("t/a", 4)]);
    assert_eq!(plan.next(0), None);
    done(&mut plan, "t/a", 0);
    assert_eq!(next_put(&mut plan, 0).0, "t/_SUCCESS");
}

#[test]
fn a_marker_that_keeps_being_rewritten_is_issued_early_and_released_after_its_data() {
    let (mut plan, hint) = (ordered(), "t/metadata/version-hint.text");
    receive(&mut plan, &[put("t/a", 1), put(hint, 2), put("t/b", 3), put(hint, 4)]);
    assert_eq!([(); 3].map(|()| next_put(&mut plan, 0).1), [3, 0, 2]);
    receive(&mut plan, &[put("t/c", 5), put(hint, 6)]);
    for (name, entry) in [("t/a", 0), ("t/b", 2)] {
        assert_eq!(plan.is_released(&key(hint)), Some(false));
        done(&mut plan, name, entry);
    }
    assert_eq!(plan.is_released(&key(hint)), Some(true));
    assert_eq!(TransferPlan::next_epoch(plan).is_released(&key(hint)), None);
}

#[test]
fn a_custom_marker_waits_for_the_authors_backlog_up_to_a_timeout() {
    let mut plan = follow().with_markers(CommitMarkers::matching(|key| key.ends_with("DONE")));
    plan.set_backlog(Backlog::Changes);
    receive(&mut plan, &[put("t/DONE", 1)]);
    assert_eq!((plan.next(0), plan.next_due()), (None, Some(30_000)));
    receive(&mut plan, &[put("t/a", 2)]);
    plan.set_backlog(Backlog::None);
    assert_eq!(names(&work(&mut plan, 0)), ["t/a", "t/DONE"]);
    plan.set_backlog(Backlog::Changes);
    receive(&mut plan, &[put("u/DONE", 3)]);
    assert_eq!(names(&work(&mut plan, 30_000)), ["u/DONE"]);
}

#[test]
fn a_superseded_entry_is_outstanding_until_some_version_arrives() {
    let mut plan = follow();
    receive(&mut plan, &[put("a", 1), put("a", 2)]);
    let (_, entry, _) = next_put(&mut plan, 0);
    receive(&mut plan, &[put("a", 3), put("a", 4)]);
    assert_eq!(plan.settled_below(), 0);
    done(&mut plan, "a", entry);
    assert_eq!(plan.settled_below(), 2);
    work(&mut plan, 0);
    assert_eq!(plan.settled_below(), 4);
}

#[test]
fn an_object_deleted_before_it_arrives_is_missed_unless_that_was_before_the_subscription() {
    let mut plan = follow();
    plan.set_backlog(Backlog::Entries);
    receive(&mut plan, &[put("history", 1), delete("history")]);
    plan.set_backlog(Backlog::None);
    receive(&mut plan, &[put("arrives", 2), put("fails", 3), put("queued", 4)]);
    let (arrives, fails) = (next_put(&mut plan, 0).1, next_put(&mut plan, 0).1);
    receive(&mut plan, &["arrives", "fails", "queued"].map(delete));
    done(&mut plan, "arrives", arrives);
    plan.fail(&key("fails"), fails, 0);
    assert_eq!(plan.take_missed(), ["queued", "fails"].map(key));
}

#[test]
fn a_renamed_object_is_copied_before_it_is_removed() {
    for deletes in [Deletes::Follow, Deletes::Keep] {
        for rename in [[delete("old"), put("new", 1)], [put("new", 1), delete("old")]] {
            let mut plan = TransferPlan::new(deletes);
            receive(&mut plan, &[put("old", 1)]);
            work(&mut plan, 0);
            let mut plan = restart(&plan, TransferPlan::new(deletes), &[put("old", 1)]);
            receive(&mut plan, &rename);
            let (name, entry, _) = next_put(&mut plan, QUIET);
            assert_eq!((plan.copy_source(&hash(1)), name.as_str()), (Some(&key("old")), "new"));
            assert_eq!(plan.next(QUIET), None);
            done(&mut plan, "new", entry);
            assert_eq!(work(&mut plan, QUIET).len(), usize::from(deletes == Deletes::Follow));
        }
    }
}

#[test]
fn deletes_wait_for_entries_that_are_not_received_yet() {
    let mut plan = filled(1);
    plan.set_backlog(Backlog::Entries);
    delete_first(&mut plan, 1);
    assert_eq!((plan.next(QUIET), plan.next_due()), (None, Some(MAX_DELETE_DELAY_MS)));
    plan.set_backlog(Backlog::Changes);
    assert_eq!(work(&mut plan, QUIET).len(), 1);
}

/// A plan that has a folder of this many parts, and the log that replaces it.
fn replaced_folder(parts: usize) -> (TransferPlan, Vec<CatalogEntry>) {
    let old: Vec<_> = (0..parts).map(|number| format!("t/{number}")).collect();
    let mut log: Vec<_> = old.iter().map(|name| put(name, 1)).chain([put("t/_SUCCESS", 2)]).collect();
    let mut plan = ordered();
    receive(&mut plan, &log);
    work(&mut plan, 0);
    log.extend([delete("t/_SUCCESS"), put("t/new", 3)]);
    log.extend(old.iter().map(|name| delete(name)).chain([put_again("t/_SUCCESS", 2, 9)]));
    plan.receive(0, &log, 0);
    (plan, log)
}

#[test]
fn a_replaced_folder_has_no_marker_meanwhile_also_across_restarts() {
    for restarts in [false, true] {
        let (mut plan, log) = replaced_folder(1);
        for (name, is_put) in [("t/_SUCCESS", false), ("t/new", true), ("t/0", false), ("t/_SUCCESS", true)] {
            if restarts {
                plan = restart(&plan, ordered(), &log);
            }
            let task = plan.next(QUIET).unwrap();
            assert_eq!((task.key().as_str(), matches!(task, Task::Store { .. })), (name, is_put));
            assert!(name == "t/new" || plan.next(QUIET).is_none());
            done(&mut plan, name, task.entry());
        }
        assert_eq!((plan.lag(), plan.settled_below()), (Lag::default(), plan.received()));
    }
}

#[test]
fn a_held_mass_delete_leaves_the_old_folder_whole() {
    let (mut plan, _) = replaced_folder(20);
    assert_eq!((plan.next(QUIET), plan.next_due()), (None, None));
    assert_eq!(plan.deletes_held(), Some(UnconfirmedDeletes { count: 20, of: 21 }));
    plan.confirm_deletes();
    let tasks = work(&mut plan, QUIET);
    assert_eq!((tasks.len(), names(&tasks)[0], names(&tasks)[22]), (23, "t/_SUCCESS", "t/_SUCCESS"));
}

#[test]
fn a_refused_marker_delete_does_not_wait_for_the_objects_that_it_blocks() {
    let mut plan = ordered();
    receive(&mut plan, &[put("t/_SUCCESS", 1)]);
    work(&mut plan, 0);
    for (entry, now) in [(put("t/a", 2), 0), (delete("t/_SUCCESS"), QUIET)] {
        receive(&mut plan, &[entry]);
        let task = plan.next(now).unwrap();
        plan.refuse(task.key(), task.entry(), Refusal::Full, now);
    }
    assert_eq!(names(&work(&mut plan, MAX_BACKOFF_MS)), ["t/_SUCCESS", "t/a"]);
}

#[test]
fn only_a_success_marker_waits_for_deletes() {
    let mut plan = ordered();
    receive(&mut plan, &[put("t/a", 1), put("u/a", 2)]);
    work(&mut plan, 0);
    receive(&mut plan, &[delete("t/a"), delete("u/a"), put("t/_SUCCESS", 1), put("u/_delta_log/1.json", 3)]);
    assert_eq!(names(&work(&mut plan, 0)), ["u/_delta_log/1.json"]);
    assert_eq!(plan.held_markers().collect::<Vec<_>>(), [(&key("t/_SUCCESS"), &key("t/a"))]);
    assert_eq!(names(&work(&mut plan, QUIET)), ["t/a", "u/a", "t/_SUCCESS"]);
}

const KEYS: [&str; 9] = [
    "a",
    "t/a",
    "t/p/a",
    "t/p/b",
    "u/a",
    "_SUCCESS",
    "t/p/_SUCCESS",
    "t/_delta_log/1.json",
    "t/_delta_log/_last_checkpoint",
];

/// Checks that each data entry before a marker, in its table, has arrived or was overtaken by a later version or a delete.
fn assert_complete(log: &[CatalogEntry], arrived: &BTreeMap<ObjectKey, u64>, marker: &Task) {
    let table = markers::table(marker.key().as_str());
    for (index, entry) in log.iter().enumerate().take(marker.entry() as usize) {
        let key = entry.key().unwrap();
        let is_data = key.as_str().starts_with(table) && !markers::is_standard(key.as_str());
        let is_deleted = log[index..].contains(&CatalogEntry::Delete(key.clone()));
        let has_arrived = arrived.get(key).is_some_and(|entry| *entry >= index as u64);
        assert!(!is_data || is_deleted || has_arrived, "{marker:?} before entry {index} of {log:?}");
    }
}

/// Applies steps of an action and a key, and checks that everything arrives. Returns whether that needed the confirmation of
/// a mass delete.
fn run(steps: impl IntoIterator<Item = (u8, usize)>) -> bool {
    let mut plan = ordered();
    let mut log = Vec::new();
    let mut arrived = BTreeMap::new();
    let mut now = 0;
    let mut flights: Vec<Task> = Vec::new();
    for (action, pick) in steps {
        now += 500;
        match action {
            0..=3 => {
                let CatalogEntry::Put(put) = put(KEYS[pick], log.len() as u8) else { unreachable!() };
                log.push(CatalogEntry::Put(Put {
                    size: if action == 0 { MAX_SMALL_OBJECT_SIZE + 1 } else { 1 },
                    ..put
                }));
            }
            // The first five keys are data.
            4 => log.push(unread(KEYS[pick % 5])),
            5 => log.push(delete(KEYS[pick])),
            6..=8 => flights.extend(plan.next(now)),
            9..=12 if !flights.is_empty() => {
                let task = flights.swap_remove(pick % flights.len());
                if action == 9 {
                    plan.refuse(task.key(), task.entry(), Refusal::Full, now);
                } else if action == 10 || plan.is_released(task.key()) == Some(false) {
                    plan.fail(task.key(), task.entry(), now);
                } else {
                    if matches!(task, Task::Store { .. }) && markers::is_standard(task.key().as_str()) {
                        assert_complete(&log, &arrived, &task);
                    }
                    arrived.insert(task.key().clone(), task.entry());
                    plan.settle(task.key(), task.entry(), Outcome::Done, now);
                }
            }
            13 => (plan, flights) = (restart(&plan, ordered(), &log), Vec::new()),
            _ => {}
        }
        plan.receive(0, &log, now);
    }
    log.extend(KEYS[..5].iter().map(|name| put(name, u8::MAX)));
    plan.receive(0, &log, now);
    flights.iter().for_each(|task| plan.fail(task.key(), task.entry(), now));
    let was_held = plan.deletes_held().is_some();
    if was_held {
        plan.confirm_deletes();
    }
    for _ in 0..KEYS.len() {
        now += MAX_BACKOFF_MS;
        work(&mut plan, now);
    }
    assert_eq!((plan.lag(), plan.settled_below(), plan.next_due()), (Lag::default(), plan.received(), None));
    was_held
}

#[test]
fn markers_arrive_after_a_mass_delete_is_confirmed() {
    let actions = [0, 0, 0, 5, 4, 5, 5, 0, 5, 5, 0, 5, 6, 5, 5, 5, 5, 5, 13];
    let keys = [5, 4, 0, 4, 7, 2, 2, 8, 2, 0, 6, 0, 0, 5, 2, 4, 4, 2, 0];
    assert!(run(actions.into_iter().zip(keys)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn no_marker_precedes_its_data_and_all_arrive(steps in prop::collection::vec((0..14u8, 0..KEYS.len()), 0..80)) {
        run(steps);
    }
}

#[test]
fn an_omitted_part_waits_for_no_commit_behind_the_marker_that_waits_for_it() {
    let mut plan = ordered();
    receive(&mut plan, &[put("t/old", 1), put("t/_SUCCESS", 2)]);
    work(&mut plan, 0);
    let mut plan = TransferPlan::next_epoch(plan);
    receive(&mut plan, &[put("t/_SUCCESS", 3), put("t/_delta_log/1.json", 4), CatalogEntry::Complete]);
    let marker = key("t/_SUCCESS");
    assert_eq!(next_put(&mut plan, 0), (marker.to_string(), 0, 3));
    assert!(plan.awaits_snapshot(&marker));
    plan.postpone(&marker, 0, 0);
    assert_eq!(plan.withdrawn_markers(&key("t/old")), [WithdrawnMarker { key: marker.clone(), successor: Some(0) }]);
    assert_eq!(names(&work(&mut plan, QUIET)), ["t/old"]);
    assert!(!plan.awaits_snapshot(&marker));
}
