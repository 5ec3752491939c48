//! What each entry of the log does.

use super::state::{Object, Trust, What, Wish};
use super::{Deletes, Plan, QUIET_MS};
use crate::catalog::{CatalogEntry, Known, Put, Unread};
use crate::object::ObjectKey;

impl Plan {
    /// Takes consecutive entries of the log, the first of which has this number; what was received before is skipped. It
    /// is the caller's duty to leave no gap: a log is a chain.
    pub fn receive(&mut self, first: u64, entries: &[CatalogEntry], now_ms: u64) {
        debug_assert!(first <= self.next, "entries are consecutive");
        for (index, entry) in (first..).zip(entries) {
            if index < self.next {
                continue;
            }
            self.next = index.saturating_add(1);
            self.progress.receive(self.next);
            match entry {
                CatalogEntry::Put(put) => self.receive_put(index, put),
                CatalogEntry::Delete(key) => self.receive_delete(index, key, now_ms),
                CatalogEntry::Unread(unread) => self.receive_unread(index, unread),
                CatalogEntry::Complete => self.receive_complete(index, now_ms),
            }
        }
    }

    /// Whether the entry was settled before the restart.
    fn was_settled(&self, index: u64) -> bool {
        self.replaying && self.progress.contains(index)
    }

    fn receive_put(&mut self, index: u64, put: &Put) {
        let wanted = Known::new(put, &mut self.pool);
        let slot = self.slot_of(&put.key);
        let tried = self.settle_wish(slot).is_some_and(|before| before.tried);
        let (was_settled, replaying, epoch) = (self.was_settled(index), self.replaying, self.epoch);
        let Some(object) = self.objects.get_mut(slot) else { return };
        (object.said, object.entry) = (epoch, index);
        // Certain also that no task was handed out before the restart for what is replayed.
        let certain = object.trust == Trust::Sure || (object.trust == Trust::Presumed && !replaying);
        let is_like = |here: &Known| here.is_like(&wanted);
        // The very version, said again by a new epoch. The same object put once more is another one: somebody may want
        // it back that was deleted here.
        if certain && object.here.as_ref() == Some(&wanted) {
            self.progress.insert(index);
            return self.tidy(slot);
        }
        if was_settled {
            self.set_here(slot, Some(wanted), Trust::Presumed);
            return self.tidy(slot);
        }
        // What is under way just now is this: it may go on.
        if !object.flying().is_some_and(|flying| flying.here.as_ref().is_some_and(is_like)) {
            object.disown();
        }
        // Where the same object is here for certain, a task that was out before the restart has not changed that.
        if self.restored && !(certain && object.here.as_ref().is_some_and(is_like)) {
            self.doubt(slot, Some(wanted.clone()));
        }
        self.add_wish(slot, Wish { tried, ..Wish::new(index, What::Put(wanted)) });
    }

    fn slot_of(&mut self, key: &ObjectKey) -> usize {
        match self.objects.slot(key) {
            Some(slot) => slot,
            None => {
                self.nesting.add(key);
                self.objects.insert(key.clone(), Object::new(self.epoch))
            }
        }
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
        let slot = self.slot_of(&unread.key);
        self.settle_wish(slot);
        let (was_settled, epoch) = (self.was_settled(index), self.epoch);
        let Some(object) = self.objects.get_mut(slot) else { return };
        object.said = epoch;
        if was_settled {
            // Something that comes later took its place.
            return self.tidy(slot);
        }
        object.disown();
        // This entry may be why a delete before it counts as settled: then the object is still here.
        if object.trust == Trust::PresumedGone {
            self.set_trust(slot, Trust::Belief);
        }
        self.add_wish(slot, Wish::new(index, What::Unread(unread.size, unread.reason.as_str().into())));
    }

    fn receive_delete(&mut self, index: u64, key: &ObjectKey, now_ms: u64) {
        let Some(slot) = self.objects.slot(key) else { return self.progress.insert(index) };
        let was_settled = self.was_settled(index);
        let superseded = self.settle_wish(slot);
        if let Some(object) = self.objects.get_mut(slot) {
            object.said = self.epoch;
        }
        let mut wish = Wish::new(index, What::Delete);
        wish.confirmed = superseded.is_some_and(|old| !old.is_put() && old.confirmed);
        if !self.delete(slot, wish, was_settled, now_ms) {
            self.progress.insert(index);
        }
    }

    fn receive_complete(&mut self, index: u64, now_ms: u64) {
        // Only the first mark of a log says anything.
        if self.complete.is_some() {
            return self.progress.insert(index);
        }
        let was_settled = self.was_settled(index);
        let unsaid = |(slot, key, object): (usize, &ObjectKey, &Object)| {
            (object.said != self.epoch && !self.is_hidden(key)).then_some(slot)
        };
        let unsaid: Vec<_> = self.objects.iter_from(0).filter_map(unsaid).collect();
        let mut removals = 0;
        for slot in unsaid {
            if let Some(object) = self.objects.get_mut(slot) {
                object.said = self.epoch;
            }
            let wish = Wish { implied: true, ..Wish::new(index, What::Delete) };
            removals += usize::from(self.delete(slot, wish, was_settled, now_ms));
        }
        self.complete = Some((index, removals));
        if removals == 0 {
            self.progress.insert(index);
        }
    }

    /// Whether the author can't see if it has the object.
    fn is_hidden(&self, key: &ObjectKey) -> bool {
        let key = key.as_str();
        let mut above = key.match_indices('/').map(|(end, _)| key.get(..end).unwrap_or(key));
        !self.hidden.is_empty() && (self.hidden.contains(key) || above.any(|name| self.hidden.contains(name)))
    }

    /// The author has no object of a key any more. Returns whether anything is to be done about it.
    fn delete(&mut self, slot: usize, wish: Wish, was_settled: bool, now_ms: u64) -> bool {
        if self.deletes == Deletes::Keep
            && let Some((key, _)) = self.objects.get(slot)
        {
            self.nesting.keep(key);
        }
        let Some(object) = self.objects.get_mut(slot) else { return false };
        let flying = object.flying();
        if self.deletes == Deletes::Keep || (object.here.is_none() && flying.is_none()) {
            object.disown();
            self.set_here(slot, None, Trust::Sure);
            self.tidy(slot);
            return false;
        }
        if was_settled {
            // Unless a later delete is why this one counts as settled: then the object may still be here.
            self.set_trust(slot, Trust::PresumedGone);
            self.presumed_gone.push(slot);
            return false;
        }
        if flying.is_none_or(|flying| flying.here.is_some()) {
            object.disown();
        }
        if self.restored {
            self.doubt(slot, None);
        }
        self.deleting = match self.deleting {
            Some((first, last)) if now_ms < last.saturating_add(QUIET_MS) => Some((first, now_ms)),
            _ => Some((now_ms, now_ms)),
        };
        self.add_wish(slot, wish);
        true
    }
}
