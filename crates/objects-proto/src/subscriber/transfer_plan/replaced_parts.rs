//! Tells a subscription that keeps deleted objects what a folder's `_SUCCESS` must not stand over.

use rhio_core::object::ObjectKey;
use rhio_core::object::deletes::Deletes;

use super::TransferPlan;
use super::state::{Change, ChangeKind, Object};
use crate::markers;
use crate::markers::COMPLETION;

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

impl TransferPlan {
    /// The folder that this key completes, if that folder can have copies which the author has deleted.
    pub fn completed_folder<'a>(&self, key: &'a ObjectKey) -> Option<&'a str> {
        let is_completion = self.deletes == Deletes::Keep && self.order.markers.is_completion(key.as_str());
        is_completion.then(|| markers::split(key.as_str()).0)
    }

    /// The keys that markers above this one would have, if deleted objects are kept.
    fn markers_above(&self, key: &ObjectKey) -> impl Iterator<Item = ObjectKey> {
        markers::folders(key.as_str())
            .take_while(|_| self.deletes == Deletes::Keep)
            .filter_map(|folder| ObjectKey::new(format!("{folder}{COMPLETION}")).ok())
            .filter(move |marker| marker != key && self.is_marker(marker))
    }

    /// Whether a put has to wait for a new epoch to list a stored marker above it. An epoch's first scan withdraws none.
    pub fn awaits_marker(&self, key: &ObjectKey) -> bool {
        let is_unlisted = |marker: ObjectKey| {
            self.objects.view(&marker).is_some_and(|row| row.value.epoch != self.epoch && row.value.counted().is_some())
        };
        self.epoch > 0
            && self.complete.is_none()
            && self.objects.view(key).is_some_and(|row| new_content(&row.value).is_some())
            && self.markers_above(key).any(is_unlisted)
    }

    /// The markers above a pending put that the author has deleted, or has written again after that put.
    pub fn withdrawn_markers(&self, key: &ObjectKey) -> Vec<WithdrawnMarker> {
        let Some((_, part)) = self.objects.slot(key).and_then(|slot| self.objects.get(slot)) else { return Vec::new() };
        let Some(put) = part.change().filter(|change| change.is_put()) else { return Vec::new() };
        let withdrawn = |key: ObjectKey| {
            let was_deleted = !self.renames.keeps_nothing() && self.renames.kept(&key).is_some();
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

    /// Whether the author has an object in this directory, or below it.
    pub fn lists_below(&self, directory: &str) -> bool {
        let start = ObjectKey::new(directory).ok();
        self.objects.scan_after(start.as_ref()).next().is_some_and(|row| row.key.as_str().starts_with(directory))
    }

    /// Whether the author has an object with this key, or cannot tell.
    pub fn may_list(&self, key: &ObjectKey) -> bool {
        let is_current = |epoch| epoch == self.epoch;
        let selected = self.objects.view(key).is_some_and(|row| {
            is_current(row.value.epoch) && (row.value.change().is_some() || row.value.counted().is_some())
        });
        selected || self.selection.remote.contains(key) || self.is_hidden(key)
    }
}
