//! A rename is a put and a delete, in either order. The deleted object is the source of a local copy, so it is removed after
//! the copy, and remembered if it is kept.

use std::collections::{BTreeMap, BTreeSet};

use super::TransferPlan;
use super::state::{Change, ChangeKind, Object};
use crate::id::BlobHash;
use crate::object::ObjectKey;
use crate::objects::index::hash_prefix;

/// The most kept objects that are remembered. Beyond that, each replaces an arbitrary one.
const MAX_KEPT: usize = 100_000;
/// How many objects with the same content are examined for one put. One source is enough.
const MAX_CANDIDATES: usize = 16;

/// All by the prefix of the content's hash.
#[derive(Debug, Default)]
pub struct Renames {
    /// Puts whose content is stored under another key, until their first attempt ends.
    copies: BTreeSet<(u64, usize)>,
    /// Deletes that wait for one of those. A slot may have another change by now.
    sources: BTreeSet<(u64, usize)>,
    /// Objects that the author has deleted and the destination keeps.
    kept: BTreeMap<u64, ObjectKey>,
}

impl Renames {
    pub fn keep(&mut self, key: &ObjectKey, hash: &BlobHash) {
        let id = hash_prefix(hash);
        if self.kept.insert(id, key.clone()).is_none() && self.kept.len() > MAX_KEPT {
            let other = self.kept.range(..id).next_back().or(self.kept.last_key_value()).map(|(other, _)| *other);
            self.kept.remove(&other.unwrap_or(id));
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
        let tracked = self.objects.candidates(hash).find(|(_, object)| is_usable(object)).map(|(key, _)| key);
        tracked.or_else(|| self.renames.kept.get(&hash_prefix(hash)))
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
                let is_stored =
                    |other: &usize| self.objects.get(*other).is_some_and(|(_, other)| other.counted().is_some());
                let candidates = self.objects.candidate_slots(&known.hash()).take(MAX_CANDIDATES);
                let others: Vec<_> = candidates.filter(|other| *other != slot).filter(is_stored).collect();
                let hash = hash_prefix(&known.hash());
                self.renames.copies.extend((!others.is_empty()).then_some((hash, slot)));
                (hash, others)
            }
            (Some(ChangeKind::Delete), Some(stored)) => (hash_prefix(&stored.hash()), vec![slot]),
            _ => return,
        };
        if self.renames.copies.range((hash, 0)..=(hash, usize::MAX)).next().is_none() {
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

    /// A put has been attempted or withdrawn. Even after a failure its sources go: the bucket may need their space.
    pub(super) fn unpair(&mut self, slot: usize, hash: &BlobHash) {
        let hash = hash_prefix(hash);
        if !self.renames.copies.remove(&(hash, slot)) {
            return;
        }
        while let Some((_, source)) = self.renames.sources.range((hash, 0)..=(hash, usize::MAX)).next().copied() {
            self.renames.sources.remove(&(hash, source));
            let change = self.objects.get_mut(source).and_then(Object::change_mut);
            if let Some(change) = change.filter(|change| change.is_delete() && change.is_gated) {
                change.is_gated = false;
                self.enqueue(source);
            }
        }
    }
}
