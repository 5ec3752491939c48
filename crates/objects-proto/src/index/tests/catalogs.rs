//! Compares what an inventory and a plan answer from their indices with a full scan or replay.

use std::collections::BTreeSet;

use rhio_core::id::LogId;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::catalog::{Catalog, CatalogEntry, Put, Unread};
use rhio_core::log::total::Total;
use rhio_core::log::writer::Writer;
use rhio_core::object::Attributes;
use rhio_core::object::deletes::Deletes;
use rhio_core::receipts::missing::Reason;

use super::*;
use crate::fixtures::signer;
use crate::listing::{Filter, Page};
use crate::publisher::inventory::Inventory;
use crate::receipts::barrier::{NodeReceipts, ObjectBarrier};
use crate::subscriber::transfer_plan::{Outcome, TransferPlan};

fn etag(version: u8) -> String {
    format!("{version:032x}")
}

fn hash(version: u8) -> BlobHash {
    BlobHash::from_bytes([version; 32])
}

fn put(number: u64, version: u8) -> Put {
    let (key, hash, etag) = (key(number), hash(version), etag(version));
    Put { key, hash, size: 1, modified: 1, etag, attributes: Attributes::default() }
}

fn random_entry(rng: &mut fastrand::Rng, keys: u64) -> CatalogEntry {
    let number = rng.u64(..keys);
    match rng.u8(..6) {
        0 => CatalogEntry::Delete(key(number)),
        1 => CatalogEntry::Unread(Unread::new(key(number), rng.u64(1..3), "denied")),
        _ => CatalogEntry::Put(put(number, rng.u8(..3))),
    }
}

struct Author {
    log: Writer,
    inventory: Inventory,
}

impl Author {
    fn new(epoch: u8) -> Self {
        let log = Writer::new(signer(), LogId::from_bytes([epoch; 32]), None, Total::default());
        Self { log, inventory: Inventory::new() }
    }

    /// As in the daemon, scope marks are logged but not applied.
    fn commit(&mut self, entries: &[CatalogEntry]) {
        self.log.stage(Catalog::new(entries.to_vec()).unwrap(), 0);
        entries.iter().filter(|entry| ScopeMark::of(entry).is_none()).for_each(|entry| self.inventory.apply(entry));
        self.inventory.number(&self.log.appended().unwrap(), 0);
    }
}

/// A receipt for one entry.
struct Receipt(u64);

impl NodeReceipts for Receipt {
    fn covers(&self, entry: u64) -> bool {
        self.0 == entry
    }

    fn has_passed(&self, _operation: u64) -> bool {
        true
    }
}

fn barrier() -> ObjectBarrier {
    let mut barrier = ObjectBarrier::default();
    barrier.require(key(0), 1, 1, &etag(0));
    barrier
}

/// Applies the log from entry `from` on, and returns what is missing with a receipt for the entry `signed`.
fn verdict(mut barrier: ObjectBarrier, log: &[CatalogEntry], from: u64, first_new: u64, signed: u64) -> Option<Reason> {
    for (number, entry) in (0_u64..).zip(log).skip(from as usize) {
        barrier.apply(number, 0, entry, number >= first_new);
    }
    barrier.evaluate(&[Receipt(signed)], 1, true).0.first().map(|missing| missing.reason)
}

#[test]
fn a_seeded_barrier_accepts_no_receipt_that_a_replayed_one_rejects() {
    let (mut rng, mut accepted) = (fastrand::Rng::with_seed(1), 0);
    for _ in 0..300 {
        let mut log = vec![ScopeMark::Begin("scope").entry()];
        log.extend((0..9).map(|_| random_entry(&mut rng, 3)));
        // The wait is called after 7 entries and seeded after 9.
        let mut author = Author::new(1);
        author.commit(&log[..7]);
        let start = author.inventory.position().unwrap();
        author.commit(&log[7..9]);
        let has_raced = log[7..9].iter().any(|entry| entry.key() == Some(&key(0)));
        for signed in 0..10 {
            let mut seeded = barrier();
            if !seeded.seed(&key(0), &author.inventory, start) {
                break;
            }
            let seeded = verdict(seeded, &log, start.entries, 7, signed);
            accepted += u32::from(seeded.is_none());
            if seeded.is_none() || !has_raced {
                assert_eq!(seeded, verdict(barrier(), &log, 0, 7, signed), "entry {signed} of {log:?}");
            }
        }
    }
    assert!(accepted > 20, "{accepted}");
}

#[test]
fn seeding_refuses_another_epoch_a_repeated_version_and_an_unnumbered_entry() {
    let entries = [CatalogEntry::Put(put(0, 0))];
    let (mut author, mut next_epoch) = (Author::new(1), Author::new(2));
    author.commit(&entries);
    next_epoch.commit(&entries);
    let start = author.inventory.position().unwrap();
    let seeds = |author: &Author| barrier().seed(&key(0), &author.inventory, start);
    assert!(seeds(&author) && !seeds(&next_epoch));
    author.commit(&entries);
    assert!(!seeds(&author));
    author.inventory.apply(&CatalogEntry::Delete(key(0)));
    assert!(!seeds(&author));
}

#[test]
fn an_inventory_lists_readable_and_unreadable_objects_in_one_order() {
    let (mut rng, mut inventory) = (fastrand::Rng::with_seed(1), Inventory::new());
    (0..200).for_each(|_| inventory.apply(&random_entry(&mut rng, 100)));
    let keys: BTreeSet<String> = inventory.keys().map(ToString::to_string).collect();
    inventory.apply(&CatalogEntry::Unread(Unread::hidden("folder", "denied").unwrap()));
    for after in keys.iter().flat_map(|key| [key.clone(), format!("{key}{}", "é".repeat(600))]) {
        let mut page = Page::new(Filter { after: Some(after.clone()), ..Filter::default() }, 5);
        inventory.list(&mut page, |_, _| ());
        inventory.list_unread(&mut page, |_, _| ());
        assert!(page.into_items().keys().eq(keys.iter().filter(|key| **key > after).take(5)));
    }
}

#[test]
fn stored_entries_and_pages_agree_with_a_scan_of_the_plan() {
    let (mut rng, mut plan) = (fastrand::Rng::with_seed(1), TransferPlan::new(Deletes::Follow));
    let lost: BTreeMap<_, _> = (0..50).map(|number| (key(number), hash(0))).collect();
    for step in 0..3_000_u64 {
        let now = step * 1_000;
        match (step, rng.u8(..10)) {
            (2_000, _) => plan = TransferPlan::next_epoch(plan),
            (2_500, _) => plan.receive(plan.received(), &[CatalogEntry::Complete], now),
            (_, 0..4) => plan.receive(plan.received(), &[random_entry(&mut rng, 600)], now),
            (_, 4) => plan.evict(&key(rng.u64(..600)), &hash(1)),
            (_, outcome) => match plan.next(now) {
                Some(task) if outcome == 5 => plan.fail(task.key(), task.entry(), now),
                Some(task) => plan.settle(task.key(), task.entry(), Outcome::Done, now),
                None => {}
            },
        }
        let stored = plan.live_objects().filter(|object| object.is_stored);
        let intact = stored.filter(|object| lost.get(object.key) != Some(&object.known.unwrap().hash()));
        let expected: Ranges = intact.filter_map(|object| object.entry).map(|entry| entry..entry + 1).collect();
        assert_eq!(plan.stored_entries(&lost), expected, "step {step}");
    }
    assert!(!plan.stored_entries(&lost).is_empty());
    let prefix = "data/0001";
    let keys = plan.live_objects().map(|object| object.key.as_str());
    let expected: BTreeSet<&str> = keys.filter(|key| key.starts_with(prefix)).collect();
    assert!(!expected.is_empty());
    assert!(plan.selected_under(prefix).map(|object| object.key.as_str()).eq(expected.iter().copied()));
    let mut page = Page::new(Filter { prefix: prefix.into(), ..Filter::default() }, 1_000);
    plan.list(&mut page, |_| ());
    assert!(page.into_items().keys().map(String::as_str).eq(expected));
}

/// An index that a release has saved must not be read as another format. When this fails, increment `FORMAT`.
#[test]
fn the_stored_encoding_changes_only_with_the_format() {
    let inventory = Index::default();
    let plan = Index::default();
    let mut author = Author { inventory: Inventory::in_index(inventory.clone()), ..Author::new(1) };
    let mut subscriber = TransferPlan::new(Deletes::Keep).with_index(plan.clone());
    let unread = CatalogEntry::Unread(Unread::new(key(9), 1, "denied"));
    let puts = (0..4).map(|number| CatalogEntry::Put(put(number, number as u8)));
    let entries: Vec<_> = puts.chain([unread, CatalogEntry::Complete]).collect();
    author.commit(&entries);
    author.inventory.save(b"note");
    subscriber.receive(0, &entries, 0);
    for task in [subscriber.next(0).unwrap(), subscriber.next(0).unwrap()] {
        subscriber.settle(task.key(), task.entry(), Outcome::Done, 0);
    }
    subscriber.receive(6, &[CatalogEntry::Delete(key(0))], 0);
    subscriber.next(0).unwrap();
    assert!(plan.save(&subscriber.saved()));

    let mut hasher = blake3::Hasher::new();
    for (index, table) in
        [&inventory, &plan].into_iter().flat_map(|index| (0..tables::FIRST_SCRATCH).map(move |id| (index, id)))
    {
        index.scan(table, Vec::new()).for_each(|record| _ = hasher.update(&index.encode(&(table, record))));
    }
    assert_eq!(&hasher.finalize().to_hex()[..16], "e15e9a4e47de1b8d");
}
