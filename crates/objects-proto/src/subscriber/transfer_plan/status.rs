//! What a plan reports about its progress, its objects and its outstanding work.

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::object::ObjectKey;

use super::TransferPlan;
use super::state::{ChangeKind, Object};

/// A stored or pending object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedObject {
    /// The object key.
    pub key: ObjectKey,
    /// The content hash; `None` if the author cannot read the object.
    pub hash: Option<BlobHash>,
    /// The size in bytes.
    pub size: u64,
    /// Whether this version is stored, as far as the plan knows.
    pub here: bool,
    /// The author's error, if it cannot read the object.
    pub unread: Option<String>,
}

/// The outstanding work at the destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// Objects to store, including conflicts.
    pub objects: u64,
    /// The total size of those objects.
    pub bytes: u64,
    /// Objects to delete, including held deletes.
    pub removals: u64,
}

impl TransferPlan {
    /// The settled entries. They may be checkpointed at any time.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// The number of entries received in this epoch.
    pub fn received(&self) -> u64 {
        self.next
    }

    /// The scope of this epoch, if it covers only part of the bucket.
    pub fn scope(&self) -> Option<&str> {
        self.scopes.get(&self.epoch).map(|scope| &**scope)
    }

    /// Whether older epochs must be kept: the snapshot is incomplete, or objects that it omitted are not deleted yet. They
    /// also show which puts are overwrites.
    pub fn needs_older(&self) -> bool {
        self.complete.is_none_or(|(_, removals)| removals > 0) || self.overwrites.is_pending()
    }

    /// How often the key's pending change has failed.
    pub fn failures(&self, key: &ObjectKey) -> u32 {
        self.objects.slot(key).and_then(|slot| self.change(slot)).map_or(0, |change| change.failures)
    }

    /// The key's pending put, if any.
    pub fn wanted(&self, key: &ObjectKey) -> Option<Put> {
        match &self.change(self.objects.slot(key)?)?.kind {
            ChangeKind::Put(known) => Some(known.put(key.clone())),
            ChangeKind::Delete | ChangeKind::Unread(..) => None,
        }
    }

    /// Every entry below this one is settled. One that was superseded counts only once a later version has arrived.
    pub fn settled_below(&self) -> u64 {
        self.overdue.first().map_or(u64::MAX, |(since, _)| since).min(self.progress.low())
    }

    /// The outstanding work for the entries received so far.
    pub fn lag(&self) -> Lag {
        self.lag
    }

    /// The number of the author's objects that are stored at the destination.
    pub fn stored_objects(&self) -> usize {
        self.stored.objects + self.selection.usage.objects
    }

    /// The total size of the stored objects.
    pub fn stored_bytes(&self) -> u64 {
        self.stored.bytes.saturating_add(self.selection.usage.bytes)
    }

    /// The stored and pending objects among the next `max` keys, and the next cursor, which is `None` after the last
    /// page. The first cursor is 0.
    pub fn page(&self, from: usize, max: usize) -> (Vec<PlannedObject>, Option<usize>) {
        let mut rest = self.objects.scan_slots(from);
        let mut page = Vec::new();
        let mut next = from;
        for row in rest.by_ref().take(max.max(1)) {
            let key = &row.key;
            let object = &row.value;
            next = row.slot + 1;
            let wanted = object.change().and_then(|change| match &change.kind {
                ChangeKind::Put(known) => Some((Some(known.hash()), known.size(), None)),
                ChangeKind::Unread(size, reason) => Some((None, *size, Some(reason.to_string()))),
                ChangeKind::Delete => None,
            });
            let stored = || object.counted().map(|stored| (Some(stored.hash()), stored.size(), None));
            let missing = wanted.is_some();
            if let Some((hash, size, unread)) = wanted.or_else(stored) {
                page.push(PlannedObject { key: key.clone(), hash, size, here: !missing, unread });
            }
        }
        (page, rest.next().is_some().then_some(next))
    }

    /// The objects that the author cannot read, each with the reason.
    pub fn unread(&self) -> impl Iterator<Item = (&ObjectKey, &str)> {
        let objects = self.unreadable.iter().filter_map(|slot| self.objects.get(slot));
        objects.filter_map(|(key, object)| match &object.change()?.kind {
            ChangeKind::Unread(_, reason) => Some((key, &**reason)),
            ChangeKind::Put(_) | ChangeKind::Delete => None,
        })
    }

    /// The number of keys that another writer's object occupies.
    pub fn conflicts(&self) -> usize {
        self.conflicts.len()
    }

    /// The keys that another writer's object occupies.
    pub fn conflicting(&self) -> impl Iterator<Item = &ObjectKey> {
        self.conflicts.iter().filter_map(|slot| self.objects.get(slot)).map(|(key, _)| key)
    }

    /// A key that is known to hold this content, as the source of a local copy.
    pub fn find(&self, hash: &BlobHash) -> Option<&ObjectKey> {
        let has_content = |object: &Object| {
            object.is_certain(self.replaying) && object.stored.as_ref().is_some_and(|stored| stored.hash() == *hash)
        };
        let selected = self.objects.candidates(hash).find(|row| has_content(&row.value));
        selected.map(|row| self.objects.pin(row).0).or_else(|| self.selection.find(hash))
    }
}

impl TransferPlan {
    /// Whether this key is to be deleted only because the current epoch omits it. A marker that has returned since is not:
    /// the author would never confirm its delete.
    pub fn is_omitted(&self, key: &ObjectKey) -> bool {
        let change = self.objects.slot(key).and_then(|slot| self.change(slot));
        change.is_some_and(|change| change.implied) && !self.withdrawals.has_successor(key)
    }
}
