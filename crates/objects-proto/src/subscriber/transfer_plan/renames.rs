//! A rename is a put and a delete, in either order. The deleted object is the source of a local copy, so it is removed after
//! the copy.
//!
//! Its delete loses no content, and so is no part of a mass delete. That follows from the rows with this content alone, so a
//! restart finds the same renames.

use rhio_core::id::BlobHash;

use super::object::{Change, ChangeKind};
use super::objects::Objects;
use super::queue::Queues;
use crate::index::{Index, Set, hash_prefix};
use crate::markers::CommitMarkers;

/// How many objects with the same content are examined for one put. One source is enough.
const MAX_CANDIDATES: usize = 16;
/// Content that is stored under more keys than this is too common to show a rename.
const MAX_IDENTICAL: usize = 32;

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
}

impl Renames {
    pub fn new(index: &Index) -> Self {
        Self { copies: Set::scratch(index), sources: Set::scratch(index) }
    }

    /// Pairs a new change with the other half of a rename.
    pub fn pair(&mut self, objects: &mut Objects, queues: &mut Queues, markers: &CommitMarkers, slot: usize) {
        let Some((key, object)) = objects.get(slot) else { return };
        // A marker may wait for a delete, and other changes for a marker's delete. Neither may wait in turn.
        if markers.contains(key.as_str()) {
            return;
        }
        let (hash, others) = match (object.change().map(|change| &change.kind), object.counted()) {
            (Some(ChangeKind::Put(wanted)), _) if wanted.size() > 0 => {
                let candidates = objects.rows().candidates(&wanted.hash()).take(MAX_CANDIDATES);
                let stored = candidates.filter(|other| other.slot != slot && other.value.counted().is_some());
                let others: Vec<_> = stored.map(|other| other.slot).collect();
                let hash = hash_prefix(&wanted.hash());
                self.copies.extend((!others.is_empty()).then_some((hash, slot)));
                (hash, others)
            }
            (Some(ChangeKind::Delete), Some(stored)) => (hash_prefix(&stored.hash()), vec![slot]),
            _ => return,
        };
        if others.is_empty() || self.copies.group(hash).next().is_none() {
            return;
        }
        for source in others {
            let Some((key, object)) = objects.get(source) else { continue };
            let is_unpaired = |change: &Change| change.is_delete() && !change.was_paired;
            if object.change().is_some_and(is_unpaired)
                && object.in_flight().is_none()
                && !markers.is_completion(key.as_str())
                && let Some(change) = objects.change_mut(source)
            {
                change.is_gated = true;
                change.was_paired = true;
                queues.remove(source, change);
                self.sources.insert((hash, source));
            }
        }
    }

    /// A put has been attempted or withdrawn. Even after a failure its sources go: the bucket may need their space.
    /// Returns whether it had any.
    pub fn unpair(&mut self, objects: &mut Objects, queues: &mut Queues, slot: usize, content: &BlobHash) -> bool {
        let hash = hash_prefix(content);
        if !self.copies.remove(&(hash, slot)) {
            return false;
        }
        let next = |sources: &Set<(u64, usize)>| sources.group(hash).next();
        while let Some(source) = next(&self.sources) {
            self.sources.remove(&(hash, source));
            if let Some(change) = objects.change_mut(source).filter(|change| change.is_delete() && change.is_gated) {
                change.is_gated = false;
                queues.enqueue(objects, source);
            }
        }
        true
    }

    /// The slots of the unconfirmed deletes of this content, each with whether it is a rename. Each rename needs a newer
    /// key of its own, which has the content or is about to copy it.
    pub fn classify(
        &self,
        objects: &Objects,
        epoch: u32,
        hash: &BlobHash,
    ) -> impl Iterator<Item = (usize, bool)> + use<> {
        let mut deletes = Vec::new();
        let mut remaining = Vec::new();
        let mut identical = 0;
        for row in objects.rows().candidates(hash).take(MAX_IDENTICAL + 1) {
            identical += 1;
            let object = &row.value;
            if object.counted().is_none_or(|stored| stored.hash() != *hash) {
                continue;
            }
            match object.change() {
                Some(change) if change.is_unconfirmed_delete() => {
                    deletes.push(Deleted { slot: row.slot, put_entry: object.entry, awaits_copy: change.is_gated });
                }
                None if object.epoch == epoch && object.is_certain(false) => remaining.push(object.entry),
                _ => {}
            }
        }
        let needed = deletes.len();
        let copies = self.copies.group(hash_prefix(hash)).take(needed).count();
        deletes.into_iter().map(move |delete| {
            let newer = remaining.iter().filter(|entry| **entry > delete.put_entry).count();
            let expected = if delete.awaits_copy { copies } else { 0 };
            (delete.slot, identical <= MAX_IDENTICAL && newer + expected >= needed)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, delete_change, hash, put_change};
    use super::*;

    /// Deletes these keys, and then puts their content under a new one, whose slot it returns.
    fn rename(rows: &mut Rows, renames: &mut Renames, old_names: &[&str]) -> usize {
        for (entry, name) in (0..).zip(old_names) {
            rows.store(name, 1);
            rows.queue(name, delete_change(entry));
        }
        let new = rows.queue("new", put_change(9, 1));
        renames.pair(&mut rows.objects, &mut rows.queues, &CommitMarkers::default(), new);
        new
    }

    #[test]
    fn a_source_is_deleted_after_its_copy_was_attempted() {
        let mut rows = Rows::empty();
        let mut renames = Renames::new(&rows.index);
        let new = rename(&mut rows, &mut renames, &["old"]);
        assert_eq!(rows.take_due(0), [new]);
        assert_eq!(renames.classify(&rows.objects, 0, &hash(1)).collect::<Vec<_>>(), [(0, true)]);
        assert!(renames.unpair(&mut rows.objects, &mut rows.queues, new, &hash(1)));
        assert_eq!(rows.take_due(0), [0]);
    }

    #[test]
    fn one_new_key_does_not_excuse_two_deletes() {
        let mut rows = Rows::empty();
        let mut renames = Renames::new(&rows.index);
        rename(&mut rows, &mut renames, &["one", "other"]);
        assert_eq!(renames.classify(&rows.objects, 0, &hash(1)).collect::<Vec<_>>(), [(0, false), (1, false)]);
    }
}
