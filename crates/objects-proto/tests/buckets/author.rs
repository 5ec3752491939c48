//! The model of an author: its bucket, listings and catalogs.

use std::collections::BTreeMap;

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::object::{Attributes, ObjectKey};
use rhio_objects_proto::publisher::inventory::{Inventory, ListingOutcome, Observed};

use crate::random::Random;

/// Few enough keys for changes to collide, and enough to trigger the mass delete guard.
const KEYS: u64 = 24;
/// Never deleted, so that the bucket is never really empty.
const ANCHOR: &str = "anchor";

/// An object in the author's bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    pub content: u8,
    pub kind: u8,
    modified: u64,
    /// Replicated from a peer.
    foreign: bool,
}

impl Object {
    fn etag(&self) -> String {
        format!("{}-{}", self.content, self.foreign)
    }

    fn size(&self) -> u64 {
        u64::from(self.content)
    }

    fn put(&self, key: &ObjectKey) -> Put {
        let (hash, attributes) = identity(self.content, self.kind);
        Put { key: key.clone(), hash, size: self.size(), modified: self.modified, etag: self.etag(), attributes }
    }
}

/// The hash and attributes for a model object's content and kind.
pub fn identity(content: u8, kind: u8) -> (BlobHash, Attributes) {
    // All hashes share a prefix, to exercise collisions in the hash index.
    let hash = BlobHash::from_bytes(std::array::from_fn(|at| if at < 8 { 0 } else { content }));
    (hash, Attributes::keep([("content-type".to_owned(), kind.to_string())]))
}

pub fn key(number: u64) -> ObjectKey {
    ObjectKey::new(format!("k{number}")).unwrap()
}

pub fn random_key(random: &mut Random) -> ObjectKey {
    key(random.below(KEYS))
}

#[derive(Debug, Default)]
pub struct Log {
    pub entries: Vec<CatalogEntry>,
}

pub struct Author {
    pub bucket: BTreeMap<ObjectKey, Object>,
    pub logs: Vec<Log>,
    pub crashes: u64,
    inventory: Inventory,
    clock: u64,
}

impl Author {
    pub fn new(random: &mut Random) -> Self {
        let mut author = Self {
            bucket: BTreeMap::new(),
            logs: vec![Log::default()],
            crashes: 0,
            inventory: Inventory::new(),
            clock: 1,
        };
        author.put(ObjectKey::new(ANCHOR).unwrap(), 1, false);
        for _ in 0..random.below(KEYS) {
            author.change(random);
        }
        author.list(random, false);
        author.append(CatalogEntry::Complete);
        author
    }

    /// The live objects of the latest epoch.
    pub fn live_objects(&self) -> BTreeMap<ObjectKey, Put> {
        let mut logged = BTreeMap::new();
        for entry in &self.logs[self.logs.len() - 1].entries {
            match entry {
                CatalogEntry::Put(put) => drop(logged.insert(put.key.clone(), put.clone())),
                CatalogEntry::Delete(key) => drop(logged.remove(key)),
                CatalogEntry::Complete | CatalogEntry::Unread(_) => {}
            }
        }
        logged
    }

    pub fn step(&mut self, random: &mut Random) {
        match random.below(16) {
            0..=7 => self.change(random),
            8..=9 => self.list(random, true),
            10 => self.fail_listing(random),
            11 => self.empty_listing(),
            12 => self.import(random),
            13 => self.clear(random),
            14 => self.begin_epoch(random),
            _ => self.crash(),
        }
    }

    /// Lists until the catalog matches the bucket, and asserts that it does.
    pub fn converge(&mut self, random: &mut Random) {
        for _ in 0..3 {
            self.list(random, false);
        }
        let ours = self.bucket.iter().filter(|(_, object)| !object.foreign);
        let ours: BTreeMap<_, _> = ours.map(|(key, object)| (key.clone(), object.put(key))).collect();
        assert_eq!(self.live_objects(), ours, "the log and the bucket differ");
        assert_eq!(self.inventory.len(), ours.len());
        assert_eq!(self.inventory.bytes(), ours.values().map(|put| put.size).sum::<u64>());
        for put in ours.values() {
            assert!(self.inventory.find(&put.hash).any(|(key, _)| *key == put.key));
        }
    }

    fn put(&mut self, key: ObjectKey, content: u8, foreign: bool) {
        self.clock += 1;
        let object = Object { content, kind: (self.clock % 2) as u8, modified: self.clock, foreign };
        if foreign {
            self.inventory.exclude(&key, &object.etag());
        }
        self.bucket.insert(key, object);
    }

    fn change(&mut self, random: &mut Random) {
        let key = random_key(random);
        match random.below(8) {
            0..=1 => drop(self.bucket.remove(&key)),
            2 => self.put(key, random.below(4) as u8, true),
            _ => self.put(key, random.below(4) as u8, false),
        }
    }

    /// Sometimes deletes most objects at once.
    fn clear(&mut self, random: &mut Random) {
        if random.one_in(3) {
            self.bucket.retain(|key, _| key.as_str() == ANCHOR || random.one_in(8));
        }
    }

    fn append(&mut self, entry: CatalogEntry) {
        if let CatalogEntry::Delete(key) = &entry {
            let existing = self.bucket.get(key);
            assert!(existing.is_none_or(|object| object.foreign), "logged a delete of {key}, which exists");
        }
        let last = self.logs.len() - 1;
        self.logs[last].entries.push(entry.clone());
        self.inventory.apply(&entry);
    }

    /// Publishes an object, unless it is deleted or foreign.
    fn publish(&mut self, key: &ObjectKey) {
        match self.bucket.get(key) {
            Some(object) if object.foreign => self.inventory.exclude(key, &object.etag()),
            Some(object) => {
                let put = object.put(key);
                self.append(CatalogEntry::Put(put));
            }
            None => {}
        }
    }

    /// Writes and publishes an object, independently of any listing.
    fn import(&mut self, random: &mut Random) {
        let key = random_key(random);
        self.put(key.clone(), random.below(4) as u8, false);
        self.publish(&key);
    }

    /// Processes one page of a listing.
    fn observe(&mut self, keys: &[ObjectKey]) {
        for key in keys {
            let Some(object) = self.bucket.get(key).cloned() else { continue };
            let current = self.inventory.is_current(key, object.size(), object.modified, &object.etag());
            match self.inventory.observe(key, object.size(), object.modified, &object.etag()) {
                Observed::New | Observed::Changed => self.publish(key),
                Observed::BecameForeign => self.append(CatalogEntry::Delete(key.clone())),
                Observed::Same => assert!(current && !object.foreign),
                Observed::Foreign => assert!(object.foreign),
            }
        }
    }

    fn pages(&self, random: &mut Random) -> Vec<ObjectKey> {
        // Include keys that may be created during the listing.
        let mut keys: Vec<_> = (0..KEYS).map(key).chain(self.bucket.keys().cloned()).collect();
        keys.sort();
        keys.dedup();
        random.shuffle(&mut keys);
        keys
    }

    fn list(&mut self, random: &mut Random, changing: bool) {
        let keys = self.pages(random);
        self.inventory.begin_listing();
        for page in keys.chunks(7) {
            self.observe(page);
            if changing && random.one_in(2) {
                if random.one_in(2) { self.change(random) } else { self.import(random) }
            }
        }
        let ListingOutcome::Gone(gone) = self.inventory.end_listing(true) else {
            panic!("expected a complete listing")
        };
        for key in gone {
            // The object may have been recreated.
            if self.bucket.get(&key).is_none_or(|object| object.foreign) {
                self.append(CatalogEntry::Delete(key));
            }
        }
    }

    fn fail_listing(&mut self, random: &mut Random) {
        let mut keys = self.pages(random);
        keys.truncate(random.below(keys.len() as u64) as usize);
        self.inventory.begin_listing();
        self.observe(&keys);
        assert_eq!(self.inventory.end_listing(false), ListingOutcome::Incomplete);
    }

    /// The server wrongly returns an empty listing.
    fn empty_listing(&mut self) {
        self.inventory.begin_listing();
        let known = self.inventory.len();
        assert_eq!(self.inventory.end_listing(true), ListingOutcome::Empty { known });
    }

    fn begin_epoch(&mut self, random: &mut Random) {
        self.logs.push(Log::default());
        let mut from = Some(0);
        while let Some(slot) = from {
            let (puts, next) = self.inventory.page(slot, 3);
            for put in puts {
                self.append(put);
            }
            from = next;
            if random.one_in(3) {
                self.import(random);
            }
            if random.one_in(30) {
                // The entries logged so far remain, and the snapshot restarts.
                self.crash();
                from = Some(0);
            }
        }
        self.append(CatalogEntry::Complete);
        let last = self.logs.len() - 1;
        let mut again = Inventory::new();
        self.logs[last].entries.iter().for_each(|entry| again.apply(entry));
        let sorted = |inventory: &Inventory| {
            let mut logged: Vec<_> = inventory.snapshot().collect();
            logged.sort_by_key(|entry| if let CatalogEntry::Put(put) = entry { Some(put.key.clone()) } else { None });
            logged
        };
        assert_eq!(sorted(&again), sorted(&self.inventory), "the new epoch is not self-contained");
    }

    fn crash(&mut self) {
        self.crashes += 1;
        self.inventory = Inventory::new();
        self.logs.iter().flat_map(|log| &log.entries).for_each(|entry| self.inventory.apply(entry));
    }
}
