//! The order of commit markers in the log.

use super::*;
use crate::markers::CommitMarkers;

pub(super) fn author(previous: &[CatalogEntry]) -> Author {
    let mut author = Author::new(previous, 0);
    author.scheduler.set_markers(CommitMarkers::standard());
    author
}

pub(super) fn names(entries: &[CatalogEntry]) -> Vec<&str> {
    entries.iter().map(|entry| entry.key().map_or("complete", ObjectKey::as_str)).collect()
}

impl Author {
    /// Runs the listing that buffered markers need, and returns its prefix.
    pub(super) fn list_table(&mut self, objects: &[ScannedObject]) -> String {
        self.try_list_table(objects).unwrap()
    }

    pub(super) fn try_list_table(&mut self, objects: &[ScannedObject]) -> Option<String> {
        let prefix = self.scheduler.begin_table_listing(&self.inventory)?;
        for seen in objects.iter().filter(|seen| seen.key.as_str().starts_with(&prefix)) {
            self.scheduler.see_in_table(&mut self.inventory, seen.clone(), self.now);
        }
        self.scheduler.end_table_listing();
        Some(prefix)
    }

    fn notify(&mut self, name: &str, objects: &[ScannedObject]) -> Vec<CatalogEntry> {
        self.scheduler.hint(key(name));
        self.work(healthy(objects))
    }
}

#[test]
fn a_marker_follows_data_that_the_listing_had_passed() {
    let objects = [seen("t/_SUCCESS", 2), seen("t/a", 1)];
    // In a new epoch the marker needs no read.
    for previous in [vec![], vec![CatalogEntry::Put(put(&objects[0]))]] {
        let mut author = author(&previous);
        assert_eq!(author.list(&objects[..1], healthy(&objects)), []);
        assert_eq!(author.list_table(&objects), "t/");
        assert_eq!(names(&author.work(healthy(&objects))), ["t/a", "t/_SUCCESS", "complete"]);
        assert_eq!(
            (author.scheduler.pending(), author.scheduler.begin_table_listing(&author.inventory)),
            (Some(0), None)
        );
    }
}

#[test]
fn commits_are_logged_in_order_whatever_is_notified_first_and_new_ones_starve_none() {
    let commit = |number: u64| seen(&format!("t/_delta_log/{number}.json"), number);
    let mut objects = vec![commit(1), commit(2), seen("t/_delta_log/_last_checkpoint", 2), seen("t/a", 1)];
    let mut author = author(&[]);
    author.list(&[], healthy(&[]));
    assert_eq!(author.notify("t/_delta_log/_last_checkpoint", &objects), []);
    assert_eq!(author.notify("t/_delta_log/2.json", &objects), []);
    author.list_table(&objects);
    assert_eq!(names(&author.work(healthy(&objects))), ["t/a"]);
    objects.push(commit(3));
    author.list_table(&objects);
    let logged = author.work(healthy(&objects));
    assert_eq!(names(&logged), ["t/_delta_log/1.json", "t/_delta_log/2.json", "t/_delta_log/_last_checkpoint"]);
}

#[test]
fn slow_data_holds_only_the_markers_above_it_and_an_older_version_does_not_count() {
    let objects = [seen("t/_SUCCESS", 4), seen("t/p/_SUCCESS", 3), seen("t/p/a", 2), seen("u/_SUCCESS", 1)];
    let mut author = author(&[]);
    author.list(&[], healthy(&[]));
    let old = seen("t/p/a", 1);
    author.scheduler.see(&mut author.inventory, old.clone(), false, author.now);
    let slow = author.scheduler.next(&author.inventory, author.now).unwrap();
    assert_eq!(author.list(&objects, healthy(&objects)), []);
    assert_eq!(author.list_table(&objects), "");
    assert_eq!(names(&author.work(healthy(&objects))), ["u/_SUCCESS"]);
    author.scheduler.on_result(&mut author.inventory, slow, ScanResult::Put(put(&old)), (0, author.now));
    assert_eq!(author.work(healthy(&objects)), [CatalogEntry::Put(put(&old))]);
    assert_eq!(names(&author.work(healthy(&objects))), ["t/p/a", "t/p/_SUCCESS", "t/_SUCCESS"]);
}

#[test]
fn a_marker_follows_the_entry_of_data_that_cannot_be_read() {
    let objects = [seen("t/_SUCCESS", 2), seen("t/a", 1)];
    let respond = |request: &ScanRequest| match request.key().as_str() {
        "t/a" => ScanResult::Failed("archived".into()),
        _ => healthy(&objects)(request),
    };
    let mut author = author(&[]);
    author.list(&objects, respond);
    author.list_table(&objects);
    assert_eq!(author.work(respond), []);
    author.now += 10_000;
    let logged = author.list(&objects, respond);
    assert_eq!(names(&logged), ["t/a", "t/_SUCCESS", "complete"]);
    assert!(matches!(logged[0], CatalogEntry::Unread(_)));
}

/// An author that has logged these objects.
fn author_of(objects: &[ScannedObject]) -> Author {
    let mut author = author(&[]);
    author.list(objects, healthy(objects));
    author.list_table(objects);
    assert_eq!(author.work(healthy(objects)).last(), Some(&CatalogEntry::Complete));
    author
}

#[test]
fn a_replaced_folder_loses_its_marker_first_and_gets_it_last_whatever_is_notified() {
    let old = [seen("t/_SUCCESS", 2), seen("t/old", 1), seen("x", 1), seen("y", 1)];
    let new = [seen("t/_SUCCESS", 4), seen("t/new", 3), seen("x", 1)];
    let new = [&new[..], &old[3..]].concat();
    for notified in ["t/new", "t/_SUCCESS"] {
        let mut author = author_of(&old);
        let mut logged = author.notify(notified, &new);
        author.list_table(&new);
        logged.extend(author.work(healthy(&new)));
        assert_eq!(names(&logged), ["t/_SUCCESS", "t/new", "t/old", "t/_SUCCESS"]);
        assert_eq!(
            [&logged[0], &logged[3]],
            [&CatalogEntry::Delete(key("t/_SUCCESS")), &CatalogEntry::Put(put(&new[0]))]
        );
        assert_eq!((author.list(&new, healthy(&new)), author.scheduler.pending()), (vec![], Some(0)));
    }
}

#[test]
fn a_withdrawn_marker_returns_after_a_restart() {
    let new = [seen("t/_SUCCESS", 4), seen("t/new", 3)];
    let mut author = author_of(&[seen("t/_SUCCESS", 2)]);
    assert_eq!(names(&author.notify("t/new", &new)), ["t/_SUCCESS", "t/new"]);
    author.scheduler = ScanScheduler::new(Inventory::new(), true, 0);
    author.scheduler.set_markers(CommitMarkers::standard());
    author.list(&new, healthy(&new));
    author.list_table(&new);
    assert_eq!(author.work(healthy(&new)), [CatalogEntry::Put(put(&new[0]))]);
}

#[test]
fn only_a_changed_success_marker_is_withdrawn() {
    for (marker, version) in [("t/_SUCCESS", 1), ("t/_delta_log/_last_checkpoint", 2), ("t/version-hint.text", 2)] {
        let mut author = author_of(&[seen(marker, 1)]);
        let new = [seen(marker, version), seen("t/new", 3)];
        assert_eq!(names(&author.list(&new, healthy(&new))), ["t/new"]);
    }
}
