//! Resync: compares the plan with a listing of the destination. A copy that an application deletes is not restored
//! automatically. A resync requeues every object that the author has and the destination lacks.

use rhio_core::object::ObjectKey;

use super::state::{Certainty, Change, ChangeKind, Object};
use super::{Lag, TransferPlan};
use crate::index::{KeyCursor, SlotSet};

/// The listing's result for each slot. A slot that is reused during the listing is marked when its task succeeds.
#[derive(Debug, Default)]
pub(super) struct Check {
    intact: SlotSet,
    /// The key holds different content.
    different: SlotSet,
}

impl TransferPlan {
    /// Starts a resync. The caller lists the destination and passes each object to [`see`](Self::see).
    pub fn begin_check(&mut self) {
        self.check = Some(Check::default());
        self.selection.begin_check();
    }

    /// Records an object from the destination's listing.
    pub fn see(&mut self, key: &ObjectKey, size: u64, etag: &str) {
        let Some(row) = self.objects.view(key) else { return self.selection.see(key, size, etag) };
        let slot = row.slot;
        match (row.value.stored.as_ref().map(|stored| stored.differs(size, etag)), &mut self.check) {
            (Some(true), Some(check)) => {
                check.intact.remove(slot);
                check.different.insert(slot);
            }
            (Some(false), _) => self.mark_seen(slot),
            _ => {}
        }
    }

    /// Marks a slot as intact, even if the listing misses it.
    pub(super) fn mark_seen(&mut self, slot: usize) {
        if let Some(check) = &mut self.check {
            check.intact.insert(slot);
        }
    }

    /// Ends a resync after a complete listing, and returns the new lag. Missing and differing objects are requeued, and
    /// transfers in backoff become due. This changes the progress: requeued entries are no longer settled.
    pub fn end_check(&mut self) -> Lag {
        let Some(check) = self.check.take().filter(|_| !self.replaying) else { return self.lag };
        let is_lost =
            |slot, object: &Object| object.is_idle() && object.counted().is_some() && !check.intact.contains(slot);
        let mut cursor = KeyCursor::default();
        while let Some(lost) = self.objects.select(&mut cursor, |row| is_lost(row.slot, &row.value)) {
            lost.into_iter().for_each(|slot| self.requeue_missing(slot, check.different.contains(slot)));
        }
        self.selection.end_check(self.epoch, &mut self.losses);
        self.clear_refusals();
        self.queues.wake_puts();
        self.lag
    }

    /// Requeues a lost copy. `may_exist` means that another object may have the key, so the write needs a HEAD first.
    pub(super) fn requeue_missing(&mut self, slot: usize, may_exist: bool) {
        let Some((key, object)) = self.objects.get(slot) else { return };
        let stored = object.stored.clone();
        let entry = object.entry.filter(|_| object.epoch == self.epoch);
        self.losses.add(key, entry.is_some());
        if may_exist {
            self.set_certainty(slot, Certainty::MaybeChanged);
        } else {
            self.set_stored(slot, None, Certainty::Certain);
        }
        // A key from an older epoch is either repeated later or was deleted by the author.
        if let Some((known, entry)) = stored.zip(entry) {
            self.progress.remove(entry);
            self.add_change(slot, Change::new(entry, ChangeKind::Put(known)));
        }
        self.prune(slot);
    }
}
