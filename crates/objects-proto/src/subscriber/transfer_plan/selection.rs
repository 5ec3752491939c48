//! Which keys a plan replicates, and the keys that a partial replica only lists.
//!
//! A plan's selection never changes. Entries about unselected keys are settled on receipt, so the checkpoint also records the
//! selection, and the unselected entries whose objects are stored. A replay under another selection converts it.
//!
//! A copy whose own entry is in an older epoch is recorded under its key's first entry in the current one, plus [`OUTDATED`].
//! A replay without the older epoch then knows that the copy exists, but not its version.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::log::catalog::{CatalogEntry, Unread};
use rhio_core::object::deletes::Deletes;
use rhio_core::object::{ObjectKey, is_side_file};
use rhio_core::ranges::Ranges;
use serde::{Deserialize, Serialize};

use super::catalog::CatalogState;
use super::losses::Losses;
use super::object::{UNKNOWN_HASH, Usage, unknown_version};
use super::objects::Objects;
use crate::ObjectVersion;
use crate::index::{Index, KeyCursor, ObjectTable, Row, TableState, repr, tables};

/// Above every entry's index. Part of the checkpoint's format.
pub(in crate::subscriber) const OUTDATED: u64 = 1 << 62;

/// Decides which keys a replica stores.
pub trait Selector: Debug + Send + Sync {
    /// Whether the object under this key is stored.
    fn selects(&self, key: &str) -> bool;

    /// Whether [`Deletes::Follow`] also removes the stored copies of unselected keys.
    fn deletes_unselected(&self) -> bool;

    /// Its form in a checkpoint. Empty if it selects every key.
    fn encode(&self) -> Bytes;

    /// The selector of an earlier checkpoint.
    fn decode(&self, encoded: &[u8]) -> Option<Arc<dyn Selector>>;
}

/// An unselected key.
#[derive(Debug, Serialize, Deserialize)]
pub struct Remote {
    /// An error if the author cannot read it.
    #[serde(with = "repr")]
    pub listed: Result<ObjectVersion, Box<Unread>>,
    pub entry: u64,
    pub epoch: u32,
    copy: Option<Box<Leftover>>,
}

/// What an earlier selection has stored under an unselected key.
#[derive(Debug, Serialize, Deserialize)]
struct Leftover {
    /// `None` if the version is unknown.
    #[serde(with = "repr")]
    known: Option<ObjectVersion>,
    /// Its number in [`Selection::stored`]. `None` until the current epoch has repeated the key.
    entry: Option<u64>,
    /// It is the listed version.
    is_current: bool,
    /// The running resync has found it.
    is_seen: bool,
}

/// What a checkpoint says about the copy under an unselected entry's key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Recorded {
    Nothing,
    /// The entry's version was stored.
    Stored,
    /// Another version may be stored.
    Outdated,
}

impl Row for Remote {}

impl Remote {
    pub fn is_stored(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_current)
    }

    fn hash(&self) -> Option<BlobHash> {
        self.listed.as_ref().ok().map(ObjectVersion::hash)
    }
}

/// What the checkpoint says, during a replay.
#[derive(Debug, Default)]
struct Restored {
    /// The unselected entries whose objects were stored.
    stored: Progress,
    /// Its selector, if that is another one.
    selector: Option<Arc<dyn Selector>>,
}

/// The settings that decide what the rows contain. Part of the format of a saved plan.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    follows_deletes: bool,
    prefix: String,
    selector: Vec<u8>,
    deletes_unselected: bool,
}

/// What a [`Selection`] keeps outside the index.
pub struct SavedSelection {
    pub rows: TableState,
    pub stored: Ranges,
    pub usage: Usage,
    pub copies: usize,
}

#[derive(Debug)]
pub struct Selection {
    deletes: Deletes,
    /// Only keys that start with this are wanted.
    prefix: String,
    selector: Option<Arc<dyn Selector>>,
    encoded: Bytes,
    remote: ObjectTable<Remote>,
    /// The unselected entries whose objects are stored.
    stored: Progress,
    /// The totals of the copies whose version is known.
    usage: Usage,
    /// The number of all copies.
    copies: usize,
    restored: Restored,
}

impl Selection {
    pub fn new(index: &Index, deletes: Deletes) -> Self {
        Self {
            deletes,
            prefix: String::new(),
            selector: None,
            encoded: Bytes::new(),
            remote: ObjectTable::new(index, tables::UNSELECTED),
            stored: Progress::default(),
            usage: Usage::default(),
            copies: 0,
            restored: Restored::default(),
        }
    }

    /// An empty selection with the same settings, in another index.
    pub fn with_index(self, index: &Index) -> Self {
        Self { prefix: self.prefix, selector: self.selector, encoded: self.encoded, ..Self::new(index, self.deletes) }
    }

    pub fn set_prefix(&mut self, prefix: &str) {
        prefix.clone_into(&mut self.prefix);
    }

    pub fn set_selector(&mut self, selector: Arc<dyn Selector>) {
        self.encoded = selector.encode();
        self.selector = Some(selector);
    }

    pub fn settings(&self) -> Settings {
        Settings {
            follows_deletes: self.deletes == Deletes::Follow,
            prefix: self.prefix.clone(),
            selector: self.encoded.to_vec(),
            deletes_unselected: self.selector.as_ref().is_some_and(|selector| selector.deletes_unselected()),
        }
    }

    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    pub fn remote(&self) -> &ObjectTable<Remote> {
        &self.remote
    }

    pub fn stored(&self) -> &Progress {
        &self.stored
    }

    pub fn usage(&self) -> Usage {
        self.usage
    }

    pub fn trim(&mut self) {
        self.remote.trim();
    }

    /// Authors of earlier releases publish side files. They are skipped like keys outside the prefix.
    pub fn wants(&self, key: &ObjectKey) -> bool {
        key.as_str().starts_with(&self.prefix) && !is_side_file(key.as_str())
    }

    fn selects(&self, key: &ObjectKey) -> bool {
        self.encoded.is_empty() || self.selector.as_ref().is_none_or(|selector| selector.selects(key.as_str()))
    }

    pub fn keeps_deleted(&self) -> bool {
        self.deletes == Deletes::Keep
    }

    /// Whether the author's delete of this key removes its copy.
    pub fn removes(&self, key: &ObjectKey) -> bool {
        self.deletes == Deletes::Follow && self.wants(key) && (self.selects(key) || self.removes_unselected())
    }

    /// Whether the author's deletes remove the copies of unselected keys.
    fn removes_unselected(&self) -> bool {
        self.deletes == Deletes::Follow && self.selector.as_ref().is_some_and(|own| own.deletes_unselected())
    }

    /// Takes a checkpoint's selection. Returns `false` if it cannot be read, so that its progress means nothing.
    pub fn restore(&mut self, encoded: &[u8], stored: Progress) -> bool {
        let is_same = *encoded == self.encoded;
        let selector = self.selector.as_ref().filter(|_| !is_same).and_then(|own| own.decode(encoded));
        let is_known = is_same || selector.is_some();
        self.restored = if is_known { Restored { stored, selector } } else { Restored::default() };
        is_known
    }

    /// Writes all rows to the index.
    pub fn save(&mut self) -> SavedSelection {
        let stored = self.stored.completed().clone();
        SavedSelection { rows: self.remote.state(), stored, usage: self.usage, copies: self.copies }
    }

    /// Continues a replay at the end of a saved plan.
    pub fn skip_to(&mut self, index: &Index, saved: SavedSelection) {
        self.remote = ObjectTable::restore(index, tables::UNSELECTED, saved.rows);
        self.stored = Progress::new(saved.stored, u64::MAX);
        self.usage = saved.usage;
        self.copies = saved.copies;
    }

    pub fn end_replay(&mut self) {
        self.restored = Restored::default();
    }

    /// During a replay: whether it has copies that the checkpoint lacks.
    pub fn is_past_restored(&self) -> bool {
        !self.stored.completed().minus(self.restored.stored.completed()).is_empty()
    }

    /// Entry numbers start over.
    pub fn begin_epoch(&mut self) {
        self.stored = Progress::default();
        self.update_copies(|_, _| true, |copy| copy.entry = None);
    }

    /// These copies, by key and epoch, no longer count as the listed version.
    pub fn distrust(&mut self, is_lost: impl Fn(&ObjectKey, u32) -> bool) {
        self.update_copies(is_lost, |copy| copy.is_current = false);
    }

    fn update_copies(&mut self, is_wanted: impl Fn(&ObjectKey, u32) -> bool, update: impl Fn(&mut Leftover)) {
        let mut cursor = KeyCursor::default();
        while self.copies > 0
            && let Some(slots) =
                self.remote.select(&mut cursor, |row| row.value.copy.is_some() && is_wanted(&row.key, row.value.epoch))
        {
            for slot in slots {
                self.remote.get_mut(slot).and_then(|remote| remote.copy.as_deref_mut()).into_iter().for_each(&update);
            }
        }
    }

    fn take_copy(&mut self, slot: usize) -> Option<Box<Leftover>> {
        let copy = self.remote.get_mut(slot)?.copy.take()?;
        self.usage.remove(copy.known.as_ref());
        self.copies -= 1;
        copy.entry.into_iter().for_each(|entry| self.stored.remove(entry));
        Some(copy)
    }

    /// Forgets a copy that has left the bucket.
    fn lose_copy(&mut self, slot: usize, epoch: u32, losses: &mut Losses) {
        if let Some((key, remote)) = self.remote.get(slot) {
            losses.add(key, remote.epoch == epoch);
        }
        self.take_copy(slot);
    }

    fn remove(&mut self, slot: usize) {
        let hash = self.remote.get(slot).and_then(|(_, remote)| remote.hash());
        self.take_copy(slot);
        self.remote.index(slot, hash, None);
        self.remote.remove(slot);
    }

    pub fn begin_resync(&mut self) {
        self.update_copies(|_, _| true, |copy| copy.is_seen = false);
    }

    pub fn see(&mut self, key: &ObjectKey, size: u64, etag: &str) {
        let slot = self.remote.view(key).filter(|row| row.value.copy.is_some()).map(|row| row.slot);
        if let Some(copy) = slot.and_then(|slot| self.remote.get_mut(slot)?.copy.as_mut()) {
            // An outdated copy may be a later version, whose transfer ended after the last checkpoint.
            copy.is_seen = !copy.is_current || copy.known.as_ref().is_none_or(|known| !known.differs(size, etag));
        }
    }

    /// Forgets the copies that the bucket does not have.
    pub fn end_resync(&mut self, epoch: u32, losses: &mut Losses) {
        let is_lost = |remote: &Remote| remote.copy.as_ref().is_some_and(|copy| !copy.is_seen);
        let mut cursor = KeyCursor::default();
        while self.copies > 0
            && let Some(lost) = self.remote.select(&mut cursor, |row| is_lost(&row.value))
        {
            for slot in lost {
                self.lose_copy(slot, epoch, losses);
            }
        }
    }

    pub fn find(&self, hash: &BlobHash) -> Option<&ObjectKey> {
        let mut same = self.remote.candidates(hash).take_while(|_| self.usage.objects > 0);
        same.find(|row| row.value.is_stored() && row.value.hash() == Some(*hash)).map(|row| self.remote.pin(row).0)
    }

    /// Applies the selection to an entry. Returns whether that settles it.
    pub fn receive(
        &mut self,
        objects: &mut Objects,
        catalog: &mut CatalogState,
        index: u64,
        entry: &CatalogEntry,
    ) -> bool {
        let Restored { stored, selector: previous } = &self.restored;
        if self.encoded.is_empty() && previous.is_none() {
            return false;
        }
        let is_place = matches!(entry, CatalogEntry::Unread(unread) if unread.place().is_some());
        let Some(key) = entry.key().filter(|key| !is_place && self.wants(key)) else {
            return false;
        };
        let is_selected = self.selects(key);
        let was_selected = previous.as_ref().map_or(is_selected, |previous| previous.selects(key.as_str()));
        let was_stored = match was_selected {
            true => catalog.was_settled(index),
            false => catalog.may_have_settled(index) && stored.contains(index),
        };
        // An entry that was pending under an earlier selection says nothing about what is stored.
        let was_wanted = was_selected && catalog.has_restored_entries() && self.removes_unselected();
        let is_left_out = was_selected && !was_stored && catalog.may_have_settled(index);
        let recorded = match was_stored && matches!(entry, CatalogEntry::Put(_)) {
            true => Recorded::Stored,
            false if was_wanted || is_left_out || stored.contains(OUTDATED | index) => Recorded::Outdated,
            false => Recorded::Nothing,
        };
        if is_selected {
            if !was_selected {
                reselect(objects, catalog, index, entry, was_stored);
            }
            return false;
        }
        match entry {
            CatalogEntry::Put(put) => self.list(catalog, key, index, Ok(ObjectVersion::new(put)), recorded),
            CatalogEntry::Unread(unread) => self.list(catalog, key, index, Err(Box::new(unread.clone())), recorded),
            CatalogEntry::Delete(_) | CatalogEntry::Complete => {
                if let Some(slot) = self.remote.slot(key) {
                    self.unlist(objects, slot, catalog.was_settled(index));
                }
                // A copy may have moved to the selected objects, to be removed.
                return false;
            }
        }
        catalog.settle(index);
        true
    }

    fn list(
        &mut self,
        catalog: &CatalogState,
        key: &ObjectKey,
        index: u64,
        listed: Result<ObjectVersion, Box<Unread>>,
        recorded: Recorded,
    ) {
        let is_new = !catalog.may_have_settled(index);
        let epoch = catalog.epoch();
        let slot = self.remote.slot(key);
        let before = slot.and_then(|slot| self.take_copy(slot));
        // A new epoch repeats stored versions. For a settled entry, the checkpoint decides.
        let is_repeated = |known: &ObjectVersion| {
            is_new
                && before
                    .as_ref()
                    .is_some_and(|copy| copy.is_current && copy.known.as_ref().is_some_and(|own| own.is_like(known)))
        };
        let copy = match listed.as_ref().ok().filter(|known| recorded == Recorded::Stored || is_repeated(known)) {
            Some(known) => {
                let is_seen = before.is_none_or(|copy| copy.is_seen);
                Some(Box::new(Leftover { known: Some(known.clone()), entry: Some(index), is_current: true, is_seen }))
            }
            None => {
                let unknown = || Leftover { known: None, entry: None, is_current: false, is_seen: true };
                let copy = before.map(|copy| *copy).or_else(|| (recorded == Recorded::Outdated).then(unknown));
                copy.map(|copy| {
                    Box::new(Leftover { entry: copy.entry.or(Some(OUTDATED | index)), is_current: false, ..copy })
                })
            }
        };
        if let Some(copy) = &copy {
            self.usage.add(copy.known.as_ref());
            self.copies += 1;
            copy.entry.into_iter().for_each(|entry| self.stored.insert(entry));
        }
        let remote = Remote { listed, entry: index, epoch, copy };
        let hash = remote.hash();
        let (slot, replaced) = match slot {
            Some(slot) => (slot, self.remote.get_mut(slot).map(|old| std::mem::replace(old, remote))),
            None => (self.remote.insert(key.clone(), remote), None),
        };
        self.remote.index(slot, replaced.and_then(|old| old.hash()), hash);
    }

    /// The author has deleted an unselected key.
    fn unlist(&mut self, objects: &mut Objects, slot: usize, was_settled: bool) {
        let removes = self.removes_unselected() && !was_settled;
        let listed = self.remote.get(slot).filter(|_| removes).map(|(key, remote)| (key.clone(), remote.epoch));
        if let Some(((key, epoch), copy)) = listed.zip(self.take_copy(slot)) {
            // A replay has to find the copy until its delete is settled.
            copy.entry.into_iter().for_each(|entry| self.stored.insert(entry));
            objects.adopt(&key, copy.known.unwrap_or_else(|| unknown_version(&key)), epoch);
        }
        self.remove(slot);
    }

    /// Drops an unselected key that the author has moved. Its copy, if any, stays.
    pub fn unlist_moved(&mut self, key: &ObjectKey) {
        if let Some(slot) = self.remote.slot(key) {
            self.remove(slot);
        }
    }

    /// The epoch is complete: drops the unselected keys that it has not repeated.
    pub fn unlist_omitted(&mut self, objects: &mut Objects, catalog: &CatalogState, was_settled: bool) {
        let mut cursor = KeyCursor::default();
        while catalog.epoch() > 0
            && let Some(omitted) = self.remote.select(&mut cursor, |row| catalog.omits(&row.key, row.value.epoch))
        {
            omitted.into_iter().for_each(|slot| self.unlist(objects, slot, was_settled));
        }
    }

    /// The copies of this epoch's keys among the next `max`, and the key to continue after.
    pub fn copies_after(
        &self,
        epoch: u32,
        after: Option<&ObjectKey>,
        max: usize,
    ) -> (Vec<(ObjectKey, BlobHash)>, Option<ObjectKey>) {
        let rows = self.remote.scan_after(after).take_while(|_| self.copies > 0);
        let mut copies = Vec::new();
        let mut last = None;
        for row in rows.take(max) {
            if let Some(copy) = row.value.copy.as_ref().filter(|_| row.value.epoch == epoch) {
                copies.push((row.key.clone(), copy.known.as_ref().map_or(UNKNOWN_HASH, ObjectVersion::hash)));
            }
            last = Some(row);
        }
        (copies, last.map(|row| row.key.clone()))
    }

    /// The bucket has this content under the key. Returns whether that is the listed version, and was unknown.
    pub fn record_copy(&mut self, catalog: &CatalogState, key: &ObjectKey, hash: &BlobHash) -> bool {
        let remote = self.get(key).map(|(_, remote)| remote);
        let unknown = remote.filter(|it| it.epoch == catalog.epoch() && !it.is_stored() && it.hash() == Some(*hash));
        let Some((entry, listed)) = unknown.map(|it| (it.entry, it.listed.clone())) else { return false };
        self.list(catalog, key, entry, listed, Recorded::Stored);
        true
    }

    /// Forgets the key's copy, if that may have this content. Returns whether it did.
    pub fn evict(&mut self, key: &ObjectKey, hash: &BlobHash, epoch: u32, losses: &mut Losses) -> bool {
        let has_content = |slot: &usize| {
            let copy = self.remote.get(*slot).and_then(|(_, remote)| remote.copy.as_ref());
            copy.is_some_and(|copy| copy.known.as_ref().is_none_or(|known| known.hash() == *hash))
        };
        let Some(slot) = self.remote.slot(key).filter(has_content) else { return false };
        self.lose_copy(slot, epoch, losses);
        true
    }

    pub fn get(&self, key: &ObjectKey) -> Option<(&ObjectKey, &Remote)> {
        self.remote.get(self.remote.slot(key)?)
    }
}

/// The checkpoint has skipped an entry that is selected. A copy is checked again: nothing has maintained it.
fn reselect(objects: &mut Objects, catalog: &mut CatalogState, index: u64, entry: &CatalogEntry, was_stored: bool) {
    if !matches!(entry, CatalogEntry::Delete(_)) {
        catalog.unsettle(index);
    }
    if let (CatalogEntry::Put(put), true) = (entry, was_stored) {
        objects.adopt(&put.key, ObjectVersion::new(put), catalog.epoch());
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, hash, key, put};
    use super::*;

    #[derive(Debug)]
    struct OnlyA;

    impl Selector for OnlyA {
        fn selects(&self, key: &str) -> bool {
            key == "a"
        }

        fn deletes_unselected(&self) -> bool {
            true
        }

        fn encode(&self) -> Bytes {
            Bytes::from_static(b"a")
        }

        fn decode(&self, _: &[u8]) -> Option<Arc<dyn Selector>> {
            None
        }
    }

    /// The selection has listed `b`, and knows that its version is stored.
    fn with_copy() -> (Rows, CatalogState, Selection) {
        let mut rows = Rows::empty();
        let mut catalog = CatalogState::default();
        let mut selection = Selection::new(&rows.index, Deletes::Follow);
        selection.set_selector(Arc::new(OnlyA));
        assert!(!selection.receive(&mut rows.objects, &mut catalog, 0, &CatalogEntry::Put(put("a", 1))));
        assert!(selection.receive(&mut rows.objects, &mut catalog, 1, &CatalogEntry::Put(put("b", 2))));
        assert!(!selection.record_copy(&catalog, &key("b"), &hash(1)));
        assert!(selection.record_copy(&catalog, &key("b"), &hash(2)));
        (rows, catalog, selection)
    }

    #[test]
    fn a_deleted_copy_is_handed_over_for_removal() {
        let (mut rows, mut catalog, mut selection) = with_copy();
        assert!(!selection.receive(&mut rows.objects, &mut catalog, 2, &CatalogEntry::Delete(key("b"))));
        assert_eq!((selection.remote().len(), rows.objects.stored()), (0, Usage { objects: 1, bytes: 2 }));
    }

    #[test]
    fn an_evicted_copy_is_a_loss_and_its_key_stays_listed() {
        let (_, _, mut selection) = with_copy();
        let mut losses = Losses::default();
        assert!(selection.evict(&key("b"), &hash(2), 0, &mut losses));
        assert_eq!((selection.usage(), selection.remote().len(), losses.count()), (Usage::default(), 1, 1));
    }
}
