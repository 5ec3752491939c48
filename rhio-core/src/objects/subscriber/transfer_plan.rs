//! The subscriber's side of a bucket: what the author's catalog says against what is durably here, and what to do next.
//!
//! What is known about a key is what the last task that succeeded left there. From the moment in which a task is handed
//! out that is a belief only, until the task ends as the wanted one: a transfer that failed or came too late may have
//! written all the same. So what the catalog says next gets a task of its own then, even if it is what was believed.
//!
//! After a restart: [`TransferPlan::new`], [`TransferPlan::restore`] with the stored progress, [`TransferPlan::receive`] with the stored
//! copy of the log, [`TransferPlan::start`]. While [`TransferPlan::needs_older`], the logs and the progress of older epochs are
//! needed too: each is restored and received in turn, with [`TransferPlan::succeed`] between them.
//!
//! Entries should be in the stored copy before they are received the first time. What a power cut takes from its end is
//! mended when it is received again; only when the author begins a new epoch before that, an object that was landed in
//! between may be one that nobody knows of.
//!
//! What the author cannot read is wanted all the same: it counts as missing, with the author's reason, and there is no task
//! for it. The same object put again is a task, too: whoever deleted it here may want it back.
//!
//! An object that is settled takes about 210 bytes besides its key's text, one that waits about 350, with MD5 ETags and the
//! same content type.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::BlobHash;
use crate::log::catalog::Put;
use crate::log::catalog::progress::Progress;
use crate::object::{ObjectKey, is_side_file};
use crate::objects::index::ObjectTable;
use crate::objects::known::AttributePool;
use check::Check;
#[doc(hidden)]
pub use listing::LiveObject;
use nesting::Nesting;
use order::Order;
use queue::Queues;
use recent_deletes::RecentDeletes;
pub use refused::Refusal;
use refused::{Reason, Refused};
use renames::Renames;
use screening::Screening;
#[doc(hidden)]
pub use screening::{Admission, Screened};
use selection::Selection;
#[doc(hidden)]
pub use selection::Selector;
use state::{Object, Stock, Trust, What, Wish};
use withdrawals::Withdrawals;

mod check;
mod folder_index;
mod listing;
mod nesting;
mod order;
mod queue;
mod receive;
mod recent_deletes;
mod refused;
mod renames;
mod screening;
mod selection;
mod state;
mod withdrawals;

/// How long no delete must have arrived before the first is carried out, so that all of a mass delete are counted.
pub const QUIET_MS: u64 = 1_000;
/// Deletes that never stop arriving are carried out after this long all the same.
pub const LONGEST_QUIET_MS: u64 = 30_000;
/// After how long a task that failed is handed out again; twice as long after each further failure.
pub const FIRST_RETRY_MS: u64 = 1_000;
/// The wait before something is tried again that only was not its turn.
const SOON_MS: u64 = 2_000;
/// Longest time until a task is handed out again after a failure or a conflict.
pub const LAST_RETRY_MS: u64 = 300_000;
/// The largest object that never waits for larger ones, of which each may take hours.
pub const SMALL: u64 = 1 << 20;
/// Most tasks about larger ones that are out at once.
pub const MAX_LARGE: usize = 24;
/// So many deletes are never held.
pub const FEW_DELETES: usize = 10;

/// What a delete at the author means here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Deletes {
    /// Nothing: the object stays.
    #[default]
    Keep,
    /// The object is removed here, too.
    Follow,
}

/// What is known to be here of the author's, before something lands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Before {
    /// Nothing, as far as is known.
    Nothing,
    /// The same object, as an earlier entry's: if the bucket still has it, there is nothing more to do.
    Same,
    /// The same content, with other attributes.
    Content,
    /// Something else, or nobody knows.
    Other,
}

/// How long something waits that has failed so many times before.
fn wait_after(failures: u32) -> u64 {
    FIRST_RETRY_MS.saturating_mul(1 << failures.min(32)).min(LAST_RETRY_MS)
}

/// Something to do. Whoever does it ends with [`TransferPlan::settle`], [`TransferPlan::fail`] or [`TransferPlan::refuse`], under the same key and
/// entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// The object is to be there.
    Land {
        /// Its key.
        key: ObjectKey,
        /// The entry that says so.
        entry: u64,
        /// What it says.
        put: Put,
        /// What was here before it.
        before: Before,
    },
    /// No object that came from the author is to be there.
    Remove {
        /// The key.
        key: ObjectKey,
        /// The entry that says so: a delete, or the mark behind the last object of an epoch that left it out.
        entry: u64,
        /// What is believed to be here. After a transfer that failed it may be another version that the author had, so
        /// that it is the author that decides whether an object is ours to remove.
        hash: BlobHash,
    },
}

impl Task {
    /// Its key.
    pub fn key(&self) -> &ObjectKey {
        match self {
            Self::Land { key, .. } | Self::Remove { key, .. } => key,
        }
    }

    /// The entry that asks for it.
    pub fn entry(&self) -> u64 {
        match self {
            Self::Land { entry, .. } | Self::Remove { entry, .. } => *entry,
        }
    }
}

/// How a task ended that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The object is durably there, or nothing of ours is there any more.
    Done,
    /// Somebody else's object is there and was left alone. A [`Task::Land`] stays a conflict and is retried with the
    /// backoff of a failure; a [`Task::Remove`] has nothing more to do.
    Kept,
}

/// An object that is here or wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its key.
    pub key: ObjectKey,
    /// Its content; `None` when the author can't read it.
    pub hash: Option<BlobHash>,
    /// Its bytes.
    pub size: u64,
    /// Whether this very version is here, as far as is known.
    pub here: bool,
    /// Why the author can't read it, when that is what is lacking.
    pub unread: Option<String>,
}

/// What is lacking here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// Objects to land, conflicts among them.
    pub objects: u64,
    /// Bytes of their content.
    pub bytes: u64,
    /// Objects to remove, those that are held among them.
    pub removals: u64,
}

/// Deletes that wait for somebody to confirm them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldBack {
    /// Objects that would be removed.
    pub count: usize,
    /// Objects that are here.
    pub of: usize,
}

/// What is known to be missing from the entries that were received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Backlog {
    /// The provider has more entries, or has not said how many.
    Entries,
    /// The author has changes that it has not logged yet.
    Changes,
    /// Nothing.
    None,
}

/// One subscription's bucket.
#[derive(Debug)]
pub struct TransferPlan {
    deletes: Deletes,
    /// Only keys that start with this are wanted.
    prefix: String,
    selection: Selection,
    screening: Screening,
    /// The scope of each epoch that has one.
    scopes: BTreeMap<u32, Box<str>>,
    objects: ObjectTable<Object>,
    nesting: Nesting,
    pool: AttributePool,
    epoch: u32,
    /// The entry that comes next.
    next: u64,
    progress: Progress,
    /// The stored copy of the log is being received.
    replaying: bool,
    /// There was a restart, and a task may have been out before it for any entry that was not settled: also for one
    /// that the copy of the log has lost since.
    restored: bool,
    /// How many entries the restored progress had received.
    restored_end: u64,
    /// Slots that are gone unless the replay says more about them.
    presumed_gone: Vec<usize>,
    /// Names behind which the author can't look.
    hidden: BTreeSet<String>,
    /// The mark behind the last object, and how many removals it still asks for.
    complete: Option<(u64, usize)>,
    queues: Queues,
    /// How many tasks are out that land a large object.
    large: usize,
    /// What the local bucket refuses.
    refused: BTreeMap<Reason, Refused>,
    /// When the deletes that arrive now began, and when the last one arrived.
    deleting: Option<(u64, u64)>,
    /// Objects that are here or were when they were last looked at.
    here: Stock,
    lag: Lag,
    /// Removals that nobody has confirmed.
    unconfirmed: usize,
    recent_deletes: RecentDeletes,
    conflicts: BTreeSet<usize>,
    /// The local bucket is being compared with what should be there.
    check: Option<Check>,
    order: Order,
    withdrawals: Withdrawals,
    renames: Renames,
    /// Wishes that replace a version which has not arrived, by [`Wish::since`].
    overdue: BTreeSet<(u64, usize)>,
    backlog: Backlog,
    /// Whether new entries were logged after the subscription began. `None` until a backlog is reported.
    is_following: Option<bool>,
    /// Objects that the author deleted before they arrived.
    missed: Vec<ObjectKey>,
    /// When entries were last received.
    now: u64,
}

impl TransferPlan {
    /// Nothing here, nothing said.
    pub fn new(deletes: Deletes) -> Self {
        Self {
            deletes,
            prefix: String::new(),
            selection: Selection::default(),
            screening: Screening::default(),
            scopes: BTreeMap::new(),
            objects: ObjectTable::default(),
            nesting: Nesting::default(),
            pool: AttributePool::default(),
            epoch: 0,
            next: 0,
            progress: Progress::default(),
            replaying: false,
            restored: false,
            restored_end: 0,
            presumed_gone: Vec::new(),
            hidden: BTreeSet::new(),
            complete: None,
            queues: Queues::default(),
            large: 0,
            refused: BTreeMap::new(),
            deleting: None,
            here: Stock::default(),
            lag: Lag::default(),
            unconfirmed: 0,
            recent_deletes: RecentDeletes::default(),
            conflicts: BTreeSet::new(),
            check: None,
            order: Order::default(),
            withdrawals: Withdrawals::default(),
            renames: Renames::default(),
            overdue: BTreeSet::new(),
            backlog: Backlog::None,
            is_following: None,
            missed: Vec::new(),
            now: 0,
        }
    }

    /// Wants only the keys that start with `prefix`. Entries about other keys are settled on receipt.
    #[must_use]
    pub fn with_prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.prefix);
        self
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Authors of earlier releases publish side files. They are skipped like keys outside the prefix.
    fn wants(&self, key: &ObjectKey) -> bool {
        key.as_str().starts_with(&self.prefix) && !is_side_file(key.as_str())
    }

    /// A new epoch begins: nothing is said, what is here stays known. What the new log has not said again at its mark is
    /// deleted. Tasks that are out go on; what the new log says of their keys decides whether they are wanted. So does a
    /// comparison with the local bucket.
    #[must_use]
    pub fn succeed(mut old: Self) -> Self {
        old.start();
        old.recent_deletes.inherits_hold |= old.deletes_held().is_some();
        let slots: Vec<_> = old.objects.iter_from(0).map(|(slot, _, _)| slot).collect();
        for slot in slots {
            old.clear_wish(slot);
            // A replay of the new log must not take this for something that it presumes itself.
            if let Some(object) = old.objects.get_mut(slot).filter(|object| object.trust == Trust::Presumed) {
                object.trust = Trust::Sure;
            }
            old.tidy(slot);
        }
        old.reset_order();
        old.selection.begin_epoch();
        old.withdrawals = Withdrawals::default();
        let (next, progress, hidden) = (0, Progress::default(), BTreeSet::new());
        let (complete, deleting) = (None, None);
        Self { epoch: old.epoch.wrapping_add(1), next, progress, hidden, complete, deleting, ..old }
    }

    /// Takes what was settled before a restart, before anything is received. Nothing is handed out until
    /// [`TransferPlan::start`].
    pub fn restore(&mut self, progress: Progress) {
        debug_assert_eq!(self.next, 0, "progress comes before entries");
        self.restored_end = progress.received();
        self.progress = progress;
        self.replaying = true;
        self.restored = true;
    }

    /// The stored copy of the log has been received; what is received from now on is new.
    pub fn start(&mut self) {
        self.replaying = false;
        self.order.end_replay();
        self.selection.end_replay();
        // The copy has lost its end, and with it what may have been the reason why something counted as settled.
        if self.progress.truncate(self.next) {
            let presumed = self.objects.iter_from(0).filter(|(_, _, object)| object.is_presumed());
            for slot in presumed.map(|(slot, _, _)| slot).collect::<Vec<_>>() {
                self.presume_nothing(slot);
            }
        }
        for slot in std::mem::take(&mut self.presumed_gone) {
            if self.objects.get(slot).is_some_and(|(_, object)| object.trust == Trust::PresumedGone) {
                self.set_here(slot, None, Trust::Sure);
                self.tidy(slot);
            }
        }
    }

    /// Reports what the received entries lack. Deletes wait for further entries, which may copy their objects.
    pub fn set_backlog(&mut self, backlog: Backlog) {
        let was_following = self.is_following.unwrap_or(self.next > 0);
        (self.backlog, self.is_following) = (backlog, Some(was_following || backlog != Backlog::Entries));
    }

    /// The objects that the author deleted before they arrived, since the last call. They are collected once
    /// [`TransferPlan::set_backlog`] is used, and not for the history that a new subscription starts with.
    pub fn take_missed(&mut self) -> Vec<ObjectKey> {
        std::mem::take(&mut self.missed)
    }

    /// What to do next, if anything is due: fresh entries before those that have failed, and in the order of the log.
    pub fn next(&mut self, now_ms: u64) -> Option<Task> {
        if self.replaying {
            return None;
        }
        self.release_markers(now_ms);
        if let Some(slot) = self.next_prefetch() {
            return self.issue(slot);
        }
        loop {
            let slot = self.next_queued(now_ms)?;
            if !self.hold(slot) && !self.block(slot) {
                return self.issue(slot);
            }
        }
    }

    /// The task of a new put, ahead of the queue. `None` if it has started, has failed before, or has to wait for another.
    #[doc(hidden)]
    pub fn expedite(&mut self, key: &ObjectKey) -> Option<Task> {
        let slot = self.objects.slot(key).filter(|_| !self.replaying)?;
        let (_, object) = self.objects.get(slot).filter(|(_, object)| object.flying().is_none())?;
        let is_ready = |wish: &Wish| wish.is_put() && !wish.tried && !wish.is_parked();
        if !object.wish().is_some_and(is_ready) || self.hold(slot) || self.block(slot) {
            return None;
        }
        self.issue(slot)
    }

    fn next_queued(&mut self, now_ms: u64) -> Option<usize> {
        let removes = self.deletes_held().is_none() && self.quiet_until().is_none_or(|until| until <= now_ms);
        let Queues { small, large, removals } = &mut self.queues;
        let mut queues = vec![small];
        queues.extend((self.large < MAX_LARGE).then_some(large));
        queues.extend(removes.then_some(removals));
        queues.iter_mut().for_each(|queue| queue.wake(now_ms));
        let fresh = queues.iter().filter_map(|queue| queue.fresh()).min();
        let (_, slot) = fresh.or_else(|| queues.iter().filter_map(|queue| queue.retry()).min())?;
        Some(slot)
    }

    /// When [`TransferPlan::next`] may have something that it has not now; 0 for at once, `None` when only an entry, an
    /// outcome or a confirmation can change that.
    pub fn next_due(&self) -> Option<u64> {
        if self.replaying {
            return None;
        }
        let large = self.queues.large.due().filter(|_| self.large < MAX_LARGE);
        let removals = self.queues.removals.due().filter(|_| self.deletes_held().is_none());
        let removals = removals.map(|due| due.max(self.quiet_until().unwrap_or(0)));
        [self.queues.small.due(), large, removals, self.markers_due()].into_iter().flatten().min()
    }

    /// Whether a task that is out is still wanted. One that is not had better stop, and must end all the same.
    pub fn is_current(&self, key: &ObjectKey, entry: u64) -> bool {
        let object = self.objects.slot(key).and_then(|slot| self.objects.get(slot));
        let flying = object.and_then(|(_, object)| object.flying());
        flying.is_some_and(|flying| flying.entry == entry && flying.wanted)
    }

    /// A task has ended well. The end of one that was not wanted any more only frees its key.
    pub fn settle(&mut self, key: &ObjectKey, entry: u64, outcome: Outcome, now_ms: u64) {
        let Some((slot, flying)) = self.land_flying(key, entry) else { return };
        if !flying.wanted {
            return self.free(slot, flying.is_deleted, flying.here.filter(|_| outcome == Outcome::Done));
        }
        self.mark_seen(slot);
        self.admit(slot, outcome == Outcome::Done);
        match (flying.here, outcome) {
            (Some(here), Outcome::Done) => self.set_here(slot, Some(here), Trust::Sure),
            // Whatever of ours was there is there no more.
            (_, Outcome::Kept) | (None, Outcome::Done) => self.set_here(slot, None, Trust::Sure),
        }
        if outcome == Outcome::Kept && self.wish(slot).is_some_and(Wish::is_put) {
            let failures = self.wish(slot).map_or(0, |wish| wish.failures);
            let due = now_ms.saturating_add(wait_after(failures));
            self.retry(slot, due, |wish| (wish.conflict, wish.failures) = (true, failures.saturating_add(1)));
            self.conflicts.insert(slot);
        } else if self.is_put_again(slot) {
            self.advance(slot);
            self.retry(slot, 0, |_| ());
        } else if self.settle_wish(slot).is_some_and(|wish| wish.is_delete() && !wish.confirmed) {
            self.recent_deletes.add();
        }
        self.tidy(slot);
        if let Some((entry, put)) = self.withdrawals.take_successor(key) {
            self.receive_put(entry, &put);
        }
    }

    /// Whether what is wanted is what is here, put once more since that was begun.
    fn is_put_again(&self, slot: usize) -> bool {
        let Some((_, object)) = self.objects.get(slot) else { return false };
        match object.wish().map(|wish| &wish.what) {
            Some(What::Put(wanted)) => object.here.as_ref().is_some_and(|here| here != wanted),
            _ => false,
        }
    }

    /// A task has failed. It is handed out again later, if it is still wanted.
    pub fn fail(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        let Some((slot, flying)) = self.land_flying(key, entry) else { return };
        if !flying.wanted {
            return self.free(slot, flying.is_deleted, None);
        }
        self.admit(slot, false);
        let failures = self.wish(slot).map_or(0, |wish| wish.failures);
        let due = now_ms.saturating_add(wait_after(failures));
        self.retry(slot, due, |wish| wish.failures = failures.saturating_add(1));
        self.tidy(slot);
    }

    /// A task could not be done yet, which is nobody's fault. It is handed out again soon.
    pub fn put_off(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        let Some((slot, flying)) = self.land_flying(key, entry) else { return };
        if !flying.wanted {
            return self.free(slot, flying.is_deleted, None);
        }
        self.admit(slot, false);
        self.retry(slot, now_ms.saturating_add(SOON_MS), |_| {});
        self.tidy(slot);
    }

    /// Which entries are settled. It may be stored at any time.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Entries received.
    pub fn received(&self) -> u64 {
        self.next
    }

    /// Whether older epochs must be kept: the log has not said everything yet, or what it left out is still here.
    pub fn needs_older(&self) -> bool {
        self.complete.is_none_or(|(_, removals)| removals > 0)
    }

    /// Whether this key is to be deleted only because the current epoch omits it.
    #[doc(hidden)]
    pub fn is_omitted(&self, key: &ObjectKey) -> bool {
        self.objects.slot(key).and_then(|slot| self.wish(slot)).is_some_and(|wish| wish.implied)
    }

    /// How often what is wanted under a key has failed.
    pub fn failures(&self, key: &ObjectKey) -> u32 {
        self.objects.slot(key).and_then(|slot| self.wish(slot)).map_or(0, |wish| wish.failures)
    }

    /// The object that is to be under a key and is not known to be there.
    pub fn wanted(&self, key: &ObjectKey) -> Option<Put> {
        match &self.wish(self.objects.slot(key)?)?.what {
            What::Put(known) => Some(known.put(key.clone())),
            What::Delete | What::Unread(..) => None,
        }
    }

    /// Every entry below this one is settled. One that was superseded counts only once a later version has arrived.
    pub fn settled_below(&self) -> u64 {
        self.overdue.first().map_or(u64::MAX, |(since, _)| *since).min(self.progress.low())
    }

    /// What is lacking here, by what was received.
    pub fn lag(&self) -> Lag {
        self.lag
    }

    /// Objects of the author's that are here.
    pub fn landed(&self) -> usize {
        self.here.objects + self.selection.stock.objects
    }

    /// Bytes of the author's objects that are here.
    pub fn landed_bytes(&self) -> u64 {
        self.here.bytes.saturating_add(self.selection.stock.bytes)
    }

    /// The objects that are here or wanted, in pages that look at most at `max` keys: `from` is 0 first and then what
    /// came with the page before; `None` after the last page.
    pub fn page(&self, from: usize, max: usize) -> (Vec<Listed>, Option<usize>) {
        let mut rest = self.objects.iter_from(from);
        let (mut page, mut next) = (Vec::new(), from);
        for (slot, key, object) in rest.by_ref().take(max.max(1)) {
            next = slot + 1;
            let wanted = object.wish().and_then(|wish| match &wish.what {
                What::Put(known) => Some((Some(known.hash()), known.size(), None)),
                What::Unread(size, reason) => Some((None, *size, Some(reason.to_string()))),
                What::Delete => None,
            });
            let here = || object.counts().map(|here| (Some(here.hash()), here.size(), None));
            let missing = wanted.is_some();
            if let Some((hash, size, unread)) = wanted.or_else(here) {
                page.push(Listed { key: key.clone(), hash, size, here: !missing, unread });
            }
        }
        (page, rest.next().is_some().then_some(next))
    }

    /// What the author can't read, and why. It looks at every key.
    pub fn unread(&self) -> impl Iterator<Item = (&ObjectKey, &str)> {
        self.objects.iter_from(0).filter_map(|(_, key, object)| match &object.wish()?.what {
            What::Unread(_, reason) => Some((key, &**reason)),
            What::Put(_) | What::Delete => None,
        })
    }

    /// How many keys somebody else's object has.
    pub fn conflicts(&self) -> usize {
        self.conflicts.len()
    }

    /// Which keys; as many as are taken.
    pub fn conflicting(&self) -> impl Iterator<Item = &ObjectKey> {
        self.conflicts.iter().filter_map(|slot| self.objects.get(*slot)).map(|(key, _)| key)
    }

    /// A key under which this content is here for certain, to copy it from.
    pub fn find(&self, hash: &BlobHash) -> Option<&ObjectKey> {
        let certain = |object: &&Object| object.is_certain(self.replaying);
        let mut same = self.objects.candidates(hash).filter(|(_, object)| certain(object));
        let selected = same.find(|(_, object)| object.here.as_ref().is_some_and(|here| here.hash() == *hash));
        selected.map(|(key, _)| key).or_else(|| self.selection.find(hash))
    }

    /// The pending deletes, if they need a confirmation: together with those applied in the minute before, they are more than
    /// [`FEW_DELETES`] and more than a fifth of the objects. A restart forgets what was confirmed.
    pub fn deletes_held(&self) -> Option<HeldBack> {
        let (count, of) = (self.unconfirmed, self.landed());
        if count == 0 {
            return None;
        }
        let applied = self.recent_deletes.count();
        let deleted = count + applied;
        (deleted > FEW_DELETES && deleted.saturating_mul(5) > of + applied).then_some(HeldBack { count, of })
    }

    /// Lets the deletes that wait now be carried out.
    pub fn confirm_deletes(&mut self) {
        self.unconfirmed = 0;
        self.recent_deletes.clear();
        for (_, object) in self.objects.iter_mut() {
            if let Some(wish) = object.wish_mut().filter(|wish| wish.is_delete()) {
                wish.confirmed = true;
            }
        }
    }

    /// Until when no delete is carried out.
    fn quiet_until(&self) -> Option<u64> {
        let (first, last) = self.deleting?;
        let quiet = if self.backlog == Backlog::Entries { u64::MAX } else { last.saturating_add(QUIET_MS) };
        Some(quiet.min(first.saturating_add(LONGEST_QUIET_MS)))
    }
}

#[cfg(test)]
mod tests;
