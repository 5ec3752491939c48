//! Random catalogs.

use std::collections::BTreeMap;

use p2panda_core::SigningKey;
use rhio_core::log::catalog::{Catalog, CatalogEntry, Put, Unread};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::total::Total;
use rhio_core::log::writer::Writer;
use rhio_core::object::ObjectKey;

use crate::author::identity;
use crate::random::Random;

/// With commit markers, and a key that is also a folder.
const KEYS: [&str; 14] = [
    "a/1",
    "a/2",
    "a/_SUCCESS",
    "b/1",
    "a/3",
    "a/t/1",
    "a/t/2",
    "a/t/_delta_log/1.json",
    "a/t/_delta_log/2.json",
    "b",
    "b/2",
    "b/3",
    "b/_SUCCESS",
    "c",
];
const CONTENTS: u64 = 6;

pub fn signer() -> SigningKey {
    SigningKey::from_bytes(&[1; 32])
}

pub fn all_keys() -> impl Iterator<Item = ObjectKey> {
    KEYS.into_iter().map(|key| ObjectKey::new(key).unwrap())
}

pub fn random_key(random: &mut Random) -> ObjectKey {
    // The first keys change more often, so that their changes overlap.
    let bound = if random.one_in(2) { 4 } else { KEYS.len() as u64 };
    all_keys().nth(random.below(bound) as usize).unwrap()
}

pub fn sign(writer: &mut Writer, entries: Vec<CatalogEntry>) -> Operation {
    writer.stage(Catalog::new(entries).unwrap(), 0);
    writer.appended().unwrap()
}

pub fn describe_put(put: &Put) -> String {
    format!("{}={}.{}@{}", put.key, put.size, put.attributes.get("content-type").unwrap_or_default(), put.modified)
}

pub fn describe(operation: &Operation) -> String {
    let entries = (operation.before().items..).zip(operation.entries()).map(|(number, entry)| match entry {
        CatalogEntry::Put(put) => format!("{number}: put {}", describe_put(put)),
        CatalogEntry::Delete(key) => format!("{number}: delete {key}"),
        CatalogEntry::Unread(unread) => format!("{number}: unread {}", unread.key),
        CatalogEntry::Complete => format!("{number}: complete"),
    });
    entries.collect::<Vec<_>>().join(", ")
}

/// An author's bucket, as its catalog has it.
#[derive(Default)]
pub struct Source {
    pub objects: BTreeMap<ObjectKey, CatalogEntry>,
    clock: u64,
}

impl Source {
    /// Makes a random change, and returns its entry.
    pub fn change(&mut self, random: &mut Random) -> CatalogEntry {
        self.clock += 1;
        let key = random_key(random);
        let entry = match (random.below(24), self.objects.get(&key)) {
            (0..=5, _) => CatalogEntry::Delete(key),
            (6..=7, Some(entry)) => entry.clone(),
            (8..=9, Some(CatalogEntry::Put(put))) => CatalogEntry::Put(Put { modified: self.clock, ..put.clone() }),
            (10, _) => CatalogEntry::Unread(Unread::new(key, 3, "archived")),
            (11, _) if random.one_in(2) => CatalogEntry::Unread(Unread::hidden("a/hidden", "denied").unwrap()),
            (11, _) => CatalogEntry::Delete(ObjectKey::new("a/hidden/").unwrap()),
            _ => {
                let content = random.below(CONTENTS) + 1;
                let (hash, attributes) = identity(content as u8, random.below(2) as u8);
                let etag = content.to_string();
                CatalogEntry::Put(Put { key, hash, size: content, modified: self.clock, etag, attributes })
            }
        };
        match &entry {
            CatalogEntry::Delete(key) => self.objects.remove(key),
            entry => self.objects.insert(entry.key().unwrap().clone(), entry.clone()),
        };
        entry
    }

    /// The entries that a new epoch begins with, after changes that no catalog has.
    pub fn snapshot(&mut self, random: &mut Random) -> Vec<CatalogEntry> {
        for _ in 0..random.below(8) {
            self.change(random);
        }
        let mut entries: Vec<_> = self.objects.values().cloned().collect();
        random.shuffle(&mut entries);
        entries.push(CatalogEntry::Complete);
        entries
    }
}

pub struct Epoch {
    pub descriptor: LogDescriptor,
    pub operations: Vec<Operation>,
}

/// All that an author will ever sign.
pub struct History {
    pub epochs: Vec<Epoch>,
    /// The bucket at the end.
    pub source: Source,
}

impl History {
    pub fn new(random: &mut Random) -> Self {
        let mut source = Source::default();
        let mut epochs = Vec::new();
        let last = random.below(4) + 1;
        for epoch in 1..=last {
            let mut entries = source.snapshot(random);
            entries.extend((0..random.below(30)).map(|_| source.change(random)));
            if epoch == last {
                // An unreadable object would hold its table's markers for ever.
                let unreadable = source.objects.extract_if(.., |_, entry| matches!(entry, CatalogEntry::Unread(_)));
                entries.extend(unreadable.map(|(key, _)| CatalogEntry::Delete(key)));
            }
            let descriptor = LogDescriptor::bucket(signer().verifying_key().into(), epoch, "b");
            let mut writer = Writer::new(signer(), descriptor.id(), None, Total::default());
            let size = random.below(5) as usize + 1;
            let operations = entries.chunks(size).map(|entries| sign(&mut writer, entries.to_vec())).collect();
            epochs.push(Epoch { descriptor, operations });
        }
        Self { epochs, source }
    }
}
