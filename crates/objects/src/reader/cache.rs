//! An LRU cache of object content for reads on demand. Its unit is the group: the 16 KiB that BLAKE3 verifies at a
//! time. Entries are keyed by content hash, so they are never stale.

use std::ops::Range;

use bytes::Bytes;
use lru::LruCache;
use rhio_blobs::hashing::GROUP;

use super::source::RequestedObject;

/// Memory for all groups, including their overhead.
const MAX_BYTES: u64 = 64 << 20;
/// Covers a group's list node, its slot in the hash table, and its allocations' headers.
const OVERHEAD: u64 = 384;
const GROUP_LEN: u64 = GROUP as u64;

#[derive(Clone, Copy, Debug, Default)]
pub struct CacheStats {
    pub bytes: u64,
    /// Requested bytes that were cached.
    pub hit_bytes: u64,
    /// Requested bytes that had to be fetched. Readahead is not counted.
    pub miss_bytes: u64,
}

/// A digest of author, bucket, hash and size. An author that lists a hash from another bucket gets none of its content.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct CacheKey([u8; 32]);

impl From<&RequestedObject> for CacheKey {
    fn from(RequestedObject { author, bucket, hash, size, .. }: &RequestedObject) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(author.as_bytes()).update(hash.as_bytes()).update(&size.to_le_bytes()).update(bucket.as_bytes());
        Self(hasher.finalize().into())
    }
}

/// The content, and the group's index in it.
type GroupId = (CacheKey, u64);

/// A range, divided into its cached ends and the gap between them.
pub struct Split {
    pub head: Vec<Bytes>,
    pub gap: Range<u64>,
    pub tail: Vec<Bytes>,
}

pub struct Cache {
    /// Limited by its bytes, not by the number of groups.
    groups: LruCache<GroupId, Bytes>,
    pub stats: CacheStats,
}

impl Default for Cache {
    fn default() -> Self {
        Self { groups: LruCache::unbounded(), stats: CacheStats::default() }
    }
}

impl Cache {
    /// Counts a client's request, and returns whether all of it is cached.
    pub fn record(&mut self, key: CacheKey, range: &Range<u64>) -> bool {
        let gap = self.gap(key, range);
        self.stats.hit_bytes += (gap.start - range.start) + (range.end - gap.end);
        self.stats.miss_bytes += gap.end - gap.start;
        gap.is_empty()
    }

    /// The part of `range` from its first missing byte to its last. If none is missing, the empty range at its end.
    pub fn gap(&self, key: CacheKey, range: &Range<u64>) -> Range<u64> {
        let mut missing = indices(range).filter(|index| !self.groups.contains(&(key, *index)));
        let Some(first) = missing.next() else { return range.end..range.end };
        let last = missing.next_back().unwrap_or(first);
        range.start.max(first * GROUP_LEN)..range.end.min((last + 1).saturating_mul(GROUP_LEN))
    }

    /// Takes what is cached at both ends of a range within the object, so that one request can fetch the rest.
    pub fn split(&mut self, key: CacheKey, range: &Range<u64>) -> Split {
        let gap = self.gap(key, range);
        Split { head: self.read(key, &(range.start..gap.start)), tail: self.read(key, &(gap.end..range.end)), gap }
    }

    /// The bytes of a range within the object, up to the first missing group.
    pub fn read(&mut self, key: CacheKey, range: &Range<u64>) -> Vec<Bytes> {
        let slice = |index: u64| {
            let bytes = self.groups.get(&(key, index))?;
            let offset = index * GROUP_LEN;
            let from = range.start.saturating_sub(offset);
            let to = (range.end - offset).min(bytes.len() as u64);
            Some(bytes.slice(from as usize..to as usize))
        };
        indices(range).map_while(slice).collect()
    }

    /// Stores a verified piece. A group is the unit of verification, so the piece consists of whole groups.
    pub fn insert(&mut self, key: CacheKey, offset: u64, piece: &[u8]) {
        debug_assert!(offset.is_multiple_of(GROUP_LEN));
        for (bytes, index) in piece.chunks(GROUP).zip(offset / GROUP_LEN..) {
            if self.groups.get(&(key, index)).is_some() {
                continue;
            }
            self.stats.bytes += cost(bytes);
            self.evict();
            // A slice would keep the piece's whole buffer alive.
            self.groups.put((key, index), Bytes::copy_from_slice(bytes));
        }
    }

    fn evict(&mut self) {
        while self.stats.bytes > MAX_BYTES
            && let Some((_, bytes)) = self.groups.pop_lru()
        {
            self.stats.bytes -= cost(&bytes);
        }
    }
}

/// The groups that a range overlaps.
fn indices(range: &Range<u64>) -> Range<u64> {
    if range.is_empty() { Range::default() } else { range.start / GROUP_LEN..range.end.div_ceil(GROUP_LEN) }
}

fn cost(bytes: &[u8]) -> u64 {
    bytes.len() as u64 + OVERHEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: CacheKey = CacheKey([1; 32]);

    #[test]
    fn cached_ends_and_the_smallest_gap_make_up_any_range() {
        let content: Vec<u8> = (0..3 * GROUP + 7).map(|index| (index % 251) as u8).collect();
        let bytes = |range: Range<u64>| &content[range.start as usize..range.end as usize];
        let edges = [0, 1, GROUP_LEN - 1, GROUP_LEN, 2 * GROUP_LEN + 5, 3 * GROUP_LEN, content.len() as u64];
        for cached in 0..16_u64 {
            let is_cached = |offset: u64| cached & (1 << (offset / GROUP_LEN)) != 0;
            let mut cache = Cache::default();
            cache.insert(CacheKey([2; 32]), 0, &vec![0; content.len()]);
            for (group, offset) in content.chunks(GROUP).zip((0..).step_by(GROUP)) {
                if is_cached(offset) {
                    cache.insert(KEY, offset, group);
                }
            }
            for range in edges.into_iter().flat_map(|start| edges.map(|end| start..end.max(start))) {
                let Split { head, gap, tail } = cache.split(KEY, &range);
                assert!(head.concat() == bytes(range.start..gap.start), "{cached:b} {range:?}");
                assert!(tail.concat() == bytes(gap.end..range.end), "{cached:b} {range:?}");
                if !gap.is_empty() {
                    assert!(!is_cached(gap.start) && !is_cached(gap.end - 1), "{cached:b} {range:?}");
                }
            }
        }
    }

    #[test]
    fn the_least_recently_used_groups_are_evicted_at_the_limit() {
        let mut cache = Cache::default();
        let piece = vec![7; 4 * GROUP];
        for offset in (0..MAX_BYTES + (1 << 20)).step_by(piece.len()) {
            cache.insert(KEY, offset, &piece);
            cache.insert(KEY, offset, &piece);
            assert_eq!(cache.read(KEY, &(0..1)).concat(), [7]);
            assert!(cache.stats.bytes <= MAX_BYTES);
        }
        let capacity = (MAX_BYTES / (GROUP_LEN + OVERHEAD)) as usize;
        assert_eq!(cache.groups.len(), capacity);

        assert!(cache.record(KEY, &(MAX_BYTES..MAX_BYTES + 10)));
        assert!(!cache.record(KEY, &(GROUP_LEN - 3..GROUP_LEN + 5)));
        assert_eq!((cache.stats.hit_bytes, cache.stats.miss_bytes), (13, 5));
    }
}
