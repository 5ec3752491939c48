//! Tells a subscription that keeps deleted objects what a folder's `_SUCCESS` must not stand over.

use super::{Deletes, TransferPlan};
use crate::object::ObjectKey;
use crate::objects::markers::{self, COMPLETION};

impl TransferPlan {
    /// The folder that this key completes, if that folder can have copies which the author has deleted.
    pub fn completed_folder<'a>(&self, key: &'a ObjectKey) -> Option<&'a str> {
        let is_completion = self.deletes == Deletes::Keep && self.order.markers.is_completion(key.as_str());
        is_completion.then(|| markers::split(key.as_str()).0)
    }

    /// The markers above a pending put that the author has withdrawn, and whose copies may have been kept.
    pub fn withdrawn_markers(&self, key: &ObjectKey) -> Vec<ObjectKey> {
        if self.deletes != Deletes::Keep || self.renames.keeps_nothing() {
            return Vec::new();
        }
        let Some(put) = self.objects.slot(key).and_then(|slot| self.change(slot)) else { return Vec::new() };
        let is_withdrawn = |marker: &ObjectKey| match self.objects.slot(marker).and_then(|it| self.objects.get(it)) {
            None => true,
            // A next version must be one that waits for this put.
            Some((_, next)) => {
                next.change().map_or(next.counted().is_none(), |it| it.is_put() && it.position > put.position)
            }
        };
        markers::folders(key.as_str())
            .filter_map(|folder| ObjectKey::new(format!("{folder}{COMPLETION}")).ok())
            .filter(|marker| marker != key && self.is_marker(marker) && self.renames.kept(marker).is_some())
            .filter(is_withdrawn)
            .collect()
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
