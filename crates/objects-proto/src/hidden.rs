//! Tracks the folders that an author cannot inspect. Its catalog does not list their contents.

use std::collections::BTreeSet;
use std::ops::Bound;

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::object::SIDE_FILE_FOLDER;
use serde::{Deserialize, Serialize};

/// The reason of a place that has no keys below it: a link to a file, or a special file. The entry only keeps
/// `Complete` from deleting an older object of that name. Nodes that predate this reason treat it as a hidden folder.
pub const REASON_NOT_A_FOLDER: &str = "it is neither a regular file nor a folder";

/// The hidden folders of one catalog epoch, each with a trailing slash.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HiddenFolders(BTreeSet<String>);

impl HiddenFolders {
    /// Applies the epoch's next entry.
    pub fn apply(&mut self, entry: &CatalogEntry) {
        let Some(key) = entry.key() else { return };
        let is_folder = matches!(
            entry,
            CatalogEntry::Unread(unread) if unread.place().is_some() && unread.reason != REASON_NOT_A_FOLDER
        );
        // Scope marks and the folder of side files have the same encoding, but hide no published object.
        if is_folder && ScopeMark::of(entry).is_none() && key.as_str() != SIDE_FILE_FOLDER {
            self.0.insert(key.as_str().to_owned());
        } else {
            self.0.remove(key.as_str());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, folder: &str) -> bool {
        self.0.contains(folder)
    }

    /// The hidden folder that has all keys with this prefix.
    pub fn covering<'a>(&self, prefix: &'a str) -> Option<&'a str> {
        prefix.match_indices('/').map(|(slash, _)| &prefix[..=slash]).find(|folder| self.contains(folder))
    }

    /// The folders that are not less than `from`, in order.
    pub fn iter_from<'a>(&'a self, from: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.0.range::<str, _>((Bound::Included(from), Bound::Unbounded)).map(String::as_str)
    }
}
