//! What the destination should hold under each key, for comparing it with the catalog while replication continues.
//!
//! A comparison has a *cut*: the number of entries that the catalog had when it started.

use rhio_core::object::ObjectKey;

use super::delete_guard::DeleteGuard;
use super::object::{Admission, Change, ChangeKind, Object};
use super::objects::Objects;
use super::selection::Selection;
use crate::ObjectVersion;

/// A task fails once or twice in normal operation, when the author replaces or deletes the object during the transfer.
const MAX_TRANSIENT_FAILURES: u32 = 2;

/// What the destination should hold under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expectation {
    /// This version: it was stored, or its transfer is stuck.
    Present(ObjectVersion),
    /// Nothing: the catalog has no such object.
    Absent,
    /// Nothing: the author has deleted the object, but the delete is held or stuck.
    Deleted,
    /// A put after the cut, or a delete, is being applied.
    InFlight,
    /// A put before the cut is not applied yet.
    Behind,
    /// The key is not selected, or its content is not admitted.
    Excluded,
    /// The author cannot read the object.
    Unreadable,
}

/// The puts that are [`Expectation::Behind`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outstanding {
    pub objects: u64,
    /// At least one is being transferred.
    pub is_transferring: bool,
}

fn is_stuck(change: &Change) -> bool {
    change.conflict || change.refused.is_some() || change.failures > MAX_TRANSIENT_FAILURES
}

/// A view of the keys at one cut.
pub struct Comparison<'a> {
    pub objects: &'a Objects,
    pub selection: &'a Selection,
    pub delete_guard: &'a DeleteGuard,
    pub stored_objects: usize,
    pub cut: u64,
}

impl Comparison<'_> {
    fn expectation_of(&self, object: &Object) -> Expectation {
        let Some(change) = object.change() else {
            return match object.in_flight() {
                Some(_) => Expectation::InFlight,
                None => object.counted().cloned().map_or(Expectation::Absent, Expectation::Present),
            };
        };
        match &change.kind {
            ChangeKind::Delete if is_stuck(change) || self.delete_guard.held(self.stored_objects).is_some() => {
                Expectation::Deleted
            }
            ChangeKind::Put(_) if change.admission != Admission::Granted => Expectation::Excluded,
            ChangeKind::Put(version) if is_stuck(change) => Expectation::Present(version.clone()),
            ChangeKind::Put(_) if change.entry < self.cut => Expectation::Behind,
            ChangeKind::Unread(..) if change.entry < self.cut => Expectation::Unreadable,
            ChangeKind::Put(_) | ChangeKind::Unread(..) | ChangeKind::Delete => Expectation::InFlight,
        }
    }

    pub fn expectation(&self, key: &ObjectKey) -> Expectation {
        match self.objects.rows().view(key) {
            Some(row) => self.expectation_of(&row.value),
            None if self.selection.remote().contains(key) => Expectation::Excluded,
            None => Expectation::Absent,
        }
    }

    /// The expectations for the next `max` selected keys after the given one, and the key to continue after, which is
    /// `None` on the last page.
    pub fn expectations(
        &self,
        after: Option<&ObjectKey>,
        max: usize,
    ) -> (Vec<(ObjectKey, Expectation)>, Option<ObjectKey>) {
        let mut rest = self.objects.rows().scan_after(after);
        let page = rest.by_ref().take(max.max(1));
        let page: Vec<_> = page.map(|row| (row.key.clone(), self.expectation_of(&row.value))).collect();
        let last = rest.next().and(page.last()).map(|(key, _)| key.clone());
        (page, last)
    }

    /// The puts before the cut that are still expected to arrive. It visits every key with work.
    pub fn outstanding(&self) -> Outstanding {
        let mut outstanding = Outstanding::default();
        for row in self.objects.busy().iter().filter_map(|slot| self.objects.rows().view_slot(slot)) {
            let object = &row.value;
            if let Some(change) = object.change()
                && self.expectation_of(object) == Expectation::Behind
            {
                outstanding.objects += 1;
                outstanding.is_transferring |= object.in_flight().is_some() && !change.is_parked();
            }
        }
        outstanding
    }
}
