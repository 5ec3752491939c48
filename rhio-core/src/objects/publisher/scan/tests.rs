use std::cell::Cell;

use super::*;
use crate::id::BlobHash;
use crate::object::Attributes;

mod barriers;

const SETTLE: u64 = 2_000;

fn key(name: &str) -> ObjectKey {
    ObjectKey::new(name).unwrap()
}

/// Version `version` of an object, written at that time.
fn seen(name: &str, version: u64) -> ScannedObject {
    ScannedObject { key: key(name), size: 1, modified: version, etag: format!("e{version}") }
}

fn put(seen: &ScannedObject) -> Put {
    let ScannedObject { key, size, modified, etag } = seen.clone();
    let hash = BlobHash::from_bytes([modified as u8; 32]);
    Put { key, hash, size, modified, etag, attributes: Attributes::default() }
}

/// An author that says everything at once.
struct Author {
    census: ScanScheduler,
    inventory: Inventory,
    now: u64,
}

impl Author {
    fn new(remembered: &[CatalogEntry], settle: u64) -> Self {
        let mut older = Inventory::new();
        remembered.iter().for_each(|entry| older.apply(entry));
        Self { census: ScanScheduler::new(older, false, settle), inventory: Inventory::new(), now: 100_000 }
    }

    /// Lists these objects, takes all looks that are due, and says what there is to say.
    fn list(&mut self, objects: &[ScannedObject], look: impl Fn(&ScanRequest) -> ScanResult) -> Vec<CatalogEntry> {
        self.inventory.begin_listing();
        for seen in objects {
            self.census.see(&mut self.inventory, seen.clone(), false, self.now);
        }
        self.census.end_listing(&mut self.inventory, true, self.now);
        self.work(look)
    }

    fn work(&mut self, found: impl Fn(&ScanRequest) -> ScanResult) -> Vec<CatalogEntry> {
        while let Some(look) = self.census.next(&self.inventory, self.now) {
            let what = found(&look);
            self.census.found(&mut self.inventory, look, what, (self.now, self.now));
        }
        let mut said = Vec::new();
        while let Some(catalog) = self.census.take() {
            self.census.said(&mut self.inventory, catalog.entries());
            said.extend_from_slice(catalog.entries());
        }
        said
    }

    /// Lets time pass, and lists one object every five seconds. `there`: how it is listed, and how it is given, at each time.
    fn pass(
        &mut self,
        seconds: u64,
        reads: &Cell<u32>,
        there: impl Fn(u64) -> (ScannedObject, ScannedObject),
    ) -> Vec<CatalogEntry> {
        let mut said = Vec::new();
        for second in 0..seconds {
            self.now += 1_000;
            let (listed, given) = there(self.now);
            let look = |look: &ScanRequest| {
                let found = healthy(std::slice::from_ref(&given))(look);
                reads.set(reads.get() + u32::from(matches!(found, ScanResult::Put(_))));
                found
            };
            said.extend(if second % 5 == 0 { self.list(&[listed], look) } else { self.work(look) });
        }
        said
    }
}

/// What a healthy bucket answers that has these objects.
fn healthy(objects: &[ScannedObject]) -> impl Fn(&ScanRequest) -> ScanResult {
    let objects = objects.to_vec();
    move |look| {
        let there = objects.iter().find(|seen| seen.key == *look.key()).cloned();
        match (look, there) {
            (_, None) => ScanResult::Gone,
            (ScanRequest::Read { seen, exact: true }, Some(there)) if there != *seen => {
                ScanResult::Changed(Some(there))
            }
            (ScanRequest::Read { .. }, Some(there)) => ScanResult::Put(put(&there)),
            (_, Some(there)) => ScanResult::There(there),
        }
    }
}

/// The same, but of one object that can't be read.
fn frozen(name: &'static str, objects: &[ScannedObject]) -> impl Fn(&ScanRequest) -> ScanResult {
    let rest = healthy(objects);
    move |look| if look.key().as_str() == name { ScanResult::Failed("frozen".to_owned()) } else { rest(look) }
}

fn unread(name: &str) -> CatalogEntry {
    CatalogEntry::Unread(Unread::new(key(name), 1, "frozen"))
}

#[test]
fn an_object_that_cant_be_read_is_told_of_and_holds_up_nothing() {
    // "x" went while nobody looked.
    let mut author = Author::new(&[CatalogEntry::Put(put(&seen("x", 1))), CatalogEntry::Put(put(&seen("y", 1)))], 0);
    let there = [seen("ice", 1), seen("y", 1)];
    let look = frozen("ice", &there);
    assert_eq!(author.list(&there, &look), [CatalogEntry::Put(put(&there[1]))]);
    assert_eq!((author.census.pending(), author.census.unread().count()), (Some(1), 0), "it may be a hiccup");
    author.now += RETRY_MS.0;
    assert_eq!(author.list(&there, &look), [unread("ice"), CatalogEntry::Complete]);
    assert_eq!(author.list(&there, &look), [], "once");
    assert_eq!(author.census.unread().collect::<Vec<_>>(), [(&key("ice"), "frozen")]);
    assert_eq!(
        (author.census.pending(), author.inventory.unread(), author.inventory.is_complete()),
        (Some(0), 1, true)
    );
    // It thaws.
    author.now += RETRY_MS.1;
    assert_eq!(author.list(&there, healthy(&there)), [CatalogEntry::Put(put(&there[0]))]);
    assert_eq!((author.inventory.unread(), author.census.unread().count()), (0, 0));
}

#[test]
fn one_that_was_read_in_vain_before_the_first_listing_ended_holds_back_the_mark() {
    let mut author = Author::new(&[], 0);
    let there = [seen("ice", 1)];
    author.inventory.begin_listing();
    author.census.see(&mut author.inventory, there[0].clone(), false, author.now);
    assert_eq!(author.work(frozen("ice", &there)), []);
    author.census.end_listing(&mut author.inventory, true, author.now);
    // Followers would take it for deleted.
    assert_eq!(author.work(healthy(&there)), []);
    author.now += RETRY_MS.0;
    assert_eq!(author.list(&there, healthy(&there)), [CatalogEntry::Put(put(&there[0])), CatalogEntry::Complete]);
}

#[test]
fn another_version_is_tried_at_once() {
    let mut author = Author::new(&[], 0);
    let (old, new) = ([seen("k", 1)], [seen("k", 2)]);
    author.list(&old, frozen("k", &old));
    assert_eq!(author.list(&old, healthy(&old)), [], "it is not due");
    assert_eq!(author.list(&new, healthy(&new)), [CatalogEntry::Put(put(&new[0])), CatalogEntry::Complete]);
}

#[test]
fn what_nobody_can_look_at_is_said_again_as_it_was() {
    let old = [seen("hidden/a", 1), seen("gone", 1), seen("left-out", 1)];
    let entries: Vec<_> = old.iter().map(|seen| CatalogEntry::Put(put(seen))).collect();
    let mut author = Author::new(&entries, 0);
    let there = [seen("left-out", 1), seen("new", 1)];
    // The folder can't be read: neither listed nor looked at. And the listing leaves one out.
    let look = frozen("hidden/a", &there);
    let said = author.list(&there[1..], &look);
    assert_eq!(said, [CatalogEntry::Put(put(&there[1])), CatalogEntry::Put(put(&there[0]))]);
    author.now += RETRY_MS.0;
    let said = author.list(&there, &look);
    assert_eq!(said, [entries[0].clone(), CatalogEntry::Complete], "of the old ones only 'gone' is gone");
}

#[test]
fn an_object_is_left_alone_until_it_has_been_still() {
    let mut author = Author::new(&[], SETTLE);
    let (old, first) = (seen("old", 1), seen("new", author.now - 500));
    let there = [old.clone(), first.clone()];
    assert_eq!(author.list(&there, healthy(&there)), [CatalogEntry::Put(put(&old))]);
    assert_eq!((author.census.pending(), author.census.next_due()), (Some(1), Some(author.now + 1_500)));
    // Written to once more, and nobody has listed it since.
    author.now += 1_500;
    let there = [old.clone(), seen("new", author.now - 100)];
    assert_eq!(author.work(healthy(&there)), []);
    assert_eq!(author.census.next_due(), Some(author.now + 1_900));
    author.now += 1_900;
    assert_eq!(author.work(healthy(&there)), [CatalogEntry::Put(put(&there[1])), CatalogEntry::Complete]);
    // A clock that is ahead.
    let there = [old, there[1].clone(), seen("ahead", author.now + 3_600_000)];
    assert_eq!(author.list(&there, healthy(&there)), []);
    author.now += SETTLE;
    assert_eq!(author.work(healthy(&there)), [CatalogEntry::Put(put(&there[2]))]);
}

#[test]
fn one_that_is_never_still_is_told_of() {
    let mut author = Author::new(&[], SETTLE);
    let mut said = Vec::new();
    for _ in 0..200 {
        author.now += 200;
        let there = [seen("log", author.now)];
        author.census.hint(key("log"));
        said.extend(author.list(&there, healthy(&there)));
    }
    assert_eq!(said, [CatalogEntry::Unread(Unread::new(key("log"), 1, RESTLESS)), CatalogEntry::Complete]);
    let there = [seen("log", author.now)];
    author.now += SETTLE;
    assert_eq!(author.list(&there, healthy(&there)), [CatalogEntry::Put(put(&there[0]))]);
}

#[test]
fn a_version_that_is_listed_and_never_given_is_read_once() {
    for settle in [0, SETTLE] {
        let mut author = Author::new(&[], settle);
        let (listed, given) = ([seen("k", 1)], [seen("k", 2)]);
        let reads = std::cell::Cell::new(0);
        let look = |look: &ScanRequest| {
            let found = healthy(&given)(look);
            reads.set(reads.get() + u32::from(matches!(found, ScanResult::Put(_))));
            found
        };
        assert_eq!(author.list(&listed, look), [CatalogEntry::Put(put(&given[0])), CatalogEntry::Complete]);
        for _ in 0..2 {
            assert_eq!(author.list(&listed, look), []);
        }
        assert_eq!((reads.get(), author.census.odd()), (1, Some((&key("k"), 1))), "settle: {settle}");
        assert_eq!(author.list(&listed, |look| panic!("{look:?}")), []);
        assert_eq!((author.census.pending(), author.census.unread().count()), (Some(0), 0));
        // It is overwritten.
        let new = [seen("k", 3)];
        assert_eq!(
            (author.list(&new, healthy(&new)), author.census.odd()),
            (vec![CatalogEntry::Put(put(&new[0]))], None)
        );
    }
}

/// Where it is listed, where it is given, or in both.
#[test]
fn an_object_that_has_the_time_of_each_answer_is_read_once() {
    for (is_listed_so, is_given_so) in [(true, true), (true, false), (false, true)] {
        for settle in [0, SETTLE] {
            let (mut author, reads) = (Author::new(&[], settle), Cell::new(0));
            let at =
                |now: u64, is_so: bool| ScannedObject { modified: if is_so { now } else { 50_000 }, ..seen("k", 1) };
            let said = author.pass(60, &reads, |now| (at(now, is_listed_so), at(now, is_given_so)));
            assert!(matches!(&said[..], [CatalogEntry::Put(_), CatalogEntry::Complete]), "{said:?}");
            assert_eq!((reads.get(), author.census.odd()), (1, Some((&key("k"), 1))), "{is_listed_so} {settle}");
            assert_eq!((author.census.pending(), author.census.unread().count()), (Some(0), 0));
            // Another content is seen all the same.
            let new = |now: u64| ScannedObject { modified: now, ..seen("k", 2) };
            let said = author.pass(5, &reads, |now| (new(now), new(now)));
            assert!(matches!(&said[..], [CatalogEntry::Put(put)] if put.etag == "e2"), "{said:?}");
            // So is the same with other attributes, once its time stands still.
            author.pass(30, &reads, |now| (new(now), new(now)));
            let (still, before) = (new(author.now), reads.get());
            let said = author.pass(30, &reads, |_| (still.clone(), still.clone()));
            assert_eq!((said, reads.get()), (vec![CatalogEntry::Put(put(&still))], before + 1));
            assert_eq!(author.census.odd(), None);
        }
    }
}

/// Perhaps it has other attributes, which no listing tells.
#[test]
fn what_is_written_again_with_the_same_content_is_said_again() {
    let mut author = Author::new(&[], 0);
    let first = seen("k", 1);
    let again = [ScannedObject { modified: 90_000, ..first.clone() }];
    author.list(std::slice::from_ref(&first), healthy(std::slice::from_ref(&first)));
    assert_eq!(author.list(&again, healthy(&again)), [], "the time may be that of the answer");
    author.now = author.census.next_due().unwrap();
    assert_eq!(author.work(healthy(&again)), [CatalogEntry::Put(put(&again[0]))]);
    assert_eq!(author.list(&again, |look| panic!("{look:?}")), []);
}

/// As where one of several servers behind an address is late.
#[test]
fn what_the_catalog_has_is_not_read_again_for_listings_that_are_behind_now_and_then() {
    let mut author = Author::new(&[], 0);
    let (old, new) = ([seen("k", 1)], [seen("k", 2)]);
    let reads = std::cell::Cell::new(0);
    let look = |look: &ScanRequest| {
        let found = healthy(&new)(look);
        reads.set(reads.get() + u32::from(matches!(found, ScanResult::Put(_))));
        found
    };
    assert_eq!(author.list(&new, look), [CatalogEntry::Put(put(&new[0])), CatalogEntry::Complete]);
    for _ in 0..5 {
        assert_eq!(author.list(&old, look), []);
        assert_eq!(author.list(&new, look), []);
    }
    assert_eq!((reads.get(), author.census.odd()), (1, None));
}

fn lost(name: &str) -> CatalogEntry {
    CatalogEntry::Unread(Unread::new(key(name), 1, AWAY))
}

#[test]
fn an_object_that_is_listed_and_never_there_is_told_of_and_asked_for_rarely() {
    let mut author = Author::new(&[], 0);
    let (listed, there) = ([seen("ghost", 1), seen("y", 1)], [seen("y", 1)]);
    assert_eq!(author.list(&listed, healthy(&there)), [CatalogEntry::Put(put(&there[0])), CatalogEntry::Complete]);
    assert_eq!(author.census.pending(), Some(0), "it may have been deleted since");
    assert_eq!(author.list(&listed, healthy(&there)), [lost("ghost")]);
    assert_eq!(author.census.unread().collect::<Vec<_>>(), [(&key("ghost"), AWAY)]);
    assert_eq!(author.list(&listed, |look| panic!("{look:?}")), [], "it is not due");
    let mut looks = 0;
    for _ in 0..720 {
        author.now += 5_000;
        let asked = std::cell::Cell::new(0);
        let look = |look: &ScanRequest| {
            asked.set(asked.get() + 1);
            healthy(&there)(look)
        };
        assert_eq!(author.list(&listed, look), []);
        looks += asked.get();
    }
    assert!(looks < 20, "{looks} in an hour");
    assert_eq!((author.census.pending(), author.inventory.unread()), (Some(0), 1));
    assert_eq!(author.list(&there, healthy(&there)), [CatalogEntry::Delete(key("ghost"))]);
    assert_eq!(author.census.unread().count(), 0);
}

/// Objects are read while the next pages come, and what was to be tried again later may be due by the last one.
#[test]
fn the_same_in_the_middle_of_long_listings() {
    let mut author = Author::new(&[], 0);
    let (ghost, y) = (seen("ghost", 1), seen("y", 1));
    let there = [y.clone()];
    let mut said = Vec::new();
    for _ in 0..4 {
        author.inventory.begin_listing();
        author.census.see(&mut author.inventory, ghost.clone(), false, author.now);
        said.extend(author.work(healthy(&there)));
        author.now += 20_000;
        author.census.see(&mut author.inventory, y.clone(), false, author.now);
        author.census.end_listing(&mut author.inventory, true, author.now);
        said.extend(author.work(healthy(&there)));
    }
    assert_eq!(said, [CatalogEntry::Put(put(&y)), CatalogEntry::Complete, lost("ghost")]);
}

#[test]
fn what_is_deleted_before_it_is_read_is_not_missed() {
    let mut author = Author::new(&[], 0);
    let there = [seen("y", 1)];
    for version in 0..5 {
        // Something else each time, under a key of its own and under the same.
        let listed = [seen(&format!("short{version}"), 1), seen("same", version), there[0].clone()];
        let said = author.list(&listed, healthy(&there));
        assert!(said.iter().all(|entry| !matches!(entry, CatalogEntry::Unread(_))), "{said:?}");
        assert_eq!((author.census.pending(), author.census.unread().count()), (Some(0), 0));
    }
    assert_eq!(author.list(&there, |look| panic!("{look:?}")), []);
}

/// Readers must not delete what they have of it.
#[test]
fn a_new_version_that_is_not_there_does_not_mean_that_the_object_was_deleted() {
    let (old, new, y) = (seen("k", 1), seen("k", 2), seen("y", 1));
    // Whether the bucket shows what it can't give, or not even that.
    for shown in [false, true] {
        let look = |look: &ScanRequest| match look {
            ScanRequest::Read { seen, .. } if seen.key == new.key => ScanResult::Gone,
            look if shown => healthy(&[new.clone(), y.clone()])(look),
            look => healthy(std::slice::from_ref(&y))(look),
        };
        let mut author = Author::new(&[], 0);
        author.list(&[old.clone(), y.clone()], healthy(&[old.clone(), y.clone()]));
        assert_eq!(author.list(&[new.clone(), y.clone()], look), []);
        assert_eq!(author.list(&[new.clone(), y.clone()], look), [lost("k")]);
        // The same after a restart, with a new epoch.
        let mut author = Author::new(&[CatalogEntry::Put(put(&old)), CatalogEntry::Put(put(&y))], 0);
        assert_eq!(author.list(&[new.clone(), y.clone()], look), [CatalogEntry::Put(put(&y))]);
        assert_eq!(author.list(&[new.clone(), y.clone()], look), [lost("k"), CatalogEntry::Complete]);
        // It was deleted indeed.
        let mut author = Author::new(&[CatalogEntry::Put(put(&old)), CatalogEntry::Put(put(&y))], 0);
        assert_eq!(author.list(&[new.clone(), y.clone()], look), [CatalogEntry::Put(put(&y))]);
        assert_eq!(author.list(std::slice::from_ref(&y), healthy(std::slice::from_ref(&y))), [CatalogEntry::Complete]);
    }
}

#[test]
fn that_an_older_version_was_readable_hides_no_trouble_with_a_new_one() {
    let mut author = Author::new(&[], 0);
    let (old, new) = ([seen("k", 1)], [seen("k", 2)]);
    author.list(&old, healthy(&old));
    author.census.hint(key("k"));
    assert_eq!(author.work(frozen("k", &new)), []);
    author.now += RETRY_MS.0;
    assert_eq!(author.list(&new, frozen("k", &new)), [], "it may be a hiccup");
    author.now += RETRY_MS.1;
    assert_eq!(author.list(&new, frozen("k", &new)), [unread("k")]);
}

#[test]
fn a_glance_finds_what_is_new_and_concludes_nothing_from_what_is_gone() {
    let mut author = Author::new(&[], 0);
    let there = [seen("a", 1), seen("b", 1)];
    author.list(&there, healthy(&there));
    let now = [seen("a", 2)];
    author.census.hint(key("a"));
    author.census.hint(key("b"));
    assert_eq!(author.work(healthy(&now)), [CatalogEntry::Put(put(&now[0]))]);
    assert_eq!(author.list(&now, healthy(&now)), [CatalogEntry::Delete(key("b"))]);
}

/// Somebody tags an object, which no listing tells of.
#[test]
fn other_attributes_of_the_same_version_are_said_with_its_hash() {
    let mut author = Author::new(&[], 0);
    let (a, b) = (seen("a", 1), seen("b", 1));
    let objects = [a.clone(), b.clone()];
    author.list(&objects, healthy(&objects));
    let red = Attributes::keep([("x-amz-tagging".to_owned(), "colour=red".to_owned())]);
    let tagged = |look: &ScanRequest| match look {
        ScanRequest::Glance(key) => {
            let there = objects.iter().find(|seen| seen.key == *key).cloned().unwrap();
            ScanResult::Described(there, if key.as_str() == "a" { red.clone() } else { Attributes::default() })
        }
        look => healthy(&objects)(look),
    };
    author.census.hint(key("a"));
    author.census.hint(key("b"));
    let expected = CatalogEntry::Put(Put { attributes: red.clone(), ..put(&a) });
    assert_eq!(author.work(tagged), [expected]);
    author.census.hint(key("a"));
    assert_eq!(author.work(tagged), []);
}

/// A listing that tells whole seconds shows nothing of that.
#[test]
fn other_attributes_that_are_written_within_the_same_second_are_said() {
    let mut author = Author::new(&[], 0);
    let there = [seen("a", author.now), seen("old", author.now - 2_000)];
    let first = [CatalogEntry::Put(put(&there[0])), CatalogEntry::Put(put(&there[1])), CatalogEntry::Complete];
    assert_eq!(author.list(&there, healthy(&there)), first);
    assert_eq!(author.list(&there, |look| panic!("{look:?}")), []);
    author.now = author.census.next_due().unwrap();
    let red = Attributes::keep([("x-amz-meta-colour".to_owned(), "red".to_owned())]);
    let said = author.work(|look| match look {
        ScanRequest::Glance(key) if *key == there[0].key => ScanResult::Described(there[0].clone(), red.clone()),
        look => panic!("{look:?}"),
    });
    assert_eq!(said, [CatalogEntry::Put(Put { attributes: red.clone(), ..put(&there[0]) })]);
    assert_eq!((author.census.next_due(), author.census.pending()), (None, Some(0)));
}

/// Its attributes are as old as if it had taken no time.
#[test]
fn an_object_that_was_begun_to_be_read_within_its_second_is_looked_at_again_however_long_that_took() {
    let mut author = Author::new(&[], 0);
    let there = [seen("a", author.now)];
    author.inventory.begin_listing();
    author.census.see(&mut author.inventory, there[0].clone(), false, author.now);
    let look = author.census.next(&author.inventory, author.now).unwrap();
    let begun = author.now;
    author.now += 60_000;
    author.census.found(&mut author.inventory, look, ScanResult::Put(put(&there[0])), (begun, author.now));
    assert_eq!(author.work(healthy(&there)), [CatalogEntry::Put(put(&there[0]))]);
    author.now = author.census.next_due().unwrap();
    assert_eq!(author.census.next(&author.inventory, author.now), Some(ScanRequest::Glance(key("a"))));
}

#[test]
fn what_happens_to_an_object_while_it_is_looked_at_is_looked_at_again() {
    let mut author = Author::new(&[], 0);
    let a = seen("a", 1);
    author.inventory.begin_listing();
    author.census.see(&mut author.inventory, a.clone(), false, author.now);
    let look = author.census.next(&author.inventory, author.now).unwrap();
    author.census.hint(key("a"));
    author.census.found(&mut author.inventory, look, ScanResult::Put(put(&a)), (author.now, author.now));
    assert_eq!(author.census.next(&author.inventory, author.now), None, "it is about to be said");
    let catalog = author.census.take().unwrap();
    author.census.said(&mut author.inventory, catalog.entries());
    assert_eq!(author.census.next(&author.inventory, author.now), Some(ScanRequest::Glance(key("a"))));
    // And as long as nobody could look.
    let failed = ScanResult::Failed("no answer".into());
    author.census.found(&mut author.inventory, ScanRequest::Glance(key("a")), failed, (author.now, author.now));
    author.now += 10_000;
    author.census.end_listing(&mut author.inventory, true, author.now);
    assert_eq!(author.census.next(&author.inventory, author.now), Some(ScanRequest::Glance(key("a"))));
}

#[test]
fn names_that_hide_what_is_behind_them_are_told_before_the_mark() {
    let mut author = Author::new(&[], 0);
    let list = |author: &mut Author, hidden: &[&str]| {
        author.inventory.begin_listing();
        author.census.see(&mut author.inventory, seen("a", 1), false, author.now);
        hidden.iter().for_each(|name| author.census.hide(&mut author.inventory, name));
        author.census.end_listing(&mut author.inventory, true, author.now);
        author.work(healthy(&[seen("a", 1)]))
    };
    let behind = CatalogEntry::Unread(Unread::hidden("dir", BEHIND).unwrap());
    assert_eq!(list(&mut author, &["dir"]), [behind, CatalogEntry::Put(put(&seen("a", 1))), CatalogEntry::Complete]);
    assert_eq!(author.inventory.unread(), 0);
    // Whoever followed from the beginning knows what was there.
    assert_eq!(list(&mut author, &["dir", "other"]), []);
    assert_eq!(list(&mut author, &[]), [CatalogEntry::Delete(key("dir/"))]);
}

#[test]
fn what_is_behind_a_link_now_counts_as_unread() {
    let mut author = Author::new(&[], 0);
    author.list(&[seen("a", 1), seen("b", 1)], |look| match look {
        ScanRequest::Read { seen, .. } => ScanResult::Put(put(seen)),
        _ => ScanResult::Gone,
    });
    let said = author.list(&[seen("b", 1)], |_| ScanResult::Hidden("a link".to_owned()));
    assert_eq!(said, [CatalogEntry::Unread(Unread::new(key("a"), 1, "a link"))]);
    assert_eq!(author.list(&[seen("b", 1)], |_| ScanResult::Hidden("a link".to_owned())), []);
    assert_eq!(author.census.unread().collect::<Vec<_>>(), [(&key("a"), "a link")]);
}

#[test]
fn what_was_read_wrongly_is_said_again_as_it_is() {
    let mut author = Author::new(&[], 0);
    let there = [seen("x", 1), seen("y", 1)];
    let wrong = Put { hash: BlobHash::from_bytes([9; 32]), ..put(&there[0]) };
    let mistaken = wrong.clone();
    let said = author.list(&there[..1], move |look| match look {
        ScanRequest::Read { .. } => ScanResult::Put(mistaken.clone()),
        look => panic!("{look:?}"),
    });
    assert_eq!(said, [CatalogEntry::Put(wrong), CatalogEntry::Complete]);
    assert_eq!(author.list(&there[..1], healthy(&there)), [], "its version is the same");
    for expected in [vec![CatalogEntry::Put(put(&there[0]))], vec![]] {
        author.census.doubt(&author.inventory, &there[0].key);
        assert_eq!(author.work(healthy(&there)), expected);
    }
    author.census.doubt(&author.inventory, &there[1].key);
    assert_eq!(author.work(|look| panic!("nobody was told of it: {look:?}")), []);
}

#[test]
fn a_foreign_object_that_an_app_writes_again_with_the_same_content_is_published() {
    let mut author = Author::new(&[], 0);
    let landed = seen("blob", 1);
    let foreign = |_: &ScanRequest| ScanResult::Foreign("e1".to_owned());
    assert_eq!(author.list(std::slice::from_ref(&landed), foreign), [CatalogEntry::Complete]);
    assert_eq!(author.list(std::slice::from_ref(&landed), |look| panic!("{look:?} of an unchanged object")), []);
    let rewritten = ScannedObject { modified: 2, ..landed };
    let said = author.list(std::slice::from_ref(&rewritten), |_| ScanResult::Put(put(&rewritten)));
    assert_eq!(said, [CatalogEntry::Put(put(&rewritten))]);
}
