//! What a bucket's stored catalogs mean for its current key filter. A load reads only the entries after the index, so
//! the result for the earlier ones is saved with the index, as its note.

use std::collections::BTreeSet;

use rhio_core::log::catalog::CatalogEntry;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::operation::Operation;
use rhio_core::object::ObjectKey;
use rhio_core::object::keys::KeyFilter;
use serde::{Deserialize, Serialize};

use super::scope_marks::Tombstones;
use crate::publisher::filter;

#[derive(Serialize, Deserialize)]
struct Note<Text> {
    scope: Option<Text>,
    other_scope: BTreeSet<u64>,
    /// Oldest first.
    tombstones: Vec<Text>,
}

/// Encodes the fields of a [`History`]. `tombstones` may be left out without a `scope`.
pub(super) fn note(scope: Option<&str>, other_scope: &BTreeSet<u64>, tombstones: Option<&Tombstones>) -> Vec<u8> {
    let tombstones = tombstones.into_iter().flat_map(Tombstones::keys).map(ObjectKey::as_str).collect();
    // An empty note is rejected, and the index is then rebuilt.
    serde_json::to_vec(&Note { scope, other_scope: other_scope.clone(), tombstones }).unwrap_or_default()
}

#[derive(Default)]
pub(super) struct History {
    filter: KeyFilter,
    /// The filter's id. `None` without a filter.
    pub scope: Option<String>,
    /// The epochs that were not written under this filter.
    pub other_scope: BTreeSet<u64>,
    /// Deleted keys. A new filtered epoch repeats their deletes, for subscribers that missed them.
    pub tombstones: Tombstones,
}

impl History {
    /// `secret` is the node's private key.
    pub fn new(filter: &KeyFilter, secret: &[u8; 32]) -> Self {
        Self { filter: filter.clone(), scope: filter::scope(filter, secret), ..Self::default() }
    }

    pub fn observe(&mut self, epoch: u64, operation: &Operation) {
        for (index, entry) in (operation.before().items..).zip(operation.entries()) {
            let mark = ScopeMark::of(entry);
            let key = entry.key().filter(|_| mark.is_none());
            let is_outside = key.is_some_and(|key| !filter::catalog_may_contain(&self.filter, key.as_str()));
            // An epoch's first entry is a begin mark with its scope, or no mark if it was written without a filter.
            if is_outside || (index == 0 && mark != self.scope.as_deref().map(ScopeMark::Begin)) {
                self.other_scope.insert(epoch);
            }
            self.tombstones.forget_moved(entry);
            if let CatalogEntry::Delete(key) = entry
                && !is_outside
                && self.scope.is_some()
            {
                self.tombstones.insert(key.clone());
            }
        }
    }

    pub fn note(&self) -> Vec<u8> {
        note(self.scope.as_deref(), &self.other_scope, Some(&self.tombstones))
    }

    /// Adds what a note records. Returns `false` if it was written under another filter.
    pub fn restore(&mut self, note: &[u8]) -> bool {
        let note = serde_json::from_slice::<Note<String>>(note).ok();
        let Some(note) = note.filter(|note| note.scope == self.scope) else { return false };
        self.other_scope.extend(note.other_scope);
        let keys = note.tombstones.into_iter().filter_map(|key| ObjectKey::new(key).ok());
        keys.for_each(|key| self.tombstones.insert(key));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(prefix: &str) -> History {
        History::new(&KeyFilter { prefix: prefix.to_owned(), ..KeyFilter::default() }, &[1; 32])
    }

    #[test]
    fn a_note_is_restored_only_under_its_filter() {
        let mut saved = history("a/");
        saved.other_scope.insert(7);
        for key in ["a/2", "a/1"] {
            saved.tombstones.insert(ObjectKey::new(key).unwrap());
        }
        let mut restored = history("a/");
        assert!(restored.restore(&saved.note()));
        assert_eq!(restored.other_scope, BTreeSet::from([7]));
        assert!(restored.tombstones.keys().map(ObjectKey::as_str).eq(["a/2", "a/1"]));
        assert!(!history("b/").restore(&saved.note()) && !history("").restore(&saved.note()));
        assert!(!history("a/").restore(&history("").note()) && !history("").restore(b""));
    }
}
