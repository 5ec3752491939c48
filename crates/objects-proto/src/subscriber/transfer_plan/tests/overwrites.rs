use super::*;

fn guarded(count: usize) -> TransferPlan {
    filled(count).with_overwrite_guard(true)
}

fn versions(names: std::ops::Range<usize>, version: u8) -> Vec<CatalogEntry> {
    names.map(|name| put(&name.to_string(), version)).collect()
}

#[test]
fn a_mass_overwrite_waits_while_new_objects_arrive() {
    let mut plan = guarded(50);
    receive(&mut plan, &versions(0..12, 2));
    receive(&mut plan, &[put("new", 1)]);
    assert_eq!(work(&mut plan, 100 * QUIET).iter().map(Task::key).collect::<Vec<_>>(), [&key("new")]);
    assert_eq!(plan.overwrites_held(), Some(HeldOverwrites { count: 12, of: 51 }));
    assert!(plan.expedite(&key("0")).is_none() && plan.next_due().is_none() && plan.needs_older());
    plan.confirm_overwrites();
    assert!(plan.may_overwrite(&key("0")));
    assert_eq!(work(&mut plan, 100 * QUIET).len(), 12);
}

#[test]
fn restoring_the_source_ends_the_hold() {
    let mut plan = guarded(50);
    receive(&mut plan, &versions(0..20, 2));
    assert_eq!(work(&mut plan, QUIET), []);
    receive(&mut plan, &versions(0..20, 1));
    assert_eq!((plan.overwrites_held(), plan.lag().objects), (None, 0));
}

#[test]
fn overwrites_add_up_within_a_minute_and_waiting_releases_none() {
    let mut plan = guarded(50);
    for (names, now, applied) in [(0..8, 0, 8), (8..16, 60_000, 8), (16..24, 119_000, 0), (24..25, 900_000, 0)] {
        plan.receive(plan.received(), &versions(names, 2), now);
        assert_eq!(work(&mut plan, now), []);
        assert_eq!(work(&mut plan, now + QUIET).len(), applied, "at {now}");
    }
}

#[test]
fn a_key_counts_once() {
    let mut plan = guarded(12);
    for version in 2..40 {
        receive(&mut plan, &versions(0..1, version));
        assert_eq!(work(&mut plan, QUIET).len(), 1);
    }
}

#[test]
fn a_replay_restores_the_hold() {
    let entries = [versions(0..50, 1), versions(0..8, 2), versions(8..16, 2)].concat();
    let mut plan = guarded(50);
    for part in entries[50..].chunks(8) {
        receive(&mut plan, part);
        work(&mut plan, QUIET);
    }
    let mut restarted = follow().with_overwrite_guard(true);
    restarted.restore(plan.progress().clone());
    receive(&mut restarted, &entries);
    restarted.start();
    assert_eq!(restarted.overwrites_held(), Some(HeldOverwrites { count: 8, of: 50 }));
    assert_eq!(work(&mut restarted, QUIET), []);
}

#[test]
fn copies_that_only_a_write_finds_count_too() {
    let mut plan = follow().with_overwrite_guard(true);
    receive(&mut plan, &versions(0..11, 2));
    while let Some(task) = plan.next(0) {
        assert!(!plan.may_overwrite(task.key()));
        plan.report_overwrite(task.key(), task.entry(), 0);
    }
    assert_eq!(work(&mut plan, 100 * QUIET), []);
    assert_eq!(plan.overwrites_held().map(|held| held.count), Some(11));
}
