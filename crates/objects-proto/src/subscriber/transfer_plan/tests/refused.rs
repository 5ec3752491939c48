//! Expensive transfers are retried sparingly and block no others.

use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;

use super::*;

/// Issues all due tasks, and returns each key with its prior state.
fn take(plan: &mut TransferPlan, now: u64) -> Vec<(String, PriorState)> {
    let tasks = std::iter::from_fn(|| match plan.next(now)? {
        Task::Store { key, before, .. } => Some((key.as_str().to_owned(), before)),
        task => panic!("{task:?}"),
    });
    tasks.collect()
}

fn keys(plan: &mut TransferPlan, now: u64) -> Vec<String> {
    take(plan, now).into_iter().map(|(key, _)| key).collect()
}

fn of_size(name: &str, size: u64) -> CatalogEntry {
    let CatalogEntry::Put(put) = put(name, 1) else { unreachable!() };
    CatalogEntry::Put(Put { size, ..put })
}

#[test]
fn forbidden_objects_have_one_trial_per_folder() {
    let mut plan = follow();
    receive(&mut plan, &[put("a/1", 1), put("a/2", 1), put("a/3", 1), put("b/1", 1)]);
    let refuse = |plan: &mut TransferPlan, name: &str, entry, now| {
        plan.refuse(&key(name), entry, Refusal::Forbidden, now);
    };
    assert_eq!(keys(&mut plan, 0).len(), 4, "each is tried once");
    for (entry, name) in (0..).zip(["a/1", "a/2", "a/3", "b/1"]) {
        refuse(&mut plan, name, entry, 0);
    }
    assert_eq!((plan.next(MIN_BACKOFF_MS - 1), plan.next_due()), (None, Some(MIN_BACKOFF_MS)));
    assert_eq!(keys(&mut plan, MIN_BACKOFF_MS), ["a/1", "b/1"]);
    refuse(&mut plan, "a/1", 0, 1000);
    done(&mut plan, "b/1", 3);
    // Trials rotate, with backoff.
    assert_eq!(plan.next_due(), Some(3000));
    assert_eq!(keys(&mut plan, 3000), ["a/2"]);
    assert!(plan.is_trial(&key("a/2")));
    // A successful trial releases the whole group.
    done(&mut plan, "a/2", 1);
    assert_eq!(plan.next_due(), Some(0));
    assert_eq!(keys(&mut plan, 3000), ["a/1", "a/3"]);
    assert!(!plan.is_trial(&key("a/1")));
    refuse(&mut plan, "a/1", 0, 3000);
    refuse(&mut plan, "a/3", 2, 3000);
    // So does a resync.
    plan.begin_check();
    for name in ["a/2", "b/1"] {
        plan.see(&key(name), 1, "");
    }
    plan.end_check();
    assert_eq!(keys(&mut plan, 3000), ["a/1", "a/3"]);
    done(&mut plan, "a/1", 0);
    done(&mut plan, "a/3", 2);
    assert_eq!((plan.progress().low(), plan.next_due()), (4, None));
}

#[test]
fn full_bucket_retries_the_smallest_object_first() {
    let mut plan = TransferPlan::new(Deletes::Keep);
    receive(&mut plan, &[put("large", 9), put("small", 3), put("medium", 5)]);
    assert_eq!(keys(&mut plan, 0).len(), 3);
    for (entry, name) in (0..).zip(["large", "small", "medium"]) {
        plan.refuse(&key(name), entry, Refusal::Full, 0);
    }
    assert_eq!(keys(&mut plan, 1000), ["large"]);
    plan.refuse(&key("large"), 0, Refusal::Full, 1000);
    // The smallest object is the next trial, until the author deletes it.
    receive(&mut plan, &[delete("small")]);
    assert_eq!((plan.next(2999), keys(&mut plan, 3000)), (None, vec!["medium".to_owned()]));
    // After an unrelated failure, the trial passes to the next object.
    plan.fail(&key("medium"), 2, 3000);
    assert_eq!(keys(&mut plan, 3000), ["large"]);
    done(&mut plan, "large", 0);
    assert_eq!(keys(&mut plan, u64::MAX), ["medium"]);
}

#[test]
fn small_objects_overtake_large_ones() {
    let mut plan = follow();
    let count = MAX_LARGE_TRANSFERS as u64 + 1;
    let large: Vec<_> = (0..count).map(|number| of_size(&number.to_string(), MAX_SMALL_OBJECT_SIZE + 1)).collect();
    receive(&mut plan, &large);
    receive(&mut plan, &[of_size("small", MAX_SMALL_OBJECT_SIZE)]);
    let taken = keys(&mut plan, 0);
    assert_eq!((taken.len(), taken.last().map(String::as_str)), (MAX_LARGE_TRANSFERS + 1, Some("small")));
    assert_eq!(plan.next_due(), None);
    plan.fail(&key("7"), 7, 0);
    assert_eq!(plan.next_due(), Some(0));
    assert_eq!(keys(&mut plan, 0), [(count - 1).to_string()]);
}

#[test]
fn retry_checks_the_destination_before_fetching() {
    let mut plan = follow();
    receive(&mut plan, &[put("theirs", 1), put("broken", 1)]);
    let named = |before| vec![("theirs".to_owned(), before), ("broken".to_owned(), before)];
    assert_eq!(take(&mut plan, 0), named(PriorState::Nothing));
    plan.settle(&key("theirs"), 0, Outcome::Kept, 0);
    plan.fail(&key("broken"), 1, 0);
    assert_eq!(take(&mut plan, MAX_BACKOFF_MS), named(PriorState::Other));
    plan.settle(&key("theirs"), 0, Outcome::Kept, 0);
    plan.fail(&key("broken"), 1, 0);
    // That also applies to a newer version.
    receive(&mut plan, &[put("theirs", 2), put("broken", 2), put("new", 1)]);
    let expected = [named(PriorState::Other), vec![("new".to_owned(), PriorState::Nothing)]].concat();
    assert_eq!(take(&mut plan, 0), expected);
}
