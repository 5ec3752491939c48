//! Holds back each put until the caller has admitted its content.
//!
//! Admissions are not checkpointed: after a restart, every outstanding put is checked again.

use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;

use super::object::{Admission, Change, Object};
use super::objects::Objects;
use super::queue::Item;
use crate::ObjectVersion;
use crate::index::{Index, Set, hash_prefix};

/// The puts that are held back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdmissionCounts {
    pub pending: u64,
    pub denied: u64,
    pub denied_bytes: u64,
}

#[derive(Debug)]
pub struct Screening {
    is_on: bool,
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
        let Some(version) = change.version().filter(|_| self.is_on) else { return };
        self.unchecked.remove(&(change.entry, slot));
        self.counts.count(change.admission, version.size(), u64::saturating_sub);
    }

    pub fn is_on(&self) -> bool {
        self.is_on
    }

    pub fn set_on(&mut self, is_on: bool) {
        self.is_on = is_on;
    }

    pub fn counts(&self) -> AdmissionCounts {
        self.counts
    }

    /// The oldest puts whose admission has to be looked up.
    pub fn take_unchecked(&mut self, objects: &Objects, max: usize) -> Vec<(ObjectKey, BlobHash)> {
        let put = |(_, slot): Item| {
            let (key, object) = objects.get(slot)?;
            Some((key.clone(), object.change()?.version()?.hash()))
        };
        std::iter::from_fn(|| self.unchecked.pop_first()).filter_map(put).take(max).collect()
    }

    /// Suspends the grants of this content, or with `None` of any, and has it looked up again.
    pub fn recheck(&mut self, objects: &mut Objects, hash: Option<&BlobHash>) {
        let puts = objects.pending().puts().len();
        // As after a load: nothing is granted, and nothing has been looked up.
        if self.unchecked.len() == puts && self.counts.pending + self.counts.denied == puts as u64 {
            return;
        }
        let (first, last) = hash.map(hash_prefix).map_or((0, u64::MAX), |prefix| (prefix, prefix));
        let next = |puts: &Set<(u64, usize)>, from| puts.iter_from(from).next().filter(|(prefix, _)| *prefix <= last);
        let mut from = (first, 0);
        while self.is_on
            && let Some((prefix, slot)) = next(objects.pending().puts(), from)
        {
            from = (prefix, slot + 1);
            objects.trim();
            let Some(&Change { entry, admission, .. }) = objects.change(slot) else { continue };
            self.unchecked.insert((entry, slot));
            if admission == Admission::Granted {
                self.set(objects, slot, Admission::Pending);
            }
        }
    }

    pub fn set(&mut self, objects: &mut Objects, slot: usize, admission: Admission) {
        let Some(change) = objects.change_mut(slot) else { return };
        let size = change.version().map_or(0, ObjectVersion::size);
        self.counts.count(std::mem::replace(&mut change.admission, admission), size, u64::saturating_sub);
        self.counts.count(admission, size, u64::saturating_add);
    }

    /// The puts that are not admitted, in no order. Of a long backlog, it examines only a part.
    pub fn unadmitted<'a>(&self, objects: &'a Objects) -> impl Iterator<Item = (&'a ObjectKey, BlobHash, Admission)> {
        const MAX_EXAMINED: usize = 4096;
        let AdmissionCounts { pending, denied, .. } = self.counts;
        let is_held = |object: &Object| object.change().is_some_and(|change| change.admission != Admission::Granted);
        let slots = objects.pending().puts().iter().take(MAX_EXAMINED);
        let rows = slots.filter_map(|(_, slot)| objects.rows().view_slot(slot));
        let puts = rows.filter(move |row| is_held(&row.value)).filter_map(|row| {
            let (key, object) = objects.rows().pin(row);
            let change = object.change()?;
            Some((key, change.version()?.hash(), change.admission))
        });
        puts.take(usize::try_from(pending + denied).unwrap_or(usize::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{Rows, hash, key, put_change};
    use super::*;

    /// The puts `a` and `b`, both looked up.
    fn screened() -> (Rows, Screening) {
        let mut rows = Rows::empty();
        let mut screening = Screening::new(&rows.index);
        screening.set_on(true);
        for (name, content) in [("a", 1), ("b", 2)] {
            let mut change = put_change(content.into(), content);
            screening.add(rows.slot(name), &mut change);
            rows.queue(name, change);
        }
        assert_eq!(screening.take_unchecked(&rows.objects, 9), [(key("a"), hash(1)), (key("b"), hash(2))]);
        (rows, screening)
    }

    #[test]
    fn the_counts_follow_the_admissions() {
        let (mut rows, mut screening) = screened();
        screening.set(&mut rows.objects, 1, Admission::Denied);
        assert_eq!(screening.counts(), AdmissionCounts { pending: 1, denied: 1, denied_bytes: 2 });
        screening.remove(1, &rows.objects.take_change(1).unwrap());
        assert_eq!(screening.counts(), AdmissionCounts { pending: 1, ..AdmissionCounts::default() });
    }

    #[test]
    fn a_recheck_suspends_only_the_grants_of_its_content() {
        let (mut rows, mut screening) = screened();
        (0..2).for_each(|slot| screening.set(&mut rows.objects, slot, Admission::Granted));
        screening.recheck(&mut rows.objects, Some(&hash(2)));
        assert_eq!(screening.unadmitted(&rows.objects).collect::<Vec<_>>(), [(&key("b"), hash(2), Admission::Pending)]);
        assert_eq!(screening.take_unchecked(&rows.objects, 9), [(key("b"), hash(2))]);
    }
}
