//! An ordered set of numbers, or tuples of them, that moves into the store when it outgrows memory.

use std::collections::BTreeSet;

use super::handle::Index;
use super::store::TableId;

/// A value whose encoding has a fixed length and sorts like the value.
pub trait Element: Copy + Ord + Default {
    fn put(self, out: &mut Vec<u8>);

    fn take(bytes: &mut &[u8]) -> Option<Self>;

    fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(size_of::<Self>());
        self.put(&mut out);
        out
    }
}

impl Element for u64 {
    fn put(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_be_bytes());
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self::from_be_bytes(bytes.split_off(..8)?.try_into().ok()?))
    }
}

/// A slot. It fits in 32 bits, since a larger table would take a terabyte.
impl Element for usize {
    fn put(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&u32::try_from(self).unwrap_or(u32::MAX).to_be_bytes());
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(u32::from_be_bytes(bytes.split_off(..4)?.try_into().ok()?) as usize)
    }
}

impl<A: Element, B: Element> Element for (A, B) {
    fn put(self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some((A::take(bytes)?, B::take(bytes)?))
    }
}

/// Its elements are either all in memory or all in the store.
#[derive(Debug)]
pub struct Set<T> {
    index: Index,
    memory: BTreeSet<T>,
    /// `None` until a scratch set first outgrows memory.
    table: Option<TableId>,
    /// The number of elements in the store.
    stored: usize,
    is_persistent: bool,
}

impl<T: Element> Set<T> {
    /// A set that is not restored with the index. A large one should be cleared before it is dropped.
    pub fn scratch(index: &Index) -> Self {
        Self { index: index.clone(), memory: BTreeSet::new(), table: None, stored: 0, is_persistent: false }
    }

    /// The set of the `len` elements in a table.
    pub fn persistent(index: &Index, table: TableId, len: usize) -> Self {
        Self { table: Some(table), stored: len, is_persistent: true, ..Self::scratch(index) }
    }

    pub fn len(&self) -> usize {
        self.memory.len() + self.stored
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The table, if it has elements.
    fn used_table(&self) -> Option<TableId> {
        self.table.filter(|_| self.stored > 0)
    }

    pub fn contains(&self, element: &T) -> bool {
        match self.used_table() {
            Some(table) => self.index.get(table, &element.encode()).is_some(),
            None => self.memory.contains(element),
        }
    }

    /// Returns whether the element is new.
    pub fn insert(&mut self, element: T) -> bool {
        if !self.is_persistent && self.stored == 0 && self.memory.len() < self.index.cache_rows() {
            return self.memory.insert(element);
        }
        for spilled in std::mem::take(&mut self.memory) {
            self.store(spilled);
        }
        self.store(element)
    }

    fn store(&mut self, element: T) -> bool {
        let table = *self.table.get_or_insert_with(|| self.index.new_scratch_tables(1));
        let is_new = self.index.put(table, &element.encode(), &[]);
        self.stored += usize::from(is_new);
        is_new
    }

    /// Returns whether the element existed.
    pub fn remove(&mut self, element: &T) -> bool {
        let Some(table) = self.used_table() else { return self.memory.remove(element) };
        let existed = self.index.remove(table, &element.encode());
        self.stored -= usize::from(existed);
        existed
    }

    pub fn clear(&mut self) {
        if let Some(table) = self.used_table() {
            self.index.clear(table..=table);
        }
        self.stored = 0;
        self.memory.clear();
    }

    /// The elements that are not less than `from`, in order.
    pub fn iter_from(&self, from: T) -> impl Iterator<Item = T> + use<'_, T> {
        let records = self.used_table().map(|table| self.index.scan(table, from.encode()));
        let stored = records.into_iter().flatten().map_while(|(key, _)| self.index.require(T::take(&mut &key[..])));
        self.memory.range(from..).copied().chain(stored)
    }

    pub fn iter(&self) -> impl Iterator<Item = T> + use<'_, T> {
        self.iter_from(T::default())
    }

    pub fn first(&self) -> Option<T> {
        match self.used_table() {
            Some(_) => self.iter().next(),
            None => self.memory.first().copied(),
        }
    }

    pub fn pop_first(&mut self) -> Option<T> {
        self.first().filter(|first| self.remove(first))
    }
}

impl<B: Element> Set<(u64, B)> {
    /// The second parts of the pairs that start with `group`, in order.
    pub fn group(&self, group: u64) -> impl Iterator<Item = B> + use<'_, B> {
        self.iter_from((group, B::default())).map_while(move |(other, member)| (other == group).then_some(member))
    }
}

impl<T: Element> Extend<T> for Set<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, elements: I) {
        for element in elements {
            self.insert(element);
        }
    }
}
