//! A table of objects, indexed by key, by slot and by content hash.
//!
//! A row that is borrowed through a shared reference is *pinned*: it stays in the cache until a call with exclusive access
//! trims that. Scans yield a [`View`] instead, which pins nothing.

use std::ops::Deref;

use elsa::sync::FrozenMap;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_core::ranges::{Ranges, compact};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::handle::Index;
use super::set::{Element, Set};
use super::store::TableId;

/// The rows that one step of a [`KeyCursor`] examines.
const PASS_LEN: usize = 1024;

pub trait Row: Serialize + DeserializeOwned {
    /// The epoch and the number with which it counts towards [`ObjectTable::numbers`]. No two rows may have the same.
    fn number(&self) -> Option<(u32, u64)> {
        None
    }
}

#[derive(Debug)]
pub struct Entry<V> {
    pub slot: usize,
    pub key: ObjectKey,
    pub value: V,
    /// The [number](Row::number) of the stored value.
    number: Option<(u32, u64)>,
    is_dirty: bool,
}

/// A row that may not be in the cache.
pub enum View<'a, V> {
    Cached(&'a Entry<V>),
    Loaded(Entry<V>),
}

impl<V> Deref for View<'_, V> {
    type Target = Entry<V>;

    fn deref(&self) -> &Entry<V> {
        match self {
            Self::Cached(entry) => entry,
            Self::Loaded(entry) => entry,
        }
    }
}

/// A pass over a table that changes on the way. See [`ObjectTable::select`].
#[derive(Default)]
pub struct KeyCursor {
    after: Option<ObjectKey>,
}

/// What a table keeps outside the store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TableState {
    len: usize,
    hashes: usize,
    free: usize,
    epoch: u32,
    #[serde(with = "compact")]
    numbers: Ranges,
}

/// Maps keys to values, each with an optional content hash. A value's slot is stable until it is removed.
///
/// The hash index stores only an eight-byte prefix, so lookups must check for collisions.
#[derive(Debug)]
pub struct ObjectTable<V> {
    index: Index,
    /// Maps keys to slots and values. A cached value may be newer.
    by_key: TableId,
    /// Maps slots to keys.
    by_slot: TableId,
    by_hash: Set<(u64, usize)>,
    free: Set<usize>,
    len: usize,
    cache: FrozenMap<usize, Box<Entry<V>>>,
    /// The slots that may have changed since they were stored.
    dirty: Vec<usize>,
    /// The epoch whose numbers are collected.
    epoch: u32,
    numbers: Ranges,
}

impl<V: Row> ObjectTable<V> {
    /// An empty table, which takes four table ids from `first` on.
    pub fn new(index: &Index, first: TableId) -> Self {
        Self::restore(index, first, TableState::default())
    }

    /// A table that is not restored with the index.
    pub fn scratch(index: &Index) -> Self {
        Self::new(index, index.new_scratch_tables(4))
    }

    pub fn restore(index: &Index, first: TableId, state: TableState) -> Self {
        Self {
            index: index.clone(),
            by_key: first,
            by_slot: first + 1,
            by_hash: Set::persistent(index, first + 2, state.hashes),
            free: Set::persistent(index, first + 3, state.free),
            len: state.len,
            cache: FrozenMap::new(),
            dirty: Vec::new(),
            epoch: state.epoch,
            numbers: state.numbers,
        }
    }

    /// Writes all changes to the store, and returns what [`restore`](Self::restore) needs.
    pub fn state(&mut self) -> TableState {
        let numbers = self.numbers().clone();
        TableState { len: self.len, hashes: self.by_hash.len(), free: self.free.len(), epoch: self.epoch, numbers }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// Every slot is below this.
    pub fn slot_end(&self) -> usize {
        self.len + self.free.len()
    }

    fn decode(&self, key: impl FnOnce() -> Option<ObjectKey>, record: &[u8]) -> Option<View<'_, V>> {
        let (slot, rest) = self.index.require(postcard::take_from_bytes::<usize>(record).ok())?;
        if let Some(cached) = self.cache.get(&slot) {
            return Some(View::Cached(cached));
        }
        let (key, value) = self.index.require(key().zip(postcard::from_bytes::<V>(rest).ok()))?;
        Some(View::Loaded(Entry { slot, key, number: value.number(), value, is_dirty: false }))
    }

    pub fn view(&self, key: &ObjectKey) -> Option<View<'_, V>> {
        if self.len == 0 {
            return None;
        }
        self.decode(|| Some(key.clone()), &self.index.get(self.by_key, key.as_str().as_bytes())?)
    }

    pub fn view_slot(&self, slot: usize) -> Option<View<'_, V>> {
        match self.cache.get(&slot) {
            Some(cached) => Some(View::Cached(cached)),
            None => self.view_stored_key(self.index.get(self.by_slot, &slot.encode())?),
        }
    }

    fn view_stored_key(&self, key: Vec<u8>) -> Option<View<'_, V>> {
        self.index.require(decode_key(key).and_then(|key| self.view(&key)))
    }

    pub fn pin<'a>(&'a self, view: View<'a, V>) -> (&'a ObjectKey, &'a V) {
        let entry = match view {
            View::Cached(entry) => entry,
            View::Loaded(entry) => self.cache.insert(entry.slot, Box::new(entry)),
        };
        (&entry.key, &entry.value)
    }

    pub fn contains(&self, key: &ObjectKey) -> bool {
        self.len > 0 && self.index.get(self.by_key, key.as_str().as_bytes()).is_some()
    }

    /// Pins a key's row, and returns its slot.
    pub fn slot(&self, key: &ObjectKey) -> Option<usize> {
        let view = self.view(key)?;
        let slot = view.slot;
        self.pin(view);
        Some(slot)
    }

    pub fn get(&self, slot: usize) -> Option<(&ObjectKey, &V)> {
        Some(self.pin(self.view_slot(slot)?))
    }

    pub fn get_mut(&mut self, slot: usize) -> Option<&mut V> {
        self.trim();
        self.get(slot)?;
        let entry = self.cache.as_mut().get_mut(&slot)?;
        if !std::mem::replace(&mut entry.is_dirty, true) {
            self.dirty.push(slot);
        }
        Some(&mut entry.value)
    }

    /// Inserts a key, which must be absent, and returns its slot.
    pub fn insert(&mut self, key: ObjectKey, value: V) -> usize {
        self.trim();
        let slot = self.free.pop_first().unwrap_or(self.len + self.free.len());
        self.index.put(self.by_slot, &slot.encode(), key.as_str().as_bytes());
        self.len += 1;
        let mut entry = Entry { slot, key, value, number: None, is_dirty: false };
        self.store(&mut entry);
        self.cache.as_mut().insert(slot, Box::new(entry));
        slot
    }

    /// Removes a value. The caller must first clear its hash with [`index`](Self::index).
    pub fn remove(&mut self, slot: usize) -> Option<(ObjectKey, V)> {
        self.trim();
        self.get(slot)?;
        let entry = self.cache.as_mut().remove(&slot)?;
        self.index.remove(self.by_key, entry.key.as_str().as_bytes());
        self.index.remove(self.by_slot, &slot.encode());
        self.renumber(entry.number, None);
        self.free.insert(slot);
        self.len -= 1;
        Some((entry.key, entry.value))
    }

    /// Changes the hash under which a slot is indexed.
    pub fn index(&mut self, slot: usize, before: Option<BlobHash>, now: Option<BlobHash>) {
        if before == now {
            return;
        }
        if let Some(hash) = before {
            self.by_hash.remove(&(hash_prefix(&hash), slot));
        }
        self.by_hash.extend(now.map(|hash| (hash_prefix(&hash), slot)));
    }

    /// The rows that match this hash's prefix. The caller must compare the full hash.
    pub fn candidates(&self, hash: &BlobHash) -> impl Iterator<Item = View<'_, V>> + use<'_, V> {
        self.by_hash.group(hash_prefix(hash)).filter_map(|slot| self.view_slot(slot))
    }

    /// The rows in slot order, starting at `slot`. Each costs a lookup.
    pub fn scan_slots(&self, slot: usize) -> impl Iterator<Item = View<'_, V>> {
        self.index.scan(self.by_slot, slot.encode()).map_while(|(_, key)| self.view_stored_key(key))
    }

    /// The rows in key order, starting at the first key that is not less than `from`.
    pub fn scan<'a>(&'a self, from: &str) -> impl Iterator<Item = View<'a, V>> + use<'a, V> {
        let records = (self.len > 0).then(|| self.index.scan(self.by_key, from.into()));
        records.into_iter().flatten().map_while(|(key, record)| self.decode(|| decode_key(key), &record))
    }

    /// Like [`scan`](Self::scan), starting after a key or else at the first.
    pub fn scan_after<'a>(&'a self, after: Option<&ObjectKey>) -> impl Iterator<Item = View<'a, V>> + use<'a, V> {
        self.scan(&after.map(|key| format!("{key}\0")).unwrap_or_default())
    }

    /// The slots of the wanted rows among the next ones in key order. `None` after the last row.
    pub fn select(&self, cursor: &mut KeyCursor, is_wanted: impl Fn(&Entry<V>) -> bool) -> Option<Vec<usize>> {
        let mut slots = Vec::new();
        let rows = self.scan_after(cursor.after.as_ref()).take(PASS_LEN);
        let last = rows.inspect(|row| slots.extend(is_wanted(row).then_some(row.slot))).last()?;
        cursor.after = Some(last.key.clone());
        Some(slots)
    }

    /// The [numbers](Row::number) of the rows of the current epoch.
    pub fn numbers(&mut self) -> &Ranges {
        self.flush();
        &self.numbers
    }

    /// Like [`numbers`](Self::numbers), without writing to the store.
    pub fn copy_numbers(&self) -> Ranges {
        let mut numbers = self.numbers.clone();
        let changed = || self.dirty.iter().filter_map(|slot| self.cache.get(slot));
        for number in changed().filter_map(|entry| self.in_epoch(entry.number)) {
            numbers.remove_one(number);
        }
        changed().filter_map(|entry| self.in_epoch(entry.value.number())).for_each(|number| numbers.insert_one(number));
        numbers
    }

    /// Collects the numbers of another epoch, which no row may have yet.
    pub fn begin_epoch(&mut self, epoch: u32) {
        self.epoch = epoch;
        self.numbers = Ranges::default();
    }

    fn in_epoch(&self, number: Option<(u32, u64)>) -> Option<u64> {
        number.filter(|(epoch, _)| *epoch == self.epoch).map(|(_, number)| number)
    }

    fn renumber(&mut self, before: Option<(u32, u64)>, now: Option<(u32, u64)>) {
        if before == now {
            return;
        }
        if let Some(number) = self.in_epoch(before) {
            self.numbers.remove_one(number);
        }
        if let Some(number) = self.in_epoch(now) {
            self.numbers.insert_one(number);
        }
    }

    fn store(&mut self, entry: &mut Entry<V>) {
        let record = self.index.encode(&(entry.slot, &entry.value));
        self.index.put(self.by_key, entry.key.as_str().as_bytes(), &record);
        let number = entry.value.number();
        self.renumber(std::mem::replace(&mut entry.number, number), number);
        entry.is_dirty = false;
    }

    fn flush(&mut self) {
        let mut cache = std::mem::take(self.cache.as_mut());
        for slot in std::mem::take(&mut self.dirty) {
            if let Some(entry) = cache.get_mut(&slot).filter(|entry| entry.is_dirty) {
                self.store(entry);
            }
        }
        *self.cache.as_mut() = cache;
    }

    pub fn needs_trim(&self) -> bool {
        self.cache.len().max(self.dirty.len()) > self.index.cache_rows()
    }

    /// Empties the cache if it is over its limit.
    pub fn trim(&mut self) {
        if self.needs_trim() {
            self.flush();
            self.cache = FrozenMap::new();
        }
    }
}

fn decode_key(bytes: Vec<u8>) -> Option<ObjectKey> {
    ObjectKey::new(String::from_utf8(bytes).ok()?).ok()
}

/// Eight bytes of a hash.
pub fn hash_prefix(hash: &BlobHash) -> u64 {
    hash.as_bytes().first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}
