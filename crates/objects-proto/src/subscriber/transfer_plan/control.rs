//! What the caller decides or finds apart from the log and the tasks: confirmations, admissions, resyncs and evictions.

use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;

use super::TransferPlan;
use super::object::{Admission, Change, Object, Wait};
use super::pending::Lag;
use super::resync::Resync;
use crate::index::KeyCursor;

impl TransferPlan {
    /// Confirms the deletes that are pending now. Later ones are counted separately.
    pub fn confirm_deletes(&mut self) {
        if !self.delete_guard.confirm_all() {
            return;
        }
        self.for_each_busy(|plan, slot| {
            if plan.objects.change(slot).is_some_and(Change::is_delete)
                && let Some(change) = plan.objects.change_mut(slot)
            {
                change.confirmed = true;
            }
        });
    }

    /// Leaves a delete out of the count for a mass delete, because the bucket has no copy that it would remove.
    pub fn excuse_delete(&mut self, key: &ObjectKey, entry: u64) {
        let Some(slot) = self.objects.slot(key) else { return };
        if self.objects.change(slot).is_some_and(|change| change.is_unconfirmed_delete() && change.entry == entry) {
            self.confirm_delete(slot);
        }
    }

    /// Confirms the overwrites that are pending now. Later ones are counted separately.
    pub fn confirm_overwrites(&mut self) {
        self.overwrite_guard.confirm_all(&mut self.objects, &mut self.queues);
    }

    /// Ends the backoff of all transfers, so that conflicts are examined again.
    pub fn retry_conflicts(&mut self) {
        if self.conflicts() > 0 {
            self.queues.wake_puts();
        }
    }

    /// The oldest puts whose admission has to be looked up.
    pub fn take_unchecked(&mut self, max: usize) -> Vec<(ObjectKey, BlobHash)> {
        self.screening.take_unchecked(&self.objects, max)
    }

    /// The admission of this content may have changed; with `None`, that of any. A grant is suspended until it is set again.
    pub fn recheck_admission(&mut self, hash: Option<&BlobHash>) {
        self.screening.recheck(&mut self.objects, hash);
    }

    /// Records a lookup. Returns `false`, and does nothing, unless the key still waits for this content.
    pub fn set_admission(&mut self, key: &ObjectKey, hash: &BlobHash, admission: Admission) -> bool {
        let Some(slot) = self.objects.slot(key) else { return false };
        if self.objects.change(slot).and_then(Change::version).is_none_or(|wanted| wanted.hash() != *hash) {
            return false;
        }
        self.screening.set(&mut self.objects, slot, admission);
        if admission == Admission::Granted {
            self.queues.release(&mut self.objects, slot, Wait::Hold);
        } else {
            // The delete of a rename must not wait for a copy that may never be made.
            self.unpair(slot, hash);
        }
        true
    }

    /// Starts a resync. The caller lists the destination and passes each object to [`see`](Self::see).
    pub fn begin_check(&mut self) {
        self.resync = Some(Resync::default());
        self.selection.begin_resync();
    }

    /// Records an object from the destination's listing.
    pub fn see(&mut self, key: &ObjectKey, size: u64, etag: &str) {
        let Some(row) = self.objects.rows().view(key) else { return self.selection.see(key, size, etag) };
        if let Some(resync) = &mut self.resync {
            resync.see(row.slot, &row.value, size, etag);
        }
    }

    /// Ends a resync after a complete listing, and returns the new lag. Missing and differing objects are requeued, and
    /// tasks in backoff become due. This changes the progress: requeued entries are no longer settled.
    pub fn end_check(&mut self) -> Lag {
        let Some(resync) = self.resync.take().filter(|_| !self.catalog.is_replaying()) else { return self.lag() };
        let mut cursor = KeyCursor::default();
        while let Some(lost) = self.objects.rows().select(&mut cursor, |row| resync.is_lost(row.slot, &row.value)) {
            lost.into_iter().for_each(|slot| self.requeue_lost(slot, resync.has_other_content(slot)));
        }
        self.selection.end_resync(self.catalog.epoch(), &mut self.losses);
        self.refusals.retry_all(&mut self.objects, &mut self.queues);
        self.queues.wake_puts();
        self.queues.wake_removals();
        self.lag()
    }

    /// The bucket has this content under an unselected key, from a transfer that no checkpoint has recorded. Returns whether
    /// that is the listed version, and was unknown.
    pub fn record_unselected_copy(&mut self, key: &ObjectKey, hash: &BlobHash) -> bool {
        self.selection.record_copy(&self.catalog, key, hash)
    }

    /// The object with this content is removed from the bucket. If its key is selected, it is wanted again.
    pub fn evict(&mut self, key: &ObjectKey, hash: &BlobHash) {
        if self.selection.evict(key, hash, self.catalog.epoch(), &mut self.losses) {
            return;
        }
        let Some(slot) = self.objects.slot(key) else { return };
        let idle = self.objects.object(slot).filter(|object| object.is_idle());
        if idle.and_then(Object::counted).is_some_and(|stored| stored.hash() == *hash) {
            self.requeue_lost(slot, true);
        }
    }
}
