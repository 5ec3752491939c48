//! Keys of which one is the name of a folder that another one is in: `d` and `d/e`. Not every bucket shows both.
//!
//! Asking the bucket before each object would double the requests. So the catalog tells which keys are worth the question. It may
//! name too many: what is there, only the bucket says.

use std::collections::BTreeSet;

use crate::object::ObjectKey;
use crate::objects::index::key_prefix;

/// Most folders that are remembered, and most keys. Beyond that, each new one takes the place of another.
const MOST: usize = 500_000;

/// What the catalog has told of names, as short hashes.
#[derive(Debug, Default)]
pub(super) struct Nesting {
    /// Folders that objects are in, or were.
    folders: BTreeSet<u64>,
    /// Objects that the author has deleted, and that stay here.
    kept: BTreeSet<u64>,
}

impl Nesting {
    /// The author has an object under this key.
    pub fn add(&mut self, key: &ObjectKey) {
        for folder in key.above() {
            remember(&mut self.folders, &folder);
        }
    }

    /// An object stays here that the plan forgets.
    pub fn keep(&mut self, key: &ObjectKey) {
        remember(&mut self.kept, key);
    }

    /// Whether there may be an object above or below a key. `is_known`: whether the plan has a key.
    pub fn meets(&self, key: &ObjectKey, is_known: impl Fn(&ObjectKey) -> bool) -> bool {
        self.folders.contains(&key_prefix(key))
            || key.above().iter().any(|name| is_known(name) || self.kept.contains(&key_prefix(name)))
    }
}

fn remember(names: &mut BTreeSet<u64>, name: &ObjectKey) {
    let new = key_prefix(name);
    if names.len() >= MOST && !names.contains(&new) {
        // Its neighbour among hashes is any of them.
        let other = names.range(new..).next().or(names.first()).copied();
        names.remove(&other.unwrap_or(new));
    }
    names.insert(new);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_above_or_below_others_are_worth_a_question() {
        let key = |name: &str| ObjectKey::new(name).unwrap();
        let known = ["a/b/c", "file", "mark/"].map(key);
        let mut nesting = Nesting::default();
        known.iter().for_each(|one| nesting.add(one));
        nesting.keep(&key("kept"));
        let meets = |name: &str| nesting.meets(&key(name), |one| known.contains(one));
        for name in ["a", "a/b", "a/b/c/d", "file/x/y", "file/x/", "kept/x"] {
            assert!(meets(name), "{name}");
        }
        for name in ["a/", "a/b/c", "a/b/d", "ab", "file", "file/", "files/x", "mark", "mark/x", "kept", "/"] {
            assert!(!meets(name), "{name}");
        }
    }
}
