//! Entity states in memory, in two generations that are bounded in bytes.

use std::collections::HashMap;
use std::sync::Arc;

use rhio_crdt::EntityState;

/// The estimated memory of one generation. A batch in progress may exceed it.
const GENERATION_BYTES: usize = 6 << 20;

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

    /// Records that the index has an entity's state.
    pub(super) fn mark_clean(&mut self, id: &str) {
        if let Some(entry) = self.young.get_mut(id) {
            entry.is_dirty = false;
            self.pinned_bytes = self.pinned_bytes.saturating_sub(entry.memory());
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
