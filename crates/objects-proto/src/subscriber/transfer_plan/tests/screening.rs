use super::*;

fn screened() -> TransferPlan {
    follow().with_markers(CommitMarkers::standard()).with_screening(true)
}

/// Answers every lookup: content of these versions is granted, and the rest gets `other`.
fn decide(plan: &mut TransferPlan, granted: &[u8], other: Admission) {
    for (key, hash) in plan.take_unchecked(100) {
        let admission = if granted.contains(&hash.as_bytes()[0]) { Admission::Granted } else { other };
        assert!(plan.set_admission(&key, &hash, admission));
    }
}

fn keys(plan: &mut TransferPlan) -> Vec<String> {
    work(plan, 10 * QUIET).iter().map(|task| task.key().as_str().to_owned()).collect()
}

#[test]
fn only_admitted_content_is_stored_and_the_rest_blocks_nothing() {
    let mut plan = screened();
    receive(&mut plan, &[put("a", 1), put("b", 2), put("c", 3)]);
    assert_eq!(plan.expedite(&key("a")), None);
    assert!(keys(&mut plan).is_empty());
    decide(&mut plan, &[2], Admission::Denied);
    assert_eq!(keys(&mut plan), ["b"]);
    assert_eq!(plan.screened(), AdmissionCounts { pending: 0, denied: 2, denied_bytes: 4 });
    assert_eq!(plan.next_due(), None);

    plan.recheck_admission(Some(&hash(3)));
    decide(&mut plan, &[1, 3], Admission::Denied);
    assert_eq!(keys(&mut plan), ["c"]);
    receive(&mut plan, &[delete("a")]);
    assert_eq!((plan.screened(), plan.unadmitted().count()), (AdmissionCounts::default(), 0));
}

#[test]
fn a_grant_covers_one_version_and_can_be_withdrawn() {
    let mut plan = screened();
    receive(&mut plan, &[put("a", 1), put("b", 2)]);
    decide(&mut plan, &[1, 2], Admission::Pending);
    receive(&mut plan, &[put("a", 3)]);
    assert!(!plan.set_admission(&key("a"), &hash(1), Admission::Granted));
    plan.recheck_admission(Some(&hash(2)));
    assert!(keys(&mut plan).is_empty());
    assert_eq!(plan.screened().pending, 2);
}

#[test]
fn a_marker_waits_for_held_data_and_needs_its_own_grant() {
    let mut plan = screened();
    receive(&mut plan, &[put("t/part", 1), put("t/_SUCCESS", 2), put("t/_SUCCESS", 3)]);
    assert!(keys(&mut plan).is_empty(), "not even an early download");
    decide(&mut plan, &[3], Admission::Pending);
    receive(&mut plan, &[put("t/_SUCCESS", 4)]);
    decide(&mut plan, &[], Admission::Pending);
    assert!(keys(&mut plan).is_empty());
    plan.recheck_admission(None);
    decide(&mut plan, &[1, 4], Admission::Pending);
    let marker = next_put(&mut plan, 0);
    assert_eq!(marker, ("t/_SUCCESS".to_owned(), 3, 4), "downloaded ahead of its data");
    assert_eq!(plan.is_released(&key("t/_SUCCESS")), Some(false));
    assert_eq!(keys(&mut plan), ["t/part"]);
    assert_eq!(plan.is_released(&key("t/_SUCCESS")), Some(true));
}

#[test]
fn a_rename_to_denied_content_still_deletes() {
    let mut plan = screened();
    receive(&mut plan, &[put("old", 1)]);
    decide(&mut plan, &[1], Admission::Denied);
    assert_eq!(keys(&mut plan), ["old"]);
    receive(&mut plan, &[put("new", 1), delete("old")]);
    decide(&mut plan, &[], Admission::Denied);
    assert_eq!(keys(&mut plan), ["old"]);
}
