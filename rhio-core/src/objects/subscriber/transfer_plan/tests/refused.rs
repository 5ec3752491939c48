//! What costs much is not tried in vain again and again, and holds up nothing else.

use super::*;

/// Takes everything that is due: key, and what is known to be there.
fn take(landing: &mut TransferPlan, now: u64) -> Vec<(String, Before)> {
    let tasks = std::iter::from_fn(|| match landing.next(now)? {
        Task::Land { key, before, .. } => Some((key.as_str().to_owned(), before)),
        task => panic!("{task:?}"),
    });
    tasks.collect()
}

fn keys(landing: &mut TransferPlan, now: u64) -> Vec<String> {
    take(landing, now).into_iter().map(|(key, _)| key).collect()
}

fn of_size(name: &str, size: u64) -> CatalogEntry {
    let CatalogEntry::Put(put) = put(name, 1) else { unreachable!() };
    CatalogEntry::Put(Put { size, ..put })
}

#[test]
fn of_what_is_forbidden_in_a_folder_one_is_tried_at_a_time() {
    let mut landing = follow();
    say(&mut landing, &[put("a/1", 1), put("a/2", 1), put("a/3", 1), put("b/1", 1)]);
    let refuse = |landing: &mut TransferPlan, name: &str, entry, now| {
        landing.refuse(&key(name), entry, Refusal::Forbidden, now);
    };
    assert_eq!(keys(&mut landing, 0).len(), 4, "each is tried once");
    for (entry, name) in (0..).zip(["a/1", "a/2", "a/3", "b/1"]) {
        refuse(&mut landing, name, entry, 0);
    }
    assert_eq!((landing.next(FIRST_RETRY_MS - 1), landing.next_due()), (None, Some(FIRST_RETRY_MS)));
    assert_eq!(keys(&mut landing, FIRST_RETRY_MS), ["a/1", "b/1"]);
    refuse(&mut landing, "a/1", 0, 1000);
    done(&mut landing, "b/1", 3);
    // They take turns, with growing waits.
    assert_eq!(landing.next_due(), Some(3000));
    assert_eq!(keys(&mut landing, 3000), ["a/2"]);
    assert!(landing.is_trial(&key("a/2")));
    // One that lands lets all others be tried at once.
    done(&mut landing, "a/2", 1);
    assert_eq!(landing.next_due(), Some(0));
    assert_eq!(keys(&mut landing, 3000), ["a/1", "a/3"]);
    assert!(!landing.is_trial(&key("a/1")));
    refuse(&mut landing, "a/1", 0, 3000);
    refuse(&mut landing, "a/3", 2, 3000);
    // So does somebody who asks for everything that is lacking.
    landing.begin_check();
    for name in ["a/2", "b/1"] {
        landing.see(&key(name), 1, "");
    }
    landing.end_check();
    assert_eq!(keys(&mut landing, 3000), ["a/1", "a/3"]);
    done(&mut landing, "a/1", 0);
    done(&mut landing, "a/3", 2);
    assert_eq!((landing.progress().low(), landing.next_due()), (4, None));
}

#[test]
fn where_there_is_no_room_the_smallest_is_tried() {
    let mut landing = TransferPlan::new(Deletes::Keep);
    say(&mut landing, &[put("large", 9), put("small", 3), put("medium", 5)]);
    assert_eq!(keys(&mut landing, 0).len(), 3);
    for (entry, name) in (0..).zip(["large", "small", "medium"]) {
        landing.refuse(&key(name), entry, Refusal::Full, 0);
    }
    assert_eq!(keys(&mut landing, 1000), ["large"]);
    landing.refuse(&key("large"), 0, Refusal::Full, 1000);
    // It is the turn of the smallest, until its author deletes it.
    say(&mut landing, &[delete("small")]);
    assert_eq!((landing.next(2999), keys(&mut landing, 3000)), (None, vec!["medium".to_owned()]));
    // Something else is wrong with it: the others do not wait for that.
    landing.fail(&key("medium"), 2, 3000);
    assert_eq!(keys(&mut landing, 3000), ["large"]);
    done(&mut landing, "large", 0);
    assert_eq!(keys(&mut landing, u64::MAX), ["medium"]);
}

#[test]
fn small_objects_pass_large_ones() {
    let mut landing = follow();
    let count = MAX_LARGE as u64 + 1;
    let large: Vec<_> = (0..count).map(|number| of_size(&number.to_string(), SMALL + 1)).collect();
    say(&mut landing, &large);
    say(&mut landing, &[of_size("small", SMALL)]);
    let taken = keys(&mut landing, 0);
    assert_eq!((taken.len(), taken.last().map(String::as_str)), (MAX_LARGE + 1, Some("small")));
    assert_eq!(landing.next_due(), None);
    landing.fail(&key("7"), 7, 0);
    assert_eq!(landing.next_due(), Some(0));
    assert_eq!(keys(&mut landing, 0), [(count - 1).to_string()]);
}

#[test]
fn what_was_tried_is_looked_at_before_it_is_brought_again() {
    let mut landing = follow();
    say(&mut landing, &[put("theirs", 1), put("broken", 1)]);
    let named = |before| vec![("theirs".to_owned(), before), ("broken".to_owned(), before)];
    assert_eq!(take(&mut landing, 0), named(Before::Nothing));
    landing.settle(&key("theirs"), 0, Outcome::Kept, 0);
    landing.fail(&key("broken"), 1, 0);
    assert_eq!(take(&mut landing, LAST_RETRY_MS), named(Before::Other));
    landing.settle(&key("theirs"), 0, Outcome::Kept, 0);
    landing.fail(&key("broken"), 1, 0);
    // Also when it is another version.
    say(&mut landing, &[put("theirs", 2), put("broken", 2), put("new", 1)]);
    let expected = [named(Before::Other), vec![("new".to_owned(), Before::Nothing)]].concat();
    assert_eq!(take(&mut landing, 0), expected);
}
