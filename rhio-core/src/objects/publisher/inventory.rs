//! The current state of a publisher's catalog, and its comparison with bucket listings.
//!
//! Listings are not atomic. An object that is logged during a listing counts as listed, so one written after the
//! listing has passed its key is never mistaken for deleted.
//!
//! An object takes about 200 bytes plus its key, measured on a million objects with MD5 ETags and one content type.
//! Other ETags and unique attributes take more.

use std::collections::BTreeMap;

use crate::id::BlobHash;
use crate::log::catalog::scope::ScopeMark;
use crate::log::catalog::{CatalogEntry, Put};
use crate::log::total::Total;
use crate::object::ObjectKey;
use crate::objects::hidden::HiddenFolders;
use crate::objects::index::ObjectTable;
use crate::objects::known::{AttributePool, Etag, ObjectVersion};
#[cfg(feature = "unstable")]
pub use numbering::CatalogPosition;
#[cfg(feature = "unstable")]
pub use snapshot::Snapshot;

#[cfg(feature = "unstable")]
#[allow(missing_docs)]
mod listing;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
mod numbering;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
mod snapshot;

/// Entries that a log may have beyond twice its snapshot before a new epoch compacts it.
const COMPACTION_SLACK: u64 = 10_000;
/// In place of an entry number that is not known yet, or too large.
const UNNUMBERED: u32 = REPEATED - 1;
/// A flag in an entry number: the key's previous entry had the same size and ETag.
const REPEATED: u32 = 1 << 31;

/// How a listed object compares with the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    /// The catalog has this version.
    Same,
    /// The catalog has a different version. The object must be imported.
    Changed,
    /// The key is not in the catalog. The object may be an untracked copy from a peer, so the caller checks for rhio's
    /// metadata first, and then either imports it or calls [`Inventory::exclude`].
    New,
    /// This node replicated the version from a peer. It must not be published.
    Foreign,
    /// Like [`Observed::Foreign`], but the catalog still has the replaced object and needs a delete.
    BecameForeign,
}

/// The outcome of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListingOutcome {
    /// The listing was complete and lacked these catalog keys, which are to be deleted.
    Gone(Vec<ObjectKey>),
    /// The listing was complete but empty, although this or an older epoch has objects. It may show the wrong bucket or
    /// an unmounted disk, so nothing is deleted.
    Empty {
        /// The number of objects that were expected.
        known: usize,
    },
    /// The listing failed or never started, so nothing is deleted.
    Incomplete,
}

#[derive(Debug)]
struct Object {
    known: ObjectVersion,
    /// The generation of the last listing that contained the object.
    seen: u32,
    /// The number of its catalog entry. With 32 bits it fits in the struct's padding.
    entry: u32,
}

#[derive(Debug)]
struct Unreadable {
    size: u64,
    #[cfg(feature = "unstable")]
    reason: Box<str>,
    /// The generation of the last listing that contained the object.
    seen: u32,
}

/// A version that was replicated from a peer.
#[derive(Debug)]
struct Exclusion {
    etag: Etag,
    /// Its time in listings, once known. An app that writes the same content again changes the time but not the ETag.
    modified: Option<u64>,
    seen: u32,
}

/// The objects that result from applying a catalog's entries.
#[derive(Debug, Default)]
pub struct Inventory {
    objects: ObjectTable<Object>,
    foreign: BTreeMap<ObjectKey, Exclusion>,
    unread: BTreeMap<ObjectKey, Unreadable>,
    hidden: HiddenFolders,
    #[cfg(feature = "unstable")]
    position: Option<CatalogPosition>,
    pool: AttributePool,
    bytes: u64,
    complete: bool,
    /// Deletes that the epoch began with. The next one would repeat them.
    tombstones: u64,
    /// The object count of older epochs, until this epoch is complete.
    expected: usize,
    /// The wrapping sequence number of the latest listing.
    generation: u32,
    /// The object count of the listing in progress.
    listed: Option<u64>,
}

impl Inventory {
    /// Creates an empty inventory.
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a durable entry, either replayed from the log or just appended.
    pub fn apply(&mut self, entry: &CatalogEntry) {
        #[cfg(feature = "unstable")]
        {
            self.position = None;
        }
        self.hidden.apply(entry);
        match entry {
            CatalogEntry::Put(put) => {
                self.unread.remove(&put.key);
                let slot = self.objects.slot(&put.key);
                let old = slot.and_then(|slot| self.objects.get(slot));
                let is_repeated = old.is_some_and(|(_, old)| old.known.is_version_at_any_time(put.size, &put.etag));
                let entry = if is_repeated { REPEATED | UNNUMBERED } else { UNNUMBERED };
                let object = Object { known: ObjectVersion::new(put, &mut self.pool), seen: self.generation, entry };
                self.bytes = self.bytes.saturating_add(put.size);
                // A version is published only after a check has shown that it is not foreign.
                if self.foreign.get(&put.key).is_some_and(|exclusion| exclusion.etag.is(&put.etag)) {
                    self.foreign.remove(&put.key);
                }
                let before = match slot {
                    Some(slot) => self.objects.get_mut(slot).map(|old| (slot, std::mem::replace(old, object))),
                    None => {
                        let slot = self.objects.insert(put.key.clone(), object);
                        self.objects.index(slot, None, Some(put.hash));
                        None
                    }
                };
                if let Some((slot, old)) = before {
                    self.bytes = self.bytes.saturating_sub(old.known.size());
                    self.objects.index(slot, Some(old.known.hash()), Some(put.hash));
                }
            }
            CatalogEntry::Delete(key) => {
                self.tombstones += u64::from(!self.complete && !self.holds(key));
                self.unread.remove(key);
                self.forget(key);
            }
            CatalogEntry::Unread(unread) => match ScopeMark::of(entry) {
                Some(ScopeMark::Begin(_)) => {}
                Some(ScopeMark::End(_)) => self.apply(&CatalogEntry::Complete),
                None => {
                    self.forget(&unread.key);
                    let unreadable = Unreadable {
                        size: unread.size,
                        #[cfg(feature = "unstable")]
                        reason: unread.reason.as_str().into(),
                        seen: self.generation,
                    };
                    self.unread.insert(unread.key.clone(), unreadable);
                }
            },
            CatalogEntry::Complete => (self.complete, self.expected) = (true, 0),
        }
    }

    fn forget(&mut self, key: &ObjectKey) {
        let Some(slot) = self.objects.slot(key) else { return };
        let hash = self.objects.get(slot).map(|(_, object)| object.known.hash());
        self.objects.index(slot, hash, None);
        if let Some((_, old)) = self.objects.remove(slot) {
            self.bytes = self.bytes.saturating_sub(old.known.size());
        }
    }

    /// Sets the object count of older epochs. If it is not 0, empty listings are distrusted until this epoch is
    /// complete, because completion deletes every omitted key.
    pub fn expect(&mut self, objects: usize) {
        if !self.complete {
            self.expected = objects;
        }
    }

    /// Records that this version was replicated from a peer, which excludes it from publication.
    pub fn exclude(&mut self, key: &ObjectKey, etag: &str) {
        self.exclude_listed(key, etag, None);
    }

    /// Like [`exclude`](Self::exclude), with the version's listed modification time.
    pub(super) fn exclude_listed(&mut self, key: &ObjectKey, etag: &str, modified: Option<u64>) {
        self.foreign.insert(key.clone(), Exclusion { etag: Etag::new(etag), modified, seen: self.generation });
    }

    /// Stops treating the object under this key as foreign.
    pub(super) fn include(&mut self, key: &ObjectKey) {
        self.foreign.remove(key);
    }

    /// Starts a listing. An unfinished one counts as failed.
    pub fn begin_listing(&mut self) {
        self.generation = self.generation.wrapping_add(1);
        self.listed = Some(0);
    }

    /// The sequence number of the latest listing.
    pub fn listing(&self) -> u32 {
        self.generation
    }

    /// Records a listed object and compares it with the catalog. Objects may come in any order.
    ///
    /// For other sources, such as notifications, use [`Inventory::compare`] or [`Inventory::is_current`]. Counting
    /// those objects would mask an empty listing.
    pub fn observe(&mut self, key: &ObjectKey, size: u64, modified: u64, etag: &str) -> Observed {
        self.listed = self.listed.map(|count| count.saturating_add(1));
        let exclusion = self.foreign.get_mut(key).filter(|exclusion| exclusion.etag.is(etag));
        if exclusion.is_some_and(|exclusion| *exclusion.modified.get_or_insert(modified) != modified) {
            // The object was rewritten, so its origin must be checked again.
            self.include(key);
        }
        self.compare(key, size, modified, etag)
    }

    /// Like [`observe`](Self::observe), for an object that does not come from the listing in progress.
    pub fn compare(&mut self, key: &ObjectKey, size: u64, modified: u64, etag: &str) -> Observed {
        let generation = self.generation;
        let slot = self.objects.slot(key);
        let object = slot.and_then(|slot| self.objects.get_mut(slot));
        let exclusion = self.foreign.get_mut(key).filter(|exclusion| exclusion.etag.is(etag));
        let foreign = exclusion.map(|exclusion| exclusion.seen = generation).is_some();
        let unread = self.unread.get_mut(key).map(|unread| unread.seen = generation).is_some();
        match object {
            None if foreign && unread => Observed::BecameForeign,
            None if foreign => Observed::Foreign,
            None => Observed::New,
            Some(object) => {
                object.seen = generation;
                match object.known.is_version(size, modified, etag) {
                    _ if foreign => Observed::BecameForeign,
                    true => Observed::Same,
                    false => Observed::Changed,
                }
            }
        }
    }

    /// Ends the listing. `complete` means that every page was received.
    pub fn end_listing(&mut self, complete: bool) -> ListingOutcome {
        let Some(listed) = self.listed.take().filter(|_| complete) else { return ListingOutcome::Incomplete };
        let known = (self.objects.len() + self.unread()).max(self.expected);
        if listed == 0 && known > 0 {
            return ListingOutcome::Empty { known };
        }
        let generation = self.generation;
        self.foreign.retain(|_, exclusion| exclusion.seen == generation);
        let unseen = self.objects.iter_from(0).filter(|(_, _, object)| object.seen != generation);
        let unread = self.unread.iter().filter(|(_, unread)| unread.seen != generation).map(|(key, _)| key);
        ListingOutcome::Gone(unseen.map(|(_, key, _)| key).chain(unread).cloned().collect())
    }

    /// Whether the catalog has exactly this version.
    pub fn is_current(&self, key: &ObjectKey, size: u64, modified: u64, etag: &str) -> bool {
        self.get(key).is_some_and(|known| known.is_version(size, modified, etag))
    }

    /// Whether the catalog has this version with this content hash. Attributes are not compared.
    pub fn has_put(&self, put: &Put) -> bool {
        let known = self.get(&put.key).filter(|known| known.is_version(put.size, put.modified, &put.etag));
        known.is_some_and(|known| known.hash() == put.hash)
    }

    /// Whether the catalog has an object under this key, readable or not.
    pub fn holds(&self, key: &ObjectKey) -> bool {
        self.objects.slot(key).is_some() || self.is_unread(key)
    }

    /// The keys of all objects, readable or not.
    pub fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        self.objects.iter_from(0).map(|(_, key, _)| key).chain(self.unread.keys())
    }

    /// Whether the catalog has this key as unreadable.
    pub fn is_unread(&self, key: &ObjectKey) -> bool {
        self.unread.contains_key(key)
    }

    /// Marks an unreadable key as listed. Returns whether the catalog has it as unreadable.
    pub fn see_unread(&mut self, key: &ObjectKey) -> bool {
        let generation = self.generation;
        self.unread.get_mut(key).map(|unread| unread.seen = generation).is_some()
    }

    /// The number of unreadable objects, not counting inaccessible paths.
    pub fn unread(&self) -> usize {
        self.unread.keys().filter(|key| !key.as_str().ends_with('/')).count()
    }

    /// The logged version of a readable object.
    pub fn get(&self, key: &ObjectKey) -> Option<&ObjectVersion> {
        self.objects.slot(key).and_then(|slot| self.objects.get(slot)).map(|(_, object)| &object.known)
    }

    /// The objects with this content hash. Any of them can serve the content.
    pub fn find(&self, hash: &BlobHash) -> impl Iterator<Item = (&ObjectKey, &ObjectVersion)> {
        let same = self.objects.candidates(hash).filter(move |(_, object)| object.known.hash() == *hash);
        same.map(|(key, object)| (key, &object.known))
    }

    /// The initial entries of a new epoch: a put for each object, then [`CatalogEntry::Complete`].
    pub fn snapshot(&self) -> impl Iterator<Item = CatalogEntry> {
        let puts = self.objects.iter_from(0).map(|(_, key, object)| CatalogEntry::Put(object.known.put(key.clone())));
        puts.chain([CatalogEntry::Complete])
    }

    /// Up to `max` puts of the [snapshot](Self::snapshot) and the next cursor, which is `None` after the last page. The
    /// first cursor is 0.
    ///
    /// The inventory may change between pages. The caller must also append those changes to the new log, and
    /// [`CatalogEntry::Complete`] after the last page.
    pub fn page(&self, from: usize, max: usize) -> (Vec<CatalogEntry>, Option<usize>) {
        let mut rest = self.objects.iter_from(from);
        let mut puts = Vec::new();
        let mut next = from;
        for (slot, key, object) in rest.by_ref().take(max.max(1)) {
            puts.push(CatalogEntry::Put(object.known.put(key.clone())));
            next = slot + 1;
        }
        (puts, rest.next().is_some().then_some(next))
    }

    /// The number of readable objects.
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    /// The number of objects that were replicated from peers and are not published.
    pub fn foreign_count(&self) -> usize {
        self.foreign.len()
    }

    /// Whether there are no readable objects.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The total size of the readable objects.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether [`CatalogEntry::Complete`] or [`ScopeMark::End`] has been applied.
    pub fn is_complete(&self) -> bool {
        self.complete
    }

    /// Whether a log with these totals has enough obsolete entries to be compacted into a new epoch.
    pub fn worth_new_epoch(&self, logged: &Total) -> bool {
        self.excess_entries(logged) > COMPACTION_SLACK
    }

    /// The log's entries beyond twice those that a new epoch would begin with. Compacting only then keeps the cost per
    /// change constant.
    fn excess_entries(&self, logged: &Total) -> u64 {
        let snapshot = (self.objects.len() + self.unread.len()) as u64 + self.tombstones;
        logged.items.saturating_sub(snapshot.saturating_mul(2))
    }
}

#[cfg(test)]
mod tests;
