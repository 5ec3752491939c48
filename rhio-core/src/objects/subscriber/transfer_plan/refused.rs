//! What the local bucket refuses for now. Only another try tells whether it still does, and costs all of an object's content:
//! so of those that are refused for one reason one is tried at a time. When it lands, all others are tried.

use std::collections::BTreeSet;

use super::{TransferPlan, wait_after};
use crate::object::ObjectKey;

/// Why a bucket does not take an object now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// There is no room for it. The smallest is tried first.
    Full,
    /// It may not be written. That is often so for all that is in a folder.
    Forbidden,
    /// What has its key must stay as it is.
    Retained,
}

/// Whom a reason is about: for what is forbidden, objects in the same folder at the top.
pub(super) type Reason = (Refusal, Box<str>);

fn reason(why: Refusal, key: &ObjectKey) -> Reason {
    let folder = match why {
        Refusal::Forbidden => key.as_str().split_once('/').map_or("", |(folder, _)| folder),
        Refusal::Full | Refusal::Retained => "",
    };
    (why, folder.into())
}

/// Objects that are refused for one reason.
#[derive(Debug, Default)]
pub(super) struct Refused {
    /// The one that is tried, or is to be next.
    trial: Option<usize>,
    /// When that is due, and how often one was refused.
    due: u64,
    failures: u32,
    /// The others, in the order in which they are tried.
    waiting: BTreeSet<(u64, usize)>,
}

impl TransferPlan {
    /// The bucket has refused an object, and may refuse others for the same reason.
    pub fn refuse(&mut self, key: &ObjectKey, entry: u64, why: Refusal, now_ms: u64) {
        // A marker that waits for its data cannot take a turn. Nor can a marker's delete wait for one: it may block the trial.
        let wish = self.objects.slot(key).and_then(|slot| Some((slot, self.wish(slot)?)));
        if wish.is_some_and(|(slot, wish)| wish.is_gated || self.withdrawn_folder(slot, wish).is_some()) {
            return self.fail(key, entry, now_ms);
        }
        let Some((slot, flying)) = self.land_flying(key, entry) else { return };
        if !flying.wanted {
            return self.free(slot, flying.is_deleted, None);
        }
        if self.wish(slot).is_none() {
            // A new epoch has begun, which has not said it yet.
            return self.tidy(slot);
        }
        if self.refusal(slot).is_some_and(|(before, _)| before != why) {
            self.admit(slot, false);
        }
        let size = flying.here.map_or(0, |here| here.size());
        // Else they take turns.
        let rank = if why == Refusal::Full { size } else { now_ms };
        if let Some(wish) = self.objects.get_mut(slot).and_then(|object| object.wish_mut()) {
            (wish.refused, wish.failures) = (Some((why, rank)), wish.failures.saturating_add(1));
        }
        let reason = reason(why, key);
        let group = self.refused.entry(reason.clone()).or_default();
        group.trial.take_if(|trial| *trial == slot);
        if group.trial.is_none() {
            group.due = now_ms.saturating_add(wait_after(group.failures));
            group.failures = group.failures.saturating_add(1);
        }
        group.waiting.insert((rank, slot));
        self.try_next(&reason);
    }

    /// Whether an object was refused and is tried to see whether it still is.
    pub fn is_trial(&self, key: &ObjectKey) -> bool {
        self.objects.slot(key).is_some_and(|slot| self.refusal(slot).is_some())
    }

    fn refusal(&self, slot: usize) -> Option<(Refusal, u64)> {
        self.wish(slot)?.refused
    }

    /// Has another one tried if none is.
    fn try_next(&mut self, reason: &Reason) {
        let Some(group) = self.refused.get_mut(reason).filter(|group| group.trial.is_none()) else { return };
        let due = group.due;
        match group.waiting.pop_first() {
            Some((_, slot)) => {
                group.trial = Some(slot);
                self.retry(slot, due, |_| ());
            }
            None => drop(self.refused.remove(reason)),
        }
    }

    /// An object does not count as refused any more: it has landed, or something else has become of it.
    pub(super) fn admit(&mut self, slot: usize, landed: bool) {
        let Some((why, rank)) = self.refusal(slot) else { return };
        let Some(reason) = self.objects.get(slot).map(|(key, _)| reason(why, key)) else { return };
        if let Some(wish) = self.objects.get_mut(slot).and_then(|object| object.wish_mut()) {
            wish.refused = None;
        }
        if landed {
            let group = self.refused.remove(&reason).unwrap_or_default();
            return self.try_all(group);
        }
        if let Some(group) = self.refused.get_mut(&reason) {
            group.waiting.remove(&(rank, slot));
            group.trial.take_if(|trial| *trial == slot);
            self.try_next(&reason);
        }
    }

    fn try_all(&mut self, group: Refused) {
        for (_, slot) in group.waiting {
            self.retry(slot, 0, |wish| wish.refused = None);
        }
    }

    /// Somebody wants everything to be tried now.
    pub(super) fn admit_all(&mut self) {
        for group in std::mem::take(&mut self.refused).into_values() {
            self.try_all(group);
        }
    }
}
