use std::cell::RefCell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::vec::IntoIter;

use rhio_core::log::catalog::{Catalog, CatalogEntry};
use rhio_core::log::writer::Writer;

use super::*;
use crate::fixtures::{author, put_entry, signer};
use crate::publisher::inventory::ListingOutcome;

fn log(epoch: u64) -> LogDescriptor {
    LogDescriptor::bucket(author(), epoch, "b")
}

/// An in-memory state stream with catalogs.
#[derive(Default)]
struct Node {
    logs: RefCell<Vec<(LogDescriptor, Vec<Operation>)>>,
    certain: RefCell<Vec<LogId>>,
    /// Simulates a stream that is recreated just before a catalog is read.
    vanishes: bool,
}

impl Node {
    fn with(mut self, epoch: u64, operations: &[&[CatalogEntry]]) -> Self {
        let mut writer = Writer::new(signer(), log(epoch).id(), None, Total::default());
        let mut sign = |entries: &&[CatalogEntry]| {
            writer.stage(Catalog::new(entries.to_vec()).unwrap(), 0);
            writer.appended().unwrap()
        };
        let signed = operations.iter().map(&mut sign).collect();
        self.logs.get_mut().push((log(epoch), signed));
        self
    }

    fn certain(self) -> Self {
        let last = self.logs.borrow().last().unwrap().0.id();
        self.certain.borrow_mut().push(last);
        self
    }

    fn resume(&self, doubted: bool) -> Resumed {
        let wanted = WantedCatalog { author: author(), bucket: "b", doubted, now: 5 };
        match pin!(resume_in_memory(self, wanted)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(found)) => found,
            Poll::Pending => panic!("the fake never blocks"),
        }
    }
}

struct CommitReader(IntoIter<(u64, Operation)>);

impl Commits for CommitReader {
    type Error = !;

    async fn next(&mut self) -> Result<Option<(u64, Vec<Operation>)>, !> {
        Ok(self.0.next().map(|(seq, operation)| (seq, vec![operation])))
    }
}

impl Catalogs for Node {
    type Error = !;
    type Commits = CommitReader;

    async fn known(&self) -> Result<Vec<LogDescriptor>, !> {
        Ok(self.logs.borrow().iter().map(|(log, _)| log.clone()).collect())
    }

    async fn is_certain(&self, log: LogId) -> Result<bool, !> {
        Ok(self.certain.borrow().contains(&log))
    }

    async fn read(&self, log: &LogDescriptor) -> Result<CommitReader, !> {
        if self.vanishes {
            self.logs.take();
            self.certain.take();
            return Ok(CommitReader(Vec::new().into_iter()));
        }
        let logs = self.logs.borrow();
        let (_, operations) = logs.iter().find(|(other, _)| other == log).unwrap();
        Ok(CommitReader((7..).zip(operations.clone()).collect::<Vec<_>>().into_iter()))
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), !> {
        self.logs.borrow_mut().push((log.clone(), Vec::new()));
        Ok(())
    }
}

fn epochs(logs: &[LogDescriptor]) -> Vec<u64> {
    logs.iter().map(|log| log.epoch).collect()
}

#[test]
fn catalog_with_certain_end_resumes_with_older_epochs() {
    let node = Node::default()
        .with(2, &[&[put_entry("a"), put_entry("b")], &[CatalogEntry::Complete]])
        .with(3, &[&[put_entry("a")]])
        .certain();
    let found = node.resume(false);
    assert_eq!((found.descriptor.epoch, found.begun, epochs(&found.older)), (3, false, vec![2]));
    assert_eq!((found.inventory.len(), found.remembered.len()), (1, 2));
    let end = node.logs.borrow()[1].1[0].clone();
    let expected = CatalogEnd { head: Some(end.head()), total: end.after(), state_seq: 7, complete: false };
    assert_eq!(found.end, expected);
}

#[test]
fn uncertain_end_starts_an_epoch_that_distrusts_empty_listings() {
    let logged: &[&[CatalogEntry]] = &[&[put_entry("a")], &[CatalogEntry::Complete]];
    let restarted = Node::default().with(2, logged).with(9, logged);
    let doubted = Node::default().with(2, logged).with(9, logged).certain();
    for mut found in [restarted.resume(false), doubted.resume(true)] {
        assert_eq!((found.descriptor.epoch, found.begun, epochs(&found.older)), (10, true, vec![2, 9]));
        assert_eq!((found.end, found.inventory.len(), found.remembered.len()), (CatalogEnd::default(), 0, 1));
        found.inventory.begin_listing();
        assert_eq!(found.inventory.end_listing(true), ListingOutcome::Empty { known: 1 });
    }
    assert_eq!(restarted.logs.borrow().len(), 3, "the new descriptor is stored");
    let first = Node::default().resume(false);
    assert_eq!((first.descriptor.epoch, first.begun), (5, true));
}

#[test]
fn mostly_obsolete_catalog_starts_a_new_epoch() {
    let many = vec![put_entry("a"); 1000];
    let mut operations: Vec<&[CatalogEntry]> = vec![&many; 11];
    operations.push(&[CatalogEntry::Complete]);
    let found = Node::default().with(2, &operations).certain().resume(false);
    assert_eq!((found.begun, epochs(&found.older), found.remembered.len()), (true, vec![2], 1));
    // An incomplete catalog is not compacted.
    operations.pop();
    assert!(!Node::default().with(2, &operations).certain().resume(false).begun);
}

#[test]
fn catalog_purged_during_replay_starts_a_new_epoch() {
    let node = Node { vanishes: true, ..Node::default().with(9, &[&[put_entry("a")]]).certain() };
    let found = node.resume(false);
    assert_eq!((found.descriptor.epoch, found.begun), (10, true));
    assert!(!Node::default().with(9, &[]).certain().resume(false).begun, "an unused catalog is resumed");
}

#[test]
fn missing_operations_start_a_new_epoch() {
    for lacking in [0, 1] {
        let node = Node::default().with(2, &[&[put_entry("a")], &[put_entry("b")], &[put_entry("c")]]).certain();
        node.logs.borrow_mut()[0].1.remove(lacking);
        let found = node.resume(false);
        assert_eq!((found.begun, epochs(&found.older), found.remembered.len()), (true, vec![2], 2));
    }
}

#[test]
fn a_new_epoch_suspends_its_listing_until_entries_are_signed() {
    use crate::publisher::scan::{ScanScheduler, ScannedObject};

    let entries: Vec<_> = (0..10_000).map(|number| put_entry(&format!("{number}"))).collect();
    let node = Node::default().with(2, &entries.chunks(100).collect::<Vec<_>>());
    let Resumed { mut inventory, remembered, .. } = node.resume(false);
    let mut scheduler = ScanScheduler::new(remembered, false, 0);
    inventory.begin_listing();
    for entry in entries {
        assert!(scheduler.has_capacity());
        let CatalogEntry::Put(put) = entry else { unreachable!() };
        let seen = ScannedObject { key: put.key, size: put.size, modified: put.modified, etag: put.etag };
        scheduler.see(&mut inventory, seen, false, 0);
    }
    assert!(!scheduler.has_capacity());
    scheduler.take().unwrap();
    assert!(scheduler.has_capacity());
}

#[test]
fn only_the_resumed_epoch_has_entry_numbers() {
    let (a, b) = (put_entry("a"), put_entry("b"));
    let node = Node::default()
        .with(2, &[&[put_entry("a"), put_entry("b")]])
        .with(3, &[&[put_entry("c"), CatalogEntry::Complete], &[put_entry("a")]])
        .certain();
    let Resumed { inventory, remembered, .. } = node.resume(false);
    assert_eq!([a, b].map(|put| inventory.entry(put.key().unwrap())), [Some(2), None]);
    let position = inventory.position().unwrap();
    assert_eq!((position.log, position.entries, position.state_seq), (log(3).id(), 3, 8));
    assert_eq!((remembered.position(), node.resume(true).inventory.position()), (None, None));
}
