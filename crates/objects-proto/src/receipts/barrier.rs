//! Decides whether nodes have signed for the objects that a listing found.
//!
//! An object is satisfied by a catalog entry for the listed version, or for one that is known to be later.

use std::collections::BTreeMap;

use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_core::object::ObjectKey;
use rhio_core::receipts::limits::MAX_NODES;
use rhio_core::receipts::missing::{MissingItems, Reason};

use crate::moves;
use crate::publisher::inventory::{CatalogPosition, Inventory};

/// Listings and reads may round an object's time differently, by up to this many milliseconds.
const TIME_PRECISION: u64 = 1_000;
/// How many entries of a frequently overwritten key are kept.
const MAX_ENTRIES: usize = 256;

/// Identifies an object's content by its size and ETag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Version([u8; 16]);

impl Version {
    fn of(size: u64, etag: &str) -> Self {
        let mut bytes = [0; 16];
        blake3::Hasher::new().update(&size.to_be_bytes()).update(etag.as_bytes()).finalize_xof().fill(&mut bytes);
        Self(bytes)
    }
}

#[derive(Debug, Default)]
struct Need {
    listed: Version,
    size: u64,
    modified: u64,
    /// The entries that satisfy it.
    entries: Vec<u64>,
    /// The last version that satisfied it. A new epoch repeats that version under another number.
    accepted: Option<Version>,
    /// The key's newest entry, if that is not known to satisfy it.
    other: Option<(Version, u64)>,
    /// The version of the key's newest put, and the start of its hash.
    latest: Option<(Version, [u8; 8])>,
    is_replaced: bool,
    is_unreadable: bool,
    /// The operation that deleted it.
    deleted: Option<u64>,
    /// A bit for each node that has signed for it at any time during the wait.
    seen: u64,
}

impl Need {
    fn accept(&mut self, entry: u64, version: Version) {
        if self.entries.len() == MAX_ENTRIES {
            self.entries.remove(0);
        }
        self.entries.push(entry);
        self.accepted = Some(version);
        self.is_replaced |= version != self.listed;
        (self.other, self.deleted) = (None, None);
    }

    fn put(&mut self, entry: u64, put: &Put, is_new: bool) {
        let version = Version::of(put.size, &put.etag);
        let hash: [u8; 8] = put.hash.as_bytes().first_chunk().copied().unwrap_or_default();
        // The author has read this version again and found other content, so earlier receipts are for the wrong bytes.
        if self.latest.replace((version, hash)).is_some_and(|latest| latest.0 == version && latest.1 != hash) {
            self.entries.clear();
            self.seen = 0;
        }
        // An entry that is appended after the call may still describe a version that was read before it.
        let is_later = match self.entries.is_empty() {
            true => put.modified >= self.modified.saturating_add(TIME_PRECISION),
            false => put.modified.saturating_add(TIME_PRECISION) > self.modified,
        };
        self.is_unreadable = false;
        if version == self.listed || self.accepted == Some(version) || is_new && is_later {
            self.accept(entry, version);
        } else {
            self.entries.clear();
            self.other = Some((version, entry));
        }
    }
}

/// A node's receipts for the current catalog.
pub trait NodeReceipts {
    /// Whether one of them covers this entry.
    fn covers(&self, entry: u64) -> bool;
    /// Whether all of them, and at least one, were signed after this operation.
    fn has_passed(&self, operation: u64) -> bool;
}

/// The objects that a wait is about.
#[derive(Debug, Default)]
pub struct ObjectBarrier {
    needs: BTreeMap<ObjectKey, Need>,
    /// What can never be signed for.
    pub rejected: MissingItems,
    foreign: u64,
    /// The last key that [`Self::next_unresolved`] returned.
    probed: Option<ObjectKey>,
}

impl ObjectBarrier {
    /// Adds a listed object.
    pub fn require(&mut self, key: ObjectKey, size: u64, modified: u64, etag: &str) {
        self.needs.insert(key, Need { listed: Version::of(size, etag), size, modified, ..Need::default() });
    }

    /// Takes a required key's state from the inventory, in place of the entries before `start`. That is the inventory's
    /// position at the call, and the entries after it must still be [applied](Self::apply).
    ///
    /// Returns `false` if the inventory is inconclusive. The caller must then [restart](Self::restart) and apply all
    /// entries.
    #[must_use]
    pub fn seed(&mut self, key: &ObjectKey, inventory: &Inventory, start: CatalogPosition) -> bool {
        if inventory.position().is_none_or(|now| now.log != start.log || now.entries < start.entries) {
            return false;
        }
        let Some(need) = self.needs.get_mut(key) else { return true };
        need.is_unreadable = inventory.unread_size(key) == Some(need.size);
        let Some(known) = inventory.get(key) else { return true };
        let Some(entry) = inventory.entry(key) else { return false };
        if entry < start.entries {
            need.put(entry, &known.put(key.clone()), false);
        }
        true
    }

    /// How many objects are waited for.
    pub fn total(&self) -> u64 {
        self.needs.len() as u64
    }

    /// How many listed objects are replicas of other authors' objects.
    pub fn foreign(&self) -> u64 {
        self.foreign
    }

    /// An object that no entry satisfies is another author's, and is not waited for.
    pub fn set_foreign(&mut self, key: &ObjectKey, size: u64, etag: &str) {
        if self.needs.get(key).is_some_and(|need| need.entries.is_empty() && need.listed == Version::of(size, etag)) {
            self.needs.remove(key);
            self.foreign += 1;
        }
    }

    /// Whether no entry satisfies this object yet.
    pub fn is_unresolved(&self, key: &ObjectKey) -> bool {
        self.needs.get(key).is_some_and(|need| need.entries.is_empty())
    }

    /// A new epoch numbers its entries afresh.
    pub fn restart(&mut self) {
        for need in self.needs.values_mut() {
            (need.entries, need.other, need.deleted) = (Vec::new(), None, need.deleted.map(|_| 0));
        }
    }

    /// Takes the catalog's next entry, with its number and its operation's. `is_new`: it was appended after the call.
    pub fn apply(&mut self, number: u64, operation: u64, entry: &CatalogEntry, is_new: bool) {
        let Some(need) = entry.key().and_then(|key| self.needs.get_mut(key)) else { return };
        if let CatalogEntry::Put(put) = entry {
            return need.put(number, put, is_new);
        }
        need.other = None;
        if !is_new {
            need.entries.clear();
        }
        let is_moved = moves::marked(entry).is_some();
        need.is_unreadable = !is_moved && matches!(entry, CatalogEntry::Unread(unread) if unread.size == need.size);
        if (is_moved || matches!(entry, CatalogEntry::Delete(_))) && !need.entries.is_empty() {
            need.deleted = Some(operation);
        }
    }

    /// The next object that no entry satisfies, in rotation. The bucket may have another version by now, or none.
    pub fn next_unresolved(&mut self) -> Option<ObjectKey> {
        let is_open = |(_, need): &(&ObjectKey, &Need)| need.entries.is_empty() && need.deleted.is_none();
        let next = match &self.probed {
            Some(last) => self.needs.range(last.clone()..).filter(|(key, _)| *key != last).find(is_open),
            None => self.needs.iter().find(is_open),
        };
        self.probed = next.map(|(key, _)| key.clone());
        self.probed.clone()
    }

    /// Records the size and ETag that the bucket has under such a key after the call; `None` for no object.
    pub fn probed(&mut self, key: &ObjectKey, found: Option<(u64, &str)>) {
        let Some(need) = self.needs.get_mut(key) else { return };
        match (found.map(|(size, etag)| Version::of(size, etag)), need.other) {
            (None, _) => need.deleted = Some(0),
            (Some(found), Some((version, entry))) if found == version => need.accept(entry, version),
            (Some(_), _) => {}
        }
    }

    /// What is missing of the objects that fewer than `copies` nodes have signed for. `is_settled`: the author has had time to
    /// retry what it could not read.
    pub fn evaluate(&mut self, nodes: &[impl NodeReceipts], copies: usize, is_settled: bool) -> MissingItems {
        let mut tally = self.rejected.clone();
        let mut lacking = Vec::new();
        let spare = nodes.len().saturating_sub(copies);
        for (key, need) in &mut self.needs {
            let name = || Some(key.as_str().to_owned());
            let is_gone = need.is_replaced || need.deleted.is_some();
            lacking.clear();
            for (node, signed) in nodes.iter().enumerate().take(MAX_NODES) {
                let is_covered = need.entries.iter().any(|entry| signed.covers(*entry));
                need.seen |= u64::from(is_covered) << node;
                // A receipt names only current versions.
                if is_covered || is_gone && need.seen >> node & 1 == 1 {
                    continue;
                }
                let is_too_late = need.deleted.is_some_and(|at| need.entries.is_empty() || signed.has_passed(at));
                lacking.push((node, is_too_late));
            }
            if lacking.len() <= spare {
                continue;
            }
            if need.entries.is_empty() && need.deleted.is_none() {
                let reason = if need.is_unreadable && is_settled { Reason::Unreadable } else { Reason::Unsigned };
                tally.add(None, reason, 1, name);
                continue;
            }
            let is_final = lacking.iter().filter(|(_, is_too_late)| *is_too_late).count() > spare;
            for &(node, is_too_late) in &lacking {
                let reason = if is_too_late && is_final { Reason::Deleted } else { Reason::NoReceipt };
                tally.add(Some(node), reason, 1, name);
            }
        }
        tally
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::BlobHash;
    use rhio_core::log::catalog::Unread;
    use rhio_core::object::Attributes;

    use super::*;

    /// The entries and the head of a receipt.
    struct Receipt(&'static [u64], u64);

    impl NodeReceipts for Receipt {
        fn covers(&self, entry: u64) -> bool {
            self.0.contains(&entry)
        }

        fn has_passed(&self, operation: u64) -> bool {
            self.1 >= operation
        }
    }

    fn key() -> ObjectKey {
        ObjectKey::new("k").unwrap()
    }

    fn put(etag: &str, modified: u64) -> CatalogEntry {
        let (hash, etag, attributes) = (BlobHash::from_bytes([0; 32]), etag.to_owned(), Attributes::default());
        CatalogEntry::Put(Put { key: key(), hash, size: 1, modified, etag, attributes })
    }

    fn barrier() -> ObjectBarrier {
        let mut barrier = ObjectBarrier::default();
        barrier.require(key(), 1, 10_000, "listed");
        barrier
    }

    fn reason(barrier: &mut ObjectBarrier, receipt: Receipt) -> Option<Reason> {
        barrier.evaluate(&[receipt], 1, true).0.first().map(|missing| missing.reason)
    }

    #[test]
    fn an_older_version_never_satisfies_and_a_later_one_does() {
        let mut barrier = barrier();
        barrier.apply(0, 0, &put("listed", 1_000), false);
        barrier.apply(1, 1, &put("future time", 99_000), false);
        barrier.apply(2, 2, &put("read before the call", 9_999), true);
        assert_eq!(reason(&mut barrier, Receipt(&[0, 1, 2], 2)), Some(Reason::Unsigned));
        barrier.apply(3, 3, &put("later", 11_000), true);
        assert_eq!(reason(&mut barrier, Receipt(&[2], 2)), Some(Reason::NoReceipt));
        assert_eq!(reason(&mut barrier, Receipt(&[3], 3)), None);
    }

    #[test]
    fn a_compacted_catalog_satisfies_only_with_a_version_that_did_before() {
        for (is_new, expected) in [(true, None), (false, Some(Reason::Unsigned))] {
            let mut barrier = barrier();
            barrier.apply(7, 7, &put("later", 11_000), is_new);
            barrier.restart();
            barrier.apply(0, 0, &put("later", 11_000), false);
            assert_eq!(reason(&mut barrier, Receipt(&[0], 0)), expected);
        }
    }

    #[test]
    fn a_rewrite_keeps_a_receipt_unless_the_hash_differs() {
        let mut barrier = barrier();
        barrier.apply(0, 0, &put("listed", 9_000), false);
        barrier.apply(1, 1, &put("listed", 10_000), false);
        assert_eq!(reason(&mut barrier, Receipt(&[0], 0)), None);
        let CatalogEntry::Put(first) = put("listed", 10_000) else { unreachable!() };
        barrier.apply(2, 2, &CatalogEntry::Put(Put { hash: BlobHash::from_bytes([1; 32]), ..first }), true);
        assert_eq!(reason(&mut barrier, Receipt(&[0, 1], 1)), Some(Reason::NoReceipt));
        assert_eq!(reason(&mut barrier, Receipt(&[2], 2)), None);
    }

    #[test]
    fn a_probe_confirms_a_version_of_the_same_second() {
        let mut barrier = barrier();
        barrier.apply(0, 0, &put("other", 10_000), true);
        assert_eq!([(); 2].map(|()| barrier.next_unresolved()), [Some(key()), None]);
        barrier.probed(&key(), Some((1, "listed")));
        assert_eq!(reason(&mut barrier, Receipt(&[0], 0)), Some(Reason::Unsigned));
        barrier.probed(&key(), Some((1, "other")));
        assert_eq!(reason(&mut barrier, Receipt(&[0], 0)), None);
    }

    #[test]
    fn a_deleted_object_counts_only_if_it_was_signed_for() {
        for (before, after) in [(Receipt(&[0], 0), None), (Receipt(&[], 0), Some(Reason::Deleted))] {
            let mut barrier = barrier();
            barrier.apply(0, 0, &put("listed", 10_000), false);
            reason(&mut barrier, before);
            barrier.apply(1, 1, &CatalogEntry::Delete(key()), true);
            assert_eq!(reason(&mut barrier, Receipt(&[], 1)), after);
        }
    }

    #[test]
    fn a_correction_or_a_new_epoch_undoes_a_receipt() {
        let mut barrier = barrier();
        barrier.apply(0, 0, &put("listed", 10_000), false);
        assert_eq!(reason(&mut barrier, Receipt(&[0], 0)), None);
        assert_eq!(reason(&mut barrier, Receipt(&[], 0)), Some(Reason::NoReceipt));
        barrier.restart();
        assert_eq!(reason(&mut barrier, Receipt(&[0], 0)), Some(Reason::Unsigned));
        barrier.apply(0, 0, &CatalogEntry::Unread(Unread::new(key(), 1, "denied")), true);
        assert_eq!(reason(&mut barrier, Receipt(&[0], 0)), Some(Reason::Unreadable));
    }
}
