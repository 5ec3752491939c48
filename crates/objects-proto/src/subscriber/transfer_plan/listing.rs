//! The author's live objects, as the received entries list them.

use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;

use super::catalog::CatalogState;
use super::object::{Change, ChangeKind, Object};
use super::objects::Objects;
use super::selection::{Remote, Selection};
use crate::ObjectVersion;
use crate::index::View;
use crate::listing::Page;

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

/// An object that the author has.
#[derive(Clone, Copy, Debug)]
pub struct LiveObject<'a> {
    pub key: &'a ObjectKey,
    /// `None` when the author cannot read it.
    pub known: Option<&'a ObjectVersion>,
    /// The size in bytes.
    pub size: u64,
    /// The number of its catalog entry; `None` if the current epoch has not repeated it yet.
    pub entry: Option<u64>,
    /// The bucket has this version for certain.
    pub is_stored: bool,
    pub is_selected: bool,
}

/// How many objects with the same content are examined for a stored one.
const MAX_CANDIDATES: usize = 1024;
/// How many rows are examined for each object of a sample.
const MAX_SKIPPED: usize = 32;

impl LiveObject<'_> {
    fn has_content(&self, hash: &BlobHash) -> bool {
        self.known.is_some_and(|known| known.hash() == *hash)
    }
}

/// A view of the selected and the unselected keys.
#[derive(Clone, Copy)]
pub struct Listing<'a> {
    objects: &'a Objects,
    selection: &'a Selection,
    catalog: &'a CatalogState,
}

impl<'a> Listing<'a> {
    pub fn new(objects: &'a Objects, selection: &'a Selection, catalog: &'a CatalogState) -> Self {
        Self { objects, selection, catalog }
    }

    fn live<'b>(self, key: &'b ObjectKey, object: &'b Object) -> Option<LiveObject<'b>> {
        let (known, size, entry) = match object.change().map(|change| (&change.kind, change.entry)) {
            Some((ChangeKind::Delete, _)) => return None,
            Some((ChangeKind::Put(version), entry)) => (Some(version), version.size(), Some(entry)),
            Some((ChangeKind::Unread(size, _), entry)) => (None, *size, Some(entry)),
            None => (object.counted(), object.counted()?.size(), object.entry),
        };
        let is_stored = object.change().is_none() && object.is_certain(self.catalog.is_replaying());
        let entry = entry.filter(|_| object.epoch == self.catalog.epoch());
        Some(LiveObject { key, known, size, entry, is_stored, is_selected: true })
    }

    /// Pins a selected object if it is live and wanted.
    fn pin_if(self, row: View<'a, Object>, is_wanted: impl Fn(&LiveObject) -> bool) -> Option<LiveObject<'a>> {
        self.live(&row.key, &row.value).filter(is_wanted)?;
        let (key, object) = self.objects.rows().pin(row);
        self.live(key, object)
    }

    fn pin_remote(self, row: View<'a, Remote>) -> LiveObject<'a> {
        let (key, remote) = self.selection.remote().pin(row);
        self.live_remote(key, remote)
    }

    fn live_remote<'b>(self, key: &'b ObjectKey, remote: &'b Remote) -> LiveObject<'b> {
        let size = remote.listed.as_ref().map_or_else(|unread| unread.size, ObjectVersion::size);
        let known = remote.listed.as_ref().ok();
        let entry = (remote.epoch == self.catalog.epoch()).then_some(remote.entry);
        LiveObject { key, known, size, entry, is_stored: remote.is_stored(), is_selected: false }
    }

    /// All live objects, in no order.
    pub fn live_objects(self) -> impl Iterator<Item = LiveObject<'a>> {
        let remote = self.selection.remote().scan("").map(move |row| self.pin_remote(row));
        self.selected_under("").chain(remote)
    }

    pub fn list<T>(self, page: &mut Page<T>, describe: impl Fn(LiveObject<'_>) -> T) {
        page.fill(
            |from| self.selection.remote().scan(from).map(|row| (row.key.to_string(), row)),
            |row| Some(describe(self.live_remote(&row.key, &row.value))),
        );
        page.fill(
            |from| self.objects.rows().scan(from).map(|row| (row.key.to_string(), row)),
            |row| self.live(&row.key, &row.value).map(&describe),
        );
    }

    /// The selected live objects whose keys start with `prefix`, in key order.
    pub fn selected_under(self, prefix: &'a str) -> impl Iterator<Item = LiveObject<'a>> {
        let rows = self.objects.rows().scan(prefix).take_while(move |row| row.key.as_str().starts_with(prefix));
        rows.filter_map(move |row| self.pin_if(row, |_| true))
    }

    /// A selected object that is stored, among the first that were received.
    pub fn first_stored(self) -> Option<LiveObject<'a>> {
        let mut rows =
            self.objects.rows().scan_slots(0).take(MAX_CANDIDATES).take_while(|_| self.objects.stored().objects > 0);
        rows.find_map(|row| self.pin_if(row, |object| object.is_stored))
    }

    /// Up to `max` selected objects that are stored, spread evenly from the first that was received to the last. Folder
    /// markers are left out, because some servers do not keep them.
    pub fn sample_stored(self, max: usize) -> Vec<(ObjectKey, BlobHash)> {
        let end = self.objects.rows().slot_end();
        let parts = max.min(end);
        let first_in = |part: usize| {
            let slots = part * end / parts..(part + 1) * end / parts;
            let rows = self.objects.rows().scan_slots(slots.start).take_while(|row| slots.contains(&row.slot));
            rows.take(MAX_SKIPPED).find_map(|row| {
                let object = self.live(&row.key, &row.value).filter(|object| object.is_stored)?;
                let hash = object.known?.hash();
                (!row.key.as_str().ends_with('/')).then(|| (row.key.clone(), hash))
            })
        };
        (0..parts).filter_map(first_in).collect()
    }

    pub fn live_object(self, key: &ObjectKey) -> Option<LiveObject<'a>> {
        match self.selection.get(key) {
            Some((key, remote)) => Some(self.live_remote(key, remote)),
            None => self.objects.get(self.objects.slot(key)?).and_then(|(key, object)| self.live(key, object)),
        }
    }

    /// Why the author cannot read this object.
    pub fn unread_reason(self, key: &ObjectKey) -> Option<&'a str> {
        match self.selection.get(key) {
            Some((_, remote)) => remote.listed.as_ref().err().map(|unread| unread.reason.as_str()),
            None => self.objects.change_of(key)?.unread_reason(),
        }
    }

    /// A live object with this content, preferably a stored one.
    pub fn locate(self, hash: &BlobHash) -> Option<LiveObject<'a>> {
        let has_content = |object: &LiveObject| object.has_content(hash);
        let selected = self.objects.rows().candidates(hash).filter_map(|row| self.pin_if(row, has_content));
        let remote = self.selection.remote().candidates(hash).map(|row| self.pin_remote(row)).filter(has_content);
        let mut unstored = None;
        for object in selected.take(MAX_CANDIDATES).chain(remote.take(MAX_CANDIDATES)) {
            if object.is_stored {
                return Some(object);
            }
            unstored.get_or_insert(object);
        }
        unstored.or_else(|| self.locate_pending(hash))
    }

    /// A pending put with this content.
    pub fn locate_pending(self, hash: &BlobHash) -> Option<LiveObject<'a>> {
        let mut rows = self.objects.pending().candidates(hash).filter_map(|slot| self.objects.rows().view_slot(slot));
        rows.find_map(|row| self.pin_if(row, |object| object.has_content(hash)))
    }

    /// The stored and pending objects among the next `max` keys, and the next cursor, which is `None` after the last
    /// page. The first cursor is 0.
    pub fn page(self, from: usize, max: usize) -> (Vec<PlannedObject>, Option<usize>) {
        let mut rest = self.objects.rows().scan_slots(from);
        let mut page = Vec::new();
        let mut next = from;
        for row in rest.by_ref().take(max.max(1)) {
            let key = &row.key;
            let object = &row.value;
            next = row.slot + 1;
            let wanted = object.change().and_then(|change| match &change.kind {
                ChangeKind::Put(version) => Some((Some(version.hash()), version.size(), None)),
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

    /// A key that is known to hold this content, as the source of a local copy.
    pub fn find(self, hash: &BlobHash) -> Option<&'a ObjectKey> {
        let has_content = |object: &Object| {
            object.is_certain(self.catalog.is_replaying())
                && object.stored.as_ref().is_some_and(|stored| stored.hash() == *hash)
        };
        let selected = self.objects.rows().candidates(hash).find(|row| has_content(&row.value));
        selected.map(|row| self.objects.rows().pin(row).0).or_else(|| self.selection.find(hash))
    }

    /// A selected key that probably has this content, even if its delete is pending.
    pub fn copy_source(self, hash: &BlobHash) -> Option<&'a ObjectKey> {
        let is_usable = |object: &Object| {
            let is_deleted = object.change().is_some_and(Change::is_delete) && object.in_flight().is_none();
            (object.is_certain(self.catalog.is_replaying()) || is_deleted)
                && object.counted().is_some_and(|stored| stored.hash() == *hash)
        };
        let tracked = self.objects.rows().candidates(hash).find(|row| is_usable(&row.value));
        tracked.map(|row| self.objects.rows().pin(row).0)
    }

    /// Whether the author has an object in this directory, or below it.
    pub fn lists_below(self, directory: &str) -> bool {
        let start = ObjectKey::new(directory).ok();
        self.objects.rows().scan_after(start.as_ref()).next().is_some_and(|row| row.key.as_str().starts_with(directory))
    }

    /// Whether the author has an object with this key, or cannot tell.
    pub fn may_list(self, key: &ObjectKey) -> bool {
        let is_current = |epoch| epoch == self.catalog.epoch();
        let selected = self.objects.rows().view(key).is_some_and(|row| {
            is_current(row.value.epoch) && (row.value.change().is_some() || row.value.counted().is_some())
        });
        selected || self.selection.remote().contains(key) || self.catalog.is_hidden(key)
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::object::deletes::Deletes;

    use super::super::fixtures::{Rows, delete_change, hash, key, put_change};
    use super::*;

    #[test]
    fn a_key_is_listed_as_its_pending_change_leaves_it() {
        let mut rows = Rows::empty();
        rows.store("deleted", 1);
        rows.store("replaced", 2);
        rows.store("stored", 3);
        rows.queue("deleted", delete_change(0));
        rows.queue("replaced", put_change(1, 4));
        let selection = Selection::new(&rows.index, Deletes::Follow);
        let catalog = CatalogState::default();
        let listing = Listing::new(&rows.objects, &selection, &catalog);
        let live: Vec<_> = listing.live_objects().map(|live| (live.key.as_str(), live.size, live.is_stored)).collect();
        assert_eq!(live, [("replaced", 4, false), ("stored", 3, true)]);
        assert_eq!(listing.locate(&hash(4)).map(|live| live.key), Some(&key("replaced")));
        assert_eq!(listing.copy_source(&hash(1)), Some(&key("deleted")));
    }
}
