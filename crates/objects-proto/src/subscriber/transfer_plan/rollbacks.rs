//! Recognizes a source that has gone back in time by its puts, so that its bucket need not be writable.
//!
//! One such put is enough: the other guards then hold what would destroy a copy. A backup that lacks only new objects,
//! or a restore that resets the times, leaves no sign.

use rhio_core::object::ObjectKey;

use super::kept::KeptObjects;
use super::objects::Objects;
use crate::ObjectVersion;

/// How many objects with the same content are examined for one put.
const MAX_CANDIDATES: usize = 16;

/// A view of what a plan knows about the author's earlier versions.
pub struct Rollbacks<'a> {
    pub objects: &'a Objects,
    pub kept: &'a KeptObjects,
}

impl Rollbacks<'_> {
    /// Whether the key has a copy that is newer than this version.
    pub fn is_reverted(&self, key: &ObjectKey, wanted: &ObjectVersion) -> bool {
        let is_newer = |stored: &ObjectVersion| stored.hash() != wanted.hash() && wanted.is_older_than(stored);
        self.objects.rows().view(key).is_some_and(|row| row.value.counted().is_some_and(is_newer))
            && !self.is_renamed(key, wanted)
    }

    /// Whether the author has deleted this very version before.
    pub fn has_returned(&self, key: &ObjectKey, wanted: &ObjectVersion) -> bool {
        self.kept.was_deleted(key, wanted) && !self.is_renamed(key, wanted)
    }

    /// A file keeps its time when it is renamed.
    fn is_renamed(&self, key: &ObjectKey, wanted: &ObjectVersion) -> bool {
        let is_same_write = |other: &ObjectVersion| other.written() == wanted.written();
        let mut candidates = self.objects.rows().candidates(&wanted.hash()).take(MAX_CANDIDATES);
        candidates.any(|other| other.key != *key && other.value.counted().is_some_and(is_same_write))
    }
}
