use rhio_core::log::catalog::scope::ScopeMark;

use super::*;
use crate::moves;

const SCOPE: &str = "move:filter";

/// A follower that stores `a` and `b` of an author with `move`, and the entries so far.
fn following() -> (TransferPlan, Vec<CatalogEntry>) {
    let end = ScopeMark::End(&moves::end_scope(SCOPE)).entry();
    let entries = vec![ScopeMark::Begin(SCOPE).entry(), put("a", 1), put("b", 2), end];
    let mut plan = follow();
    receive(&mut plan, &entries);
    assert_eq!(work(&mut plan, 0).len(), 2);
    (plan, entries)
}

fn removed(plan: &mut TransferPlan) -> Vec<ObjectKey> {
    let tasks = work(plan, 100 * QUIET).into_iter();
    tasks.filter(|task| matches!(task, Task::Remove { .. })).map(|task| task.key().clone()).collect()
}

#[test]
fn a_follower_applies_a_delete_and_no_move() {
    let (mut plan, earlier) = following();
    let checkpoint = plan.progress().clone();
    let changes = [moves::mark(key("a")), delete("b")];
    receive(&mut plan, &changes);
    assert_eq!(removed(&mut plan), [key("b")]);
    assert_eq!((plan.lag(), plan.settled_below(), plan.unread().count()), (Lag::default(), 6, 0));

    let mut restarted = follow();
    restarted.restore(checkpoint);
    receive(&mut restarted, &[earlier, changes.to_vec()].concat());
    restarted.start();
    assert_eq!(removed(&mut restarted), [key("b")]);
}

#[test]
fn a_version_that_may_have_moved_is_not_tracked() {
    let tracked = |plan: &TransferPlan| ["a", "b"].map(|name| plan.tracked(&key(name)).map(|it| it.hash()));
    let (mut plan, _) = following();
    receive(&mut plan, &[moves::mark(key("a")), put("a", 3), put("b", 4)]);
    assert_eq!(tracked(&plan), [None, Some(hash(2))]);

    let mut plan = TransferPlan::next_epoch(following().0);
    receive(&mut plan, &[ScopeMark::Begin(SCOPE).entry(), put("a", 3), delete("b")]);
    assert_eq!((tracked(&plan), removed(&mut plan)), ([None, None], vec![]));
}

#[test]
fn a_transfer_that_ends_after_the_mark_is_not_tracked() {
    let (mut plan, _) = following();
    receive(&mut plan, &[put("c", 3)]);
    let (_, entry, _) = next_put(&mut plan, 0);
    receive(&mut plan, &[moves::mark(key("c")), put("c", 4), delete("c")]);
    done(&mut plan, "c", entry);
    assert_eq!((plan.tracked(&key("c")), removed(&mut plan), plan.lag()), (None, vec![], Lag::default()));
}

#[test]
fn a_follower_that_misses_the_marks_deletes_nothing() {
    let moving = vec![ScopeMark::Begin(SCOPE).entry(), ScopeMark::End(&moves::end_scope(SCOPE)).entry()];
    for epoch in [moving, vec![CatalogEntry::Complete]] {
        let mut plan = TransferPlan::next_epoch(following().0);
        receive(&mut plan, &epoch);
        assert_eq!(removed(&mut plan), []);
    }
}
