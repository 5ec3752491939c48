//! The current state of a publisher's catalog, and its comparison with bucket listings.
//!
//! Listings are not atomic. An object that is logged during a listing counts as listed, so one written after the
//! listing has passed its key is never mistaken for deleted.
//!
//! The objects are in an [index](crate::index). A listing that finds no change writes nothing to it.

use ages::Ages;
pub use ages::{AgeCursor, Aged};
pub use numbering::CatalogPosition;
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::scope::ScopeMark;
use rhio_core::log::catalog::{CatalogEntry, Put, Unread};
use rhio_core::log::total::Total;
use rhio_core::object::ObjectKey;
use serde::{Deserialize, Serialize};
pub use snapshot::Snapshot;
pub(super) use unlisted::{FoundKeys, Unlisted};

use crate::hidden::HiddenFolders;
use crate::index::{Index, KeyCursor, LogEnd, ObjectTable, Row, SlotSet, StoreError, repr, tables};
use crate::known::{Etag, ObjectVersion};
use crate::moves;

mod ages;
mod listing;
mod numbering;
mod saved;
mod snapshot;
mod unlisted;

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

#[derive(Debug, Serialize, Deserialize)]
struct Object {
    #[serde(with = "repr")]
    known: ObjectVersion,
    /// The number of its catalog entry.
    entry: u32,
    /// The value of [`Inventory::compactions`] when it was numbered.
    compactions: u32,
}

impl Row for Object {
    fn number(&self) -> Option<(u32, u64)> {
        let number = self.entry & !REPEATED;
        (number < UNNUMBERED).then_some((self.compactions, number.into()))
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Unreadable {
    size: u64,
    reason: Box<str>,
}

impl Row for Unreadable {}

/// A version that was replicated from a peer.
#[derive(Debug, Serialize, Deserialize)]
struct Exclusion {
    etag: Etag,
    /// Its time in listings, once known. An app that writes the same content again changes the time but not the ETag.
    modified: Option<u64>,
}

impl Row for Exclusion {}

/// The slots that the latest listing has contained, by table.
#[derive(Debug, Default)]
struct Seen {
    objects: SlotSet,
    foreign: SlotSet,
    unread: SlotSet,
}

/// The objects that result from applying a catalog's entries.
#[derive(Debug)]
pub struct Inventory {
    index: Index,
    objects: ObjectTable<Object>,
    /// Not saved: while the node is down, an application may write the same content again.
    foreign: ObjectTable<Exclusion>,
    /// How many rows have left `foreign` because their object was gone or overwritten.
    foreign_removed: u64,
    /// How many rows requests have added to it, as opposed to this node's own writes.
    foreign_found: u64,
    unread: ObjectTable<Unreadable>,
    /// The keys in `unread` that are inaccessible paths.
    unread_paths: usize,
    seen: Seen,
    /// Only for a publication with `move`.
    ages: Option<Ages>,
    hidden: HiddenFolders,
    /// The last operation that was numbered.
    end: Option<LogEnd>,
    /// No entry was applied after `end`.
    is_numbered: bool,
    /// How often the objects were renumbered.
    compactions: u32,
    /// The log has only a part of the objects so far.
    is_compacting: bool,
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

impl Default for Inventory {
    fn default() -> Self {
        Self::in_index(Index::default())
    }
}

fn is_path(key: &ObjectKey) -> bool {
    key.as_str().ends_with('/')
}

/// The keys of the rows that are not in `seen`, in order, after the given one.
fn unseen<'a, V: Row>(
    table: &'a ObjectTable<V>,
    seen: &'a SlotSet,
    after: Option<&ObjectKey>,
) -> impl Iterator<Item = ObjectKey> + use<'a, V> {
    let rows = (seen.len() < table.len()).then(|| table.scan_after(after));
    rows.into_iter().flatten().filter(|row| !seen.contains(row.slot)).map(|row| row.key.clone())
}

/// Merges two sorted sequences.
fn merge(a: impl Iterator<Item = ObjectKey>, b: impl Iterator<Item = ObjectKey>) -> impl Iterator<Item = ObjectKey> {
    let mut a = a.peekable();
    let mut b = b.peekable();
    std::iter::from_fn(move || b.next_if(|b| a.peek().is_none_or(|a| b < a)).or_else(|| a.next()))
}

impl Inventory {
    /// Creates an empty inventory.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty inventory in an empty index.
    pub(crate) fn in_index(index: Index) -> Self {
        Self {
            objects: ObjectTable::new(&index, tables::OBJECTS),
            foreign: ObjectTable::new(&index, tables::FOREIGN),
            unread: ObjectTable::new(&index, tables::UNREADABLE),
            index,
            foreign_removed: 0,
            foreign_found: 0,
            unread_paths: 0,
            seen: Seen::default(),
            ages: None,
            hidden: HiddenFolders::default(),
            end: None,
            is_numbered: false,
            compactions: 0,
            is_compacting: false,
            bytes: 0,
            complete: false,
            tombstones: 0,
            expected: 0,
            generation: 0,
            listed: None,
        }
    }

    pub(super) fn index(&self) -> &Index {
        &self.index
    }

    pub(super) fn index_failure(&self) -> Option<StoreError> {
        self.index.failure()
    }

    /// Applies a durable entry, either replayed from the log or just appended.
    pub fn apply(&mut self, entry: &CatalogEntry) {
        self.is_numbered = false;
        self.hidden.apply(entry);
        match entry {
            CatalogEntry::Put(put) => self.apply_put(put),
            CatalogEntry::Delete(key) => {
                self.tombstones += u64::from(!self.complete && !self.holds(key));
                self.forget_unread(key);
                self.forget(key);
            }
            CatalogEntry::Unread(unread) => match ScopeMark::of(entry) {
                Some(ScopeMark::Begin(_)) => {}
                Some(ScopeMark::End(_)) => self.apply(&CatalogEntry::Complete),
                None if moves::marked(entry).is_some() => {
                    self.forget_unread(&unread.key);
                    self.forget(&unread.key);
                }
                None => self.apply_unread(unread),
            },
            CatalogEntry::Complete => (self.complete, self.expected) = (true, 0),
        }
    }

    fn apply_put(&mut self, put: &Put) {
        self.forget_unread(&put.key);
        // A version is published only after a check has shown that it is not foreign.
        if self.foreign.view(&put.key).is_some_and(|exclusion| exclusion.value.etag.is(&put.etag)) {
            self.include(&put.key);
        }
        let object = Object { known: ObjectVersion::new(put), entry: UNNUMBERED, compactions: self.compactions };
        let (slot, old) = match self.objects.slot(&put.key) {
            Some(slot) => {
                let Some(old) = self.objects.get_mut(slot) else { return };
                let repeated = if old.known.is_version_at_any_time(put.size, &put.etag) { REPEATED } else { 0 };
                (slot, Some(std::mem::replace(old, Object { entry: repeated | UNNUMBERED, ..object }).known))
            }
            None => (self.objects.insert(put.key.clone(), object), None),
        };
        self.bytes = self.bytes.saturating_add(put.size).saturating_sub(old.as_ref().map_or(0, ObjectVersion::size));
        self.update_age(slot, old.as_ref().map(ObjectVersion::modified), Some(put.modified));
        self.objects.index(slot, old.map(|old| old.hash()), Some(put.hash));
        self.seen.objects.insert(slot);
    }

    fn apply_unread(&mut self, unread: &Unread) {
        self.forget(&unread.key);
        self.forget_unread(&unread.key);
        let unreadable = Unreadable { size: unread.size, reason: unread.reason.as_str().into() };
        self.seen.unread.insert(self.unread.insert(unread.key.clone(), unreadable));
        self.unread_paths += usize::from(is_path(&unread.key));
    }

    fn forget(&mut self, key: &ObjectKey) {
        let Some(slot) = self.objects.slot(key) else { return };
        let hash = self.objects.get(slot).map(|(_, object)| object.known.hash());
        self.objects.index(slot, hash, None);
        if let Some((_, old)) = self.objects.remove(slot) {
            self.bytes = self.bytes.saturating_sub(old.known.size());
            self.seen.objects.remove(slot);
            self.update_age(slot, Some(old.known.modified()), None);
        }
    }

    fn forget_unread(&mut self, key: &ObjectKey) {
        if let Some(slot) = self.unread.slot(key)
            && self.unread.remove(slot).is_some()
        {
            self.unread_paths -= usize::from(is_path(key));
            self.seen.unread.remove(slot);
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
        self.include(key);
        self.seen.foreign.insert(self.foreign.insert(key.clone(), Exclusion { etag: Etag::new(etag), modified }));
    }

    /// Stops treating the object under this key as foreign.
    pub(super) fn include(&mut self, key: &ObjectKey) {
        if let Some(slot) = self.foreign.slot(key) {
            self.foreign.remove(slot);
            self.seen.foreign.remove(slot);
        }
    }

    /// A request has found a replica.
    pub(super) fn exclude_found(&mut self, key: &ObjectKey, etag: &str, modified: Option<u64>) {
        self.foreign_found += 1;
        self.exclude_listed(key, etag, modified);
    }

    /// A request has found no object under this key.
    pub(super) fn forget_foreign(&mut self, key: &ObjectKey) {
        self.foreign_removed += u64::from(self.foreign.contains(key));
        self.include(key);
    }

    /// Starts a listing. An unfinished one counts as failed.
    pub fn begin_listing(&mut self) {
        self.generation = self.generation.wrapping_add(1);
        self.seen = Seen::default();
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
        let exclusion = self.foreign.view(key).filter(|exclusion| exclusion.value.etag.is(etag));
        match exclusion.map(|exclusion| exclusion.value.modified) {
            Some(None) => self.exclude_listed(key, etag, Some(modified)),
            // The object was rewritten, so its origin must be checked again.
            Some(Some(before)) if before != modified => self.include(key),
            _ => {}
        }
        self.compare(key, size, modified, etag)
    }

    /// Like [`observe`](Self::observe), for an object that does not come from the listing in progress.
    pub fn compare(&mut self, key: &ObjectKey, size: u64, modified: u64, etag: &str) -> Observed {
        self.objects.trim();
        let unread = self.see_unread(key);
        let exclusion = self.foreign.view(key).filter(|exclusion| exclusion.value.etag.is(etag));
        let foreign = exclusion.map(|exclusion| self.seen.foreign.insert(exclusion.slot)).is_some();
        match self.objects.view(key) {
            None if foreign && unread => Observed::BecameForeign,
            None if foreign => Observed::Foreign,
            None => Observed::New,
            Some(object) => {
                self.seen.objects.insert(object.slot);
                match object.value.known.is_version(size, modified, etag) {
                    _ if foreign => Observed::BecameForeign,
                    true => Observed::Same,
                    false => Observed::Changed,
                }
            }
        }
    }

    /// Ends the listing. `complete` means that every page was received.
    pub fn end_listing(&mut self, complete: bool) -> ListingOutcome {
        self.close_listing(complete).unwrap_or_else(|| ListingOutcome::Gone(self.unlisted_after(None).collect()))
    }

    /// Like [`end_listing`](Self::end_listing), but `None` in place of [`ListingOutcome::Gone`]. Those keys are
    /// [`unlisted_after`](Self::unlisted_after) until the next listing begins.
    pub(super) fn close_listing(&mut self, complete: bool) -> Option<ListingOutcome> {
        let Some(listed) = self.listed.take().filter(|_| complete) else { return Some(ListingOutcome::Incomplete) };
        let known = (self.objects.len() + self.unread()).max(self.expected);
        if listed == 0 && known > 0 {
            return Some(ListingOutcome::Empty { known });
        }
        let mut cursor = KeyCursor::default();
        while self.seen.foreign.len() < self.foreign.len()
            && let Some(slots) = self.foreign.select(&mut cursor, |row| !self.seen.foreign.contains(row.slot))
        {
            for slot in slots {
                self.foreign.remove(slot);
                self.foreign_removed += 1;
            }
        }
        None
    }

    /// The keys that the latest listing has lacked so far, in order, after the given one.
    pub(super) fn unlisted_after(&self, after: Option<&ObjectKey>) -> impl Iterator<Item = ObjectKey> + use<'_> {
        merge(unseen(&self.objects, &self.seen.objects, after), unseen(&self.unread, &self.seen.unread, after))
    }

    /// Whether the catalog has exactly this version.
    pub fn is_current(&self, key: &ObjectKey, size: u64, modified: u64, etag: &str) -> bool {
        self.objects.view(key).is_some_and(|object| object.value.known.is_version(size, modified, etag))
    }

    /// Whether the catalog has this version with this content hash. Attributes are not compared.
    pub fn has_put(&self, put: &Put) -> bool {
        let known = self.get(&put.key).filter(|known| known.is_version(put.size, put.modified, &put.etag));
        known.is_some_and(|known| known.hash() == put.hash)
    }

    /// Whether the catalog has an object under this key, readable or not.
    pub fn holds(&self, key: &ObjectKey) -> bool {
        self.objects.contains(key) || self.is_unread(key)
    }

    /// The keys of all objects, readable or not.
    pub fn keys(&self) -> impl Iterator<Item = &ObjectKey> {
        let unread = self.unread.scan("").map(|row| self.unread.pin(row).0);
        self.objects.scan("").map(|row| self.objects.pin(row).0).chain(unread)
    }

    /// Whether the catalog has this key as unreadable.
    pub fn is_unread(&self, key: &ObjectKey) -> bool {
        self.unread.contains(key)
    }

    /// Marks an unreadable key as listed. Returns whether the catalog has it as unreadable.
    pub fn see_unread(&mut self, key: &ObjectKey) -> bool {
        self.unread.view(key).map(|unread| self.seen.unread.insert(unread.slot)).is_some()
    }

    /// Whether the catalog has this key as an inaccessible path that may be a folder.
    pub(super) fn is_hidden_folder(&self, key: &ObjectKey) -> bool {
        self.hidden.contains(key.as_str())
    }

    /// The number of unreadable objects, not counting inaccessible paths.
    pub fn unread(&self) -> usize {
        self.unread.len() - self.unread_paths
    }

    /// The logged version of a readable object.
    pub fn get(&self, key: &ObjectKey) -> Option<&ObjectVersion> {
        self.objects.view(key).map(|row| &self.objects.pin(row).1.known)
    }

    /// The objects with this content hash. Any of them can serve the content.
    pub fn find(&self, hash: &BlobHash) -> impl Iterator<Item = (&ObjectKey, &ObjectVersion)> {
        let same = self.objects.candidates(hash).filter(move |row| row.value.known.hash() == *hash);
        same.map(|row| self.objects.pin(row)).map(|(key, object)| (key, &object.known))
    }

    /// The initial entries of a new epoch: a put for each object, then [`CatalogEntry::Complete`].
    pub fn snapshot(&self) -> impl Iterator<Item = CatalogEntry> {
        let puts = self.objects.scan_slots(0).map(|row| CatalogEntry::Put(row.value.known.put(row.key.clone())));
        puts.chain([CatalogEntry::Complete])
    }

    /// Up to `max` puts of the [snapshot](Self::snapshot) and the next cursor, which is `None` after the last page. The
    /// first cursor is 0.
    ///
    /// The inventory may change between pages. The caller must also append those changes to the new log, and
    /// [`CatalogEntry::Complete`] after the last page.
    pub fn page(&self, from: usize, max: usize) -> (Vec<CatalogEntry>, Option<usize>) {
        let mut rest = self.objects.scan_slots(from);
        let mut puts = Vec::new();
        let mut next = from;
        for row in rest.by_ref().take(max.max(1)) {
            puts.push(CatalogEntry::Put(row.value.known.put(row.key.clone())));
            next = row.slot + 1;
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

impl Inventory {
    /// The first error of its index. Nothing that was computed since is valid.
    pub fn failure(&self) -> Option<StoreError> {
        self.index_failure()
    }

    /// Whether reads have filled the row cache.
    pub fn needs_trim(&self) -> bool {
        self.objects.needs_trim() || self.unread.needs_trim()
    }

    /// Empties the row cache if it is over its limit.
    pub fn trim(&mut self) {
        self.objects.trim();
        self.unread.trim();
    }

    /// The keys of all objects, readable or not, in order, after the given one. Unlike [`keys`](Self::keys), it caches
    /// nothing.
    pub fn keys_after(&self, after: Option<&ObjectKey>) -> impl Iterator<Item = ObjectKey> + use<'_> {
        let unread = self.unread.scan_after(after).map(|row| row.key.clone());
        merge(self.objects.scan_after(after).map(|row| row.key.clone()), unread)
    }

    /// Whether the key had a replica when it was last seen.
    pub fn has_replica(&self, key: &ObjectKey) -> bool {
        self.foreign.contains(key) && !self.holds(key)
    }

    /// Up to `max` replicas after this key, in order, each with its ETag.
    pub fn replicas_after(&self, after: Option<&ObjectKey>, max: usize) -> Vec<(ObjectKey, String)> {
        self.foreign
            .scan_after(after)
            .take(max)
            .map(|row| (row.key.clone(), row.value.etag.text().into_owned()))
            .collect()
    }

    /// The key's object is this node's own from now on.
    pub fn forget_replica(&mut self, key: &ObjectKey) {
        self.include(key);
    }

    /// Rises whenever a scan finds a replica that this process has not written.
    pub fn replicas_found(&self) -> u64 {
        self.foreign_found
    }

    /// Rises whenever a replica turns out to be gone.
    pub fn replicas_removed(&self) -> u64 {
        self.foreign_removed
    }
}

#[cfg(test)]
mod tests;
