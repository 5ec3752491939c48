//! A store in memory. Records are packed into leaves, so that each costs little more than its bytes.

use std::collections::BTreeMap;
use std::ops::{Bound, Range, RangeInclusive};

use super::store::{Record, Store, StoreError, TableId};

/// A longer leaf is split, unless it has one record.
const MAX_LEAF_LEN: usize = 1024;
/// The bytes of a leaf's two allocations and its place in the map, beyond its content.
const LEAF_OVERHEAD: usize = 112;
/// A record starts with the lengths of its key and value, as `u16` and `u32`.
const HEADER_LEN: usize = 6;

/// Leaves of sorted records, each under a lower bound of its keys. None is empty.
type Leaves = BTreeMap<Box<[u8]>, Vec<u8>>;

/// Has no durable state, so a commit does nothing.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore {
    tables: BTreeMap<TableId, Leaves>,
    allocated: usize,
}

impl MemoryStore {
    /// An estimate of the memory in use.
    pub fn allocated_bytes(&self) -> usize {
        self.allocated
    }
}

struct Packed<'a> {
    /// The record's place in its leaf.
    span: Range<usize>,
    key: &'a [u8],
    value: &'a [u8],
}

fn unpack(leaf: &[u8]) -> impl Iterator<Item = Packed<'_>> {
    let mut rest = leaf;
    std::iter::from_fn(move || {
        let start = leaf.len() - rest.len();
        let (key_len, tail) = rest.split_first_chunk()?;
        let (value_len, tail) = tail.split_first_chunk()?;
        let (key, tail) = tail.split_at_checked(u16::from_le_bytes(*key_len).into())?;
        let (value, tail) = tail.split_at_checked(u32::from_le_bytes(*value_len) as usize)?;
        rest = tail;
        Some(Packed { span: start..leaf.len() - rest.len(), key, value })
    })
}

fn pack(key: &[u8], value: &[u8]) -> Result<Vec<u8>, StoreError> {
    let too_long = |_| StoreError::TooLarge(format!("a record has {} bytes", HEADER_LEN + key.len() + value.len()));
    let key_len = u16::try_from(key.len()).map_err(too_long)?;
    let value_len = u32::try_from(value.len()).map_err(too_long)?;
    Ok([&key_len.to_le_bytes()[..], &value_len.to_le_bytes(), key, value].concat())
}

/// The place of a key's record. It is empty if the key is absent.
fn locate(leaf: &[u8], key: &[u8]) -> Range<usize> {
    match unpack(leaf).find(|record| record.key >= key) {
        Some(record) if record.key == key => record.span,
        Some(record) => record.span.start..record.span.start,
        None => leaf.len()..leaf.len(),
    }
}

fn up_to(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Unbounded, Bound::Included(key))
}

/// Splits off the upper half of a leaf, with its first key.
fn split(leaf: &mut Vec<u8>) -> Option<(Box<[u8]>, Vec<u8>)> {
    let middle = unpack(leaf).skip(1).find(|record| record.span.end > leaf.len() / 2)?;
    let bound = middle.key.into();
    let upper = leaf.split_off(middle.span.start);
    leaf.shrink_to_fit();
    Some((bound, upper))
}

impl Store for MemoryStore {
    fn get(&mut self, table: TableId, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let leaf = self.tables.get(&table).and_then(|leaves| leaves.range::<[u8], _>(up_to(key)).next_back());
        let record = leaf.and_then(|(_, leaf)| unpack(leaf).find(|record| record.key == key));
        Ok(record.map(|record| record.value.to_vec()))
    }

    fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        let record = pack(key, value)?;
        let leaves = self.tables.entry(table).or_default();
        let Some((_, leaf)) = leaves.range_mut::<[u8], _>(up_to(key)).next_back() else {
            self.allocated += record.len() + LEAF_OVERHEAD;
            leaves.insert(Box::default(), record);
            return Ok(true);
        };
        let span = locate(leaf, key);
        let is_new = span.is_empty();
        self.allocated = self.allocated + record.len() - span.len();
        leaf.reserve_exact(record.len().saturating_sub(span.len()));
        leaf.splice(span, record);
        if leaf.len() > MAX_LEAF_LEN
            && let Some((bound, upper)) = split(leaf)
        {
            self.allocated += bound.len() + LEAF_OVERHEAD;
            leaves.insert(bound, upper);
        }
        Ok(is_new)
    }

    fn remove(&mut self, table: TableId, key: &[u8]) -> Result<bool, StoreError> {
        let Some(leaves) = self.tables.get_mut(&table) else { return Ok(false) };
        let Some((bound, leaf)) = leaves.range_mut::<[u8], _>(up_to(key)).next_back() else { return Ok(false) };
        let removed = leaf.drain(locate(leaf, key)).len();
        leaf.shrink_to_fit();
        self.allocated -= removed;
        if leaf.is_empty() {
            let bound = bound.clone();
            self.allocated -= bound.len() + LEAF_OVERHEAD;
            leaves.remove(&bound);
        }
        Ok(removed > 0)
    }

    fn scan(&mut self, table: TableId, from: &[u8], max: usize) -> Result<Vec<Record>, StoreError> {
        let Some(leaves) = self.tables.get(&table) else { return Ok(Vec::new()) };
        let first = leaves.range::<[u8], _>(up_to(from)).next_back();
        let later = leaves.range::<[u8], _>((Bound::Excluded(from), Bound::Unbounded));
        let records = first.into_iter().chain(later).flat_map(|(_, leaf)| unpack(leaf));
        let wanted = records.skip_while(|record| record.key < from).take(max);
        Ok(wanted.map(|record| (record.key.to_vec(), record.value.to_vec())).collect())
    }

    fn clear(&mut self, tables: RangeInclusive<TableId>) -> Result<(), StoreError> {
        for (_, leaves) in self.tables.extract_if(tables, |_, _| true) {
            self.allocated -=
                leaves.iter().map(|(bound, leaf)| bound.len() + leaf.len() + LEAF_OVERHEAD).sum::<usize>();
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<(), StoreError> {
        Ok(())
    }
}
