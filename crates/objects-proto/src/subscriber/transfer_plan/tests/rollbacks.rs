//! A source that goes back in time, by fewer objects than a mass change has.

use super::*;

/// A file with this content and mtime.
fn file(name: &str, version: u8, mtime: u64) -> CatalogEntry {
    let CatalogEntry::Put(put) = put(name, version) else { unreachable!() };
    CatalogEntry::Put(Put { etag: format!("{version:x}-{mtime:x}-1-1"), ..put })
}

fn applied(entries: &[CatalogEntry]) -> TransferPlan {
    let mut plan = follow().with_rollback_guard(true);
    for entry in entries {
        receive(&mut plan, std::slice::from_ref(entry));
        assert_eq!(work(&mut plan, QUIET).len(), 1);
    }
    plan
}

#[test]
fn one_older_version_holds_itself_and_the_deletes_also_after_a_replay() {
    let before = [file("edited", 1, 1), file("edited", 2, 2), file("new", 3, 3)];
    let rollback = [delete("new"), file("edited", 1, 1)];
    let mut plan = applied(&before);
    receive(&mut plan, &rollback);
    let mut restarted = follow().with_rollback_guard(true);
    restarted.restore(plan.progress().clone());
    receive(&mut restarted, &[&before[..], &rollback].concat());
    restarted.start();
    for mut plan in [plan, restarted] {
        assert_eq!(work(&mut plan, 100 * QUIET), []);
        assert!(plan.holds_rollback());
        plan.confirm_overwrites();
        plan.confirm_deletes();
        assert_eq!(work(&mut plan, 100 * QUIET).len(), 2);
        assert!(!plan.holds_rollback());
    }
}

#[test]
fn only_the_return_of_the_deleted_write_holds_the_deletes_of_the_next_minute() {
    for (mtime, deleted_at, is_held) in [(1, 59_000, true), (1, 60_000, false), (4, 0, false)] {
        let mut plan = applied(&[file("old", 1, 1), file("new", 2, 2), delete("old"), file("old", 1, mtime)]);
        plan.receive(plan.received(), &[delete("new")], deleted_at);
        assert_eq!(work(&mut plan, 100 * QUIET).is_empty(), is_held, "{mtime}, {deleted_at}");
    }
}

#[test]
fn a_later_epoch_does_not_repeat_the_sign() {
    let plan = applied(&[file("old", 1, 1), file("new", 2, 2), delete("old"), file("old", 1, 1)]);
    let mut plan = TransferPlan::next_epoch(plan);
    plan.receive(0, &[file("old", 1, 1), file("new", 2, 2), CatalogEntry::Complete, delete("new")], 60_000);
    assert_eq!(work(&mut plan, 100 * QUIET).len(), 1);
}

#[test]
fn an_older_file_that_is_renamed_over_a_newer_one_is_no_sign() {
    let mut plan = applied(&[file("config.bak", 1, 1), file("config", 2, 2)]);
    receive(&mut plan, &[file("config", 1, 1), delete("config.bak")]);
    assert_eq!(work(&mut plan, 100 * QUIET).len(), 2);
}

#[test]
fn a_time_in_whole_seconds_is_not_older_than_that_second() {
    let object = |version, modified| {
        let CatalogEntry::Put(put) = put("k", version) else { unreachable!() };
        CatalogEntry::Put(Put { modified, ..put })
    };
    let mut plan = applied(&[object(1, 10_700), object(2, 10_000)]);
    receive(&mut plan, &[object(3, 9_000)]);
    assert!(plan.holds_rollback());
}
