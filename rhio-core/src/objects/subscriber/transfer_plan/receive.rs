//! What each entry of the log does.

use super::state::{Object, Trust, What, Wish};
use super::{Deletes, QUIET_MS, TransferPlan};
use crate::log::catalog::scope::ScopeMark;
use crate::log::catalog::{CatalogEntry, Put, Unread};
use crate::log::operation::Operation;
use crate::object::ObjectKey;
use crate::objects::Known;

impl TransferPlan {
    /// Takes consecutive entries of the log, the first of which has this number; what was received before is skipped. It
    /// is the caller's duty to leave no gap: a log is a chain.
    pub fn receive(&mut self, first: u64, entries: &[CatalogEntry], now_ms: u64) {
        self.recent_deletes.signed_at = now_ms / 1000;
        self.receive_entries(first, entries, now_ms);
    }

    /// Like [`TransferPlan::receive`], with the author's time for the mass delete guard.
    pub(in crate::objects) fn receive_operation(&mut self, operation: &Operation, now_ms: u64) {
        self.recent_deletes.signed_at = operation.signed_at() / 1_000_000;
        self.receive_entries(operation.before().items, operation.entries(), now_ms);
    }

    fn receive_entries(&mut self, first: u64, entries: &[CatalogEntry], now_ms: u64) {
        debug_assert!(first <= self.next, "entries are consecutive");
        self.now = now_ms;
        for (index, entry) in (first..).zip(entries) {
            if index < self.next {
                continue;
            }
            self.next = index.saturating_add(1);
            self.progress.receive(self.next);
            if let Some((superseded, _)) = entry.key().and_then(|key| self.withdrawals.take_successor(key)) {
                self.progress.insert(superseded);
            }
            if self.receive_selection(index, entry) {
                continue;
            }
            match entry {
                CatalogEntry::Put(put) if !self.wants(&put.key) => self.progress.insert(index),
                CatalogEntry::Put(put) => self.receive_put(index, put),
                CatalogEntry::Delete(key) => self.receive_delete(index, key, now_ms),
                CatalogEntry::Unread(unread) => match ScopeMark::of(entry) {
                    Some(ScopeMark::Begin(scope)) => {
                        self.scopes.insert(self.epoch, scope.into());
                        self.progress.insert(index);
                    }
                    Some(ScopeMark::End(scope)) => self.receive_complete(index, Some(scope), now_ms),
                    None if self.wants(&unread.key) => self.receive_unread(index, unread),
                    None => {
                        self.hidden.extend(unread.place().map(str::to_owned));
                        self.progress.insert(index);
                    }
                },
                CatalogEntry::Complete => self.receive_complete(index, None, now_ms),
            }
        }
    }

    /// Whether the entry was settled before the restart.
    pub(super) fn was_settled(&self, index: u64) -> bool {
        self.replaying && self.progress.contains(index)
    }

    pub(super) fn receive_put(&mut self, index: u64, put: &Put) {
        if self.defer(index, put) {
            return;
        }
        let wanted = Known::new(put, &mut self.pool);
        let (slot, wish) = self.replace_wish(&put.key, index, What::Put(wanted.clone()));
        let is_marker = self.order.markers.contains(put.key.as_str());
        let (was_settled, replaying, epoch) = (self.was_settled(index), self.replaying, self.epoch);
        // An older epoch's checkpoint does not know what was found missing or evicted since.
        let was_pending = replaying && !was_settled && index < self.restored_end;
        let Some(object) = self.objects.get_mut(slot) else { return };
        (object.said, object.entry) = (epoch, index);
        // Certain also that no task was handed out before the restart for what is replayed.
        let certain = object.trust == Trust::Sure || (object.trust == Trust::Presumed && !replaying);
        let is_like = |here: &Known| here.is_like(&wanted);
        // The very version, said again by a new epoch. The same object put once more is another one: somebody may want
        // it back that was deleted here.
        if certain && !was_pending && object.here.as_ref() == Some(&wanted) {
            self.progress.insert(index);
            return self.tidy(slot);
        }
        if was_settled {
            self.set_here(slot, Some(wanted), Trust::Presumed);
            return self.tidy(slot);
        }
        // The transfer in flight has this content, so it continues. A marker may stand for newer data.
        if is_marker || !object.flying().is_some_and(|flying| flying.here.as_ref().is_some_and(is_like)) {
            object.disown();
        }
        // Where the same object is here for certain, a task that was out before the restart has not changed that.
        if self.restored && !(certain && object.here.as_ref().is_some_and(is_like)) {
            self.doubt(slot, Some(wanted));
        }
        self.add_wish(slot, wish);
    }

    /// Ends a key's wish, and makes its successor, which takes over what is still outstanding.
    fn replace_wish(&mut self, key: &ObjectKey, index: u64, what: What) -> (usize, Wish) {
        let known = self.objects.slot(key);
        let is_repeated = known.and_then(|slot| self.objects.get(slot)).is_some_and(|(_, old)| old.said == self.epoch);
        let slot = known.unwrap_or_else(|| {
            self.nesting.add(key);
            self.objects.insert(key.clone(), Object::new(self.epoch))
        });
        let mut wish = Wish::new(index, what);
        let before = self.settle_wish(slot);
        wish.tried = wish.is_put() && before.as_ref().is_some_and(|before| before.tried);
        let replaced = before.filter(|before| !before.is_delete());
        wish.position = self.position(key, index, replaced.as_ref(), is_repeated);
        if let Some(replaced) = replaced {
            let flying = self.objects.get(slot).and_then(|(_, object)| object.flying());
            wish.since = replaced.since;
            if flying.is_some_and(|flying| flying.entry != replaced.entry) {
                wish.newer = replaced.newer;
            }
        }
        (slot, wish)
    }

    /// Whether the log has told of a key above or below this one, as `d` is above `d/e`. It may be gone by now.
    pub fn is_nested(&self, key: &ObjectKey) -> bool {
        self.nesting.meets(key, |name| self.objects.slot(name).is_some())
    }

    /// The author has an object that it can't read. What is here of an earlier version stays.
    fn receive_unread(&mut self, index: u64, unread: &Unread) {
        if let Some(place) = unread.place()
            && self.objects.slot(&unread.key).is_none()
        {
            self.hidden.insert(place.to_owned());
            return self.progress.insert(index);
        }
        let (slot, wish) =
            self.replace_wish(&unread.key, index, What::Unread(unread.size, unread.reason.as_str().into()));
        let (was_settled, epoch) = (self.was_settled(index), self.epoch);
        let Some(object) = self.objects.get_mut(slot) else { return };
        object.said = epoch;
        if was_settled {
            // Something that comes later took its place.
            self.order.replay_unread(&unread.key, index);
            return self.tidy(slot);
        }
        object.disown();
        // This entry may be why a delete before it counts as settled: then the object is still here.
        if object.trust == Trust::PresumedGone {
            self.set_trust(slot, Trust::Belief);
        }
        self.add_wish(slot, wish);
    }

    fn receive_delete(&mut self, index: u64, key: &ObjectKey, now_ms: u64) {
        let Some(slot) = self.objects.slot(key) else { return self.progress.insert(index) };
        let was_settled = self.was_settled(index);
        // What the bucket has refused or an application has taken did not fail to arrive because of the delete.
        let is_blocked = self.wish(slot).is_some_and(|wish| wish.conflict || wish.refused.is_some());
        let superseded = self.settle_wish(slot);
        if let Some(object) = self.objects.get_mut(slot) {
            object.said = self.epoch;
            if let Some(Wish { what: What::Put(wanted), .. }) = &superseded
                && self.is_following == Some(true)
                && !is_blocked
                && object.counts().is_none_or(|here| here.hash() != wanted.hash())
            {
                let has_content = |here: &Known| here.hash() == wanted.hash();
                match object.flying_mut().filter(|flying| flying.here.as_ref().is_some_and(has_content)) {
                    Some(flying) => flying.is_deleted = true,
                    None => self.missed.push(key.clone()),
                }
            }
        }
        let mut wish = Wish::new(index, What::Delete);
        wish.confirmed = superseded.is_some_and(|old| !old.is_put() && old.confirmed);
        if !self.delete(slot, wish, was_settled, now_ms) {
            self.progress.insert(index);
        }
    }

    fn receive_complete(&mut self, index: u64, scope: Option<&str>, now_ms: u64) {
        // Only the first mark of a log says anything.
        if self.complete.is_some() {
            return self.progress.insert(index);
        }
        let was_settled = self.was_settled(index);
        self.unlist_omitted(was_settled);
        let unsaid = |(slot, key, object): (usize, &ObjectKey, &Object)| {
            (object.said != self.epoch && !self.is_hidden(key)).then_some(slot)
        };
        let unsaid: Vec<_> = self.objects.iter_from(0).filter_map(unsaid).collect();
        let mut removals = 0;
        for slot in unsaid {
            let Some(object) = self.objects.get_mut(slot) else { continue };
            let is_same_scope =
                scope.is_none_or(|scope| self.scopes.get(&object.said).is_some_and(|its| **its == *scope));
            if !is_same_scope {
                self.forget(slot);
                continue;
            }
            object.said = self.epoch;
            let wish = Wish { implied: true, ..Wish::new(index, What::Delete) };
            removals += usize::from(self.delete(slot, wish, was_settled, now_ms));
        }
        self.complete = Some((index, removals));
        self.recent_deletes.inherits_hold = false;
        if removals == 0 {
            self.progress.insert(index);
        }
    }

    /// Whether the author can't see if it has the object.
    pub(super) fn is_hidden(&self, key: &ObjectKey) -> bool {
        let key = key.as_str();
        let mut above = key.match_indices('/').map(|(end, _)| key.get(..end).unwrap_or(key));
        !self.hidden.is_empty() && (self.hidden.contains(key) || above.any(|name| self.hidden.contains(name)))
    }

    /// The object stays in the bucket, and leaves the plan.
    fn forget(&mut self, slot: usize) {
        if let Some((key, object)) = self.objects.get(slot) {
            self.nesting.keep(key);
            if let Some(here) = object.counts().filter(|here| here.size() > 0) {
                self.renames.keep(key, &here.hash());
            }
        }
        if let Some(object) = self.objects.get_mut(slot) {
            object.disown();
        }
        self.set_here(slot, None, Trust::Sure);
        self.tidy(slot);
    }

    /// The author has no object of a key any more. Returns whether anything is to be done about it.
    fn delete(&mut self, slot: usize, wish: Wish, was_settled: bool, now_ms: u64) -> bool {
        if self.deletes == Deletes::Keep {
            self.forget(slot);
            return false;
        }
        let Some(object) = self.objects.get_mut(slot) else { return false };
        let flying = object.flying();
        if object.here.is_none() && flying.is_none() {
            self.set_here(slot, None, Trust::Sure);
            self.tidy(slot);
            return false;
        }
        if was_settled {
            // Unless a later delete is why this one counts as settled: then the object may still be here.
            self.set_trust(slot, Trust::PresumedGone);
            self.presumed_gone.push(slot);
            self.count_delete(true);
            return false;
        }
        if flying.is_none_or(|flying| flying.here.is_some()) {
            object.disown();
        }
        if self.restored {
            self.doubt(slot, None);
        }
        self.count_delete(false);
        self.deleting = match self.deleting {
            Some((first, last)) if now_ms < last.saturating_add(QUIET_MS) => Some((first, now_ms)),
            _ => Some((now_ms, now_ms)),
        };
        self.add_wish(slot, wish);
        true
    }
}
