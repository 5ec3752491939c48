//! Which deletes are part of a rename, and so of no mass delete.

use super::*;

const COUNT: u8 = 20;

fn puts(folder: &str) -> Vec<CatalogEntry> {
    (1..=COUNT).map(|version| put(&format!("{folder}/{version}"), version)).collect()
}

fn deletes(folder: &str) -> Vec<CatalogEntry> {
    (1..=COUNT).map(|version| delete(&format!("{folder}/{version}"))).collect()
}

fn with_stored(entries: &[CatalogEntry]) -> TransferPlan {
    let mut plan = follow();
    receive(&mut plan, entries);
    work(&mut plan, 0);
    plan
}

#[test]
fn a_renamed_folder_is_never_held_in_either_order() {
    for rename in [[puts("new"), deletes("old")], [deletes("old"), puts("new")]] {
        let mut plan = with_stored(&puts("old"));
        receive(&mut plan, &rename.concat());
        while let Some(task) = plan.next(QUIET) {
            assert_eq!(plan.deletes_held(), None);
            plan.settle(task.key(), task.entry(), Outcome::Done, QUIET);
        }
        assert_eq!((plan.lag(), plan.stored_objects()), (Lag::default(), COUNT.into()));
        receive(&mut plan, &[delete("new/1")]);
        assert_eq!(plan.deletes_held(), None, "applied renames do not count either");
    }
}

#[test]
fn a_restart_between_the_copies_and_the_deletes_holds_nothing() {
    let log = [puts("old"), deletes("old"), puts("new")].concat();
    let mut plan = with_stored(&puts("old"));
    plan.receive(0, &log, 0);
    assert_eq!(work(&mut plan, 0).len(), usize::from(COUNT));
    let mut restarted = follow();
    restarted.restore(plan.progress().clone());
    receive(&mut restarted, &log);
    restarted.start();
    assert_eq!(work(&mut restarted, QUIET).len(), usize::from(COUNT));
}

#[test]
fn a_rename_that_only_a_new_epoch_shows_is_not_held() {
    let mut plan = TransferPlan::next_epoch(with_stored(&puts("old")));
    receive(&mut plan, &[puts("new"), vec![CatalogEntry::Complete]].concat());
    work(&mut plan, QUIET);
    assert_eq!((plan.lag(), plan.stored_objects()), (Lag::default(), COUNT.into()));
}

#[test]
fn deletes_count_if_their_copies_fail_or_are_deleted_too() {
    let mut plan = with_stored(&puts("old"));
    receive(&mut plan, &[puts("new"), deletes("old")].concat());
    while let Some(task) = plan.next(0) {
        plan.fail(task.key(), task.entry(), 0);
    }
    assert!(plan.deletes_held().is_some());

    let mut plan = with_stored(&[puts("old"), puts("new")].concat());
    receive(&mut plan, &deletes("old"));
    assert_eq!(plan.deletes_held(), None);
    receive(&mut plan, &deletes("new"));
    assert_eq!(plan.deletes_held(), Some(UnconfirmedDeletes { count: 40, of: 40 }));
    assert_eq!(work(&mut plan, QUIET), []);
}

#[test]
fn older_or_fewer_identical_objects_excuse_no_delete() {
    let mut plan = with_stored(&[puts("old"), puts("new")].concat());
    receive(&mut plan, &deletes("new"));
    assert!(plan.deletes_held().is_some());

    let mut plan = filled(20);
    delete_first(&mut plan, 15);
    assert!(plan.deletes_held().is_some());
}
