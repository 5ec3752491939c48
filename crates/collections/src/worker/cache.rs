//! What the worker knows about entities without a lookup in the index. No IO.
//!
//! [`Cache`] holds entity states in two generations that are bounded in bytes. [`Presence`] knows which entities have
//! no state, so that a write to a new one needs no lookup.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use rhio_crdt::EntityState;

/// The estimated memory of one generation. A batch in progress may exceed it.
const GENERATION_BYTES: usize = 6 << 20;
/// 1 MiB. With a million entities, 2 % of the new ones are still looked up.
const BITS: usize = 1 << 23;
const HASHES: u64 = 4;
/// The filter is built by a scan of the index, once lookups that found nothing have cost about as much.
const MIN_MISSES: u64 = 256;
const ENTRIES_PER_MISS: u64 = 4;
/// A larger index is not scanned, because requests wait meanwhile.
const MAX_SCANNED_ENTRIES: u64 = 250_000;

/// An entity's state. An entity without deltas has an empty one.
#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) state: Arc<EntityState>,
    /// The stream sequence of its first delta; 0 for none.
    pub(super) first: u64,
    /// An upper bound of the encoded state's size.
    size: usize,
    is_dirty: bool,
}

impl Entry {
    pub(super) fn new(state: EntityState, first: u64, size: usize) -> Self {
        Self { state: Arc::new(state), first, size, is_dirty: false }
    }

    fn memory(&self) -> usize {
        1024 + 2 * self.size
    }
}

/// Entries move to the young generation when they are used. Only that one holds changes that the index lacks.
#[derive(Debug, Default)]
pub(super) struct Cache {
    young: HashMap<String, Entry>,
    old: HashMap<String, Entry>,
    young_bytes: usize,
    /// The part of that which was dirty at the last rotation.
    pinned_bytes: usize,
}

impl Cache {
    /// Returns whether the entity is cached. If so, it stays until the next [`rotate`](Self::rotate).
    pub(super) fn touch(&mut self, id: &str) -> bool {
        self.young.contains_key(id) || self.old.remove_entry(id).map(|(id, entry)| self.insert(id, entry)).is_some()
    }

    pub(super) fn insert(&mut self, id: String, entry: Entry) {
        self.young_bytes += entry.memory();
        self.young.insert(id, entry);
    }

    /// The entry of an entity that was touched or inserted since the last rotation.
    pub(super) fn get(&self, id: &str) -> Option<&Entry> {
        self.young.get(id)
    }

    /// The state of such an entity.
    pub(super) fn state(&self, id: &str) -> Arc<EntityState> {
        debug_assert!(self.young.contains_key(id), "entity {id} is not loaded");
        self.get(id).map(|entry| entry.state.clone()).unwrap_or_default()
    }

    /// Marks such an entity as changed by a delta of this size.
    pub(super) fn change(&mut self, id: &str, size: usize) -> Option<&mut Entry> {
        let entry = self.young.get_mut(id)?;
        self.young_bytes -= entry.memory();
        (entry.size, entry.is_dirty) = (entry.size + size, true);
        self.young_bytes += entry.memory();
        Some(entry)
    }

    /// Encodes the changed entries. `encode` also returns the state's size.
    pub(super) fn encode_dirty<T>(&mut self, encode: impl Fn(&Entry) -> (T, usize)) -> Vec<(String, T)> {
        let mut dirty = Vec::new();
        for (id, entry) in self.young.iter_mut().filter(|(_, entry)| entry.is_dirty) {
            let (encoded, size) = encode(entry);
            self.young_bytes -= entry.memory();
            entry.size = size;
            self.young_bytes += entry.memory();
            dirty.push((id.clone(), encoded));
        }
        dirty
    }

    /// Records that the index has an entity's state, or gets it before the entry can be evicted.
    pub(super) fn mark_clean(&mut self, id: &str) {
        if let Some(entry) = self.young.get_mut(id) {
            entry.is_dirty = false;
            self.pinned_bytes = self.pinned_bytes.saturating_sub(entry.memory());
        }
    }

    /// Records that the index has refused a state that was marked as clean. Its entity must still be cached.
    pub(super) fn mark_dirty(&mut self, id: &str) {
        self.touch(id);
        if let Some(entry) = self.young.get_mut(id) {
            entry.is_dirty = true;
        }
    }

    pub(super) fn dirty_ids(&self) -> impl Iterator<Item = &String> {
        self.young.iter().filter(|(_, entry)| entry.is_dirty).map(|(id, _)| id)
    }

    /// The memory that the last rotation could not release.
    pub(super) fn pinned_bytes(&self) -> usize {
        self.pinned_bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.young_bytes > GENERATION_BYTES + self.pinned_bytes
    }

    /// Drops the old generation. Dirty entries stay young.
    pub(super) fn rotate(&mut self) {
        std::mem::swap(&mut self.young, &mut self.old);
        self.young.clear();
        self.young.extend(self.old.extract_if(|_, entry| entry.is_dirty));
        self.young_bytes = self.young.values().map(Entry::memory).sum();
        self.pinned_bytes = self.young_bytes;
    }
}

/// A Bloom filter of entity ids.
#[derive(Debug)]
pub(super) struct Filter {
    words: Vec<u64>,
    hasher: RandomState,
}

impl Filter {
    pub(super) fn new() -> Self {
        Self { words: vec![0; BITS / 64], hasher: RandomState::new() }
    }

    pub(super) fn insert(&mut self, id: &str) {
        for (word, mask) in self.bits(id) {
            self.words.get_mut(word).into_iter().for_each(|word| *word |= mask);
        }
    }

    fn may_contain(&self, id: &str) -> bool {
        self.bits(id).all(|(word, mask)| self.words.get(word).is_some_and(|word| word & mask != 0))
    }

    fn bits(&self, id: &str) -> impl Iterator<Item = (usize, u64)> + use<> {
        let hash = self.hasher.hash_one(id);
        let bits = (0..HASHES).map(move |round| hash.wrapping_add(round * (hash >> 32 | 1)) as usize % BITS);
        bits.map(|bit| (bit / 64, 1 << (bit % 64)))
    }
}

/// What a session knows about the entities that have a state.
#[derive(Debug, Default)]
pub(super) struct Presence {
    /// Holds every one of them.
    filter: Option<Filter>,
    /// Lookups that found no state since the last scan.
    misses: u64,
}

impl Presence {
    pub(super) fn is_absent(&self, id: &str) -> bool {
        self.filter.as_ref().is_some_and(|filter| !filter.may_contain(id))
    }

    /// Records that an entity has a state.
    pub(super) fn insert(&mut self, id: &str) {
        self.filter.iter_mut().for_each(|filter| filter.insert(id));
    }

    pub(super) fn count_misses(&mut self, misses: usize) {
        self.misses += misses as u64;
    }

    /// Whether it pays to scan an index with this many entries.
    pub(super) fn wants_scan(&self, entries: u64) -> bool {
        self.filter.is_none()
            && entries <= MAX_SCANNED_ENTRIES
            && self.misses >= MIN_MISSES.max(entries / ENTRIES_PER_MISS)
    }

    /// Takes the result of a scan; `None` if it was incomplete.
    pub(super) fn end_scan(&mut self, filter: Option<Filter>) {
        *self = Self { filter, misses: 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inserted_id_is_never_absent_and_most_others_are() {
        let mut presence = Presence::default();
        assert!(!presence.is_absent("a"));
        presence.end_scan(Some(Filter::new()));
        (0..20_000).for_each(|number| presence.insert(&format!("old-{number}")));
        assert!((0..20_000).all(|number| !presence.is_absent(&format!("old-{number}"))));
        assert!((0..20_000).filter(|number| presence.is_absent(&format!("new-{number}"))).count() > 19_900);
    }
}
