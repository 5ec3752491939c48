//! Tells a subscription that keeps deleted objects what a folder's `_SUCCESS` must not stand over.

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

/// A view of the folders of a subscription that keeps deleted objects.
pub struct ReplacedParts<'a> {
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

    /// Whether a put has to wait for a new epoch to list a stored marker above it. An epoch's first scan withdraws none.
    pub fn awaits_marker(&self, key: &ObjectKey) -> bool {
        let is_unlisted = |marker: ObjectKey| {
            self.objects
                .rows()
                .view(&marker)
                .is_some_and(|row| row.value.epoch != self.catalog.epoch() && row.value.counted().is_some())
        };
        self.catalog.epoch() > 0
            && !self.catalog.is_complete()
            && self.objects.rows().view(key).is_some_and(|row| new_content(&row.value).is_some())
            && self.markers_above(key).any(is_unlisted)
    }

    /// The markers above a pending put that the author has deleted, or has written again after that put.
    pub fn withdrawn_markers(&self, key: &ObjectKey) -> Vec<WithdrawnMarker> {
        let Some((_, part)) = self.objects.slot(key).and_then(|slot| self.objects.get(slot)) else { return Vec::new() };
        let Some(put) = part.change().filter(|change| change.is_put()) else { return Vec::new() };
        let withdrawn = |key: ObjectKey| {
            let was_deleted = !self.kept.is_empty() && self.kept.content(&key).is_some();
            let marker = self.objects.slot(&key).and_then(|slot| self.objects.get(slot)).map(|(_, marker)| marker);
            let stored = marker.and_then(Object::counted);
            let Some(next) = marker.and_then(Object::change) else {
                return (was_deleted && stored.is_none()).then_some(WithdrawnMarker { key, successor: None });
            };
            let ChangeKind::Put(version) = &next.kind else { return None };
            let is_rewritten = new_content(part).is_some() && stored.is_some_and(|stored| stored != version);
            // A next version must be one that waits for this put.
            let is_withdrawn = (was_deleted || is_rewritten) && next.position > put.position;
            is_withdrawn.then_some(WithdrawnMarker { key, successor: Some(next.entry) })
        };
        self.markers_above(key).filter_map(withdrawn).collect()
    }
}
