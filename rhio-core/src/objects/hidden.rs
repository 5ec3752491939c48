//! Tracks the folders that an author cannot inspect. Its catalog does not list their contents.

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::log::catalog::CatalogEntry;
use crate::log::catalog::scope::ScopeMark;
use crate::object::SIDE_FILE_FOLDER;

/// The hidden folders of one catalog epoch, each with a trailing slash.
#[derive(Debug, Default)]
pub struct HiddenFolders(BTreeSet<String>);

impl HiddenFolders {
    /// Applies the epoch's next entry.
    pub fn apply(&mut self, entry: &CatalogEntry) {
        let Some(key) = entry.key() else { return };
        let is_place = matches!(entry, CatalogEntry::Unread(unread) if unread.place().is_some());
        // Scope marks and the folder of side files have the same encoding, but hide no published object.
        if is_place && ScopeMark::of(entry).is_none() && key.as_str() != SIDE_FILE_FOLDER {
            self.0.insert(key.as_str().to_owned());
        } else {
            self.0.remove(key.as_str());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether all keys with this prefix are in a hidden folder.
    pub fn covers(&self, prefix: &str) -> bool {
        prefix.match_indices('/').any(|(slash, _)| self.0.contains(&prefix[..=slash]))
    }

    /// The folders that are not less than `from`, in order.
    pub fn iter_from<'a>(&'a self, from: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.0.range::<str, _>((Bound::Included(from), Bound::Unbounded)).map(String::as_str)
    }
}
