//! Remembers objects that the author has deleted and the destination keeps. They can be the source of a local copy.
//! Of an object that it does not keep, it can remember which version was deleted.

use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use serde::{Deserialize, Serialize};

use crate::ObjectVersion;
use crate::index::{Index, ObjectTable, Row, TableState, hash_prefix, repr, tables};

/// The most kept objects that are remembered. Beyond that, each replaces an arbitrary one.
const MAX_KEPT: usize = 100_000;

/// The content of an object that the author has deleted and the destination keeps.
#[derive(Debug, Serialize, Deserialize)]
struct Kept(#[serde(with = "repr")] BlobHash);

impl Row for Kept {}

#[derive(Debug)]
pub struct KeptObjects {
    /// The latest key for each content.
    rows: ObjectTable<Kept>,
}

impl KeptObjects {
    pub fn new(index: &Index) -> Self {
        Self::restore(index, TableState::default())
    }

    pub fn restore(index: &Index, state: TableState) -> Self {
        Self { rows: ObjectTable::restore(index, tables::KEPT, state) }
    }

    /// A key that probably has this content.
    pub fn find(&self, hash: &BlobHash) -> Option<&ObjectKey> {
        Some(self.rows.pin(self.rows.candidates(hash).next()?).0)
    }

    pub fn save(&mut self) -> TableState {
        self.rows.state()
    }

    pub fn trim(&mut self) {
        self.rows.trim();
    }

    pub fn keep(&mut self, key: &ObjectKey, hash: &BlobHash) {
        let same_content = self.rows.candidates(hash).next().map(|row| row.slot);
        self.forget(same_content);
        self.forget(self.rows.slot(key));
        // Free slots are reused first, so those of a full table are dense.
        self.forget((self.rows.len() >= MAX_KEPT).then(|| hash_prefix(hash) as usize % MAX_KEPT));
        let slot = self.rows.insert(key.clone(), Kept(*hash));
        self.rows.index(slot, None, Some(*hash));
    }

    /// Markers have the same content, so each is remembered under the hash of its key.
    pub fn keep_marker(&mut self, key: &ObjectKey) {
        self.keep(key, &BlobHash::from_bytes(blake3::derive_key("rhio kept marker", key.as_str().as_bytes())));
    }

    /// Remembers a version that leaves the destination. It is no source of a copy.
    pub fn record_delete(&mut self, key: &ObjectKey, version: &ObjectVersion) {
        self.keep(key, &write_id(key, version));
    }

    pub fn was_deleted(&self, key: &ObjectKey, version: &ObjectVersion) -> bool {
        !self.is_empty() && self.content(key).is_some_and(|id| id == write_id(key, version))
    }

    /// The version has returned. Each later epoch repeats it.
    pub fn forget_delete(&mut self, key: &ObjectKey, version: &ObjectVersion) {
        if self.was_deleted(key, version) {
            self.forget(self.rows.slot(key));
        }
    }

    /// The content that was last kept under this key, if that is still remembered.
    pub fn content(&self, key: &ObjectKey) -> Option<BlobHash> {
        Some(self.rows.view(key)?.value.0)
    }

    pub fn is_empty(&self) -> bool {
        self.rows.len() == 0
    }

    fn forget(&mut self, slot: Option<usize>) {
        if let Some(slot) = slot
            && let Some((_, Kept(hash))) = self.rows.remove(slot)
        {
            self.rows.index(slot, Some(hash), None);
        }
    }
}

/// Identifies one write of a key, also after a restore from a backup.
fn write_id(key: &ObjectKey, version: &ObjectVersion) -> BlobHash {
    let mut hasher = blake3::Hasher::new_derive_key("rhio deleted version");
    hasher.update(version.hash().as_bytes());
    hasher.update(&version.written().to_le_bytes());
    hasher.update(key.as_str().as_bytes());
    BlobHash::from_bytes(hasher.finalize().into())
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{hash, key};
    use super::*;

    #[test]
    fn each_content_has_its_latest_key_and_each_marker_its_own() {
        let mut kept = KeptObjects::new(&Index::default());
        kept.keep(&key("a"), &hash(1));
        kept.keep(&key("b"), &hash(1));
        assert_eq!((kept.find(&hash(1)), kept.content(&key("a"))), (Some(&key("b")), None));
        let markers = ["a/_SUCCESS", "b/_SUCCESS"].map(key);
        markers.iter().for_each(|marker| kept.keep_marker(marker));
        assert!(markers.iter().all(|marker| kept.content(marker).is_some()));
    }
}
