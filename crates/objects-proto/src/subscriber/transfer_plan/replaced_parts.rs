//! Tells a subscription what a folder's `_SUCCESS` must not stand over, where no delete in the log takes it away first.
//! That is so if deleted objects are kept, and in the snapshot of a new epoch.

use rhio_core::object::ObjectKey;

use super::catalog::CatalogState;
use super::kept::KeptObjects;
use super::object::{Change, ChangeKind, Object};
use super::objects::Objects;
use crate::markers;
use crate::markers::{COMPLETION, CommitMarkers};

/// A `_SUCCESS` that no longer describes its folder, and whose copy may have been kept.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WithdrawnMarker {
    /// The author's key.
    pub key: ObjectKey,
    /// The entry of its next version, which follows all of the job's deletes.
    pub successor: Option<u64>,
}

/// The pending put, if it brings content that the key does not have.
fn new_content(object: &Object) -> Option<&Change> {
    let change = object.change()?;
    let ChangeKind::Put(wanted) = &change.kind else { return None };
    object.counted().is_none_or(|stored| stored.hash() != wanted.hash()).then_some(change)
}

/// Whether the key's pending change makes its folder differ.
fn changes_folder(object: &Object) -> bool {
    new_content(object).is_some() || object.change().is_some_and(Change::is_delete)
}

/// A view of the folders of a subscription.
pub struct ReplacedParts<'a> {
    pub keeps_deleted: bool,
    pub objects: &'a Objects,
    pub catalog: &'a CatalogState,
    pub kept: &'a KeptObjects,
    pub markers: &'a CommitMarkers,
}

impl ReplacedParts<'_> {
    /// The folder that this key completes.
    pub fn completed_folder<'k>(&self, key: &'k ObjectKey) -> Option<&'k str> {
        self.markers.is_completion(key.as_str()).then(|| markers::split(key.as_str()).0)
    }

    /// The keys that markers above this one would have.
    fn markers_above(&self, key: &ObjectKey) -> impl Iterator<Item = ObjectKey> {
        markers::folders(key.as_str())
            .filter_map(|folder| ObjectKey::new(format!("{folder}{COMPLETION}")).ok())
            .filter(move |marker| marker != key && self.markers.contains(marker.as_str()))
    }

    /// Whether a change has to wait until more of a new epoch's snapshot is received or applied.
    pub fn awaits_snapshot(&self, key: &ObjectKey) -> bool {
        self.catalog.epoch() > 0
            && !self.catalog.is_snapshot_applied()
            && (self.awaits_marker(key) || self.awaits_omitted_parts(key))
    }

    /// A snapshot implies the deletes of old parts only at its end, which is after their folder's new marker.
    fn awaits_omitted_parts(&self, key: &ObjectKey) -> bool {
        let is_put = || self.objects.change_of(key).is_some_and(Change::is_put);
        let Some(folder) = self.completed_folder(key).filter(|_| !self.keeps_deleted && is_put()) else { return false };
        let is_omitted = |part: &Object| {
            if self.catalog.is_complete() {
                part.change().is_some_and(|change| change.implied)
            } else {
                part.epoch != self.catalog.epoch() && part.stored.is_some()
            }
        };
        let start = ObjectKey::new(folder).ok();
        let rows = self.objects.rows().scan_after(start.as_ref());
        rows.take_while(|row| row.key.as_str().starts_with(folder)).any(|row| is_omitted(&row.value))
    }

    /// Whether the epoch has yet to list a stored marker above this key. Its first scan withdraws none.
    fn awaits_marker(&self, key: &ObjectKey) -> bool {
        let is_unlisted = |marker: ObjectKey| {
            self.objects
                .rows()
                .view(&marker)
                .is_some_and(|row| row.value.epoch != self.catalog.epoch() && row.value.counted().is_some())
        };
        !self.catalog.is_complete()
            && self.objects.rows().view(key).is_some_and(|row| changes_folder(&row.value))
            && self.markers_above(key).any(is_unlisted)
    }

    /// The markers above a pending change that the author has deleted, or has written again after that change.
    pub fn withdrawn_markers(&self, key: &ObjectKey) -> Vec<WithdrawnMarker> {
        let Some((_, part)) = self.objects.slot(key).and_then(|slot| self.objects.get(slot)) else { return Vec::new() };
        let applies = |change: &&Change| {
            if self.keeps_deleted { change.is_put() } else { self.catalog.is_in_later_snapshot(change.entry) }
        };
        let Some(change) = part.change().filter(applies) else { return Vec::new() };
        let withdrawn = |key: ObjectKey| {
            let was_deleted = self.keeps_deleted && !self.kept.is_empty() && self.kept.content(&key).is_some();
            let marker = self.objects.slot(&key).and_then(|slot| self.objects.get(slot)).map(|(_, marker)| marker);
            let stored = marker.and_then(Object::counted);
            let Some(next) = marker.and_then(Object::change) else {
                return (was_deleted && stored.is_none()).then_some(WithdrawnMarker { key, successor: None });
            };
            let ChangeKind::Put(version) = &next.kind else { return None };
            let is_rewritten = changes_folder(part) && stored.is_some_and(|stored| stored != version);
            // A next version must be one that waits for this change.
            let is_withdrawn = (was_deleted || is_rewritten) && (next.position > change.position || change.implied);
            is_withdrawn.then_some(WithdrawnMarker { key, successor: Some(next.entry) })
        };
        self.markers_above(key).filter_map(withdrawn).collect()
    }
}
