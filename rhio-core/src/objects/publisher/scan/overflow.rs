//! Bounds the new and rewritten commit markers that a table's listing adds while too many are held.
//!
//! Key order is not commit order, so the choice is made at the listing's end. It keeps the markers that are logged first: those
//! of inner tables, and then the lowest ranks. None of them waits for one that is left out, so each listing makes progress.
//!
//! The exception is a logged marker that differs from every listing, although reading it finds nothing to log. It would be
//! chosen each time, so after the first it is exempt from the choice. It is never held.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::ScannedObject;
use crate::object::ObjectKey;
use crate::objects::markers::{self, Rank};

/// The most markers that one listing admits.
pub(super) const MAX_ADMITTED: usize = 5_000;

#[derive(Debug, Default)]
pub(super) struct Overflow {
    /// By the length of the table's name, rank and key.
    candidates: BTreeMap<(Reverse<usize>, Rank, ObjectKey), ScannedObject>,
    /// The logged markers that were admitted, and have not been held since.
    pub exempt: BTreeSet<ObjectKey>,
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

    pub fn take(&mut self) -> Vec<ScannedObject> {
        std::mem::take(&mut self.candidates).into_values().collect()
    }
}
