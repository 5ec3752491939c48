//! Bounds the new and rewritten commit markers that a table's listing adds while too many are buffered.
//!
//! Key order is not commit order, so the choice is made at the listing's end. It keeps the markers that are logged first: those
//! of inner tables, and then the lowest ranks. None of them waits for one that is left out, so each listing makes progress.
//!
//! The exception is a logged marker that differs from every listing, although reading it finds nothing to log. It would be
//! chosen each time, so after the first it is exempt from the choice. It is buffered only if it is rewritten. If that happens to
//! many, all exemptions end.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use rhio_core::object::ObjectKey;

use crate::index::{Index, Set, key_prefix};
use crate::markers;
use crate::markers::Rank;
use crate::publisher::scan::request::ScannedObject;

/// The most markers that one listing admits.
pub const MAX_ADMITTED: usize = 5_000;

#[derive(Debug, Default)]
pub(super) struct Overflow {
    /// By the length of the table's name, rank and key.
    candidates: BTreeMap<(Reverse<usize>, Rank, ObjectKey), ScannedObject>,
    /// The key hashes of the logged markers that were admitted, and have not been buffered since. A collision admits one more.
    exempt: Option<Set<u64>>,
    /// The exempt markers that have been buffered since the last listing ended.
    rewritten: usize,
}

impl Overflow {
    /// Adds a listed marker. Returns the one that is left to a later listing, if there are too many.
    pub fn offer(&mut self, seen: ScannedObject) -> Option<ObjectKey> {
        let key = seen.key.as_str();
        let order = (Reverse(markers::table(key).len()), markers::rank(key), seen.key.clone());
        self.candidates.insert(order, seen);
        if self.candidates.len() <= MAX_ADMITTED {
            return None;
        }
        self.candidates.pop_last().map(|(_, seen)| seen.key)
    }

    pub fn is_exempt(&self, key: &ObjectKey) -> bool {
        self.exempt.as_ref().is_some_and(|exempt| exempt.contains(&key_prefix(key)))
    }

    pub fn exempt(&mut self, index: &Index, key: &ObjectKey) {
        self.exempt.get_or_insert_with(|| Set::scratch(index)).insert(key_prefix(key));
    }

    pub fn clear_exemptions(&mut self) {
        self.exempt.iter_mut().for_each(Set::clear);
    }

    pub fn on_buffered(&mut self, key: &ObjectKey) {
        self.rewritten += usize::from(self.exempt.as_mut().is_some_and(|exempt| exempt.remove(&key_prefix(key))));
        if self.rewritten > MAX_ADMITTED {
            self.clear_exemptions();
        }
    }

    /// Ends a listing, and returns the markers that it admits.
    pub fn take(&mut self) -> Vec<ScannedObject> {
        self.rewritten = 0;
        std::mem::take(&mut self.candidates).into_values().collect()
    }
}
