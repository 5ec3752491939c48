//! A rename is a put and a delete, in either order. The deleted object is the source of a local copy, so it is removed after
//! the copy, and remembered if it is kept.
//!
//! Its delete loses no content, and so is no part of a mass delete. That follows from the rows with this content alone, so a
//! restart finds the same renames.

use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use serde::{Deserialize, Serialize};

use super::TransferPlan;
use super::state::{Change, ChangeKind, Object};
use crate::ObjectVersion;
use crate::index::{Index, ObjectTable, Row, Set, TableState, hash_prefix, repr, tables};

/// The most kept objects that are remembered. Beyond that, each replaces an arbitrary one.
const MAX_KEPT: usize = 100_000;
/// How many objects with the same content are examined for one put. One source is enough.
const MAX_CANDIDATES: usize = 16;
/// Content that is stored under more keys than this is too common to show a rename.
const MAX_IDENTICAL: usize = 32;

/// The content of an object that the author has deleted and the destination keeps.
#[derive(Debug, Serialize, Deserialize)]
struct Kept(#[serde(with = "repr")] BlobHash);

impl Row for Kept {}

/// An object whose delete is not confirmed.
struct Deleted {
    slot: usize,
    /// `None` if its last put is in an older epoch.
    put_entry: Option<u64>,
    awaits_copy: bool,
}

#[derive(Debug)]
pub struct Renames {
    /// Puts whose content is stored under another key, until their first attempt ends. By the prefix of the content's hash.
    copies: Set<(u64, usize)>,
    /// Deletes that wait for one of those. A slot may have another change by now.
    sources: Set<(u64, usize)>,
    /// The slots of the unconfirmed deletes that are part of a rename.
    pub moved: Set<usize>,
    /// The latest key for each content.
    kept: ObjectTable<Kept>,
}

impl Renames {
    pub fn new(index: &Index) -> Self {
        Self::restore(index, TableState::default())
    }

    pub fn restore(index: &Index, state: TableState) -> Self {
        let kept = ObjectTable::restore(index, tables::KEPT, state);
        Self { copies: Set::scratch(index), sources: Set::scratch(index), moved: Set::scratch(index), kept }
    }

    pub fn state(&mut self) -> TableState {
        self.kept.state()
    }

    pub fn trim(&mut self) {
        self.kept.trim();
    }

    pub fn keep(&mut self, key: &ObjectKey, hash: &BlobHash) {
        let same_content = self.kept.candidates(hash).next().map(|row| row.slot);
        self.forget(same_content);
        self.forget(self.kept.slot(key));
        // Free slots are reused first, so those of a full table are dense.
        self.forget((self.kept.len() >= MAX_KEPT).then(|| hash_prefix(hash) as usize % MAX_KEPT));
        let slot = self.kept.insert(key.clone(), Kept(*hash));
        self.kept.index(slot, None, Some(*hash));
    }

    /// Markers have the same content, so each is remembered under the hash of its key.
    pub fn keep_marker(&mut self, key: &ObjectKey) {
        self.keep(key, &BlobHash::from_bytes(blake3::derive_key("rhio kept marker", key.as_str().as_bytes())));
    }

    /// The content that was last kept under this key, if that is still remembered.
    pub fn kept(&self, key: &ObjectKey) -> Option<BlobHash> {
        Some(self.kept.view(key)?.value.0)
    }

    pub fn keeps_nothing(&self) -> bool {
        self.kept.len() == 0
    }

    fn forget(&mut self, slot: Option<usize>) {
        if let Some(slot) = slot
            && let Some((_, Kept(hash))) = self.kept.remove(slot)
        {
            self.kept.index(slot, Some(hash), None);
        }
    }
}

impl TransferPlan {
    /// A key that probably has this content. Unlike [`TransferPlan::find`], it may be one that the author has deleted, so the object
    /// must be checked before it is copied.
    pub fn copy_source(&self, hash: &BlobHash) -> Option<&ObjectKey> {
        let is_usable = |object: &Object| {
            let is_deleted = object.change().is_some_and(Change::is_delete) && object.in_flight().is_none();
            (object.is_certain(self.replaying) || is_deleted)
                && object.counted().is_some_and(|stored| stored.hash() == *hash)
        };
        let tracked = self.objects.candidates(hash).find(|row| is_usable(&row.value));
        let kept = &self.renames.kept;
        tracked.map(|row| self.objects.pin(row).0).or_else(|| Some(kept.pin(kept.candidates(hash).next()?).0))
    }

    /// Pairs a new change with the other half of a rename.
    pub(super) fn pair(&mut self, slot: usize) {
        let Some((key, object)) = self.objects.get(slot) else { return };
        // A marker may wait for a delete, and other changes for a marker's delete. Neither may wait in turn.
        if self.order.markers.contains(key.as_str()) {
            return;
        }
        let (hash, others) = match (object.change().map(|change| &change.kind), object.counted()) {
            (Some(ChangeKind::Put(known)), _) if known.size() > 0 => {
                let candidates = self.objects.candidates(&known.hash()).take(MAX_CANDIDATES);
                let stored = candidates.filter(|other| other.slot != slot && other.value.counted().is_some());
                let others: Vec<_> = stored.map(|other| other.slot).collect();
                let hash = hash_prefix(&known.hash());
                self.renames.copies.extend((!others.is_empty()).then_some((hash, slot)));
                (hash, others)
            }
            (Some(ChangeKind::Delete), Some(stored)) => (hash_prefix(&stored.hash()), vec![slot]),
            _ => return,
        };
        if others.is_empty() || self.renames.copies.group(hash).next().is_none() {
            return;
        }
        for source in others {
            if self.change(source).is_some_and(|change| self.withdrawn_folder(source, change).is_some()) {
                continue;
            }
            let idle = self.objects.get_mut(source).filter(|object| object.in_flight().is_none());
            if let Some(change) =
                idle.and_then(Object::change_mut).filter(|change| change.is_delete() && !change.was_paired)
            {
                (change.is_gated, change.was_paired) = (true, true);
                self.queues.removals.remove(change.due, (change.entry, source));
                self.renames.sources.insert((hash, source));
            }
        }
    }

    /// Repeats [`find_moved`](Self::find_moved) for every pending delete.
    pub(super) fn find_all_moved(&mut self) {
        if self.unconfirmed == 0 {
            return;
        }
        self.for_each_busy(|plan, slot| {
            if plan.change(slot).is_some_and(Change::is_delete) {
                plan.find_moved_for(slot);
            }
        });
    }

    /// Repeats [`find_moved`](Self::find_moved) for the content that a slot has, and for the content that it is to get.
    pub(super) fn find_moved_for(&mut self, slot: usize) {
        let Some((_, object)) = self.objects.get(slot) else { return };
        let wanted = match object.change().map(|change| &change.kind) {
            Some(ChangeKind::Put(version)) => Some(version),
            _ => None,
        };
        let hashes = [object.counted(), wanted].map(|version| version.map(ObjectVersion::hash));
        hashes.iter().flatten().for_each(|hash| self.find_moved(hash));
    }

    /// Decides which of the deletes of this content are renames. Each of them needs a newer key of its own, which has the
    /// content or is about to copy it.
    pub(super) fn find_moved(&mut self, hash: &BlobHash) {
        if self.unconfirmed == 0 || self.replaying {
            return;
        }
        let mut deletes = Vec::new();
        let mut remaining = Vec::new();
        let mut identical = 0;
        for row in self.objects.candidates(hash).take(MAX_IDENTICAL + 1) {
            identical += 1;
            let object = &row.value;
            if object.counted().is_none_or(|stored| stored.hash() != *hash) {
                continue;
            }
            match object.change() {
                Some(change) if change.is_delete() && !change.confirmed => {
                    deletes.push(Deleted { slot: row.slot, put_entry: object.entry, awaits_copy: change.is_gated });
                }
                None if object.epoch == self.epoch && object.is_certain(false) => remaining.push(object.entry),
                _ => {}
            }
        }
        let copies = self.renames.copies.group(hash_prefix(hash)).take(deletes.len()).count();
        for delete in &deletes {
            let newer = remaining.iter().filter(|entry| **entry > delete.put_entry).count();
            let expected = if delete.awaits_copy { copies } else { 0 };
            if identical <= MAX_IDENTICAL && newer + expected >= deletes.len() {
                self.renames.moved.insert(delete.slot);
            } else {
                self.renames.moved.remove(&delete.slot);
            }
        }
    }

    /// A put has been attempted or withdrawn. Even after a failure its sources go: the bucket may need their space.
    pub(super) fn unpair(&mut self, slot: usize, content: &BlobHash) {
        let hash = hash_prefix(content);
        if !self.renames.copies.remove(&(hash, slot)) {
            return;
        }
        let next = |sources: &Set<(u64, usize)>| sources.group(hash).next();
        while let Some(source) = next(&self.renames.sources) {
            self.renames.sources.remove(&(hash, source));
            let change = self.objects.get_mut(source).and_then(Object::change_mut);
            if let Some(change) = change.filter(|change| change.is_delete() && change.is_gated) {
                change.is_gated = false;
                self.enqueue(source);
            }
        }
        self.find_moved(content);
    }
}
