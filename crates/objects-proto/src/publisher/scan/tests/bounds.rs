//! The keys in memory stay bounded, whatever a listing finds or lacks.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::barriers::{author, names};
use super::*;
use crate::index::{Index, MemoryStore, Record, Store, StoreError, TableId};
use crate::publisher::inventory::ListingOutcome;
use crate::publisher::scan::capacity::MANY_MARKERS;
use crate::publisher::scan::failures::{MAX_LOGGED, MAX_PENDING};
use crate::publisher::scan::mismatches::{MAX_MISMATCHES, ServedVersion};
use crate::publisher::scan::ordering::overflow::MAX_ADMITTED;

const PAGE: usize = 1_000;
/// Twice the checks that any cursor schedules at once.
const MANY: usize = 10_500;

fn objects(count: usize, name: impl Fn(usize) -> String) -> Vec<ScannedObject> {
    (0..count).map(|number| seen(&name(number), 1)).collect()
}

fn puts(objects: &[ScannedObject]) -> Vec<CatalogEntry> {
    objects.iter().map(|seen| CatalogEntry::Put(put(seen))).collect()
}

/// Like [`healthy`], for many objects.
fn bucket(objects: &[ScannedObject]) -> impl Fn(&ScanRequest) -> ScanResult + use<> {
    let objects: BTreeMap<_, _> = objects.iter().map(|seen| (seen.key.clone(), seen.clone())).collect();
    move |request| healthy(objects.get(request.key()).cloned().as_slice())(request)
}

/// Drives a scheduler as the daemon does, and records the most keys that it has had.
struct Daemon {
    author: Author,
    logged: Vec<CatalogEntry>,
    peak: usize,
}

impl Daemon {
    fn new(previous: &[CatalogEntry]) -> Self {
        Self { author: author(previous), logged: Vec::new(), peak: 0 }
    }

    /// One that has just loaded a complete catalog of these objects.
    fn restarted(objects: &[ScannedObject]) -> Self {
        let mut daemon = Self::new(&[]);
        daemon.author.scheduler.epoch = Epoch::new(Inventory::new(), true);
        puts(objects).iter().chain([&CatalogEntry::Complete]).for_each(|entry| daemon.author.inventory.apply(entry));
        daemon
    }

    /// Takes all requests before it runs any, until nothing is left to do.
    fn work(&mut self, respond: &impl Fn(&ScanRequest) -> ScanResult) {
        let Author { scheduler, inventory, now } = &mut self.author;
        loop {
            let requests: Vec<_> = std::iter::from_fn(|| scheduler.next(inventory, *now)).collect();
            self.peak = self.peak.max(scheduler.work.len()).max(scheduler.epoch.unresolved().len());
            let mut is_idle = requests.is_empty();
            for request in requests {
                let result = respond(&request);
                scheduler.on_result(inventory, request, result, (*now, *now));
            }
            while let Some(catalog) = scheduler.take() {
                scheduler.on_committed(inventory, catalog.entries());
                self.logged.extend_from_slice(catalog.entries());
                is_idle = false;
            }
            if is_idle && scheduler.next_due() != Some(0) {
                return;
            }
        }
    }

    /// Returns whether a listing was due.
    fn list_table(&mut self, objects: &[ScannedObject], respond: &impl Fn(&ScanRequest) -> ScanResult) -> bool {
        let Some(prefix) = self.author.scheduler.begin_table_listing(&self.author.inventory) else { return false };
        let listed: Vec<_> = objects.iter().filter(|seen| seen.key.as_str().starts_with(&prefix)).collect();
        for page in listed.chunks(PAGE) {
            self.work(respond);
            let Author { scheduler, inventory, now } = &mut self.author;
            page.iter().for_each(|seen| scheduler.see_in_table(inventory, (*seen).clone(), *now));
        }
        self.author.scheduler.end_table_listing();
        self.work(respond);
        true
    }

    fn list_tables(&mut self, objects: &[ScannedObject], respond: &impl Fn(&ScanRequest) -> ScanResult) {
        while self.list_table(objects, respond) {}
    }

    fn list(&mut self, objects: &[ScannedObject], respond: &impl Fn(&ScanRequest) -> ScanResult) {
        self.author.inventory.begin_listing();
        for page in objects.chunks(PAGE) {
            for _ in 0..5 {
                if !self.author.scheduler.has_capacity() {
                    self.list_tables(objects, respond);
                    self.author.now += MIN_BACKOFF_MS;
                    self.work(respond);
                }
            }
            let Author { scheduler, inventory, now } = &mut self.author;
            assert!(scheduler.has_capacity(), "the listing is stuck");
            page.iter().for_each(|seen| scheduler.see(inventory, seen.clone(), false, *now));
            self.work(respond);
        }
        let Author { scheduler, inventory, now } = &mut self.author;
        assert_eq!(scheduler.finish_listing(inventory, true, *now), ListingOutcome::Gone(Vec::new()));
    }

    fn sync(&mut self, objects: &[ScannedObject], respond: &impl Fn(&ScanRequest) -> ScanResult) {
        self.list(objects, respond);
        self.work(respond);
        self.list_tables(objects, respond);
    }
}

#[test]
fn a_mass_delete_is_checked_in_batches_and_outlives_its_listing() {
    let all = objects(MANY, |number| format!("k{number:05}"));
    let kept = &all[..2];
    let mut daemon = Daemon::restarted(&all);
    daemon.list(kept, &bucket(kept));
    assert_eq!(daemon.author.scheduler.pending(), Some(MANY as u64 - 2));
    daemon.author.inventory.begin_listing();
    daemon.work(&bucket(kept));
    assert!(daemon.logged.iter().all(|entry| matches!(entry, CatalogEntry::Delete(_))));
    assert!(daemon.author.inventory.keys().eq(kept.iter().map(|seen| &seen.key)));
    assert_eq!((daemon.logged.len(), daemon.author.scheduler.pending()), (MANY - 2, Some(0)));
    assert!(daemon.peak < MANY / 2, "{}", daemon.peak);
}

#[test]
fn complete_waits_for_every_key_of_older_epochs() {
    let all = objects(MANY, |number| format!("k{number:05}"));
    let last = all[MANY - 1].clone();
    // The listing also omits an existing key, which the cursor reaches last.
    let present = [all[0].clone(), last.clone()];
    let mut daemon = Daemon::new(&puts(&all));
    daemon.sync(&present[..1], &bucket(&present));
    assert_eq!(names(&daemon.logged), ["k00000", last.key.as_str(), "complete"]);
    assert!(daemon.peak < MANY / 2, "{}", daemon.peak);
}

#[test]
fn a_hint_does_not_keep_a_deleted_key_of_older_epochs_from_being_confirmed() {
    let all = [seen("a", 1), seen("gone", 1)];
    let mut daemon = Daemon::new(&puts(&all));
    let Author { scheduler, inventory, now } = &mut daemon.author;
    inventory.begin_listing();
    scheduler.see(inventory, all[0].clone(), false, *now);
    scheduler.hint(key("gone"));
    scheduler.finish_listing(inventory, true, *now);
    daemon.work(&bucket(&all[..1]));
    assert_eq!(names(&daemon.logged), ["a", "complete"]);
}

#[test]
fn a_notified_success_marker_follows_all_deletes_of_its_folder_before_any_listing() {
    let mut old = objects(MANY, |number| format!("t/{number:05}"));
    old.extend([seen("t/_SUCCESS", 1), seen("u", 1)]);
    let new = [seen("t/00007", 1), seen("t/_SUCCESS", 2), seen("u", 1)];
    let mut daemon = Daemon::restarted(&old);
    daemon.author.scheduler.notify(key("t/_SUCCESS"), NotifiedChange::Unknown);
    daemon.work(&bucket(&new));
    daemon.list_tables(&new, &bucket(&new));
    assert_eq!(daemon.logged.first(), Some(&CatalogEntry::Delete(key("t/_SUCCESS"))));
    assert_eq!((daemon.logged.len(), daemon.logged.last()), (MANY + 1, puts(&new).get(1)));
    assert!(daemon.author.inventory.keys().eq(new.iter().map(|seen| &seen.key)));
    assert!(daemon.peak < MANY / 2, "{}", daemon.peak);
}

#[test]
fn markers_are_released_during_a_first_listing_even_if_their_data_fails_once() {
    let mut all = vec![seen("t/0-data", 1)];
    all.extend(objects(MANY_MARKERS + 1, |number| format!("t/_delta_log/{number:05}.json")));
    let table = puts(&all);
    // The listing is suspended between these two tables.
    all.extend(objects(PAGE - 2, |number| format!("u/_delta_log/{number:05}.json")));
    all.extend(objects(2 * PAGE, |number| format!("v/_delta_log/{number:05}.json")));
    let healthy = bucket(&all);
    let has_failed = Cell::new(false);
    let respond = |request: &ScanRequest| match request.key().as_str() {
        "t/0-data" if !has_failed.replace(true) => ScanResult::Failed("timeout".to_owned()),
        _ => healthy(request),
    };
    let mut daemon = Daemon::new(&[]);
    daemon.sync(&all, &respond);
    assert_eq!((daemon.logged.len(), daemon.logged.last()), (all.len() + 1, Some(&CatalogEntry::Complete)));
    assert!(
        daemon.logged.iter().filter(|entry| entry.key().is_some_and(|key| key.as_str().starts_with("t/"))).eq(&table)
    );
    assert!(daemon.peak <= MANY_MARKERS + PAGE, "{}", daemon.peak);
}

#[test]
fn a_long_commit_log_is_logged_in_order_without_holding_all_of_it() {
    let mut all = objects(MANY_MARKERS + 3 * PAGE, |number| format!("t/_delta_log/{number:05}.json"));
    all.push(seen("t/data", 1));
    let mut daemon = Daemon::new(&[]);
    daemon.sync(&all, &bucket(&all));
    all.rotate_right(1);
    assert!(daemon.logged.iter().eq(puts(&all).iter().chain([&CatalogEntry::Complete])));
    assert!(daemon.peak <= MANY_MARKERS + PAGE, "{}", daemon.peak);
}

/// The most keys in memory while one table's markers exceed their limit.
const MAX_HELD: usize = MANY_MARKERS + MAX_ADMITTED + PAGE;

#[test]
fn the_newest_commit_does_not_pull_a_long_log_into_memory() {
    let mut ordered = vec![seen("t/data", 1)];
    ordered.extend(objects(MAX_HELD + PAGE, |number| format!("t/_delta_log/{number:05}.json")));
    ordered.push(seen("t/_delta_log/_last_checkpoint", 1));
    let mut all = ordered.clone();
    all.rotate_left(1);
    let mut daemon = Daemon::new(&[]);
    for seen in ordered.iter().rev().take(2) {
        daemon.author.scheduler.notify(seen.key.clone(), NotifiedChange::Unknown);
    }
    daemon.sync(&all, &bucket(&all));
    assert!(daemon.logged.iter().eq(puts(&ordered).iter().chain([&CatalogEntry::Complete])));
    assert!(daemon.peak <= MAX_HELD, "{}", daemon.peak);
}

#[test]
fn a_delete_follows_a_long_log_that_is_not_listed_in_commit_order() {
    // A round ends only after the next one's commits are read.
    let max_held = MAX_HELD + MAX_ADMITTED;
    let commits = objects(max_held + PAGE, |number| format!("t/metadata/v{number}.metadata.json"));
    let old = [commits[0].clone(), seen("t/old", 1)];
    let mut all = commits.clone();
    all.sort_by(|a, b| a.key.cmp(&b.key));
    let respond = bucket(&all);
    let mut daemon = Daemon::restarted(&old);
    daemon.sync(&old, &bucket(&old));
    daemon.author.scheduler.notify(key("t/old"), NotifiedChange::Deleted);
    daemon.work(&respond);
    daemon.list_tables(&all, &respond);
    assert!(daemon.logged.iter().eq(puts(&commits[1..]).iter().chain([&CatalogEntry::Delete(key("t/old"))])));
    assert!(daemon.peak <= max_held, "{}", daemon.peak);
}

#[test]
fn an_outer_success_marker_follows_many_inner_ones_without_holding_all_of_them() {
    let mut all = vec![seen("t/_SUCCESS", 1)];
    all.extend(objects(MAX_HELD + PAGE, |number| format!("t/p{number:05}/_SUCCESS")));
    all.push(seen("t/q/data", 1));
    let mut daemon = Daemon::new(&[]);
    daemon.sync(&all, &bucket(&all));
    assert_eq!(names(&daemon.logged[all.len() - 1..]), ["t/_SUCCESS", "complete"]);
    assert!(daemon.author.inventory.keys().eq(all.iter().map(|seen| &seen.key)));
    assert!(daemon.peak <= MAX_HELD, "{}", daemon.peak);
}

fn rewritten(objects: &[ScannedObject]) -> Vec<ScannedObject> {
    objects.iter().map(|old| seen(old.key.as_str(), 2)).collect()
}

#[test]
fn rewritten_partitions_are_logged_without_holding_all_of_their_markers() {
    let mut old = vec![seen("t/_SUCCESS", 1)];
    let name = |number: usize| format!("t/p{:05}/{}", number / 2, ["_SUCCESS", "data"][number % 2]);
    old.extend(objects(2 * (MAX_HELD + PAGE), name));
    let all = rewritten(&old);
    let mut daemon = Daemon::restarted(&old);
    daemon.sync(&all, &bucket(&all));
    daemon.logged.retain(|entry| matches!(entry, CatalogEntry::Put(_)));
    let order: BTreeMap<_, _> = daemon.logged.iter().filter_map(CatalogEntry::key).zip(1..).collect();
    assert!(all[1..].chunks(2).all(|partition| order[&partition[0].key] > order[&partition[1].key]));
    assert_eq!(all.len(), order[&all[0].key]);
    assert!(daemon.peak <= MAX_HELD, "{}", daemon.peak);
}

#[test]
fn markers_that_differ_from_every_listing_starve_no_others() {
    let commits = objects(MAX_HELD + PAGE, |number| format!("t/_delta_log/{number:05}.json"));
    let (old, new) = commits.split_at(MAX_ADMITTED + 1);
    let listed = [rewritten(old).as_slice(), new].concat();
    let respond = bucket(&commits);
    let requests = AtomicUsize::new(0);
    let mut daemon = Daemon::restarted(old);
    daemon.sync(&listed, &|request: &ScanRequest| {
        assert!(requests.fetch_add(1, Ordering::Relaxed) < 10 * commits.len(), "the listings make no progress");
        respond(request)
    });
    assert!(daemon.logged == puts(new));
}

#[test]
fn markers_that_differed_from_every_listing_are_not_all_held_once_rewritten() {
    let commits = objects(4 * MAX_ADMITTED + MANY_MARKERS, |number| format!("t/_delta_log/{number:05}.json"));
    let (old, new) = commits.split_at(4 * MAX_ADMITTED);
    let listed = [rewritten(old).as_slice(), new].concat();
    let respond = bucket(&commits);
    let mut daemon = Daemon::restarted(old);
    new.iter().for_each(|seen| daemon.author.scheduler.hint(seen.key.clone()));
    daemon.work(&respond);
    // Each listing exempts as many as it admits.
    for _ in 0..3 {
        assert!(daemon.list_table(&listed, &respond));
    }
    daemon.list_tables(&listed, &bucket(&listed));
    assert!(daemon.logged == puts(&listed));
    assert!(daemon.peak <= MAX_HELD + 2 * MAX_ADMITTED, "{}", daemon.peak);
}

#[test]
fn mismatches_of_markers_move_to_the_index_and_hide_no_rewrite() {
    let count = MAX_MISMATCHES + PAGE;
    let mut served = objects(count, |number| format!("t{number:05}/_SUCCESS"));
    let mut listed = rewritten(&served);
    let mut daemon = Daemon::restarted(&served);
    for _ in 0..2 {
        daemon.sync(&listed, &bucket(&served));
    }
    daemon.sync(&listed, &|request: &ScanRequest| panic!("{request:?}"));
    assert_eq!(daemon.author.scheduler.mismatches.in_memory(), MAX_MISMATCHES);
    assert_eq!(daemon.author.scheduler.version_mismatches(), Some((&served[0].key, count)));

    let table = ["data", "_SUCCESS"].map(|name| seen(&format!("t{:05}/{name}", count - 1), 3));
    for objects in [&mut served, &mut listed] {
        objects.pop();
        objects.extend(table.iter().rev().cloned());
    }
    daemon.sync(&listed, &bucket(&served));
    daemon.logged.retain(|entry| matches!(entry, CatalogEntry::Put(_)));
    assert_eq!(daemon.logged, puts(&table));
    assert_eq!(daemon.author.scheduler.version_mismatches(), Some((&served[0].key, count - 1)));
}

#[test]
fn untracked_failures_are_logged_block_nothing_and_share_a_backoff() {
    let count = MAX_PENDING + MAX_LOGGED + PAGE;
    let mut all = objects(count, |number| format!("ice/{number:05}"));
    all.push(seen("readable", 1));
    let healthy = bucket(&all);
    let reads = Cell::new(0);
    let respond = |request: &ScanRequest| {
        let is_frozen = request.key().as_str().starts_with("ice/") && matches!(request, ScanRequest::Read { .. });
        reads.set(reads.get() + usize::from(is_frozen));
        if is_frozen { ScanResult::Failed("frozen".to_owned()) } else { healthy(request) }
    };
    let mut daemon = Daemon::new(&[]);
    daemon.sync(&all, &respond);
    assert_eq!(daemon.author.scheduler.failures.iter().count(), MAX_PENDING + MAX_LOGGED);
    assert_eq!((daemon.author.inventory.len(), daemon.author.inventory.is_complete()), (1, false));
    daemon.author.now += MIN_BACKOFF_MS;
    daemon.sync(&all, &respond);
    assert_eq!((daemon.author.inventory.unread(), daemon.logged.last()), (count, Some(&CatalogEntry::Complete)));
    assert_eq!(daemon.author.scheduler.failures.iter().count(), MAX_LOGGED);

    reads.set(0);
    daemon.sync(&all, &respond);
    assert_eq!((reads.get(), daemon.author.scheduler.pending()), (0, Some(0)));
    // A rewritten object is read at once, but only once.
    let untracked = all.iter_mut().find(|seen| daemon.author.scheduler.failures.get(&seen.key).is_none()).unwrap();
    *untracked = seen(untracked.key.as_str(), 2);
    for _ in 0..2 {
        daemon.sync(&all, &respond);
        assert_eq!(reads.get(), 1);
    }
    daemon.author.now += MAX_BACKOFF_MS;
    daemon.sync(&all, &bucket(&all));
    assert_eq!((daemon.author.inventory.len(), daemon.author.inventory.unread()), (count + 1, 0));
}

#[test]
fn beyond_the_tracked_mismatches_size_and_etag_decide() {
    let mut author = Author::new(&[], QUIET_PERIOD_MS);
    for listed in objects(MAX_MISMATCHES, |number| number.to_string()) {
        author.scheduler.mismatches.compare(
            &author.inventory,
            &listed,
            ServedVersion { size: 1, modified: 2, etag: "e1" },
        );
    }
    let reads = Cell::new(0);
    // The server reports the time of its response.
    let logged = author.run_for(60, &reads, |now| (seen("k", 1), ScannedObject { modified: now, ..seen("k", 1) }));
    assert_eq!((names(&logged), reads.get()), (vec!["k", "complete"], 1));
    assert!(!author.scheduler.mismatches.has(&key("k")));
}

/// Counts its writes, and fails every call once the count is [`BROKEN`].
#[derive(Default)]
struct Counting {
    store: MemoryStore,
    writes: Arc<AtomicUsize>,
}

const BROKEN: usize = usize::MAX / 2;

impl Counting {
    fn call(&mut self, is_write: bool) -> Result<&mut MemoryStore, StoreError> {
        let writes = self.writes.fetch_add(is_write.into(), Ordering::Relaxed);
        if writes < BROKEN { Ok(&mut self.store) } else { Err(StoreError::Corrupt("broken".to_owned())) }
    }
}

impl Store for Counting {
    fn get(&mut self, table: TableId, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.call(false)?.get(table, key)
    }

    fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        self.call(true)?.put(table, key, value)
    }

    fn remove(&mut self, table: TableId, key: &[u8]) -> Result<bool, StoreError> {
        self.call(true)?.remove(table, key)
    }

    fn scan(&mut self, table: TableId, from: &[u8], max: usize) -> Result<Vec<Record>, StoreError> {
        self.call(false)?.scan(table, from, max)
    }

    fn clear(&mut self, tables: RangeInclusive<TableId>) -> Result<(), StoreError> {
        self.call(true)?.clear(tables)
    }

    fn commit(&mut self) -> Result<(), StoreError> {
        self.call(true)?.commit()
    }
}

fn counting_inventory() -> (Inventory, Arc<AtomicUsize>) {
    let store = Counting::default();
    let writes = Arc::clone(&store.writes);
    (Inventory::in_index(Index::with_cache_rows(Box::new(store), 8)), writes)
}

#[test]
fn an_unchanged_listing_writes_nothing() {
    let mut all = objects(100, |number| format!("t/{number:03}"));
    all.extend([seen("t/_SUCCESS", 1), seen("t/_delta_log/1.json", 1)]);
    let (inventory, writes) = counting_inventory();
    let mut daemon = Daemon::new(&[]);
    daemon.author.inventory = inventory;
    daemon.sync(&all, &bucket(&all));
    let before = writes.load(Ordering::Relaxed);
    daemon.sync(&all, &bucket(&all));
    assert_eq!((daemon.logged.len(), writes.load(Ordering::Relaxed)), (all.len() + 1, before));
}

#[test]
fn a_failure_of_older_epochs_is_reported_even_after_they_are_dropped() {
    let all = [seen("a", 1), seen("b", 1)];
    let (mut previous, writes) = counting_inventory();
    puts(&all).iter().for_each(|entry| previous.apply(entry));
    writes.store(BROKEN, Ordering::Relaxed);
    let mut daemon = Daemon::new(&[]);
    daemon.author.scheduler = ScanScheduler::new(previous, false, 0);
    daemon.sync(&all[..1], &bucket(&all));
    assert!(daemon.author.inventory.is_complete() && daemon.author.scheduler.failure().is_some());
}
