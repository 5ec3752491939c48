//! What is remembered of each key, and the sums that are kept along with it.

use super::folder_index::position_of;
use super::refused::Refusal;
use super::{Admission, Before, Deletes, SMALL, Task, TransferPlan};
use crate::log::catalog::Put;
use crate::object::ObjectKey;
use crate::objects::Known;

/// How much is known of what is here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The object has exactly this; without one, nothing of the author's is there.
    Sure,
    /// While the log is replayed: this was settled, unless a later entry was only received and is why it counts as
    /// settled. After the replay there is no such entry.
    Presumed,
    /// The same for an object that is gone.
    PresumedGone,
    /// This was here. By now it may be another version of the author's, or nothing.
    Belief,
    /// Nothing was here, as far as is known. By now it may be this.
    Maybe,
}

#[derive(Debug)]
pub struct Object {
    pub here: Option<Known>,
    pub trust: Trust,
    /// The last epoch that said anything about the key.
    pub said: u32,
    /// The last entry of that epoch that put an object there.
    pub entry: u64,
    /// Most objects have nothing to do.
    work: Option<Box<Work>>,
}

#[derive(Debug, Default)]
struct Work {
    wish: Option<Wish>,
    flying: Option<Box<Flying>>,
}

/// What the log says and is not settled.
#[derive(Debug)]
pub struct Wish {
    pub entry: u64,
    /// The oldest entry for the key that has not arrived.
    pub since: u64,
    /// The first entry after that of the task in flight.
    pub newer: u64,
    /// Its place in the [order](super::order).
    pub position: u64,
    /// Markers can wait for it.
    pub is_tracked: bool,
    /// It is in no queue: a marker that waits for its data, or a delete that waits for a copy.
    pub is_gated: bool,
    /// It is in no queue until a marker above it is [withdrawn](super::withdrawals).
    pub is_blocked: bool,
    pub admission: Admission,
    /// It is in no queue until it is admitted.
    pub is_held: bool,
    /// It has waited for a copy.
    pub was_paired: bool,
    pub what: What,
    pub due: u64,
    pub failures: u32,
    pub conflict: bool,
    /// It was tried, or an earlier version was: by now something may have the key.
    pub tried: bool,
    /// The bucket has refused it, and its place among others that it has refused.
    pub refused: Option<(Refusal, u64)>,
    pub confirmed: bool,
    /// Its entry is the mark, which other keys may have to do with, too.
    pub implied: bool,
}

#[derive(Debug)]
pub enum What {
    Put(Known),
    Delete,
    /// The author has an object that it can't read: bytes, and why. There is nothing to be done here but to wait.
    Unread(u64, Box<str>),
}

impl Wish {
    pub fn new(entry: u64, what: What) -> Self {
        Self {
            entry,
            since: entry,
            newer: entry,
            position: position_of(entry),
            is_tracked: false,
            is_gated: false,
            is_blocked: false,
            admission: Admission::Granted,
            is_held: false,
            was_paired: false,
            what,
            due: 0,
            failures: 0,
            conflict: false,
            tried: false,
            refused: None,
            confirmed: false,
            implied: false,
        }
    }

    /// Whether it waits outside the queues.
    pub fn is_parked(&self) -> bool {
        self.is_gated || self.is_blocked || self.is_held
    }

    pub fn is_put(&self) -> bool {
        matches!(self.what, What::Put(_))
    }

    pub fn is_delete(&self) -> bool {
        matches!(self.what, What::Delete)
    }
}

/// A task that is out.
#[derive(Debug)]
pub struct Flying {
    pub entry: u64,
    pub wanted: bool,
    /// The author has deleted the object, so it is missed unless this task stores it.
    pub is_deleted: bool,
    /// What it lands; `None` when it removes.
    pub here: Option<Known>,
}

impl Flying {
    pub fn is_large(&self) -> bool {
        self.here.as_ref().is_some_and(|here| here.size() > SMALL)
    }
}

impl Object {
    pub fn new(epoch: u32) -> Self {
        Self { here: None, trust: Trust::Sure, said: epoch, entry: 0, work: None }
    }

    pub fn wish(&self) -> Option<&Wish> {
        self.work.as_ref()?.wish.as_ref()
    }

    pub fn wish_mut(&mut self) -> Option<&mut Wish> {
        self.work.as_mut()?.wish.as_mut()
    }

    pub fn flying(&self) -> Option<&Flying> {
        self.work.as_ref()?.flying.as_deref()
    }

    pub fn flying_mut(&mut self) -> Option<&mut Flying> {
        self.work.as_mut()?.flying.as_deref_mut()
    }

    /// A task that is out is not wanted any more.
    pub fn disown(&mut self) {
        if let Some(flying) = self.flying_mut() {
            flying.wanted = false;
        }
    }

    /// Whether what is here is known for certain.
    pub fn is_certain(&self, replaying: bool) -> bool {
        match self.trust {
            Trust::Sure => true,
            Trust::Presumed => !replaying,
            Trust::PresumedGone | Trust::Belief | Trust::Maybe => false,
        }
    }

    /// Whether the end of the replay decides.
    pub fn is_presumed(&self) -> bool {
        matches!(self.trust, Trust::Presumed | Trust::PresumedGone)
    }

    /// Whether it counts as here.
    pub fn counts(&self) -> Option<&Known> {
        self.here.as_ref().filter(|_| self.trust != Trust::Maybe)
    }
}

/// How much is here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stock {
    pub objects: usize,
    pub bytes: u64,
}

impl Stock {
    pub fn add(&mut self, here: Option<&Known>) {
        self.objects += usize::from(here.is_some());
        self.bytes = self.bytes.saturating_add(here.map_or(0, Known::size));
    }

    pub fn remove(&mut self, here: Option<&Known>) {
        self.objects -= usize::from(here.is_some());
        self.bytes = self.bytes.saturating_sub(here.map_or(0, Known::size));
    }
}

impl TransferPlan {
    pub(super) fn wish(&self, slot: usize) -> Option<&Wish> {
        self.objects.get(slot).and_then(|(_, object)| object.wish())
    }

    pub(super) fn set_here(&mut self, slot: usize, here: Option<Known>, trust: Trust) {
        let Some(object) = self.objects.get_mut(slot) else { return };
        let now = here.as_ref().map(Known::hash);
        self.here.remove(object.counts());
        let before = std::mem::replace(&mut object.here, here).map(|here| here.hash());
        object.trust = trust;
        self.here.add(object.counts());
        if before != now {
            self.objects.index(slot, before, now);
        }
    }

    pub(super) fn set_trust(&mut self, slot: usize, trust: Trust) {
        let Some(object) = self.objects.get_mut(slot) else { return };
        self.here.remove(object.counts());
        object.trust = trust;
        self.here.add(object.counts());
    }

    /// Something may be done to a key: it may get what is wanted, or lose what it has.
    pub(super) fn doubt(&mut self, slot: usize, wanted: Option<Known>) {
        match self.objects.get(slot).map(|(_, object)| (object.here.is_some(), object.trust)) {
            Some((true, trust)) if trust != Trust::Maybe => self.set_trust(slot, Trust::Belief),
            Some((false, _)) if wanted.is_some() => self.set_here(slot, wanted, Trust::Maybe),
            _ => {}
        }
    }

    /// What was presumed of a key has no ground any more.
    pub(super) fn presume_nothing(&mut self, slot: usize) {
        match self.objects.get(slot).map(|(_, object)| object.trust) {
            Some(Trust::Presumed) => self.set_trust(slot, Trust::Belief),
            Some(Trust::PresumedGone) => self.set_trust(slot, Trust::Maybe),
            _ => {}
        }
    }

    /// Adds a wish to a key that has none.
    pub(super) fn add_wish(&mut self, slot: usize, mut wish: Wish) {
        self.order_wish(slot, &mut wish);
        self.screening.add(slot, &mut wish);
        self.begin_withdrawal(slot, &wish);
        let Some(object) = self.objects.get_mut(slot) else { return };
        self.overdue.extend((wish.since != wish.entry).then_some((wish.since, slot)));
        match &wish.what {
            What::Put(known) => {
                self.lag.objects += 1;
                self.lag.bytes = self.lag.bytes.saturating_add(known.size());
            }
            What::Delete => {
                self.lag.removals += 1;
                self.unconfirmed += usize::from(!wish.confirmed);
            }
            What::Unread(size, _) => {
                self.lag.objects += 1;
                self.lag.bytes = self.lag.bytes.saturating_add(*size);
            }
        }
        object.work.get_or_insert_default().wish = Some(wish);
        self.enqueue(slot);
        self.pair(slot);
    }

    /// Queues a key's wish, unless it is gated or a task is in flight.
    pub(super) fn enqueue(&mut self, slot: usize) {
        let idle = self.objects.get(slot).filter(|(_, object)| object.flying().is_none());
        if let Some(wish) = idle.and_then(|(_, object)| object.wish()).filter(|wish| !wish.is_parked())
            && let Some(queue) = self.queues.of(&wish.what)
        {
            queue.push((wish.entry, slot));
        }
    }

    /// Takes a key's wish back.
    pub(super) fn clear_wish(&mut self, slot: usize) -> Option<Wish> {
        self.admit(slot, false);
        let wish = self.objects.get_mut(slot)?.work.as_mut()?.wish.take()?;
        if let Some(queue) = self.queues.of(&wish.what) {
            queue.remove(wish.due, (wish.entry, slot));
        }
        self.unorder(slot, &wish);
        self.screening.remove(slot, &wish);
        self.end_withdrawal(slot, &wish);
        self.overdue.remove(&(wish.since, slot));
        match &wish.what {
            What::Put(known) => {
                self.unpair(slot, &known.hash());
                self.lag.objects -= 1;
                self.lag.bytes = self.lag.bytes.saturating_sub(known.size());
            }
            What::Delete => {
                self.lag.removals -= 1;
                self.unconfirmed -= usize::from(!wish.confirmed);
            }
            What::Unread(size, _) => {
                self.lag.objects -= 1;
                self.lag.bytes = self.lag.bytes.saturating_sub(*size);
            }
        }
        if wish.conflict {
            self.conflicts.remove(&slot);
        }
        Some(wish)
    }

    /// A key's wish is fulfilled, or its entry is superseded. Returns the wish.
    pub(super) fn settle_wish(&mut self, slot: usize) -> Option<Wish> {
        let wish = self.clear_wish(slot)?;
        if !wish.implied {
            self.progress.insert(wish.entry);
        } else if let Some((entry, removals)) = &mut self.complete {
            *removals -= 1;
            if *removals == 0 {
                self.progress.insert(*entry);
            }
        }
        Some(wish)
    }

    /// Makes a task of a wish.
    pub(super) fn issue(&mut self, slot: usize) -> Option<Task> {
        let (key, object) = self.objects.get(slot)?;
        let (key, wish) = (key.clone(), object.wish()?);
        let (entry, due) = (wish.entry, wish.due);
        let (task, landing) = match &wish.what {
            What::Put(known) => {
                let put: Put = known.put(key.clone());
                // A look costs less than bringing it in vain.
                let unknown = if wish.tried { Before::Other } else { Before::Nothing };
                let before = match &object.here {
                    None => unknown,
                    Some(_) if object.trust == Trust::Maybe => unknown,
                    Some(_) if !object.is_certain(false) => Before::Other,
                    Some(here) if here.is_like(known) => Before::Same,
                    Some(here) if here.hash() == known.hash() => Before::Content,
                    Some(_) => Before::Other,
                };
                (Task::Land { key, entry, put, before }, Some(known.clone()))
            }
            What::Delete => {
                let hash = object.here.as_ref()?.hash();
                (Task::Remove { key, entry, hash }, None)
            }
            What::Unread(..) => return None,
        };
        if let Some(queue) = self.queues.of(&wish.what) {
            queue.remove(due, (entry, slot));
        }
        self.doubt(slot, landing.clone());
        self.track(slot);
        let work = self.objects.get_mut(slot)?.work.as_mut()?;
        let flying = work.flying.insert(Box::new(Flying { entry, wanted: true, is_deleted: false, here: landing }));
        self.large += usize::from(flying.is_large());
        Some(task)
    }

    /// The task of this key and entry ends.
    pub(super) fn land_flying(&mut self, key: &ObjectKey, entry: u64) -> Option<(usize, Flying)> {
        let slot = self.objects.slot(key)?;
        let work = self.objects.get_mut(slot)?.work.as_mut()?;
        let flying = work.flying.take_if(|flying| flying.entry == entry)?;
        self.large -= usize::from(flying.is_large());
        self.order.end_prefetch(slot);
        if let Some(here) = &flying.here {
            self.unpair(slot, &here.hash());
        }
        Some((slot, *flying))
    }

    /// A task that was not wanted any more has ended, and may have landed something.
    pub(super) fn free(&mut self, slot: usize, is_deleted: bool, landed: Option<Known>) {
        match landed {
            Some(_) => self.advance(slot),
            None => self.missed.extend(self.objects.get(slot).filter(|_| is_deleted).map(|(key, _)| key.clone())),
        }
        let Some(object) = self.objects.get_mut(slot) else { return };
        // With deletes: keep, a key that was said and has no wish was deleted, and so is no longer ours.
        let forgotten = self.deletes == Deletes::Keep && object.said == self.epoch && object.wish().is_none();
        if forgotten {
            self.set_here(slot, None, Trust::Sure);
        } else if landed.is_some() {
            self.set_here(slot, landed, Trust::Belief);
        }
        self.enqueue(slot);
        self.tidy(slot);
    }

    /// A wish waits for another try.
    pub(super) fn retry(&mut self, slot: usize, due: u64, change: impl FnOnce(&mut Wish)) {
        let Some(wish) = self.objects.get_mut(slot).and_then(|object| object.wish_mut()) else { return };
        change(wish);
        (wish.due, wish.tried) = (due, true);
        if let Some(queue) = self.queues.of(&wish.what).filter(|_| !wish.is_parked()) {
            queue.push_later(due, (wish.entry, slot));
        }
    }

    /// Forgets what needs no memory any more.
    pub(super) fn tidy(&mut self, slot: usize) {
        let Some(object) = self.objects.get_mut(slot) else { return };
        object.work.take_if(|work| work.wish.is_none() && work.flying.is_none());
        if object.work.is_none() && object.here.is_none() {
            self.objects.remove(slot);
        }
    }
}
