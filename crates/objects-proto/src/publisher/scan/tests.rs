use std::cell::Cell;
use std::collections::BTreeMap;

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::{CatalogEntry, Put, Unread};
use rhio_core::object::Attributes;

use super::failures::{MAX_BACKOFF_MS, MIN_BACKOFF_MS, REASON_ABSENT, REASON_CHANGING};
use super::fixtures::{key, put, seen};
use super::hidden::REASON_INACCESSIBLE;
use super::*;

mod barriers;
mod bounds;
mod catch_up;
mod deletes;
mod notifications;

const QUIET_PERIOD_MS: u64 = 2_000;

/// An author whose entries are durable immediately.
struct Author {
    scheduler: ScanScheduler,
    inventory: Inventory,
    now: u64,
}

impl Author {
    fn new(previous: &[CatalogEntry], quiet_period_ms: u64) -> Self {
        let mut older = Inventory::new();
        previous.iter().for_each(|entry| older.apply(entry));
        Self { scheduler: ScanScheduler::new(older, false, quiet_period_ms), inventory: Inventory::new(), now: 100_000 }
    }

    /// Lists these objects, runs all due requests, and returns the logged entries.
    fn list(&mut self, objects: &[ScannedObject], respond: impl Fn(&ScanRequest) -> ScanResult) -> Vec<CatalogEntry> {
        self.inventory.begin_listing();
        for seen in objects {
            self.scheduler.see(&mut self.inventory, seen.clone(), false, self.now);
        }
        self.scheduler.end_listing(&mut self.inventory, true, self.now);
        self.work(respond)
    }

    fn work(&mut self, respond: impl Fn(&ScanRequest) -> ScanResult) -> Vec<CatalogEntry> {
        while let Some(request) = self.scheduler.next(&self.inventory, self.now) {
            let result = respond(&request);
            self.scheduler.on_result(&mut self.inventory, request, result, (self.now, self.now));
        }
        let mut logged = Vec::new();
        while let Some(catalog) = self.scheduler.take() {
            self.scheduler.on_committed(&mut self.inventory, catalog.entries());
            logged.extend_from_slice(catalog.entries());
        }
        logged
    }

    /// Advances the clock and lists one object every five seconds. `present` maps a time to its listed and served
    /// versions.
    fn run_for(
        &mut self,
        seconds: u64,
        reads: &Cell<u32>,
        present: impl Fn(u64) -> (ScannedObject, ScannedObject),
    ) -> Vec<CatalogEntry> {
        let mut logged = Vec::new();
        for second in 0..seconds {
            self.now += 1_000;
            let (listed, served) = present(self.now);
            let respond = |request: &ScanRequest| {
                let result = healthy(std::slice::from_ref(&served))(request);
                reads.set(reads.get() + u32::from(matches!(result, ScanResult::Put(_))));
                result
            };
            logged.extend(if second % 5 == 0 { self.list(&[listed], respond) } else { self.work(respond) });
        }
        logged
    }
}

/// Responds like a healthy bucket with these objects.
fn healthy(objects: &[ScannedObject]) -> impl Fn(&ScanRequest) -> ScanResult {
    let objects = objects.to_vec();
    move |request| {
        let present = objects.iter().find(|seen| seen.key == *request.key()).cloned();
        match (request, present) {
            (_, None) => ScanResult::Gone,
            (ScanRequest::Read { seen, exact: true }, Some(present)) if present != *seen => {
                ScanResult::Changed(Some(present))
            }
            (ScanRequest::Read { .. }, Some(present)) => ScanResult::Put(put(&present)),
            (_, Some(present)) => ScanResult::There(present),
        }
    }
}

/// Like [`healthy`], but requests for `name` fail.
fn failing(name: &'static str, objects: &[ScannedObject]) -> impl Fn(&ScanRequest) -> ScanResult {
    let rest = healthy(objects);
    move |request| if request.key().as_str() == name { ScanResult::Failed("frozen".to_owned()) } else { rest(request) }
}

fn unread(name: &str) -> CatalogEntry {
    CatalogEntry::Unread(Unread::new(key(name), 1, "frozen"))
}

#[test]
fn unreadable_object_is_logged_and_blocks_nothing() {
    // "x" was deleted between the epochs.
    let mut author = Author::new(&[CatalogEntry::Put(put(&seen("x", 1))), CatalogEntry::Put(put(&seen("y", 1)))], 0);
    let present = [seen("ice", 1), seen("y", 1)];
    let respond = failing("ice", &present);
    assert_eq!(author.list(&present, &respond), [CatalogEntry::Put(put(&present[1]))]);
    assert_eq!(
        (author.scheduler.pending(), author.scheduler.unread().count()),
        (Some(1), 0),
        "one failure may be transient"
    );
    author.now += MIN_BACKOFF_MS;
    assert_eq!(author.list(&present, &respond), [unread("ice"), CatalogEntry::Complete]);
    assert_eq!(author.list(&present, &respond), [], "logged only once");
    assert_eq!(author.scheduler.unread().collect::<Vec<_>>(), [(&key("ice"), "frozen")]);
    assert_eq!(
        (author.scheduler.pending(), author.inventory.unread(), author.inventory.is_complete()),
        (Some(0), 1, true)
    );
    // The object becomes readable.
    author.now += MAX_BACKOFF_MS;
    assert_eq!(author.list(&present, healthy(&present)), [CatalogEntry::Put(put(&present[0]))]);
    assert_eq!((author.inventory.unread(), author.scheduler.unread().count()), (0, 0));
}

#[test]
fn failed_read_during_first_listing_delays_complete() {
    let mut author = Author::new(&[], 0);
    let present = [seen("ice", 1)];
    author.inventory.begin_listing();
    author.scheduler.see(&mut author.inventory, present[0].clone(), false, author.now);
    assert_eq!(author.work(failing("ice", &present)), []);
    author.scheduler.end_listing(&mut author.inventory, true, author.now);
    // `Complete` would make subscribers delete the object.
    assert_eq!(author.work(healthy(&present)), []);
    author.now += MIN_BACKOFF_MS;
    assert_eq!(author.list(&present, healthy(&present)), [CatalogEntry::Put(put(&present[0])), CatalogEntry::Complete]);
}

#[test]
fn new_version_skips_the_backoff() {
    let mut author = Author::new(&[], 0);
    let (old, new) = ([seen("k", 1)], [seen("k", 2)]);
    author.list(&old, failing("k", &old));
    assert_eq!(author.list(&old, healthy(&old)), [], "the backoff has not expired");
    assert_eq!(author.list(&new, healthy(&new)), [CatalogEntry::Put(put(&new[0])), CatalogEntry::Complete]);
}

#[test]
fn inaccessible_object_keeps_its_previous_entry() {
    let old = [seen("hidden/a", 1), seen("gone", 1), seen("left-out", 1)];
    let entries: Vec<_> = old.iter().map(|seen| CatalogEntry::Put(put(seen))).collect();
    let mut author = Author::new(&entries, 0);
    let present = [seen("left-out", 1), seen("new", 1)];
    // Listing and HEAD both fail for the folder. The listing also omits an existing key.
    let respond = failing("hidden/a", &present);
    let logged = author.list(&present[1..], &respond);
    assert_eq!(logged, [CatalogEntry::Put(put(&present[1])), CatalogEntry::Put(put(&present[0]))]);
    author.now += MIN_BACKOFF_MS;
    let logged = author.list(&present, &respond);
    assert_eq!(logged, [entries[0].clone(), CatalogEntry::Complete], "only 'gone' is omitted");
}

#[test]
fn read_waits_for_the_quiet_period() {
    let mut author = Author::new(&[], QUIET_PERIOD_MS);
    let (old, first) = (seen("old", 1), seen("new", author.now - 500));
    let present = [old.clone(), first.clone()];
    assert_eq!(author.list(&present, healthy(&present)), [CatalogEntry::Put(put(&old))]);
    assert_eq!((author.scheduler.pending(), author.scheduler.next_due()), (Some(1), Some(author.now + 1_500)));
    // The object changes again, without a new listing.
    author.now += 1_500;
    let present = [old.clone(), seen("new", author.now - 100)];
    assert_eq!(author.work(healthy(&present)), []);
    assert_eq!(author.scheduler.next_due(), Some(author.now + 1_900));
    author.now += 1_900;
    assert_eq!(author.work(healthy(&present)), [CatalogEntry::Put(put(&present[1])), CatalogEntry::Complete]);
    // The bucket's clock is ahead.
    let present = [old, present[1].clone(), seen("ahead", author.now + 3_600_000)];
    assert_eq!(author.list(&present, healthy(&present)), []);
    author.now += QUIET_PERIOD_MS;
    assert_eq!(author.work(healthy(&present)), [CatalogEntry::Put(put(&present[2]))]);
}

#[test]
fn constantly_changing_object_is_logged_as_unreadable() {
    let mut author = Author::new(&[], QUIET_PERIOD_MS);
    let mut logged = Vec::new();
    for _ in 0..200 {
        author.now += 200;
        let present = [seen("log", author.now)];
        author.scheduler.hint(key("log"));
        logged.extend(author.list(&present, healthy(&present)));
    }
    assert_eq!(logged, [CatalogEntry::Unread(Unread::new(key("log"), 1, REASON_CHANGING)), CatalogEntry::Complete]);
    let present = [seen("log", author.now)];
    author.now += QUIET_PERIOD_MS;
    assert_eq!(author.list(&present, healthy(&present)), [CatalogEntry::Put(put(&present[0]))]);
}

#[test]
fn listed_version_that_is_never_served_is_read_once() {
    for quiet_period_ms in [0, QUIET_PERIOD_MS] {
        let mut author = Author::new(&[], quiet_period_ms);
        let (listed, served) = ([seen("k", 1)], [seen("k", 2)]);
        let reads = std::cell::Cell::new(0);
        let respond = |request: &ScanRequest| {
            let result = healthy(&served)(request);
            reads.set(reads.get() + u32::from(matches!(result, ScanResult::Put(_))));
            result
        };
        assert_eq!(author.list(&listed, respond), [CatalogEntry::Put(put(&served[0])), CatalogEntry::Complete]);
        for _ in 0..2 {
            assert_eq!(author.list(&listed, respond), []);
        }
        assert_eq!(
            (reads.get(), author.scheduler.version_mismatches()),
            (1, Some((&key("k"), 1))),
            "quiet period: {quiet_period_ms}"
        );
        assert_eq!(author.list(&listed, |request| panic!("{request:?}")), []);
        assert_eq!((author.scheduler.pending(), author.scheduler.unread().count()), (Some(0), 0));
        // It is overwritten.
        let new = [seen("k", 3)];
        assert_eq!(
            (author.list(&new, healthy(&new)), author.scheduler.version_mismatches()),
            (vec![CatalogEntry::Put(put(&new[0]))], None)
        );
    }
}

/// The mtime drifts in listings, in reads, or in both.
#[test]
fn object_with_response_time_as_mtime_is_read_once() {
    for (listed_drifts, served_drifts) in [(true, true), (true, false), (false, true)] {
        for quiet_period_ms in [0, QUIET_PERIOD_MS] {
            let (mut author, reads) = (Author::new(&[], quiet_period_ms), Cell::new(0));
            let at =
                |now: u64, drifts: bool| ScannedObject { modified: if drifts { now } else { 50_000 }, ..seen("k", 1) };
            let logged = author.run_for(60, &reads, |now| (at(now, listed_drifts), at(now, served_drifts)));
            assert!(matches!(&logged[..], [CatalogEntry::Put(_), CatalogEntry::Complete]), "{logged:?}");
            assert_eq!(
                (reads.get(), author.scheduler.version_mismatches()),
                (1, Some((&key("k"), 1))),
                "{listed_drifts} {quiet_period_ms}"
            );
            assert_eq!((author.scheduler.pending(), author.scheduler.unread().count()), (Some(0), 0));
            // New content is still detected.
            let new = |now: u64| ScannedObject { modified: now, ..seen("k", 2) };
            let logged = author.run_for(5, &reads, |now| (new(now), new(now)));
            assert!(matches!(&logged[..], [CatalogEntry::Put(put)] if put.etag == "e2"), "{logged:?}");
            // So is a rewrite with the same content, once its mtime is stable.
            author.run_for(30, &reads, |now| (new(now), new(now)));
            let (still, before) = (new(author.now), reads.get());
            let logged = author.run_for(30, &reads, |_| (still.clone(), still.clone()));
            assert_eq!((logged, reads.get()), (vec![CatalogEntry::Put(put(&still))], before + 1));
            assert_eq!(author.scheduler.version_mismatches(), None);
        }
    }
}

/// The attributes may have changed, which listings do not show.
#[test]
fn rewrite_with_same_content_is_logged_again() {
    let mut author = Author::new(&[], 0);
    let first = seen("k", 1);
    let again = [ScannedObject { modified: 90_000, ..first.clone() }];
    author.list(std::slice::from_ref(&first), healthy(std::slice::from_ref(&first)));
    assert_eq!(author.list(&again, healthy(&again)), [], "the mtime may be the response time");
    author.now = author.scheduler.next_due().unwrap();
    assert_eq!(author.work(healthy(&again)), [CatalogEntry::Put(put(&again[0]))]);
    assert_eq!(author.list(&again, |request| panic!("{request:?}")), []);
}

/// Models a lagging server behind a load balancer.
#[test]
fn intermittently_stale_listings_cause_no_reread() {
    let mut author = Author::new(&[], 0);
    let (old, new) = ([seen("k", 1)], [seen("k", 2)]);
    let reads = std::cell::Cell::new(0);
    let respond = |request: &ScanRequest| {
        let result = healthy(&new)(request);
        reads.set(reads.get() + u32::from(matches!(result, ScanResult::Put(_))));
        result
    };
    assert_eq!(author.list(&new, respond), [CatalogEntry::Put(put(&new[0])), CatalogEntry::Complete]);
    for _ in 0..5 {
        assert_eq!(author.list(&old, respond), []);
        assert_eq!(author.list(&new, respond), []);
    }
    assert_eq!((reads.get(), author.scheduler.version_mismatches()), (1, None));
}

fn lost(name: &str) -> CatalogEntry {
    CatalogEntry::Unread(Unread::new(key(name), 1, REASON_ABSENT))
}

#[test]
fn listed_but_absent_object_is_logged_and_retried_with_backoff() {
    let mut author = Author::new(&[], 0);
    let (listed, present) = ([seen("ghost", 1), seen("y", 1)], [seen("y", 1)]);
    assert_eq!(author.list(&listed, healthy(&present)), [CatalogEntry::Put(put(&present[0])), CatalogEntry::Complete]);
    assert_eq!(author.scheduler.pending(), Some(0), "it may have been deleted since");
    assert_eq!(author.list(&listed, healthy(&present)), [lost("ghost")]);
    assert_eq!(author.scheduler.unread().collect::<Vec<_>>(), [(&key("ghost"), REASON_ABSENT)]);
    assert_eq!(author.list(&listed, |request| panic!("{request:?}")), [], "the backoff has not expired");
    let mut requests = 0;
    for _ in 0..720 {
        author.now += 5_000;
        let asked = std::cell::Cell::new(0);
        let respond = |request: &ScanRequest| {
            asked.set(asked.get() + 1);
            healthy(&present)(request)
        };
        assert_eq!(author.list(&listed, respond), []);
        requests += asked.get();
    }
    assert!(requests < 20, "{requests} in an hour");
    assert_eq!((author.scheduler.pending(), author.inventory.unread()), (Some(0), 1));
    assert_eq!(author.list(&present, healthy(&present)), [CatalogEntry::Delete(key("ghost"))]);
    assert_eq!(author.scheduler.unread().count(), 0);
}

/// Reads overlap with the listing, so a backoff may expire before the last page.
#[test]
fn listed_but_absent_object_is_logged_during_long_listings() {
    let mut author = Author::new(&[], 0);
    let (ghost, y) = (seen("ghost", 1), seen("y", 1));
    let present = [y.clone()];
    let mut logged = Vec::new();
    for _ in 0..4 {
        author.inventory.begin_listing();
        author.scheduler.see(&mut author.inventory, ghost.clone(), false, author.now);
        logged.extend(author.work(healthy(&present)));
        author.now += 20_000;
        author.scheduler.see(&mut author.inventory, y.clone(), false, author.now);
        author.scheduler.end_listing(&mut author.inventory, true, author.now);
        logged.extend(author.work(healthy(&present)));
    }
    assert_eq!(logged, [CatalogEntry::Put(put(&y)), CatalogEntry::Complete, lost("ghost")]);
}

#[test]
fn object_deleted_before_its_read_is_not_reported() {
    let mut author = Author::new(&[], 0);
    let present = [seen("y", 1)];
    for version in 0..5 {
        // Short-lived objects, under a new key and under a reused one.
        let listed = [seen(&format!("short{version}"), 1), seen("same", version), present[0].clone()];
        let logged = author.list(&listed, healthy(&present));
        assert!(logged.iter().all(|entry| !matches!(entry, CatalogEntry::Unread(_))), "{logged:?}");
        assert_eq!((author.scheduler.pending(), author.scheduler.unread().count()), (Some(0), 0));
    }
    assert_eq!(author.list(&present, |request| panic!("{request:?}")), []);
}

/// Subscribers must keep their copy of the old version.
#[test]
fn absent_new_version_is_not_a_delete() {
    let (old, new, y) = (seen("k", 1), seen("k", 2), seen("y", 1));
    // Whether a HEAD finds the version that cannot be read.
    for shown in [false, true] {
        let respond = |request: &ScanRequest| match request {
            ScanRequest::Read { seen, .. } if seen.key == new.key => ScanResult::Gone,
            request if shown => healthy(&[new.clone(), y.clone()])(request),
            request => healthy(std::slice::from_ref(&y))(request),
        };
        let mut author = Author::new(&[], 0);
        author.list(&[old.clone(), y.clone()], healthy(&[old.clone(), y.clone()]));
        assert_eq!(author.list(&[new.clone(), y.clone()], respond), []);
        assert_eq!(author.list(&[new.clone(), y.clone()], respond), [lost("k")]);
        // The same after a restart, with a new epoch.
        let mut author = Author::new(&[CatalogEntry::Put(put(&old)), CatalogEntry::Put(put(&y))], 0);
        assert_eq!(author.list(&[new.clone(), y.clone()], respond), [CatalogEntry::Put(put(&y))]);
        assert_eq!(author.list(&[new.clone(), y.clone()], respond), [lost("k"), CatalogEntry::Complete]);
        // The object really was deleted.
        let mut author = Author::new(&[CatalogEntry::Put(put(&old)), CatalogEntry::Put(put(&y))], 0);
        assert_eq!(author.list(&[new.clone(), y.clone()], respond), [CatalogEntry::Put(put(&y))]);
        assert_eq!(author.list(std::slice::from_ref(&y), healthy(std::slice::from_ref(&y))), [CatalogEntry::Complete]);
    }
}

#[test]
fn readable_old_version_does_not_mask_an_unreadable_new_one() {
    let mut author = Author::new(&[], 0);
    let (old, new) = ([seen("k", 1)], [seen("k", 2)]);
    author.list(&old, healthy(&old));
    author.scheduler.hint(key("k"));
    assert_eq!(author.work(failing("k", &new)), []);
    author.now += MIN_BACKOFF_MS;
    assert_eq!(author.list(&new, failing("k", &new)), [], "one failure may be transient");
    author.now += MAX_BACKOFF_MS;
    assert_eq!(author.list(&new, failing("k", &new)), [unread("k")]);
}

#[test]
fn hint_detects_changes_but_not_deletes() {
    let mut author = Author::new(&[], 0);
    let present = [seen("a", 1), seen("b", 1)];
    author.list(&present, healthy(&present));
    let now = [seen("a", 2)];
    author.scheduler.hint(key("a"));
    author.scheduler.hint(key("b"));
    assert_eq!(author.work(healthy(&now)), [CatalogEntry::Put(put(&now[0]))]);
    assert_eq!(author.list(&now, healthy(&now)), [CatalogEntry::Delete(key("b"))]);
}

/// Listings do not show changed tags.
#[test]
fn attribute_change_is_logged_without_rehashing() {
    let mut author = Author::new(&[], 0);
    let (a, b) = (seen("a", 1), seen("b", 1));
    let objects = [a.clone(), b.clone()];
    author.list(&objects, healthy(&objects));
    let red = Attributes::keep([("x-amz-tagging".to_owned(), "colour=red".to_owned())]);
    let tagged = |request: &ScanRequest| match request {
        ScanRequest::CheckKey(key) => {
            let present = objects.iter().find(|seen| seen.key == *key).cloned().unwrap();
            ScanResult::Described(present, if key.as_str() == "a" { red.clone() } else { Attributes::default() })
        }
        request => healthy(&objects)(request),
    };
    author.scheduler.hint(key("a"));
    author.scheduler.hint(key("b"));
    let expected = CatalogEntry::Put(Put { attributes: red.clone(), ..put(&a) });
    assert_eq!(author.work(tagged), [expected]);
    author.scheduler.hint(key("a"));
    assert_eq!(author.work(tagged), []);
}

/// Listings with whole-second mtimes do not show this change.
#[test]
fn attribute_change_within_the_same_second_is_logged() {
    let mut author = Author::new(&[], 0);
    let present = [seen("a", author.now), seen("old", author.now - 2_000)];
    let first = [CatalogEntry::Put(put(&present[0])), CatalogEntry::Put(put(&present[1])), CatalogEntry::Complete];
    assert_eq!(author.list(&present, healthy(&present)), first);
    assert_eq!(author.list(&present, |request| panic!("{request:?}")), []);
    author.now = author.scheduler.next_due().unwrap();
    let red = Attributes::keep([("x-amz-meta-colour".to_owned(), "red".to_owned())]);
    let logged = author.work(|request| match request {
        ScanRequest::CheckKey(key) if *key == present[0].key => ScanResult::Described(present[0].clone(), red.clone()),
        request => panic!("{request:?}"),
    });
    assert_eq!(logged, [CatalogEntry::Put(Put { attributes: red.clone(), ..put(&present[0]) })]);
    assert_eq!((author.scheduler.next_due(), author.scheduler.pending()), (None, Some(0)));
}

/// A read gets the attributes at its start.
#[test]
fn slow_read_started_in_the_write_second_is_rechecked() {
    let mut author = Author::new(&[], 0);
    let present = [seen("a", author.now)];
    author.inventory.begin_listing();
    author.scheduler.see(&mut author.inventory, present[0].clone(), false, author.now);
    let request = author.scheduler.next(&author.inventory, author.now).unwrap();
    let started_ms = author.now;
    author.now += 60_000;
    author.scheduler.on_result(
        &mut author.inventory,
        request,
        ScanResult::Put(put(&present[0])),
        (started_ms, author.now),
    );
    assert_eq!(author.work(healthy(&present)), [CatalogEntry::Put(put(&present[0]))]);
    author.now = author.scheduler.next_due().unwrap();
    assert_eq!(author.scheduler.next(&author.inventory, author.now), Some(ScanRequest::CheckKey(key("a"))));
}

#[test]
fn hint_during_a_request_schedules_a_head() {
    let mut author = Author::new(&[], 0);
    let a = seen("a", 1);
    author.inventory.begin_listing();
    author.scheduler.see(&mut author.inventory, a.clone(), false, author.now);
    let request = author.scheduler.next(&author.inventory, author.now).unwrap();
    author.scheduler.hint(key("a"));
    author.scheduler.on_result(&mut author.inventory, request, ScanResult::Put(put(&a)), (author.now, author.now));
    assert_eq!(author.scheduler.next(&author.inventory, author.now), None, "the entry is not durable yet");
    let catalog = author.scheduler.take().unwrap();
    author.scheduler.on_committed(&mut author.inventory, catalog.entries());
    assert_eq!(author.scheduler.next(&author.inventory, author.now), Some(ScanRequest::CheckKey(key("a"))));
    // A failed HEAD is retried.
    let failed = ScanResult::Failed("no answer".into());
    author.scheduler.on_result(
        &mut author.inventory,
        ScanRequest::CheckKey(key("a")),
        failed,
        (author.now, author.now),
    );
    author.now += 10_000;
    author.scheduler.end_listing(&mut author.inventory, true, author.now);
    assert_eq!(author.scheduler.next(&author.inventory, author.now), Some(ScanRequest::CheckKey(key("a"))));
}

#[test]
fn inaccessible_paths_are_logged_before_and_after_complete() {
    let mut author = Author::new(&[], 0);
    let list = |author: &mut Author, hidden: &[&str]| {
        author.inventory.begin_listing();
        author.scheduler.see(&mut author.inventory, seen("a", 1), false, author.now);
        hidden.iter().for_each(|name| author.scheduler.hide(&mut author.inventory, name));
        author.scheduler.end_listing(&mut author.inventory, true, author.now);
        author.work(healthy(&[seen("a", 1)]))
    };
    let behind = CatalogEntry::Unread(Unread::hidden("dir", REASON_INACCESSIBLE).unwrap());
    assert_eq!(list(&mut author, &["dir"]), [behind, CatalogEntry::Put(put(&seen("a", 1))), CatalogEntry::Complete]);
    assert_eq!(author.inventory.unread(), 0);
    let other = CatalogEntry::Unread(Unread::hidden("other", REASON_INACCESSIBLE).unwrap());
    assert_eq!(list(&mut author, &["dir", "other", ".rhio"]), [other]);
    assert_eq!(list(&mut author, &["dir"]), [CatalogEntry::Delete(key("other/"))]);
    assert_eq!(list(&mut author, &[]), [CatalogEntry::Delete(key("dir/"))]);
}

#[test]
fn object_hidden_by_a_link_becomes_unreadable() {
    let mut author = Author::new(&[], 0);
    author.list(&[seen("a", 1), seen("b", 1)], |request| match request {
        ScanRequest::Read { seen, .. } => ScanResult::Put(put(seen)),
        _ => ScanResult::Gone,
    });
    let logged = author.list(&[seen("b", 1)], |_| ScanResult::Hidden("a link".to_owned()));
    assert_eq!(logged, [CatalogEntry::Unread(Unread::new(key("a"), 1, "a link"))]);
    assert_eq!(author.list(&[seen("b", 1)], |_| ScanResult::Hidden("a link".to_owned())), []);
    assert_eq!(author.scheduler.unread().collect::<Vec<_>>(), [(&key("a"), "a link")]);
}

#[test]
fn rehash_corrects_a_wrong_hash() {
    let mut author = Author::new(&[], 0);
    let present = [seen("x", 1), seen("y", 1)];
    let wrong = Put { hash: BlobHash::from_bytes([9; 32]), ..put(&present[0]) };
    let mistaken = wrong.clone();
    let logged = author.list(&present[..1], move |request| match request {
        ScanRequest::Read { .. } => ScanResult::Put(mistaken.clone()),
        request => panic!("{request:?}"),
    });
    assert_eq!(logged, [CatalogEntry::Put(wrong), CatalogEntry::Complete]);
    assert_eq!(author.list(&present[..1], healthy(&present)), [], "its version is the same");
    for expected in [vec![CatalogEntry::Put(put(&present[0]))], vec![]] {
        author.scheduler.rehash(&author.inventory, &present[0].key);
        assert_eq!(author.work(healthy(&present)), expected);
    }
    author.scheduler.rehash(&author.inventory, &present[1].key);
    assert_eq!(author.work(|request| panic!("request for an unpublished key: {request:?}")), []);
}

#[test]
fn foreign_object_rewritten_with_same_content_is_published() {
    let mut author = Author::new(&[], 0);
    let replicated = seen("blob", 1);
    let foreign = |_: &ScanRequest| ScanResult::Foreign("e1".to_owned());
    assert_eq!(author.list(std::slice::from_ref(&replicated), foreign), [CatalogEntry::Complete]);
    assert_eq!(
        author.list(std::slice::from_ref(&replicated), |request| panic!("{request:?} of an unchanged object")),
        []
    );
    let rewritten = ScannedObject { modified: 2, ..replicated };
    let logged = author.list(std::slice::from_ref(&rewritten), |_| ScanResult::Put(put(&rewritten)));
    assert_eq!(logged, [CatalogEntry::Put(put(&rewritten))]);
}

/// A pending change would reset the backoff of the bucket's listings.
#[test]
fn a_move_is_no_pending_change() {
    let objects = [seen("a", 1)];
    let mut author = Author::new(&[], 0);
    author.list(&objects, healthy(&objects));
    assert_eq!(author.scheduler.release(&author.inventory, &put(&objects[0])), Some(1));
    assert_eq!(author.scheduler.pending(), Some(0));
    assert_eq!(author.work(healthy(&[])), [crate::moves::mark(key("a"))]);
    assert_eq!((author.scheduler.pending(), author.inventory.holds(&key("a"))), (Some(0), false));
}
