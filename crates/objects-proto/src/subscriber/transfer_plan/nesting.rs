//! Detects nested keys such as `d` and `d/e`, which not every bucket can list together.
//!
//! Checking the bucket before each write would double the requests, so the catalog selects the keys to check. False
//! positives are possible; only the bucket is authoritative.

use rhio_core::object::ObjectKey;

use crate::index::{Index, Set, key_prefix, tables};
use crate::markers;

/// The capacity of each set. When it is full, an insert evicts an arbitrary element.
const MAX_NAMES: usize = 500_000;

/// Short hashes of names from the catalog.
#[derive(Debug)]
pub(super) struct Nesting {
    /// Folders that contain or once contained objects.
    folders: Set<u64>,
    /// Keys that the author has deleted and the destination keeps.
    kept: Set<u64>,
    /// The folder of the last key that was added. The next key usually has the same.
    last_folder: String,
}

impl Nesting {
    pub fn restore(index: &Index, state: [usize; 2]) -> Self {
        let [folders, kept] = state;
        Self {
            folders: Set::persistent(index, tables::FOLDER_NAMES, folders),
            kept: Set::persistent(index, tables::KEPT_NAMES, kept),
            last_folder: String::new(),
        }
    }

    pub fn state(&self) -> [usize; 2] {
        [self.folders.len(), self.kept.len()]
    }

    /// Records the ancestor folders of a key.
    pub fn add(&mut self, key: &ObjectKey) {
        let (parent, _) = markers::split(key.as_str().trim_end_matches('/'));
        if parent == self.last_folder {
            return;
        }
        parent.clone_into(&mut self.last_folder);
        for folder in key.above() {
            insert_bounded(&mut self.folders, &folder);
        }
    }

    /// Records a key that leaves the plan but stays in the bucket.
    pub fn keep(&mut self, key: &ObjectKey) {
        insert_bounded(&mut self.kept, key);
    }

    /// Whether an object may exist above or below `key`. `is_known` returns whether the plan tracks a key.
    pub fn may_collide(&self, key: &ObjectKey, is_known: impl Fn(&ObjectKey) -> bool) -> bool {
        self.folders.contains(&key_prefix(key))
            || key.above().iter().any(|name| is_known(name) || self.kept.contains(&key_prefix(name)))
    }
}

fn insert_bounded(names: &mut Set<u64>, name: &ObjectKey) {
    let new = key_prefix(name);
    if names.contains(&new) {
        return;
    }
    if names.len() >= MAX_NAMES {
        // The next hash is in effect a random victim.
        let other = names.iter_from(new).next().or_else(|| names.first());
        names.remove(&other.unwrap_or(new));
    }
    names.insert(new);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ancestors_and_descendants_count_as_nested() {
        let key = |name: &str| ObjectKey::new(name).unwrap();
        let known = ["a/b/c", "file", "mark/"].map(key);
        let mut nesting = Nesting::restore(&Index::default(), [0, 0]);
        known.iter().for_each(|one| nesting.add(one));
        nesting.keep(&key("kept"));
        let may_collide = |name: &str| nesting.may_collide(&key(name), |one| known.contains(one));
        for name in ["a", "a/b", "a/b/c/d", "file/x/y", "file/x/", "kept/x"] {
            assert!(may_collide(name), "{name}");
        }
        for name in ["a/", "a/b/c", "a/b/d", "ab", "file", "file/", "files/x", "mark", "mark/x", "kept", "/"] {
            assert!(!may_collide(name), "{name}");
        }
    }
}
