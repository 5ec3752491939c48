//! When the log has the changes from before a listing.

use super::*;

fn synced(objects: &[ScannedObject]) -> Author {
    let mut author = Author::new(&[], 0);
    author.list(objects, healthy(objects));
    author
}

impl Author {
    fn behind(&mut self) -> usize {
        self.scheduler.poll_catch_up(&self.inventory)
    }
}

#[test]
fn a_change_that_an_earlier_request_misses_is_awaited() {
    let before = [seen("other", 1), seen("k", 1)];
    let overwritten = (vec![seen("other", 1), seen("k", 2)], CatalogEntry::Put(put(&seen("k", 2))));
    let deleted = (vec![seen("other", 1)], CatalogEntry::Delete(key("k")));
    for (after, entry) in [overwritten, deleted] {
        let mut author = synced(&before);
        author.scheduler.hint(key("k"));
        let request = author.scheduler.next(&author.inventory, author.now).unwrap();
        author.scheduler.begin_catch_up();
        assert_eq!(author.list(&after, healthy(&after)), []);
        let outdated = healthy(&before)(&request);
        author.scheduler.on_result(&mut author.inventory, request, outdated, (author.now, author.now));
        assert_eq!(author.behind(), 1);
        assert_eq!(author.work(healthy(&after)), [entry]);
        assert_eq!(author.behind(), 0);
    }
}

#[test]
fn later_changes_are_not_awaited() {
    let mut author = synced(&[seen("k", 1)]);
    author.scheduler.begin_catch_up();
    author.inventory.begin_listing();
    author.scheduler.see(&mut author.inventory, seen("k", 2), false, author.now);
    author.scheduler.finish_listing(&mut author.inventory, true, author.now);
    assert_eq!(author.behind(), 1);
    author.scheduler.notify(key("k"), NotifiedChange::Unknown);
    assert_eq!(author.work(healthy(&[seen("k", 2)])), [CatalogEntry::Put(put(&seen("k", 2)))]);
    assert_eq!((author.behind(), author.scheduler.pending()), (0, Some(1)));
}

#[test]
fn a_delete_that_cannot_be_confirmed_is_awaited() {
    let mut author = synced(&[seen("other", 1), seen("k", 1)]);
    let after = [seen("other", 1)];
    author.scheduler.begin_catch_up();
    assert_eq!(author.list(&after, failing("k", &after)), []);
    assert_eq!(author.behind(), 1);
}
