//! The plan's state for each key, and the totals derived from it.

use rhio_core::id::BlobHash;
use rhio_core::log::catalog::Put;
use rhio_core::object::deletes::Deletes;
use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;
use rhio_core::object::{Attributes, ObjectKey};
use serde::{Deserialize, Serialize};

use super::folder_index::position_of;
use super::refused::Refusal;
use super::{Admission, PriorState, Task, TransferPlan};
use crate::ObjectVersion;
use crate::index::{Row, hash_prefix, repr};

/// The slots that one step of a pass reads.
const PASS_LEN: usize = 1024;
pub const UNKNOWN_HASH: BlobHash = BlobHash::from_bytes([0; 32]);

/// Stands for a copy whose version is not known.
pub fn unknown_version(key: &ObjectKey) -> ObjectVersion {
    let attributes = Attributes::default();
    ObjectVersion::new(&Put {
        key: key.clone(),
        hash: UNKNOWN_HASH,
        size: 0,
        modified: 0,
        etag: String::new(),
        attributes,
    })
}

/// How reliable [`Object::stored`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Certainty {
    /// The destination has exactly this version or, for `None`, no copy.
    Certain,
    /// The replayed put was settled, but perhaps only because a later entry superseded it. Once the replay ends without
    /// such an entry, the state is certain. So it is in a later epoch.
    Presumed,
    /// Like `Presumed`, for a replayed delete.
    PresumedGone,
    /// This version was stored, but may since have been replaced or deleted.
    MaybeChanged,
    /// No copy was known, but this version may since have been written.
    MaybeWritten,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Object {
    /// The version at the destination, subject to `certainty`.
    #[serde(with = "repr")]
    pub stored: Option<ObjectVersion>,
    pub certainty: Certainty,
    /// The last epoch with an entry for the key.
    pub epoch: u32,
    /// The index of the key's last put in that epoch.
    pub entry: Option<u64>,
    /// Boxed, because most objects are idle.
    work: Option<Box<Work>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Work {
    change: Option<Change>,
    in_flight: Option<Box<InFlight>>,
}

/// A key's pending change: its latest entry, until that is settled.
#[derive(Debug, Serialize, Deserialize)]
pub struct Change {
    pub entry: u64,
    /// The oldest entry for the key that has not arrived.
    pub since: u64,
    /// The first entry after that of the task in flight.
    pub newer: u64,
    /// Its place in the [order](super::order).
    pub position: u64,
    /// Its key was a commit marker when it was placed.
    pub is_marker: bool,
    /// Markers can wait for it.
    pub is_tracked: bool,
    /// It is in no queue: a marker that waits for its data, or a delete that waits for a copy.
    pub is_gated: bool,
    /// It is in no queue until a marker above it is [withdrawn](super::withdrawals).
    pub is_blocked: bool,
    /// A delete that is in no queue until a [commit](super::commits) is stored.
    pub awaits_commit: bool,
    pub admission: Admission,
    /// It is in no queue until it is admitted, or as an [overwrite](super::overwrite_guard) that may not start.
    pub is_held: bool,
    /// It has waited for a copy.
    pub was_paired: bool,
    pub kind: ChangeKind,
    pub due: u64,
    pub failures: u32,
    pub conflict: bool,
    /// This or an earlier version was attempted, so an object may exist under the key.
    pub tried: bool,
    /// Why the destination refused it, and its rank in that group.
    #[serde(with = "repr")]
    pub refused: Option<(Refusal, u64)>,
    pub confirmed: bool,
    /// A delete implied by the end of a snapshot. Other keys may share its entry.
    pub implied: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ChangeKind {
    Put(#[serde(with = "repr")] ObjectVersion),
    Delete,
    /// The size of an object that the author cannot read, and the reason. It has no task.
    Unread(u64, Box<str>),
}

impl Change {
    pub fn new(entry: u64, kind: ChangeKind) -> Self {
        Self {
            entry,
            since: entry,
            newer: entry,
            position: position_of(entry),
            is_marker: false,
            is_tracked: false,
            is_gated: false,
            is_blocked: false,
            awaits_commit: false,
            admission: Admission::Granted,
            is_held: false,
            was_paired: false,
            kind,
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
        self.is_gated || self.is_blocked || self.is_held || self.awaits_commit
    }

    pub fn is_put(&self) -> bool {
        matches!(self.kind, ChangeKind::Put(_))
    }

    pub fn is_delete(&self) -> bool {
        matches!(self.kind, ChangeKind::Delete)
    }
}

/// A task in flight.
#[derive(Debug, Serialize, Deserialize)]
pub struct InFlight {
    pub entry: u64,
    pub is_current: bool,
    /// The author has deleted the object, so it is missed unless this task stores it.
    pub is_deleted: bool,
    /// The version being written; `None` for a delete.
    #[serde(with = "repr")]
    pub version: Option<ObjectVersion>,
}

impl InFlight {
    pub fn is_large(&self) -> bool {
        self.version.as_ref().is_some_and(|version| version.size() > MAX_SMALL_OBJECT_SIZE)
    }
}

impl Row for Object {
    /// Its entry, if that version is stored and no other is wanted.
    fn number(&self) -> Option<(u32, u64)> {
        let is_stored = self.stored.is_some() && self.change().is_none() && self.is_certain(false);
        Some((self.epoch, self.entry.filter(|_| is_stored)?))
    }
}

impl Object {
    pub fn new(epoch: u32) -> Self {
        Self { stored: None, certainty: Certainty::Certain, epoch, entry: None, work: None }
    }

    /// Records that an epoch has an entry for the key.
    pub fn enter(&mut self, epoch: u32) {
        if std::mem::replace(&mut self.epoch, epoch) == epoch {
            return;
        }
        self.entry = None;
        // The new log's replay must not mistake this for one of its own presumptions.
        if self.certainty == Certainty::Presumed {
            self.certainty = Certainty::Certain;
        }
    }

    /// Removes the change and the task of an earlier process, which the plan's queues and totals do not count.
    pub fn take_work(&mut self) -> Option<Change> {
        self.work.take()?.change
    }

    pub fn change(&self) -> Option<&Change> {
        self.work.as_ref()?.change.as_ref()
    }

    pub fn change_mut(&mut self) -> Option<&mut Change> {
        self.work.as_mut()?.change.as_mut()
    }

    pub fn in_flight(&self) -> Option<&InFlight> {
        self.work.as_ref()?.in_flight.as_deref()
    }

    pub fn in_flight_mut(&mut self) -> Option<&mut InFlight> {
        self.work.as_mut()?.in_flight.as_deref_mut()
    }

    /// Marks the task in flight, if any, as no longer needed.
    pub fn supersede_task(&mut self) {
        if let Some(in_flight) = self.in_flight_mut() {
            in_flight.is_current = false;
        }
    }

    /// Whether it has neither a change nor a task in flight.
    pub fn is_idle(&self) -> bool {
        self.change().is_none() && self.in_flight().is_none()
    }

    /// Whether `stored` is known to match the destination.
    pub fn is_certain(&self, replaying: bool) -> bool {
        match self.certainty {
            Certainty::Certain => true,
            Certainty::Presumed => !replaying,
            Certainty::PresumedGone | Certainty::MaybeChanged | Certainty::MaybeWritten => false,
        }
    }

    /// Whether the state depends on the rest of this epoch's replay.
    pub fn is_presumed(&self, epoch: u32) -> bool {
        self.epoch == epoch && matches!(self.certainty, Certainty::Presumed | Certainty::PresumedGone)
    }

    /// The version that counts towards the stored totals.
    pub fn counted(&self) -> Option<&ObjectVersion> {
        self.stored.as_ref().filter(|_| self.certainty != Certainty::MaybeWritten)
    }
}

/// The number and size of stored copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub objects: usize,
    pub bytes: u64,
}

impl Usage {
    pub fn add(&mut self, stored: Option<&ObjectVersion>) {
        self.objects += usize::from(stored.is_some());
        self.bytes = self.bytes.saturating_add(stored.map_or(0, ObjectVersion::size));
    }

    pub fn remove(&mut self, stored: Option<&ObjectVersion>) {
        self.objects -= usize::from(stored.is_some());
        self.bytes = self.bytes.saturating_sub(stored.map_or(0, ObjectVersion::size));
    }
}

impl TransferPlan {
    pub(super) fn change(&self, slot: usize) -> Option<&Change> {
        self.objects.get(slot).and_then(|(_, object)| object.change())
    }

    /// Visits the slots with a change or a task.
    pub(super) fn for_each_busy(&mut self, mut visit: impl FnMut(&mut Self, usize)) {
        let mut from = 0;
        loop {
            let slots: Vec<_> = self.busy.iter_from(from).take(PASS_LEN).collect();
            let Some(last) = slots.last() else { return };
            from = last + 1;
            for slot in slots {
                self.objects.trim();
                visit(self, slot);
            }
        }
    }

    pub(super) fn set_stored(&mut self, slot: usize, stored: Option<ObjectVersion>, certainty: Certainty) {
        let Some(object) = self.objects.get_mut(slot) else { return };
        let now = stored.as_ref().map(ObjectVersion::hash);
        self.stored.remove(object.counted());
        let before = std::mem::replace(&mut object.stored, stored).map(|stored| stored.hash());
        object.certainty = certainty;
        self.stored.add(object.counted());
        self.objects.index(slot, before, now);
    }

    pub(super) fn set_certainty(&mut self, slot: usize, certainty: Certainty) {
        let Some(object) = self.objects.get_mut(slot) else { return };
        self.stored.remove(object.counted());
        object.certainty = certainty;
        self.stored.add(object.counted());
    }

    /// Marks a key's state as uncertain, because a task may write `wanted` or delete the copy.
    pub(super) fn mark_uncertain(&mut self, slot: usize, wanted: Option<ObjectVersion>) {
        match self.objects.get(slot).map(|(_, object)| (object.stored.is_some(), object.certainty)) {
            Some((true, certainty)) if certainty != Certainty::MaybeWritten => {
                self.set_certainty(slot, Certainty::MaybeChanged)
            }
            Some((false, _)) if wanted.is_some() => self.set_stored(slot, wanted, Certainty::MaybeWritten),
            _ => {}
        }
    }

    /// Downgrades a presumed state after the log was found to be truncated.
    pub(super) fn drop_presumption(&mut self, slot: usize) {
        match self.objects.get(slot).map(|(_, object)| object.certainty) {
            Some(Certainty::Presumed) => self.set_certainty(slot, Certainty::MaybeChanged),
            Some(Certainty::PresumedGone) => self.set_certainty(slot, Certainty::MaybeWritten),
            _ => {}
        }
    }

    /// Adds a change to a key that has none.
    pub(super) fn add_change(&mut self, slot: usize, mut change: Change) {
        self.order_change(slot, &mut change);
        self.add_commit(slot, &change);
        self.screening.add(slot, &mut change);
        self.add_overwrite(slot, &change);
        self.begin_withdrawal(slot, &change);
        let Some(object) = self.objects.get_mut(slot) else { return };
        self.overdue.extend((change.since != change.entry).then_some((change.since, slot)));
        match &change.kind {
            ChangeKind::Put(known) => {
                self.puts.insert((hash_prefix(&known.hash()), slot));
                self.lag.objects += 1;
                self.lag.bytes = self.lag.bytes.saturating_add(known.size());
            }
            ChangeKind::Delete => {
                self.lag.removals += 1;
                self.unconfirmed += usize::from(!change.confirmed);
            }
            ChangeKind::Unread(size, _) => {
                self.unreadable.insert(slot);
                self.lag.objects += 1;
                self.lag.bytes = self.lag.bytes.saturating_add(*size);
            }
        }
        self.busy.extend(object.work.is_none().then_some(slot));
        object.work.get_or_insert_default().change = Some(change);
        self.enqueue(slot);
        self.pair(slot);
        self.find_moved_for(slot);
    }

    /// Queues a key's change, unless it is gated or a task is in flight.
    pub(super) fn enqueue(&mut self, slot: usize) {
        let idle = self.objects.get(slot).filter(|(_, object)| object.in_flight().is_none());
        if let Some(change) = idle.and_then(|(_, object)| object.change()).filter(|change| !change.is_parked())
            && let Some(queue) = self.queues.of(&change.kind)
        {
            queue.push((change.entry, slot));
        }
    }

    /// Removes a key's change without settling its entry.
    pub(super) fn clear_change(&mut self, slot: usize) -> Option<Change> {
        self.change(slot)?;
        self.clear_refusal(slot, false);
        let change = self.objects.get_mut(slot)?.work.as_mut()?.change.take()?;
        if let Some(queue) = self.queues.of(&change.kind) {
            queue.remove(change.due, (change.entry, slot));
        }
        self.unorder(slot, &change);
        self.remove_commit(slot, &change);
        self.screening.remove(slot, &change);
        self.overwrites.remove(slot);
        self.end_withdrawal(slot, &change);
        if change.since != change.entry {
            self.overdue.remove(&(change.since, slot));
        }
        match &change.kind {
            ChangeKind::Put(known) => {
                self.unpair(slot, &known.hash());
                self.puts.remove(&(hash_prefix(&known.hash()), slot));
                self.lag.objects -= 1;
                self.lag.bytes = self.lag.bytes.saturating_sub(known.size());
            }
            ChangeKind::Delete => {
                self.lag.removals -= 1;
                self.unconfirmed -= usize::from(!change.confirmed);
                self.renames.moved.remove(&slot);
            }
            ChangeKind::Unread(size, _) => {
                self.unreadable.remove(&slot);
                self.lag.objects -= 1;
                self.lag.bytes = self.lag.bytes.saturating_sub(*size);
            }
        }
        if change.conflict {
            self.conflicts.remove(&slot);
        }
        Some(change)
    }

    /// Removes and returns a change that was applied or superseded, and settles its entry.
    pub(super) fn settle_change(&mut self, slot: usize) -> Option<Change> {
        let change = self.clear_change(slot)?;
        if !change.implied {
            self.progress.insert(change.entry);
        } else if let Some((entry, removals)) = &mut self.complete {
            *removals -= 1;
            if *removals == 0 {
                self.progress.insert(*entry);
            }
        }
        Some(change)
    }

    /// Creates the task for a key's change and marks it as in flight. `None` if the index has failed.
    pub(super) fn issue(&mut self, slot: usize) -> Option<Task> {
        let (key, object) = self.objects.get(slot)?;
        let key = key.clone();
        let change = object.change()?;
        let entry = change.entry;
        let due = change.due;
        let (task, version) = match &change.kind {
            ChangeKind::Put(known) => {
                let put: Put = known.put(key.clone());
                // A HEAD costs less than a wasted transfer.
                let unknown = if change.tried { PriorState::Other } else { PriorState::Nothing };
                let before = match &object.stored {
                    None => unknown,
                    Some(_) if object.certainty == Certainty::MaybeWritten => unknown,
                    Some(_) if !object.is_certain(false) => PriorState::Other,
                    Some(stored) if stored.is_like(known) => PriorState::Same,
                    Some(stored) if stored.hash() == known.hash() => PriorState::Content,
                    Some(_) => PriorState::Other,
                };
                (Task::Store { key, entry, put, before }, Some(known.clone()))
            }
            ChangeKind::Delete => {
                let hash = object.stored.as_ref()?.hash();
                (Task::Remove { key, entry, hash }, None)
            }
            ChangeKind::Unread(..) => return None,
        };
        if let Some(queue) = self.queues.of(&change.kind) {
            queue.remove(due, (entry, slot));
        }
        self.mark_uncertain(slot, version.clone());
        self.track(slot);
        let work = self.objects.get_mut(slot)?.work.as_mut()?;
        let in_flight =
            work.in_flight.insert(Box::new(InFlight { entry, is_current: true, is_deleted: false, version }));
        self.large += usize::from(in_flight.is_large());
        (!self.index.is_failed()).then_some(task)
    }

    /// Removes the task in flight for this key and entry, and returns it with its slot. A superseded one is ended instead.
    /// `is_done`: the task has changed the destination.
    pub(super) fn take_current(&mut self, key: &ObjectKey, entry: u64, is_done: bool) -> Option<(usize, InFlight)> {
        let slot = self.objects.slot(key)?;
        let work = self.objects.get_mut(slot)?.work.as_mut()?;
        let in_flight = *work.in_flight.take_if(|in_flight| in_flight.entry == entry)?;
        self.large -= usize::from(in_flight.is_large());
        self.order.end_prefetch(slot);
        let is_tracked = !self.untracked_tasks.remove(&slot);
        if let Some(stored) = &in_flight.version {
            self.unpair(slot, &stored.hash());
        }
        if !in_flight.is_current {
            self.end_superseded(slot, in_flight.is_deleted, in_flight.version.filter(|_| is_done), is_tracked);
            return None;
        }
        Some((slot, in_flight))
    }

    /// Releases the key of a superseded task. `stored` is the version that the task wrote, if any.
    fn end_superseded(&mut self, slot: usize, is_deleted: bool, stored: Option<ObjectVersion>, is_tracked: bool) {
        match stored {
            Some(_) => self.advance(slot),
            None => self.missed.extend(self.objects.get(slot).filter(|_| is_deleted).map(|(key, _)| key.clone())),
        }
        let Some(object) = self.objects.get_mut(slot) else { return };
        // With `Deletes::Keep`, a key of this epoch without a change was deleted by the author and is no longer
        // tracked.
        let forgotten = self.deletes == Deletes::Keep && object.epoch == self.epoch && object.change().is_none();
        if forgotten {
            self.set_stored(slot, None, Certainty::Certain);
        } else if stored.is_some() && is_tracked {
            self.set_stored(slot, stored, Certainty::MaybeChanged);
        }
        self.enqueue(slot);
        self.prune(slot);
    }

    /// Applies `update` to a key's change and schedules its retry.
    pub(super) fn retry(&mut self, slot: usize, due: u64, update: impl FnOnce(&mut Change)) {
        let Some(change) = self.objects.get_mut(slot).and_then(|object| object.change_mut()) else { return };
        update(change);
        (change.due, change.tried) = (due, true);
        if let Some(queue) = self.queues.of(&change.kind).filter(|_| !change.is_parked()) {
            queue.push_later(due, (change.entry, slot));
        }
    }

    /// Frees an idle key's work state, and its slot if it has no copy.
    pub(super) fn prune(&mut self, slot: usize) {
        let Some(object) = self.objects.get_mut(slot) else { return };
        if object.work.take_if(|work| work.change.is_none() && work.in_flight.is_none()).is_some() {
            self.busy.remove(&slot);
        }
        if object.work.is_none() && object.stored.is_none() {
            self.objects.remove(slot);
        }
    }
}
