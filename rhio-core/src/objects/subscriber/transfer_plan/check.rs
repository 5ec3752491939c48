//! Comparing what should be here with what the local bucket lists. What an app deletes here stays away, until somebody asks
//! for it: then everything that the author has and the bucket lacks is wanted again.

#![expect(clippy::indexing_slicing, reason = "slots are given by the table itself")]

use super::state::{Trust, What, Wish};
use super::{Lag, TransferPlan};
use crate::object::ObjectKey;

/// Which keys were listed, by slot. A slot that another key has taken meanwhile was filled since: it is here.
#[derive(Debug, Default)]
pub(super) struct Check(Vec<Listed>);

/// What a listing says of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Listed {
    #[default]
    Not,
    /// Something else is there than should be.
    Other,
    AsItShould,
}

impl TransferPlan {
    /// A listing of the local bucket begins.
    pub fn begin_check(&mut self) {
        self.check = Some(Check::default());
        self.selection.begin_check();
    }

    /// The listing has an object of this size, and this is the local bucket's name for its version.
    pub fn see(&mut self, key: &ObjectKey, size: u64, etag: &str) {
        let Some(slot) = self.objects.slot(key) else { return self.selection.see(key, size, etag) };
        match self.objects.get(slot).and_then(|(_, object)| object.here.as_ref()) {
            Some(here) if here.differs(size, etag) => self.mark(slot, Listed::Other),
            Some(_) => self.mark(slot, Listed::AsItShould),
            None => {}
        }
    }

    /// It is there, whatever the listing said or will say.
    pub(super) fn mark_seen(&mut self, slot: usize) {
        self.mark(slot, Listed::AsItShould);
    }

    fn mark(&mut self, slot: usize, listed: Listed) {
        if let Some(Check(seen)) = &mut self.check {
            if seen.len() <= slot {
                seen.resize(slot + 1, Listed::Not);
            }
            seen[slot] = listed;
        }
    }

    /// The listing has told everything. What it lacks is wanted again, and so is at once what waits for another try.
    /// Returns what is lacking now. The progress changes: what is missing is not settled any more.
    pub fn end_check(&mut self) -> Lag {
        let Some(Check(seen)) = self.check.take().filter(|_| !self.replaying) else { return self.lag };
        let listed = |slot: usize| seen.get(slot).copied().unwrap_or_default();
        let idle =
            self.objects.iter_from(0).filter(|(_, _, object)| object.wish().is_none() && object.flying().is_none());
        let missing = idle.filter(|(slot, _, object)| object.counts().is_some() && listed(*slot) != Listed::AsItShould);
        for slot in missing.map(|(slot, _, _)| slot).collect::<Vec<_>>() {
            self.miss(slot, listed(slot) == Listed::Other);
        }
        self.selection.end_check();
        self.admit_all();
        self.queues.small.hurry();
        self.queues.large.hurry();
        self.lag
    }

    /// What should be under a key is not there; perhaps something else is, which must be looked at before.
    pub(super) fn miss(&mut self, slot: usize, is_taken: bool) {
        let Some((_, object)) = self.objects.get(slot) else { return };
        let (here, entry, said) = (object.here.clone(), object.entry, object.said == self.epoch);
        if is_taken {
            self.set_trust(slot, Trust::Belief);
        } else {
            self.set_here(slot, None, Trust::Sure);
        }
        // What this epoch has not said yet it will say, or it is gone at the author, too.
        if let Some(known) = here.filter(|_| said) {
            self.progress.remove(entry);
            self.add_wish(slot, Wish::new(entry, What::Put(known)));
        }
        self.tidy(slot);
    }
}
