//! Finds a destination's messages by their source position, in bounded memory.
//!
//! One scan of the destination builds a zone map: the range of source timestamps in each block of messages. Lookups come in
//! log order, so each block is loaded when they reach its range, and its entries are dropped once they have passed.

use std::collections::BTreeMap;

use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::log::record::Position;

/// Messages per block, until there are too many blocks.
const BLOCK_LEN: usize = 4096;
/// At this many blocks, neighbours are merged.
const MAX_BLOCKS: usize = 4096;
/// Entries in memory. The latest are evicted beyond this, and loaded again when lookups reach them.
const MAX_ENTRIES: usize = 1 << 18;

/// A message of the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexedMessage {
    /// Its sequence in the destination.
    pub local: LocalSeq,
    /// The caller's index of its origin.
    pub origin: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexLookup {
    /// This message has the position.
    Found(IndexedMessage),
    /// No message has it.
    Absent,
    /// [Insert](DestinationIndex::insert) the messages from the first to the last of these sequences, then look up again.
    Load(LocalSeq, LocalSeq),
}

#[derive(Clone, Copy, Debug)]
struct Block {
    first: LocalSeq,
    last: LocalSeq,
    len: usize,
    oldest: u64,
    newest: u64,
    /// The timestamp from which on its entries are not in memory.
    unloaded: Option<u64>,
}

#[derive(Debug)]
pub struct DestinationIndex {
    blocks: Vec<Block>,
    block_len: usize,
    max_entries: usize,
    entries: BTreeMap<(u64, SourceSeq), IndexedMessage>,
    /// The timestamp of the last lookup.
    time: u64,
    /// No block needs loading for lookups before this timestamp.
    loaded_until: u64,
}

impl Default for DestinationIndex {
    fn default() -> Self {
        Self::with_limits(BLOCK_LEN, MAX_ENTRIES)
    }
}

impl DestinationIndex {
    fn with_limits(block_len: usize, max_entries: usize) -> Self {
        Self { blocks: Vec::new(), block_len, max_entries, entries: BTreeMap::new(), time: 0, loaded_until: 0 }
    }

    /// Adds the next message of the first scan to the zone map.
    pub fn add_to_zone_map(&mut self, local: LocalSeq, Position { time, .. }: Position) {
        let one = Block { first: local, last: local, len: 1, oldest: time, newest: time, unloaded: Some(time) };
        match self.blocks.last_mut().filter(|block| block.len < self.block_len) {
            Some(block) => *block = block.merge(one),
            None => self.blocks.push(one),
        }
        if self.blocks.len() > MAX_BLOCKS {
            let pairs = self.blocks.chunks(2);
            self.blocks = pairs.filter_map(|pair| pair.iter().copied().reduce(Block::merge)).collect();
            self.block_len *= 2;
        }
    }

    /// Frees the loaded entries and keeps the zone map. Call it after an interrupted load, and before the survey continues.
    pub fn unload(&mut self) {
        self.blocks.iter_mut().for_each(|block| block.unloaded = Some(block.oldest));
        self.entries.clear();
        (self.time, self.loaded_until) = (0, 0);
    }

    /// The greatest source timestamp in the destination.
    pub fn newest(&self) -> Option<u64> {
        self.blocks.iter().map(|block| block.newest).max()
    }

    /// Looks for the message with this source position.
    pub fn lookup(&mut self, position: Position) -> IndexLookup {
        let time = position.time;
        if time < self.time {
            // The source's clock went back, to entries that may have been dropped.
            self.blocks.iter_mut().for_each(|block| block.unloaded = Some(block.oldest));
            self.loaded_until = 0;
        }
        self.time = time;
        while self.entries.first_key_value().is_some_and(|((oldest, _), _)| *oldest < time) {
            self.entries.pop_first();
        }
        if time >= self.loaded_until {
            let is_due = |block: &&mut Block| block.newest >= time && block.unloaded.is_some_and(|from| from <= time);
            if let Some(block) = self.blocks.iter_mut().find(is_due) {
                block.unloaded = None;
                return IndexLookup::Load(block.first, block.last);
            }
            let ahead = self.blocks.iter().filter(|block| block.newest >= time);
            self.loaded_until = ahead.filter_map(|block| block.unloaded).min().unwrap_or(u64::MAX);
        }
        self.entries.get(&(time, position.seq)).map_or(IndexLookup::Absent, |entry| IndexLookup::Found(*entry))
    }

    /// Adds a message of a block that [`IndexLookup::Load`] asked for. Of two with one position, the earlier one stays.
    pub fn insert(&mut self, position: Position, entry: IndexedMessage) {
        if position.time < self.time {
            return;
        }
        let known = self.entries.entry((position.time, position.seq)).or_insert(entry);
        if entry.local < known.local {
            *known = entry;
        }
        if self.entries.len() > self.max_entries
            && let Some(((time, _), evicted)) = self.entries.pop_last()
        {
            // Never the current timestamp, or the same lookup would load the block indefinitely.
            let time = time.max(self.time.saturating_add(1));
            let at = self.blocks.partition_point(|block| block.last < evicted.local);
            if let Some(block) = self.blocks.get_mut(at) {
                block.unloaded = Some(block.unloaded.map_or(time, |from| from.min(time)));
                self.loaded_until = self.loaded_until.min(time);
            }
        }
    }
}

impl Block {
    fn merge(self, next: Self) -> Self {
        let oldest = self.oldest.min(next.oldest);
        let newest = self.newest.max(next.newest);
        Self { first: self.first, last: next.last, len: self.len + next.len, oldest, newest, unloaded: Some(oldest) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Looks up `wanted` in a destination whose messages have these timestamps. Returns the hits and the messages loaded.
    fn search(
        mut index: DestinationIndex,
        times: &[u64],
        wanted: impl IntoIterator<Item = u64>,
    ) -> (Vec<Option<u64>>, usize) {
        let position = |time| Position { seq: SourceSeq(7), time };
        let messages = || (1..).map(LocalSeq).zip(times.iter().copied().map(position));
        messages().for_each(|(local, position)| index.add_to_zone_map(local, position));
        let mut loaded = 0;
        let mut find = |time| loop {
            match index.lookup(position(time)) {
                IndexLookup::Found(entry) => break Some(entry.local.0),
                IndexLookup::Absent => break None,
                IndexLookup::Load(first, last) => {
                    for (local, position) in messages().take(last.0 as usize).skip(first.0 as usize - 1) {
                        index.insert(position, IndexedMessage { local, origin: 0 });
                        loaded += 1;
                    }
                    assert!(index.entries.len() <= index.max_entries);
                }
            }
        };
        let hits = wanted.into_iter().map(&mut find).collect();
        (hits, loaded)
    }

    fn expected(times: &[u64], wanted: impl IntoIterator<Item = u64>) -> Vec<Option<u64>> {
        wanted.into_iter().map(|time| times.iter().position(|at| *at == time).map(|at| at as u64 + 1)).collect()
    }

    #[test]
    fn an_ordered_destination_is_loaded_once() {
        let times: Vec<u64> = (1..=500).map(|n| n * 2).collect();
        assert_eq!(search(DestinationIndex::with_limits(16, 32), &times, 0..1100), (expected(&times, 0..1100), 500));
    }

    #[test]
    fn any_order_is_found_within_the_memory_limit() {
        let times: Vec<u64> = (0..500).map(|n| n * 389 % 1009).collect();
        let wanted = || (0..1100).chain(300..400).chain([5, 900, 5]);
        assert_eq!(search(DestinationIndex::with_limits(16, 32), &times, wanted()).0, expected(&times, wanted()));
    }

    #[test]
    fn merged_blocks_lose_nothing() {
        let times: Vec<u64> = (1..=3 * MAX_BLOCKS as u64).collect();
        let wanted = || (0..13_000).step_by(97);
        assert_eq!(search(DestinationIndex::with_limits(1, 32), &times, wanted()).0, expected(&times, wanted()));
    }
}
