//! Resync: compares the plan with a listing of the destination. A copy that an application deletes is not restored
//! automatically. A resync requeues every object that the author has and the destination lacks.

#![expect(clippy::indexing_slicing, reason = "slots are given by the table itself")]

use super::state::{Certainty, Change, ChangeKind};
use super::{Lag, TransferPlan};
use crate::object::ObjectKey;

/// The listing's result for each slot. A slot that is reused during the listing is marked when its task succeeds.
#[derive(Debug, Default)]
pub(super) struct Check(Vec<Presence>);

/// How a listed key compares with the plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Presence {
    #[default]
    Missing,
    /// The key holds different content.
    Different,
    Intact,
}

impl TransferPlan {
    /// Starts a resync. The caller lists the destination and passes each object to [`see`](Self::see).
    pub fn begin_check(&mut self) {
        self.check = Some(Check::default());
        self.selection.begin_check();
    }

    /// Records an object from the destination's listing.
    pub fn see(&mut self, key: &ObjectKey, size: u64, etag: &str) {
        let Some(slot) = self.objects.slot(key) else { return self.selection.see(key, size, etag) };
        match self.objects.get(slot).and_then(|(_, object)| object.stored.as_ref()) {
            Some(stored) if stored.differs(size, etag) => self.mark(slot, Presence::Different),
            Some(_) => self.mark(slot, Presence::Intact),
            None => {}
        }
    }

    /// Marks a slot as intact, even if the listing misses it.
    pub(super) fn mark_seen(&mut self, slot: usize) {
        self.mark(slot, Presence::Intact);
    }

    fn mark(&mut self, slot: usize, listed: Presence) {
        if let Some(Check(seen)) = &mut self.check {
            if seen.len() <= slot {
                seen.resize(slot + 1, Presence::Missing);
            }
            seen[slot] = listed;
        }
    }

    /// Ends a resync after a complete listing, and returns the new lag. Missing and differing objects are requeued, and
    /// transfers in backoff become due. This changes the progress: requeued entries are no longer settled.
    pub fn end_check(&mut self) -> Lag {
        let Some(Check(seen)) = self.check.take().filter(|_| !self.replaying) else { return self.lag };
        let listed = |slot: usize| seen.get(slot).copied().unwrap_or_default();
        let idle = self.objects.iter_from(0).filter(|(_, _, object)| object.is_idle());
        let missing = idle.filter(|(slot, _, object)| object.counted().is_some() && listed(*slot) != Presence::Intact);
        for slot in missing.map(|(slot, _, _)| slot).collect::<Vec<_>>() {
            self.requeue_missing(slot, listed(slot) == Presence::Different);
        }
        self.selection.end_check();
        self.clear_refusals();
        self.queues.small.wake_all();
        self.queues.large.wake_all();
        self.lag
    }

    /// Requeues a lost copy. `may_exist` means that another object may have the key, so the write needs a HEAD first.
    pub(super) fn requeue_missing(&mut self, slot: usize, may_exist: bool) {
        let Some((_, object)) = self.objects.get(slot) else { return };
        let stored = object.stored.clone();
        let entry = object.entry;
        let is_current_epoch = object.epoch == self.epoch;
        if may_exist {
            self.set_certainty(slot, Certainty::MaybeChanged);
        } else {
            self.set_stored(slot, None, Certainty::Certain);
        }
        // A key from an older epoch is either repeated later or was deleted by the author.
        if let Some(known) = stored.filter(|_| is_current_epoch) {
            self.progress.remove(entry);
            self.add_change(slot, Change::new(entry, ChangeKind::Put(known)));
        }
        self.prune(slot);
    }
}
