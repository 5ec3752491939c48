//! Holds back each put until the caller has admitted its content.
//!
//! Admissions are not checkpointed: after a restart, every outstanding put is checked again.

use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use serde::{Deserialize, Serialize};

use super::queue::Item;
use super::state::{Change, ChangeKind, Object};
use super::{LiveObject, TransferPlan};
use crate::ObjectVersion;
use crate::index::{Index, Set, hash_prefix};

/// Whether content may be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admission {
    Granted,
    Pending,
    Denied,
}

/// The puts that are held back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdmissionCounts {
    pub pending: u64,
    pub denied: u64,
    pub denied_bytes: u64,
}

#[derive(Debug)]
pub(super) struct Screening {
    pub is_on: bool,
    unchecked: Set<Item>,
    counts: AdmissionCounts,
}

impl AdmissionCounts {
    fn count(&mut self, admission: Admission, size: u64, apply: fn(u64, u64) -> u64) {
        match admission {
            Admission::Granted => {}
            Admission::Pending => self.pending = apply(self.pending, 1),
            Admission::Denied => {
                (self.denied, self.denied_bytes) = (apply(self.denied, 1), apply(self.denied_bytes, size));
            }
        }
    }
}

fn content(change: &Change) -> Option<&ObjectVersion> {
    if let ChangeKind::Put(known) = &change.kind { Some(known) } else { None }
}

impl Screening {
    pub fn new(index: &Index) -> Self {
        Self { is_on: false, unchecked: Set::scratch(index), counts: AdmissionCounts::default() }
    }

    pub fn add(&mut self, slot: usize, change: &mut Change) {
        if !self.is_on || !change.is_put() {
            return;
        }
        self.unchecked.insert((change.entry, slot));
        self.counts.pending += 1;
        change.admission = Admission::Pending;
    }

    pub fn remove(&mut self, slot: usize, change: &Change) {
        let Some(known) = content(change).filter(|_| self.is_on) else { return };
        self.unchecked.remove(&(change.entry, slot));
        self.counts.count(change.admission, known.size(), u64::saturating_sub);
    }
}

impl TransferPlan {
    /// Takes a put out of its queue, unless it is admitted. Returns whether it did.
    pub(super) fn hold(&mut self, slot: usize) -> bool {
        if self.change(slot).is_none_or(|change| change.admission == Admission::Granted) {
            return false;
        }
        self.park(slot)
    }

    /// Takes a put out of its queue until it is enqueued again. Returns whether the slot has one.
    pub(super) fn park(&mut self, slot: usize) -> bool {
        // It cannot be the trial for other refused objects.
        self.clear_refusal(slot, false);
        let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut) else { return false };
        self.queues.of(&change.kind).into_iter().for_each(|queue| queue.remove(change.due, (change.entry, slot)));
        change.is_held = true;
        self.track(slot);
        true
    }
}

impl TransferPlan {
    /// Starts no put before [`TransferPlan::set_admission`] grants it. To be called before anything is received.
    #[must_use]
    pub fn with_screening(mut self, is_on: bool) -> Self {
        self.screening.is_on = is_on;
        self
    }

    /// The oldest puts whose admission has to be looked up.
    pub fn take_unchecked(&mut self, max: usize) -> Vec<(ObjectKey, BlobHash)> {
        let put = |(_, slot): Item| {
            let (key, object) = self.objects.get(slot)?;
            Some((key.clone(), content(object.change()?)?.hash()))
        };
        std::iter::from_fn(|| self.screening.unchecked.pop_first()).filter_map(put).take(max).collect()
    }

    /// The admission of this content may have changed; with `None`, that of any. A grant is suspended until it is set again.
    pub fn recheck_admission(&mut self, hash: Option<&BlobHash>) {
        let Screening { unchecked, counts, .. } = &self.screening;
        // As after a load: nothing is granted, and nothing has been looked up.
        if unchecked.len() == self.puts.len() && counts.pending + counts.denied == self.puts.len() as u64 {
            return;
        }
        let (first, last) = hash.map(hash_prefix).map_or((0, u64::MAX), |prefix| (prefix, prefix));
        let next = |puts: &Set<(u64, usize)>, from| puts.iter_from(from).next().filter(|(prefix, _)| *prefix <= last);
        let mut from = (first, 0);
        while self.screening.is_on
            && let Some((prefix, slot)) = next(&self.puts, from)
        {
            from = (prefix, slot + 1);
            self.objects.trim();
            let Some((entry, admission)) = self.change(slot).map(|change| (change.entry, change.admission)) else {
                continue;
            };
            self.screening.unchecked.insert((entry, slot));
            if admission == Admission::Granted {
                self.change_admission(slot, Admission::Pending);
            }
        }
    }

    /// Records a lookup. Returns `false`, and does nothing, unless the key still waits for this content.
    pub fn set_admission(&mut self, key: &ObjectKey, hash: &BlobHash, admission: Admission) -> bool {
        let is_wanted = |slot: &usize| self.change(*slot).and_then(content).is_some_and(|known| known.hash() == *hash);
        let Some(slot) = self.objects.slot(key).filter(is_wanted) else { return false };
        self.change_admission(slot, admission);
        if admission != Admission::Granted {
            // The delete of a rename must not wait for a copy that may never be made.
            self.unpair(slot, hash);
        } else if let Some(change) =
            self.objects.get_mut(slot).and_then(Object::change_mut).filter(|change| change.is_held)
        {
            change.is_held = false;
            self.enqueue(slot);
        }
        true
    }

    fn change_admission(&mut self, slot: usize, admission: Admission) {
        let Some(change) = self.objects.get_mut(slot).and_then(Object::change_mut) else { return };
        let size = content(change).map_or(0, ObjectVersion::size);
        self.screening.counts.count(std::mem::replace(&mut change.admission, admission), size, u64::saturating_sub);
        self.screening.counts.count(admission, size, u64::saturating_add);
    }

    /// An object with this content that is stored, or else one that awaits admission.
    pub fn locate_selected(&self, hash: &BlobHash) -> Option<LiveObject<'_>> {
        let stored = self.find(hash).and_then(|key| self.live_object(key));
        let stored = stored.filter(|object| object.known.is_some_and(|known| known.hash() == *hash));
        stored.or_else(|| self.locate_pending(hash).filter(|_| self.screening.is_on))
    }

    pub fn screened(&self) -> AdmissionCounts {
        self.screening.counts
    }

    /// The puts that are not admitted, in no order. Of a long backlog, it examines only a part.
    pub fn unadmitted(&self) -> impl Iterator<Item = (&ObjectKey, BlobHash, Admission)> {
        const MAX_EXAMINED: usize = 4096;
        let AdmissionCounts { pending, denied, .. } = self.screening.counts;
        let is_held = |object: &Object| object.change().is_some_and(|change| change.admission != Admission::Granted);
        let rows = self.puts.iter().take(MAX_EXAMINED).filter_map(|(_, slot)| self.objects.view_slot(slot));
        let puts = rows.filter(move |row| is_held(&row.value)).filter_map(|row| {
            let (key, object) = self.objects.pin(row);
            let change = object.change()?;
            Some((key, content(change)?.hash(), change.admission))
        });
        puts.take(usize::try_from(pending + denied).unwrap_or(usize::MAX))
    }
}
