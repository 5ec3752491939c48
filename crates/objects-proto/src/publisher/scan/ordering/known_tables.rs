//! The folders that are tables with commits, in bounded memory.
//!
//! Beyond a limit, names go into a Bloom filter, which forgets none. A false positive only makes a folder's deletes wait
//! for a listing of it.

use std::collections::BTreeMap;

const MAX_NAMES: usize = 20_000;
/// 2 MiB. With a million tables, one in 200 other folders counts as a table.
const FILTER_WORDS: usize = 1 << 18;
const FILTER_HASHES: usize = 3;

#[derive(Debug, Default)]
pub(super) struct KnownTables {
    /// Each with whether a commit was seen since the bucket's last listing ended.
    names: BTreeMap<Box<str>, bool>,
    /// Empty until the first name overflows.
    filter: Vec<u64>,
}

/// The words of the filter that stand for a name, each with its bit.
fn bits(name: &str) -> [(usize, u64); FILTER_HASHES] {
    let hash = blake3::hash(name.as_bytes());
    let (parts, _) = hash.as_bytes().as_chunks::<4>();
    std::array::from_fn(|index| {
        let bit = parts.get(index).map_or(0, |part| u32::from_le_bytes(*part)) as usize;
        (bit / 64 % FILTER_WORDS, 1 << (bit % 64))
    })
}

impl KnownTables {
    pub fn insert(&mut self, name: &str) {
        if let Some(is_seen) = self.names.get_mut(name) {
            *is_seen = true;
        } else if self.names.len() < MAX_NAMES {
            self.names.insert(name.into(), true);
        } else {
            self.filter.resize(FILTER_WORDS, 0);
            for (index, bit) in bits(name) {
                if let Some(word) = self.filter.get_mut(index) {
                    *word |= bit;
                }
            }
        }
    }

    pub fn contains(&self, name: &str) -> bool {
        let is_set = |(index, bit): (usize, u64)| self.filter.get(index).is_some_and(|word| word & bit != 0);
        self.names.contains_key(name) || (!self.filter.is_empty() && bits(name).into_iter().all(is_set))
    }

    /// Forgets the tables in which a complete listing of the bucket found no commit.
    pub fn prune(&mut self) {
        self.names.retain(|_, is_seen| std::mem::take(is_seen));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_beyond_the_limit_are_still_known() {
        let mut tables = KnownTables::default();
        let names = || (0..MAX_NAMES + 1_000).map(|number| format!("t{number}/"));
        names().for_each(|name| tables.insert(&name));
        assert_eq!(tables.names.len(), MAX_NAMES);
        assert!(names().all(|name| tables.contains(&name)) && !tables.contains("other/"));
    }
}
