//! The earliest item at or below each folder.
//!
//! An item is stored in its own folder, and each folder's earliest item also in the parent. So the index has one element for
//! each item and each folder, however deep the keys are.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::index::{Index, Set};
use crate::markers::folders;

/// A position in the log, and a slot.
pub type Item = (u64, usize);

/// Positions for each entry. Those between two entries keep the order of markers that were moved behind the first.
pub const STEP: u64 = 1 << 16;

pub fn position_of(entry: u64) -> u64 {
    entry.saturating_mul(STEP)
}

pub fn folder_id(folder: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    folder.hash(&mut hasher);
    hasher.finish()
}

/// Items by [`folder_id`].
pub type ByFolder = BTreeSet<(u64, Item)>;

pub fn first_in(items: &ByFolder, folder: u64) -> Option<Item> {
    items.range((folder, (0, 0))..).next().filter(|(of, _)| *of == folder).map(|(_, item)| *item)
}

#[derive(Debug)]
pub struct FolderIndex(Set<(u64, Item)>);

impl FolderIndex {
    pub fn new(index: &Index) -> Self {
        Self(Set::scratch(index))
    }

    pub fn first(&self, folder: u64) -> Option<Item> {
        self.0.group(folder).next()
    }

    pub fn insert(&mut self, key: &str, item: Item) {
        self.replace(key, None, Some(item), |_| ());
    }

    /// `changed` is called for each folder whose earliest item this was.
    pub fn remove(&mut self, key: &str, item: Item, changed: impl FnMut(u64)) {
        self.replace(key, Some(item), None, changed);
    }

    fn replace(&mut self, key: &str, mut old: Option<Item>, mut new: Option<Item>, mut changed: impl FnMut(u64)) {
        for folder in folders(key).map(folder_id) {
            let before = self.first(folder);
            if let Some(old) = old {
                self.0.remove(&(folder, old));
            }
            self.0.extend(new.map(|new| (folder, new)));
            (old, new) = (before, self.first(folder));
            if old == new {
                return;
            }
            changed(folder);
        }
    }
}
