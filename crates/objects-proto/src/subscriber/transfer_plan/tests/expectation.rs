use std::collections::BTreeSet;

use super::*;

#[test]
fn only_puts_before_the_cut_are_awaited() {
    let mut plan = follow();
    receive(&mut plan, &[put("before", 1), put("after", 1)]);
    assert_eq!(plan.expectation(&key("before"), 1), Expectation::Behind);
    assert_eq!(plan.expectation(&key("after"), 1), Expectation::InFlight);
    assert_eq!(plan.expectation(&key("other"), 1), Expectation::Absent);
    assert_eq!(plan.outstanding(1), Outstanding { objects: 1, is_transferring: false });
    next_put(&mut plan, 0);
    assert_eq!(plan.outstanding(1), Outstanding { objects: 1, is_transferring: true });
    done(&mut plan, "before", 0);
    assert_eq!(plan.outstanding(1), Outstanding::default());
    assert!(matches!(plan.expectation(&key("before"), 1), Expectation::Present(_)));
}

#[test]
fn a_put_that_keeps_failing_is_expected_at_the_destination() {
    let mut plan = follow();
    receive(&mut plan, &[put("a", 1)]);
    for now in [0, MAX_BACKOFF_MS, 2 * MAX_BACKOFF_MS] {
        assert_eq!(plan.expectation(&key("a"), 1), Expectation::Behind);
        next_put(&mut plan, now);
        plan.fail(&key("a"), 0, now);
    }
    assert!(matches!(plan.expectation(&key("a"), 1), Expectation::Present(_)));
}

#[test]
fn a_delete_is_in_flight_unless_it_is_held() {
    let mut plan = filled(20);
    delete_first(&mut plan, 15);
    assert_eq!(plan.expectation(&key("0"), plan.received()), Expectation::Deleted);
    plan.confirm_deletes();
    assert_eq!(plan.expectation(&key("0"), plan.received()), Expectation::InFlight);
}

#[test]
fn a_cursor_survives_a_reload_that_assigns_other_slots() {
    let (first, cursor) = filled(20).expectations(None, 8, 20);
    let mut reloaded = follow();
    receive(&mut reloaded, &(0..20).rev().map(|n| put(&n.to_string(), 1)).collect::<Vec<_>>());
    let (rest, end) = reloaded.expectations(cursor.as_ref(), 12, 20);
    let keys: BTreeSet<_> = first.into_iter().chain(rest).map(|(key, _)| key).collect();
    assert_eq!((keys.len(), end), (20, None));
}
