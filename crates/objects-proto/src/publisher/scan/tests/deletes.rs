//! The order of a table's deletes and commits in the log.

use super::barriers::{author, names};
use super::*;

const FIRST: &str = "t/_delta_log/1.json";
const SECOND: &str = "t/_delta_log/2.json";
const THIRD: &str = "t/_delta_log/3.json";

/// These objects, after two that can witness any delete.
fn bucket(names: &[&str]) -> Vec<ScannedObject> {
    ["a", "b"].iter().chain(names).map(|name| seen(name, 1)).collect()
}

impl Author {
    /// Runs table listings and requests until nothing is pending. Returns the logged entries.
    #[track_caller]
    fn drain(&mut self, objects: &[ScannedObject]) -> Vec<CatalogEntry> {
        let mut logged = Vec::new();
        for _ in 0..30 {
            self.try_list_table(objects);
            logged.extend(self.work(healthy(objects)));
        }
        assert_eq!(self.scheduler.pending(), Some(0), "{:?}", self.scheduler);
        logged
    }
}

fn synced(objects: &[ScannedObject]) -> Author {
    let mut author = author(&[]);
    author.list(objects, healthy(objects));
    author.drain(objects);
    author
}

/// An author that holds the delete of `t/old`, and has not seen the commit before it.
fn holding() -> Author {
    let (mut author, listed) = (synced(&bucket(&[FIRST, "t/old", "u/old"])), bucket(&[FIRST]));
    assert_eq!(names(&author.list(&listed, healthy(&listed))), ["u/old"]);
    assert_eq!(author.scheduler.pending(), Some(1));
    author
}

#[test]
fn a_delete_follows_a_commit_that_the_listing_had_passed_but_no_later_one() {
    let (mut author, objects) = (holding(), bucket(&[FIRST, SECOND, "t/new"]));
    author.list_table(&objects);
    assert_eq!(names(&author.work(healthy(&objects))), ["t/new"]);
    let objects = bucket(&[FIRST, SECOND, THIRD, "t/new"]);
    author.list_table(&objects);
    assert_eq!(names(&author.work(healthy(&objects))), [SECOND]);
    assert_eq!(names(&author.work(healthy(&objects))), ["t/old"]);
}

#[test]
fn a_delete_follows_the_successor_of_a_commit_that_vanishes() {
    let mut author = holding();
    author.list_table(&bucket(&[FIRST, SECOND]));
    assert_eq!(names(&author.drain(&bucket(&[FIRST, THIRD]))), [THIRD, "t/old"]);
}

#[test]
fn a_key_that_reappears_is_not_deleted() {
    let again = seen("t/old", 2);
    for is_announced in [false, true] {
        let (mut author, mut objects) = (holding(), bucket(&[FIRST]));
        if is_announced {
            author.scheduler.announce(put(&again));
        } else {
            objects.push(again.clone());
        }
        assert_eq!(author.drain(&objects), [CatalogEntry::Put(put(&again))]);
    }
}

#[test]
fn a_new_epoch_omits_a_file_only_after_the_commit_that_replaced_it() {
    let previous: Vec<_> = bucket(&[FIRST, "t/old"]).iter().map(|seen| CatalogEntry::Put(put(seen))).collect();
    let (mut author, objects) = (author(&previous), bucket(&[FIRST, SECOND, "t/new"]));
    author.list(&bucket(&[FIRST]), healthy(&objects));
    assert_eq!(names(&author.drain(&objects)), ["t/new", FIRST, SECOND, "complete"]);
}

#[test]
fn a_delete_waits_for_each_table_around_it() {
    const INNER: &str = "t/p/v1.metadata.json";
    let (mut author, objects) = (synced(&bucket(&[FIRST, INNER, "t/p/old"])), bucket(&[FIRST, SECOND, INNER]));
    assert_eq!(author.list(&bucket(&[FIRST, INNER]), healthy(&objects)), []);
    assert_eq!(names(&author.drain(&objects)), [SECOND, "t/p/old"]);
}

#[test]
fn a_success_marker_follows_held_deletes_without_a_deadlock() {
    for (marker, expected) in [
        ("_SUCCESS", [SECOND, "t/p/old", "_SUCCESS"]),
        ("t/_SUCCESS", ["t/p/old", SECOND, "t/_SUCCESS"]),
        ("t/p/_SUCCESS", ["t/p/old", "t/p/_SUCCESS", SECOND]),
    ] {
        let (mut author, objects) = (synced(&bucket(&[FIRST, "t/p/old"])), bucket(&[FIRST, SECOND, marker]));
        assert_eq!(author.list(&objects, healthy(&objects)), []);
        assert_eq!(names(&author.drain(&objects)), expected);
    }
}

#[test]
fn in_random_schedules_a_file_is_deleted_only_after_a_newer_commit_is_logged() {
    const HINT: &str = "t/metadata/version-hint.text";
    // Each version rewrites the commit, and replaces the table's only file.
    let table = |version: u64| vec![seen("a", 1), seen("b", 1), seen(HINT, version), seen(&format!("t/{version}"), 1)];
    for seed in 0..300 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut author, mut version) = (synced(&table(1)), 1);
        let (mut log, mut responses) = (Vec::new(), Vec::<(ScanRequest, ScanResult)>::new());
        let times = (author.now, author.now);
        for _ in 0..200 {
            let Author { scheduler, inventory, now } = &mut author;
            match rng.u8(..24) {
                0 => version += 1,
                1 | 2 => {
                    inventory.begin_listing();
                    table(version).into_iter().for_each(|seen| scheduler.see(inventory, seen, false, *now));
                    scheduler.end_listing(inventory, true, *now);
                }
                3..=5 => drop(author.try_list_table(&table(version))),
                6..=9 => {
                    let Some(catalog) = scheduler.take() else { continue };
                    scheduler.on_committed(inventory, catalog.entries());
                    log.extend_from_slice(catalog.entries());
                }
                10..=16 if !responses.is_empty() => {
                    let (request, result) = responses.swap_remove(rng.usize(..responses.len()));
                    scheduler.on_result(inventory, request, result, times);
                }
                _ => {
                    let Some(request) = scheduler.next(inventory, *now) else { continue };
                    let result = healthy(&table(version))(&request);
                    responses.push((request, result));
                }
            }
        }
        for (request, result) in responses {
            author.scheduler.on_result(&mut author.inventory, request, result, times);
        }
        let objects = table(version);
        for _ in 0..2 {
            log.extend(author.list(&objects, healthy(&objects)));
            log.extend(author.drain(&objects));
        }
        assert_eq!(author.inventory.len(), objects.len(), "seed {seed}");
        let mut committed = 1;
        for entry in &log {
            match entry {
                CatalogEntry::Put(put) if put.key.as_str() == HINT => committed = put.modified,
                CatalogEntry::Delete(key) => {
                    let file: u64 = key.as_str().strip_prefix("t/").unwrap().parse().unwrap();
                    assert!(file < committed, "seed {seed}: {log:?}");
                }
                _ => {}
            }
        }
    }
}
