//! The keys of a partial replica that it lists and does not replicate.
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
use rhio_core::object::ObjectKey;
use rhio_core::object::deletes::Deletes;
use serde::{Deserialize, Serialize};

use super::TransferPlan;
use super::losses::Losses;
use super::state::{Certainty, Object, Usage, unknown_version};
use crate::ObjectVersion;
use crate::index::{Index, KeyCursor, ObjectTable, Row, repr, tables};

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
pub(super) struct Remote {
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

#[derive(Debug)]
pub(super) struct Selection {
    pub selector: Option<Arc<dyn Selector>>,
    pub encoded: Bytes,
    pub remote: ObjectTable<Remote>,
    /// The unselected entries whose objects are stored.
    pub stored: Progress,
    /// The totals of the copies whose version is known.
    pub usage: Usage,
    /// The number of all copies.
    pub copies: usize,
    /// During a replay: the checkpoint's `stored`, and its selector if that is another one.
    restored: (Progress, Option<Arc<dyn Selector>>),
}

impl Selection {
    pub fn new(index: &Index) -> Self {
        Self {
            selector: None,
            encoded: Bytes::new(),
            remote: ObjectTable::new(index, tables::UNSELECTED),
            stored: Progress::default(),
            usage: Usage::default(),
            copies: 0,
            restored: Default::default(),
        }
    }

    pub fn selects(&self, key: &ObjectKey) -> bool {
        self.encoded.is_empty() || self.selector.as_ref().is_none_or(|selector| selector.selects(key.as_str()))
    }

    pub fn end_replay(&mut self) {
        self.restored = Default::default();
    }

    /// During a replay: whether it has copies that the checkpoint lacks.
    pub fn is_past_restored(&self) -> bool {
        !self.stored.completed().minus(self.restored.0.completed()).is_empty()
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

    pub fn begin_check(&mut self) {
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
    pub fn end_check(&mut self, epoch: u32, losses: &mut Losses) {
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
}

impl TransferPlan {
    pub(crate) fn encoded_selector(&self) -> &Bytes {
        &self.selection.encoded
    }

    pub(crate) fn stored_unselected(&self) -> &Progress {
        &self.selection.stored
    }

    /// Takes a checkpoint's selection. Returns `false` if it cannot be read, so that its progress means nothing.
    pub(crate) fn restore_selection(&mut self, encoded: &[u8], stored: Progress) -> bool {
        let is_same = *encoded == self.selection.encoded;
        let previous = self.selection.selector.as_ref().filter(|_| !is_same).and_then(|own| own.decode(encoded));
        let is_known = is_same || previous.is_some();
        self.selection.restored = if is_known { (stored, previous) } else { Default::default() };
        is_known
    }

    /// Applies the selection to an entry. Returns whether that settles it.
    pub(super) fn receive_selection(&mut self, index: u64, entry: &CatalogEntry) -> bool {
        let (stored, previous) = &self.selection.restored;
        if self.selection.encoded.is_empty() && previous.is_none() {
            return false;
        }
        let is_place = matches!(entry, CatalogEntry::Unread(unread) if unread.place().is_some());
        let Some(key) = entry.key().filter(|key| !is_place && self.wants(key)) else {
            return false;
        };
        let is_selected = self.selection.selects(key);
        let was_selected = previous.as_ref().map_or(is_selected, |previous| previous.selects(key.as_str()));
        let was_stored = match was_selected {
            true => self.was_settled(index),
            false => self.may_have_settled(index) && stored.contains(index),
        };
        // An entry that was pending under an earlier selection says nothing about what is stored.
        let was_wanted = was_selected && self.restored_end > 0 && self.removes_unselected();
        let is_left_out = was_selected && !was_stored && self.may_have_settled(index);
        let recorded = match was_stored && matches!(entry, CatalogEntry::Put(_)) {
            true => Recorded::Stored,
            false if was_wanted || is_left_out || stored.contains(OUTDATED | index) => Recorded::Outdated,
            false => Recorded::Nothing,
        };
        if is_selected {
            if !was_selected {
                self.reselect(index, entry, was_stored);
            }
            return false;
        }
        match entry {
            CatalogEntry::Put(put) => {
                let known = ObjectVersion::new(put);
                self.list_remote(key, index, Ok(known), recorded);
            }
            CatalogEntry::Unread(unread) => self.list_remote(key, index, Err(Box::new(unread.clone())), recorded),
            CatalogEntry::Delete(_) | CatalogEntry::Complete => {
                let slot = self.selection.remote.slot(key);
                let was_settled = self.was_settled(index);
                slot.into_iter().for_each(|slot| self.unlist(slot, was_settled));
                // A copy may have moved to the plan, to be removed.
                return false;
            }
        }
        self.progress.insert(index);
        true
    }

    /// Whether the checkpoint has the entry as settled, or had no room for it.
    fn may_have_settled(&self, index: u64) -> bool {
        self.was_settled(index) || (self.replaying && (self.exact_end..self.restored_end).contains(&index))
    }

    /// The checkpoint has skipped an entry that is selected. A copy is checked again: nothing has maintained it.
    fn reselect(&mut self, index: u64, entry: &CatalogEntry, was_stored: bool) {
        if !matches!(entry, CatalogEntry::Delete(_)) {
            self.progress.remove(index);
        }
        if let (CatalogEntry::Put(put), true) = (entry, was_stored) {
            let known = ObjectVersion::new(put);
            self.adopt(&put.key, known, self.epoch);
        }
    }

    fn adopt(&mut self, key: &ObjectKey, known: ObjectVersion, epoch: u32) {
        let slot = self.objects.slot(key).unwrap_or_else(|| {
            self.nesting.add(key);
            self.objects.insert(key.clone(), Object::new(epoch))
        });
        self.set_stored(slot, Some(known), Certainty::MaybeChanged);
    }

    fn list_remote(
        &mut self,
        key: &ObjectKey,
        index: u64,
        listed: Result<ObjectVersion, Box<Unread>>,
        recorded: Recorded,
    ) {
        let is_new = !self.may_have_settled(index);
        let epoch = self.epoch;
        let selection = &mut self.selection;
        let slot = selection.remote.slot(key);
        let before = slot.and_then(|slot| selection.take_copy(slot));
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
            selection.usage.add(copy.known.as_ref());
            selection.copies += 1;
            copy.entry.into_iter().for_each(|entry| selection.stored.insert(entry));
        }
        let remote = Remote { listed, entry: index, epoch, copy };
        let hash = remote.hash();
        let (slot, replaced) = match slot {
            Some(slot) => (slot, selection.remote.get_mut(slot).map(|old| std::mem::replace(old, remote))),
            None => (selection.remote.insert(key.clone(), remote), None),
        };
        selection.remote.index(slot, replaced.and_then(|old| old.hash()), hash);
    }

    /// Whether the author's deletes remove the copies of unselected keys.
    pub(super) fn removes_unselected(&self) -> bool {
        self.deletes == Deletes::Follow && self.selection.selector.as_ref().is_some_and(|own| own.deletes_unselected())
    }

    /// The author has deleted an unselected key.
    fn unlist(&mut self, slot: usize, was_settled: bool) {
        let removes = self.removes_unselected() && !was_settled;
        let listed =
            self.selection.remote.get(slot).filter(|_| removes).map(|(key, remote)| (key.clone(), remote.epoch));
        if let Some(((key, epoch), copy)) = listed.zip(self.selection.take_copy(slot)) {
            // A replay has to find the copy until its delete is settled.
            copy.entry.into_iter().for_each(|entry| self.selection.stored.insert(entry));
            self.adopt(&key, copy.known.unwrap_or_else(|| unknown_version(&key)), epoch);
        }
        self.selection.remove(slot);
    }

    /// Drops an unselected key that the author has moved. Its copy, if any, stays.
    pub(super) fn unlist_moved(&mut self, key: &ObjectKey) {
        if let Some(slot) = self.selection.remote.slot(key) {
            self.selection.remove(slot);
        }
    }

    /// The epoch is complete: drops the unselected keys that it has not repeated.
    pub(super) fn unlist_omitted(&mut self, was_settled: bool) {
        let mut cursor = KeyCursor::default();
        while self.epoch > 0
            && let Some(omitted) =
                self.selection.remote.select(&mut cursor, |row| self.omits(&row.key, row.value.epoch))
        {
            omitted.into_iter().for_each(|slot| self.unlist(slot, was_settled));
        }
    }
}

impl TransferPlan {
    /// Stores only the selected keys, and lists the others. To be called before anything is received.
    #[must_use]
    pub fn with_selector(mut self, selector: Arc<dyn Selector>) -> Self {
        self.selection.encoded = selector.encode();
        self.selection.selector = Some(selector);
        self
    }

    pub fn selection(&self) -> &Bytes {
        self.encoded_selector()
    }

    /// The stored objects among the next `max` unselected keys after the given one, and the key to continue after, which
    /// is `None` at the end. The author may have replaced them since. The hash is zero if the version is unknown.
    pub fn unselected_copies_after(
        &self,
        after: Option<&ObjectKey>,
        max: usize,
    ) -> (Vec<(ObjectKey, BlobHash)>, Option<ObjectKey>) {
        let rows = self.selection.remote.scan_after(after).take_while(|_| self.selection.copies > 0);
        let mut copies = Vec::new();
        let mut last = None;
        for row in rows.take(max) {
            let copy = row.value.copy.as_ref().filter(|_| row.value.epoch == self.epoch);
            copies.extend(copy.map(|copy| {
                (row.key.clone(), copy.known.as_ref().map_or(super::state::UNKNOWN_HASH, ObjectVersion::hash))
            }));
            last = Some(row);
        }
        (copies, last.map(|row| row.key.clone()))
    }

    /// The bucket has this content under an unselected key, from a transfer that no checkpoint has recorded. Returns whether
    /// that is the listed version, and was unknown.
    pub fn record_unselected_copy(&mut self, key: &ObjectKey, hash: &BlobHash) -> bool {
        let remote = self.selection.remote.slot(key).and_then(|slot| self.selection.remote.get(slot));
        let unknown = remote.filter(|(_, it)| it.epoch == self.epoch && !it.is_stored() && it.hash() == Some(*hash));
        let Some((entry, listed)) = unknown.map(|(_, it)| (it.entry, it.listed.clone())) else { return false };
        self.list_remote(key, entry, listed, Recorded::Stored);
        true
    }

    /// The object with this content is removed from the bucket. If its key is selected, it is wanted again.
    pub fn evict(&mut self, key: &ObjectKey, hash: &BlobHash) {
        let remote = &self.selection.remote;
        let has_content = |slot: &usize| {
            let copy = remote.get(*slot).and_then(|(_, remote)| remote.copy.as_ref());
            copy.is_some_and(|copy| copy.known.as_ref().is_none_or(|known| known.hash() == *hash))
        };
        let is_settled = |slot: &usize| {
            let idle = self.objects.get(*slot).filter(|(_, object)| object.is_idle());
            idle.and_then(|(_, object)| object.counted()).is_some_and(|stored| stored.hash() == *hash)
        };
        if let Some(slot) = remote.slot(key).filter(has_content) {
            self.selection.lose_copy(slot, self.epoch, &mut self.losses);
        } else if let Some(slot) = self.objects.slot(key).filter(is_settled) {
            self.requeue_missing(slot, true);
        }
    }
}
