//! What the author of a catalog is to look at, and what it is to say. Listings, and looks at single objects, go in; looks
//! that are to be taken, and entries in their order, come out.
//!
//! One object that can't be read holds up nothing: it is tried again with growing waits, and the catalog says that it is
//! there and unread. An object is left alone until it has been still for a while, where that is wanted. What seems to be
//! gone is believed only of a bucket that is there ([`missing`]).
//!
//! **The mark.** [`CatalogEntry::Complete`] says that what an older epoch had and this one has not said is gone. So it
//! waits for all that the first listing brought, and for every key of older epochs: gone for certain, or said again.
//! What nobody can look at now is said again as it was.

mod barriers;
mod failures;
mod mismatches;
mod missing;
mod recent;
mod request;
mod withdrawals;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::inventory::{Ended, Inventory, Observed};
use crate::log::catalog::{Catalog, CatalogEntry, Put, Unread};
use crate::object::{Attributes, ObjectKey};
use crate::objects::Known;
use barriers::Barriers;
use failures::{Failure, Failures};
use mismatches::{Oddities, STILL};
use missing::{Missing, Next};
use recent::Recent;
pub use request::{ScanRequest, ScanResult, ScannedObject};
use withdrawals::Withdrawals;

/// Waits before an object that could not be read is read again, in milliseconds: the first, and the longest.
const RETRY_MS: (u64, u64) = (2_000, 300_000);
/// From so many failures on an object counts as unread: one may be a hiccup.
const FAILURES: u32 = 2;
/// The same for an object that is another one whenever it is read.
const CHANGES: u32 = 8;
/// What is said of that.
const RESTLESS: &str = "it is written to all the time";
/// What is said of an object that seems to be gone, as all others do, or that is listed again and again all the same.
const AWAY: &str = "the bucket lacks what it has just listed";

/// What is said of a name that hides what is behind it.
const BEHIND: &str = "its author can't look behind this name";

/// An object that has not been still for long enough.
#[derive(Debug)]
struct Young {
    seen: ScannedObject,
    /// When it may be read, if it stays as it is.
    due: u64,
    alarm: u64,
}

/// The author's side of one epoch.
#[derive(Debug, Default)]
pub struct ScanScheduler {
    /// How long an object must have been still, in milliseconds.
    settle: u64,
    /// The mark was said.
    complete: bool,
    /// A listing that began in this epoch has come to its end.
    listed: bool,
    /// What older epochs knew, until this one is complete.
    remembered: Inventory,
    /// Keys that the mark waits for.
    unsaid: BTreeSet<ObjectKey>,
    waiting: VecDeque<CatalogEntry>,
    queue: VecDeque<ScanRequest>,
    /// Keys that are in one of the above, or out, or being said: a listing does not bring them in again.
    busy: BTreeSet<ObjectKey>,
    /// Those of them to which something may have happened meanwhile.
    hinted: BTreeSet<ObjectKey>,
    /// Those of them that are only looked at again: the catalog says already what is known of them.
    again: BTreeSet<ObjectKey>,
    failing: Failures,
    /// Objects that have changed a moment ago.
    young: BTreeMap<ObjectKey, Young>,
    /// When to think of them again.
    alarms: BTreeSet<(u64, ObjectKey)>,
    recent: Recent,
    odd: Oddities,
    /// All of these are busy.
    missing: Missing,
    /// Commit markers that wait for their data. They are busy too.
    barriers: Barriers,
    /// Entries that wait for a check of their folder's marker. They are busy too.
    withdrawals: Withdrawals,
}

impl ScanScheduler {
    /// Begins, with what older epochs knew; `complete`: this epoch has said its mark. An object is left alone until it has
    /// been still for `settle` milliseconds.
    pub fn new(remembered: Inventory, complete: bool, settle: u64) -> Self {
        Self { settle, complete, remembered, ..Self::default() }
    }

    /// What older epochs knew, until this one is complete.
    pub fn remembered(&self) -> &Inventory {
        &self.remembered
    }

    /// A listing found an object. `held`: this node is writing it itself, and will [announce](Self::announce) it.
    pub fn see(&mut self, inventory: &mut Inventory, seen: ScannedObject, held: bool, now_ms: u64) {
        let observed = inventory.observe(&seen.key, seen.size, seen.modified, &seen.etag);
        self.missing.list(&seen.key);
        if !held {
            self.weigh(inventory, seen, observed, now_ms);
        }
    }

    /// A listing could not look behind a name. Readers of older epochs may have objects from there, of which this one knows
    /// nothing: before the mark is said they are told that these are no more certain to be gone than to be there.
    pub fn hide(&mut self, inventory: &mut Inventory, name: &str) {
        let Some(unread) = Unread::hidden(name, BEHIND) else { return };
        if !inventory.see_unread(&unread.key) && !self.complete && !self.busy.contains(&unread.key) {
            self.say(inventory, CatalogEntry::Unread(unread));
        }
    }

    fn weigh(&mut self, inventory: &Inventory, seen: ScannedObject, observed: Observed, now_ms: u64) {
        match observed {
            Observed::Same => {
                self.odd.clear(&seen.key);
                self.clear(&seen.key);
            }
            Observed::Foreign => {
                self.unsaid.remove(&seen.key);
            }
            Observed::BecameForeign => self.say_gone(inventory, seen.key),
            Observed::New | Observed::Changed => self.notice(inventory, seen, now_ms),
        }
    }

    /// An object is there that the catalog does not tell of.
    fn notice(&mut self, inventory: &Inventory, seen: ScannedObject, now_ms: u64) {
        let key = &seen.key;
        let waits = self.failing.get(key).is_some_and(|one| one.due > now_ms && one.seen.as_ref() == Some(&seen));
        let is_odd = !inventory.is_unread(key) && self.odd.is_sure(&seen, now_ms);
        if is_odd && !self.barriers.holds(key) {
            // The catalog has it: the mark need not wait for it.
            self.unsaid.remove(key);
        }
        if is_odd || waits || self.busy.contains(key) {
            return;
        }
        let known = self.remembered.get(key).filter(|known| known.is_version(seen.size, seen.modified, &seen.etag));
        if let Some(put) = known.map(|known| known.put(key.clone())) {
            return self.say(inventory, CatalogEntry::Put(put));
        }
        if self.is_still(inventory, &seen, now_ms) {
            // What was given last time need not be read again, nor what the catalog has when the listing is behind it.
            let is_behind = inventory.get(&seen.key).is_some_and(|known| seen.modified < known.modified());
            let exact = self.settle > 0 || is_behind || self.odd.has(&seen.key);
            self.enqueue(ScanRequest::Read { seen, exact });
        }
    }

    /// What is known of an object that looks like this, whatever its time is.
    fn known<'a>(&'a self, inventory: &'a Inventory, seen: &ScannedObject) -> Option<&'a Known> {
        let known = inventory.get(&seen.key).or_else(|| self.remembered.get(&seen.key));
        known.filter(|known| known.is_version_at_any_time(seen.size, &seen.etag))
    }

    /// Whether an object has been still for long enough; one that was not is read in time.
    fn is_still(&mut self, inventory: &Inventory, seen: &ScannedObject, now_ms: u64) -> bool {
        // The bucket's clock may be ahead of ours.
        let mut due = seen.modified.min(now_ms).saturating_add(self.settle);
        if self.known(inventory, seen).is_some() {
            // Only its time is another, which may be that of the answer.
            due = due.max(now_ms.saturating_add(STILL));
        }
        if due <= now_ms {
            self.ripen(&seen.key);
            return true;
        }
        match self.young.get_mut(&seen.key) {
            Some(young) if young.seen.is_like(seen) => {}
            // One that never is still is thought of all the same.
            Some(young) => (young.seen, young.due) = (seen.clone(), due),
            None => self.wait_for(seen.clone(), due),
        }
        false
    }

    fn wait_for(&mut self, seen: ScannedObject, due: u64) {
        self.alarms.insert((due, seen.key.clone()));
        self.young.insert(seen.key.clone(), Young { seen, due, alarm: due });
    }

    /// It does not wait to become still any more.
    fn ripen(&mut self, key: &ObjectKey) -> Option<Young> {
        let young = self.young.remove(key)?;
        self.alarms.remove(&(young.alarm, key.clone()));
        Some(young)
    }

    /// Something may have happened to an object, perhaps to its attributes alone.
    pub fn hint(&mut self, key: ObjectKey) {
        match self.busy.contains(&key) {
            true => drop(self.hinted.insert(key)),
            false => self.enqueue(ScanRequest::Glance(key)),
        }
    }

    /// What the bucket gives as a version is not what the catalog says of it: one of the two was read wrongly. It is read
    /// once more.
    pub fn doubt(&mut self, inventory: &Inventory, key: &ObjectKey) {
        let Some(known) = inventory.get(key).filter(|_| !self.busy.contains(key)) else { return };
        let (size, modified, etag) = (known.size(), known.modified(), known.etag().into_owned());
        // One whose time is never the same would not be read.
        let exact = !self.odd.has(key);
        self.enqueue(ScanRequest::Read { seen: ScannedObject { key: key.clone(), size, modified, etag }, exact });
    }

    /// Looks again at what was busy when something happened to it.
    fn follow_hint(&mut self, key: &ObjectKey) {
        if !self.busy.contains(key) && self.hinted.remove(key) {
            self.enqueue(ScanRequest::Glance(key.clone()));
        }
    }

    /// The listing ended; `complete` when every page of it came.
    pub fn end_listing(&mut self, inventory: &mut Inventory, complete: bool, now_ms: u64) -> Ended {
        let ended = inventory.end_listing(complete);
        self.missing.end_listing(matches!(ended, Ended::Gone(_)));
        let Ended::Gone(gone) = &ended else { return ended };
        for key in gone {
            self.find(key.clone());
        }
        self.follow_failures(inventory, now_ms);
        self.review_all(inventory);
        if !std::mem::replace(&mut self.listed, true) && !self.complete {
            // What was read once and in vain is neither waiting to be read nor told of yet.
            let unread = self.failing.iter().filter(|(_, failure)| failure.is_untold() && failure.seen.is_some());
            let unread = unread.map(|(key, _)| key);
            self.unsaid = self.busy.iter().chain(self.young.keys()).chain(unread).cloned().collect();
            let older: Vec<_> = self.remembered.keys().filter(|key| !inventory.holds(key)).cloned().collect();
            for key in older {
                // What was listed is on its way.
                if !self.young.contains_key(&key) && self.failing.get(&key).is_none() {
                    self.find(key.clone());
                }
                self.unsaid.insert(key);
            }
        }
        ended
    }

    /// One that could not be read and was not listed since may be gone, which would never be known otherwise.
    fn follow_failures(&mut self, inventory: &Inventory, now_ms: u64) {
        let listing = inventory.listing();
        // The catalog's own are looked for when a listing lacks them.
        let is_due = |(key, failure): &(&ObjectKey, &Failure)| {
            failure.due <= now_ms && failure.vanished != Some(listing) && !inventory.is_unread(key)
        };
        let due = self.failing.iter().filter(is_due);
        let due: Vec<_> = due.map(|(key, one)| (key.clone(), one.hinted, one.vanished.is_some())).collect();
        for (key, hinted, vanished) in due {
            if vanished && !self.busy.contains(&key) && !self.is_missed(inventory, &key) {
                self.clear(&key);
            } else if hinted && inventory.holds(&key) {
                self.hint(key);
            } else {
                self.find(key);
            }
        }
    }

    /// Whether somebody was told of it, or waits for it.
    fn is_missed(&self, inventory: &Inventory, key: &ObjectKey) -> bool {
        inventory.holds(key) || self.unsaid.contains(key)
    }

    fn find(&mut self, key: ObjectKey) {
        if !self.busy.contains(&key) {
            self.enqueue(ScanRequest::Find(key));
        }
    }

    fn enqueue(&mut self, look: ScanRequest) {
        self.occupy(look.key().clone());
        self.queue.push_back(look);
    }

    fn occupy(&mut self, key: ObjectKey) {
        if self.failing.get(&key).is_some_and(|failure| failure.told) {
            self.again.insert(key.clone());
        }
        self.busy.insert(key);
    }

    fn free(&mut self, key: &ObjectKey) {
        self.again.remove(key);
        self.busy.remove(key);
    }

    /// What to look at next, if anything is due.
    pub fn next(&mut self, inventory: &Inventory, now_ms: u64) -> Option<ScanRequest> {
        while let Some((_, key)) = self.alarms.first().filter(|(due, _)| *due <= now_ms).cloned() {
            let Some(Young { seen, due, .. }) = self.ripen(&key) else { break };
            if due > now_ms {
                let look = ScanRequest::Read { seen: seen.clone(), exact: true };
                self.fail(inventory, &look, RESTLESS, (CHANGES, 0), now_ms);
                self.wait_for(seen, due);
            } else if !self.busy.contains(&key) {
                self.enqueue(ScanRequest::Read { seen, exact: true });
            }
        }
        while let Some(key) = self.recent.take(now_ms) {
            if !self.busy.contains(&key) {
                self.again.insert(key.clone());
            }
            self.hint(key);
        }
        let look = self.queue.pop_front();
        match &look {
            Some(ScanRequest::Witness(_)) => self.missing.ask(),
            Some(look) => self.withdrawals.begin_check(look.key()),
            None => {}
        }
        look
    }

    /// When [`ScanScheduler::next`] has something that it has not now.
    pub fn next_due(&self) -> Option<u64> {
        let alarm = self.alarms.first().map(|(due, _)| *due);
        alarm.into_iter().chain(self.recent.next_due()).min()
    }

    /// A look has ended now that was `begun` then, both in milliseconds since the Unix epoch.
    pub fn found(
        &mut self,
        inventory: &mut Inventory,
        look: ScanRequest,
        found: ScanResult,
        (begun, now_ms): (u64, u64),
    ) {
        if let ScanResult::Put(put) = &found {
            self.recent.add(put, (begun, now_ms));
        }
        if let ScanRequest::Witness(_) = look {
            let there = !matches!(found, ScanResult::Gone | ScanResult::Changed(None) | ScanResult::Failed(_));
            self.queue.extend(self.missing.answer(there).into_iter().map(ScanRequest::Find));
        } else {
            let key = look.key().clone();
            self.free(&key);
            self.end_check(inventory, &key, &found);
            self.conclude(inventory, look, found, now_ms);
            self.follow_hint(&key);
            self.review(inventory, &key, false);
        }
        match self.missing.next() {
            Next::Nothing => {}
            Next::Ask(witness) => self.queue.push_back(ScanRequest::Witness(witness)),
            Next::Unknown(keys) => {
                for key in keys {
                    self.free(&key);
                    self.postpone(inventory, &ScanRequest::Find(key.clone()), AWAY, now_ms);
                    self.follow_hint(&key);
                }
            }
        }
    }

    fn conclude(&mut self, inventory: &mut Inventory, look: ScanRequest, found: ScanResult, now_ms: u64) {
        let key = look.key().clone();
        if !matches!(found, ScanResult::Gone) {
            self.missing.remove(&key);
        }
        match found {
            ScanResult::Put(put) => {
                if let ScanRequest::Read { seen, .. } = &look {
                    self.odd.compare(seen, (put.size, put.modified, &put.etag));
                }
                self.accept(inventory, put);
            }
            ScanResult::Foreign(etag) => {
                let listed = match &look {
                    ScanRequest::Read { seen, .. } if seen.etag == etag => Some(seen.modified),
                    _ => None,
                };
                inventory.exclude_listed(&key, &etag, listed);
                self.clear(&key);
                self.say_gone(inventory, key);
            }
            ScanResult::Gone => match &look {
                ScanRequest::Glance(_) => {}
                ScanRequest::Read { seen, .. } => self.vanish(inventory, &look, seen, now_ms),
                ScanRequest::Find(_) | ScanRequest::Witness(_) => {
                    if self.is_missed(inventory, &key) && !self.missing.add(key.clone()) {
                        return self.occupy(key);
                    }
                    self.clear(&key);
                    self.say_gone(inventory, key);
                }
            },
            ScanResult::Described(seen, attributes) => match relabelled(inventory, &seen, attributes) {
                Some(put) => {
                    self.clear(&key);
                    self.say(inventory, CatalogEntry::Put(put));
                }
                None => {
                    inventory.include(&key);
                    self.conclude(inventory, look, ScanResult::There(seen), now_ms);
                }
            },
            ScanResult::There(seen) => {
                let observed = inventory.compare(&key, seen.size, seen.modified, &seen.etag);
                self.weigh(inventory, seen, observed, now_ms);
            }
            ScanResult::Changed(there) => self.differ(inventory, &look, there, now_ms),
            ScanResult::Hidden(reason) => {
                let size = inventory.get(&key).map_or(0, |known| known.size());
                self.postpone(inventory, &look, &reason, now_ms);
                if self.is_missed(inventory, &key) && !inventory.is_unread(&key) && !self.busy.contains(&key) {
                    self.say(inventory, CatalogEntry::Unread(Unread::new(key, size, &reason)));
                }
            }
            ScanResult::Failed(reason) => self.postpone(inventory, &look, &reason, now_ms),
        }
    }

    /// Another version is there than the one that was to be read.
    fn differ(&mut self, inventory: &Inventory, look: &ScanRequest, there: Option<ScannedObject>, now_ms: u64) {
        if let (ScanRequest::Read { seen, .. }, Some(there)) = (look, &there) {
            let given = (there.size, there.modified, there.etag.as_str());
            if inventory.is_current(&there.key, there.size, there.modified, &there.etag) {
                // The catalog has what the bucket gives: only its listing tells of another version.
                self.odd.compare(seen, given);
                return self.clear(&there.key);
            }
            if seen.is_like(there) {
                return match self.odd.compare(seen, given) {
                    true => self.overlook_time(inventory, there),
                    false => self.notice(inventory, there.clone(), now_ms),
                };
            }
        }
        self.fail(inventory, look, RESTLESS, (CHANGES, 0), now_ms);
        if let Some(seen) = there {
            self.notice(inventory, seen, now_ms);
        }
    }

    /// The time of an object is another whenever it is looked at. So what else is known of it tells whether it need be read.
    fn overlook_time(&mut self, inventory: &Inventory, there: &ScannedObject) {
        match self.known(inventory, there).map(|known| known.put(there.key.clone())) {
            Some(put) => {
                self.accept(inventory, put);
                // Its attributes may be others all the same.
                self.hint(there.key.clone());
            }
            None => {
                // Nothing of it is said yet, and reading may fail.
                self.odd.clear(&there.key);
                self.enqueue(ScanRequest::Read { seen: there.clone(), exact: false });
            }
        }
    }

    /// What could not be done is tried again, each time after a longer wait.
    fn postpone(&mut self, inventory: &Inventory, look: &ScanRequest, reason: &str, now_ms: u64) {
        let times = self.failing.get(look.key()).map_or(0, |failure| failure.times);
        let wait = RETRY_MS.0.saturating_mul(1 << times.min(20)).min(RETRY_MS.1);
        self.fail(inventory, look, reason, (FAILURES, wait), now_ms);
    }

    /// An object that was seen a moment ago is not there when it is to be read. It may have been deleted since. If it is seen
    /// again as it was, the bucket tells of something that it does not have.
    fn vanish(&mut self, inventory: &Inventory, look: &ScanRequest, seen: &ScannedObject, now_ms: u64) {
        let key = &seen.key;
        if inventory.is_unread(key) || self.failing.get(key).is_some_and(|failure| failure.has_vanished(seen)) {
            return self.postpone(inventory, look, AWAY, now_ms);
        }
        if !self.remembered.holds(key) {
            // Nobody has anything that the mark would take away.
            self.unsaid.remove(key);
        }
        self.failing.insert(key.clone(), Failure::vanished(seen, inventory.listing(), AWAY, now_ms));
    }

    /// An object of which the server keeps listing another version than it gives, and how many there are.
    pub fn odd(&self) -> Option<(&ObjectKey, usize)> {
        self.odd.first()
    }

    fn fail(
        &mut self,
        inventory: &Inventory,
        look: &ScanRequest,
        reason: &str,
        (patience, wait): (u32, u64),
        now_ms: u64,
    ) {
        let key = look.key();
        let before = self.failing.remove(key);
        let told = match (look, &before) {
            // That another version was there does not tell of this one.
            (ScanRequest::Read { .. }, before) => {
                inventory.is_unread(key) || self.busy.contains(key) && before.as_ref().is_some_and(|one| one.told)
            }
            (_, Some(before)) => before.told,
            (_, None) => inventory.holds(key),
        };
        let mut failure = before.filter(|before| told || !before.told).unwrap_or_default();
        failure.told = told;
        failure.times = failure.times.saturating_add(1);
        failure.due = now_ms.saturating_add(wait);
        reason.clone_into(&mut failure.reason);
        failure.seen = if let ScanRequest::Read { seen, .. } = look { Some(seen.clone()) } else { None };
        failure.hinted = matches!(look, ScanRequest::Glance(_));
        failure.vanished = None;
        if !failure.told
            && failure.times >= patience
            && let Some(entry) = self.in_vain(look, reason)
        {
            failure.told = true;
            self.submit(inventory, entry);
            self.busy.insert(key.clone());
        }
        self.failing.insert(key.clone(), failure);
    }

    /// What the catalog is to say of an object that can't be read, or looked at.
    fn in_vain(&self, look: &ScanRequest, reason: &str) -> Option<CatalogEntry> {
        let key = look.key();
        let unread = |size| CatalogEntry::Unread(Unread::new(key.clone(), size, reason));
        match look {
            ScanRequest::Read { seen, .. } => Some(unread(seen.size)),
            // Nobody knows whether it is still there: what was said of it holds.
            ScanRequest::Find(_) | ScanRequest::Glance(_) | ScanRequest::Witness(_) => match self.remembered.get(key) {
                Some(known) => Some(CatalogEntry::Put(known.put(key.clone()))),
                None => self.remembered.is_unread(key).then(|| unread(0)),
            },
        }
    }

    /// An object was read, and is logged unless the log has it.
    fn accept(&mut self, inventory: &Inventory, put: Put) {
        let (key, was_unsaid) = (put.key.clone(), self.unsaid.contains(&put.key));
        self.clear(&key);
        if !inventory.says(&put) {
            self.say(inventory, CatalogEntry::Put(put));
        }
        // The mark must not overtake a held marker: subscribers would delete it.
        if was_unsaid && self.barriers.holds(&key) {
            self.unsaid.insert(key);
        }
    }

    /// An object is as it should be.
    fn clear(&mut self, key: &ObjectKey) {
        self.unsaid.remove(key);
        self.failing.remove(key);
    }

    /// Objects that could not be read again and again, and why.
    pub fn unread(&self) -> impl Iterator<Item = (&ObjectKey, &str)> {
        let lasting = self.failing.iter().filter(|(_, failure)| failure.told && failure.times >= FAILURES);
        lasting.map(|(key, failure)| (key, failure.reason.as_str()))
    }

    fn say(&mut self, inventory: &Inventory, entry: CatalogEntry) {
        if let Some(key) = entry.key() {
            self.occupy(key.clone());
        }
        self.submit(inventory, entry);
    }

    /// Says that an object is gone, if the catalog has it.
    fn say_gone(&mut self, inventory: &Inventory, key: ObjectKey) {
        self.ripen(&key);
        self.odd.clear(&key);
        if !inventory.holds(&key) {
            self.unsaid.remove(&key);
        } else if !self.busy.contains(&key) {
            self.say(inventory, CatalogEntry::Delete(key));
        }
    }

    /// This node has put an object itself. Returns how many entries wait with it.
    pub fn announce(&mut self, put: Put) -> usize {
        if self.busy.contains(&put.key) {
            self.withdrawals.discard(&put.key);
        }
        self.occupy(put.key.clone());
        self.waiting.push_back(CatalogEntry::Put(put));
        self.waiting.len()
    }

    /// What the next operation says; `None` when there is nothing to say. Not while an earlier one is being stored.
    pub fn take(&mut self) -> Option<Catalog> {
        if !self.complete && self.listed && self.unsaid.is_empty() {
            self.complete = true;
            self.waiting.push_back(CatalogEntry::Complete);
        }
        Catalog::take(&mut self.waiting)
    }

    /// Entries are durable. Returns whether the mark was among them.
    pub fn said(&mut self, inventory: &mut Inventory, entries: &[CatalogEntry]) -> bool {
        for entry in entries {
            inventory.apply(entry);
            if self.withdrawals.confirm(entry) {
                continue;
            }
            if let Some(key) = entry.key() {
                self.free(key);
                self.unsaid.remove(key);
                if matches!(entry, CatalogEntry::Put(_)) && self.remembered.holds(key) {
                    // Otherwise a new epoch would hold every object twice.
                    self.remembered.apply(&CatalogEntry::Delete(key.clone()));
                }
                self.follow_hint(key);
                self.review(inventory, key, true);
            }
        }
        let complete = entries.contains(&CatalogEntry::Complete);
        if complete {
            self.remembered = Inventory::default();
        }
        complete
    }

    /// How much is known and not said; `None` before the first listing has ended.
    pub fn pending(&self) -> Option<u64> {
        let known = self.busy.len() - self.again.len() + self.young.len() + self.failing.untold();
        self.listed.then_some(known as u64)
    }
}

/// What the catalog is to say of an object that is the version that it has, with other attributes. Whether its time is another
/// is looked at when that is listed.
fn relabelled(inventory: &Inventory, seen: &ScannedObject, attributes: Attributes) -> Option<Put> {
    let known = inventory.get(&seen.key).filter(|known| known.is_version_at_any_time(seen.size, &seen.etag))?;
    let put = known.put(seen.key.clone());
    (put.attributes != attributes).then_some(Put { attributes, ..put })
}

#[cfg(test)]
mod tests;
