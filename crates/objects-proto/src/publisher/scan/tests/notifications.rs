//! Changes that notifications report, without a listing.

use std::cell::RefCell;

use super::barriers::{author, names};
use super::*;

fn written(version: u64) -> NotifiedChange {
    NotifiedChange::Written(Some(format!("e{version}")))
}

/// An author whose catalog has these objects, and which has no reason to list again.
fn synced(objects: &[ScannedObject]) -> Author {
    let mut author = author(&[]);
    author.list(objects, healthy(objects));
    while author.try_list_table(objects).is_some() {
        author.work(healthy(objects));
    }
    author.needs_listing();
    author
}

impl Author {
    /// Runs requests and timers until no notification is left. Returns the logged entries and the requests.
    fn settle(&mut self, respond: impl Fn(&ScanRequest) -> ScanResult) -> (Vec<CatalogEntry>, Vec<String>) {
        let requests = RefCell::new(Vec::new());
        let respond = |request: &ScanRequest| {
            let kind = match request {
                ScanRequest::Read { .. } => "read",
                ScanRequest::Find(_) => "find",
                ScanRequest::CheckKey(_) => "glance",
                ScanRequest::Witness(_) => "witness",
            };
            requests.borrow_mut().push(format!("{kind} {}", request.key()));
            respond(request)
        };
        let mut logged = Vec::new();
        for _ in 0..50 {
            logged.extend(self.work(respond));
            self.now = self.scheduler.next_due().unwrap_or(self.now).max(self.now);
        }
        assert_eq!(self.scheduler.notified(), 0, "{:?}", self.scheduler);
        (logged, requests.into_inner())
    }

    fn needs_listing(&mut self) -> bool {
        self.scheduler.take_listing_request() | self.scheduler.take_missed(u64::MAX)
    }
}

#[test]
fn only_a_logged_change_without_a_notification_is_unreported() {
    let mut author = synced(&[seen("deleted", 1), seen("stale", 2)]);
    author.scheduler.expect_notifications();
    let listed = [seen("late", 1), seen("silent", 1), seen("stale", 1)];
    author.list(&listed, healthy(&[seen("late", 1), seen("silent", 1), seen("stale", 2)]));
    assert_eq!(author.scheduler.take_unreported(author.now), []);
    author.scheduler.notify(key("late"), written(1));
    assert_eq!(author.scheduler.take_unreported(u64::MAX), [key("deleted"), key("silent")]);
}

#[test]
fn a_put_and_a_delete_cost_the_same_requests_in_any_bucket() {
    for count in [1, 4_096] {
        let mut objects: Vec<_> = (1..=count).rev().map(|number| seen(&number.to_string(), 1)).collect();
        let mut author = synced(&objects);
        objects.push(seen("new", 2));
        author.scheduler.notify(key("new"), written(2));
        let (logged, requests) = author.settle(healthy(&objects));
        assert_eq!(logged, [CatalogEntry::Put(put(&seen("new", 2)))]);
        assert_eq!(requests, ["glance new", "read new"]);
        objects.pop();
        author.scheduler.notify(key("new"), NotifiedChange::Deleted);
        let (logged, requests) = author.settle(healthy(&objects));
        assert_eq!(logged, [CatalogEntry::Delete(key("new"))]);
        assert_eq!(requests, ["glance new", "witness 1", "find new"]);
        assert!(!author.needs_listing());
    }
}

#[test]
fn a_delete_without_a_witness_waits_for_a_listing_that_has_an_object() {
    let mut author = synced(&[seen("a", 1), seen("b", 1)]);
    author.scheduler.notify(key("a"), NotifiedChange::Deleted);
    assert_eq!(author.settle(healthy(&[])).0, []);
    assert!(author.needs_listing());
    assert_eq!(author.list(&[], healthy(&[])), []);
    let objects = [seen("c", 1)];
    author.scheduler.notify(key("c"), written(1));
    assert_eq!(names(&author.settle(healthy(&objects)).0), ["c"]);
    assert!(author.needs_listing());
    assert_eq!(names(&author.list(&objects, healthy(&objects))), ["a", "b"]);
}

#[test]
fn a_notified_object_replaces_deleted_witnesses() {
    let mut author = synced(&[seen("old", 1)]);
    let objects = [seen("new", 1)];
    author.scheduler.notify(key("new"), written(1));
    author.scheduler.notify(key("old"), NotifiedChange::Deleted);
    assert_eq!(names(&author.settle(healthy(&objects)).0), ["new", "old"]);
    assert!(!author.needs_listing());
}

#[test]
fn a_change_that_is_not_visible_yet_is_rechecked() {
    let before = [seen("a", 1), seen("changed", 1), seen("gone", 1)];
    let mut author = synced(&before);
    author.scheduler.notify(key("changed"), written(2));
    author.scheduler.notify(key("gone"), NotifiedChange::Deleted);
    author.scheduler.notify(key("new"), written(1));
    author.scheduler.notify(key("never"), written(1));
    assert_eq!(author.work(healthy(&before)), []);
    let (logged, requests) = author.settle(healthy(&[seen("a", 1), seen("changed", 2), seen("new", 1)]));
    assert_eq!(names(&logged), ["changed", "new", "gone"]);
    assert_eq!(requests.iter().filter(|request| *request == "glance never").count(), 4);
    assert!(!author.needs_listing());
}

#[test]
fn a_failed_read_is_retried_and_reported_without_a_listing() {
    let mut author = synced(&[]);
    let objects = [seen("ice", 1)];
    let unreadable = |request: &ScanRequest| match request {
        ScanRequest::Read { .. } => failing("ice", &objects)(request),
        _ => healthy(&objects)(request),
    };
    author.scheduler.notify(key("ice"), written(1));
    assert_eq!(author.work(unreadable), []);
    author.now += MIN_BACKOFF_MS;
    assert_eq!(author.work(unreadable), [unread("ice")]);
    assert_eq!(Vec::from_iter(author.scheduler.take_unreadable()), [(key("ice"), "frozen".to_owned())]);
    assert_eq!(author.settle(healthy(&objects)).0, [CatalogEntry::Put(put(&objects[0]))]);
    assert!(!author.needs_listing());

    // A failing HEAD leaves the change unknown.
    author.scheduler.notify(key("ice"), written(2));
    assert_eq!(author.settle(failing("ice", &objects)).1.len(), 3);
    assert!(author.needs_listing());
}

#[test]
fn a_listed_change_counts_as_missed_unless_its_notification_follows() {
    let objects = [seen("a", 1), seen("new", 1)];
    for is_notified in [false, true] {
        let mut author = synced(&[seen("a", 1), seen("gone", 1)]);
        assert_eq!(names(&author.list(&objects, healthy(&objects))), ["new", "gone"]);
        assert!(!author.scheduler.take_missed(author.now));
        author.scheduler.notify(key("new"), written(1));
        if is_notified {
            author.scheduler.notify(key("gone"), NotifiedChange::Deleted);
        }
        assert_eq!(author.needs_listing(), !is_notified);
    }
}

#[test]
fn changes_during_the_first_listing_of_an_epoch_are_logged() {
    let listed = [seen("a", 1), seen("gone", 1), seen("tagged", 1)];
    let mut author = author(&listed.each_ref().map(|seen| CatalogEntry::Put(put(seen))));
    let red = Attributes::keep([("x-amz-tagging".to_owned(), "colour=red".to_owned())]);
    author.inventory.begin_listing();
    author.scheduler.notify(key("tagged"), NotifiedChange::Tagged);
    let logged = author.work(|_| ScanResult::Described(listed[2].clone(), red.clone()));
    assert_eq!(logged, [CatalogEntry::Put(Put { attributes: red, ..put(&listed[2]) })]);
    listed.iter().for_each(|seen| author.scheduler.see(&mut author.inventory, seen.clone(), false, author.now));
    let objects = [listed[0].clone(), listed[2].clone()];
    author.work(healthy(&objects));
    author.scheduler.notify(key("gone"), NotifiedChange::Deleted);
    assert_eq!(author.work(healthy(&objects)), []);
    // This key is busy when the listing ends, and must not block `Complete`.
    author.scheduler.hint(key("temporary"));
    author.scheduler.end_listing(&mut author.inventory, true, author.now);
    assert_eq!(names(&author.settle(healthy(&objects)).0), ["gone", "complete"]);
}

#[test]
fn a_tables_delete_follows_a_commit_whose_notification_is_late() {
    let mut author = synced(&[seen("a", 1), seen("b", 1), seen("t/_delta_log/1.json", 1), seen("t/old", 1)]);
    let objects = [seen("a", 1), seen("b", 1), seen("t/_delta_log/1.json", 1), seen("t/_delta_log/2.json", 2)];
    author.scheduler.notify(key("t/old"), NotifiedChange::Deleted);
    let mut logged = author.work(healthy(&objects));
    for _ in 0..3 {
        author.try_list_table(&objects).iter().for_each(|prefix| assert_eq!(prefix, "t/"));
        logged.extend(author.work(healthy(&objects)));
    }
    assert_eq!(names(&logged), ["t/_delta_log/2.json", "t/old"]);
    assert!(!author.needs_listing() && author.scheduler.notified() == 0);
}

/// Writes, notifications, responses and commits interleave at random, and each response may be out of date.
#[test]
fn the_catalog_converges_whatever_the_order() {
    for seed in 0..200 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut objects = vec![seen("witness", 1)];
        let mut author = synced(&objects);
        let mut unsent = Vec::new();
        let mut responses = Vec::new();
        for version in 2..200 {
            let name = rng.u8(..3).to_string();
            match rng.u8(..8) {
                0 | 1 => {
                    objects.retain(|object| object.key.as_str() != name);
                    let is_put = rng.bool();
                    objects.extend(is_put.then(|| seen(&name, version)));
                    unsent.push((key(&name), if is_put { written(version) } else { NotifiedChange::Deleted }));
                }
                2 | 3 if !unsent.is_empty() => {
                    let (key, change) = unsent.swap_remove(rng.usize(..unsent.len()));
                    author.scheduler.notify(key, change);
                }
                4 | 5 if !responses.is_empty() => {
                    let (request, result) = responses.swap_remove(rng.usize(..responses.len()));
                    author.scheduler.on_result(&mut author.inventory, request, result, (author.now, author.now));
                }
                _ => {
                    if let Some(catalog) = author.scheduler.take() {
                        author.scheduler.on_committed(&mut author.inventory, catalog.entries());
                    }
                    while let Some(request) = author.scheduler.next(&author.inventory, author.now) {
                        let result = healthy(&objects)(&request);
                        responses.push((request, result));
                    }
                }
            }
            author.now += 10;
        }
        for (request, result) in responses {
            author.scheduler.on_result(&mut author.inventory, request, result, (author.now, author.now));
        }
        unsent.into_iter().for_each(|(key, change)| author.scheduler.notify(key, change));
        author.settle(healthy(&objects));
        let is_logged = |seen: &ScannedObject| author.inventory.has_put(&put(seen));
        assert!(objects.iter().all(is_logged) && author.inventory.keys().count() == objects.len(), "seed {seed}");
        assert!(!author.needs_listing() && author.scheduler.pending() == Some(0), "seed {seed}");
    }
}
