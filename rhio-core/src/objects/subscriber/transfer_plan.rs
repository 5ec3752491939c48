//! Reconciles a destination bucket with the author's catalog, and schedules the transfers and deletes.
//!
//! An entry is *settled* once it needs no more work: it was applied, superseded or skipped.
//!
//! A key's state is the result of its last successful task. Issuing a task makes that state uncertain until a current
//! task succeeds, because a failed or superseded transfer may still have written. Meanwhile each new entry for the key
//! needs a task, even if it matches the last known state.
//!
//! To recover after a restart, call [`TransferPlan::new`], [`TransferPlan::restore`] with the checkpoint,
//! [`TransferPlan::receive`] with the stored log, and [`TransferPlan::start`]. While [`TransferPlan::needs_older`]
//! holds, older epochs are needed too: restore and replay each in order, with [`TransferPlan::next_epoch`] between
//! them.
//!
//! Entries should be durable before the plan first receives them. If a power cut truncates the log, receiving the lost
//! entries again repairs the state. If the author starts a new epoch first, an object stored for a lost entry may be
//! left untracked.
//!
//! An object that the author cannot read counts as missing, with the author's reason, and has no task. A rewrite of an
//! identical object does get a task, which restores a copy that was deleted locally.
//!
//! Objects and queues are in an [index](crate::objects::index). Memory holds what grows only with the pending commit markers,
//! the hidden paths and the gaps in the progress.

use std::collections::{BTreeMap, BTreeSet};

use crate::backoff::Backoff;
use crate::id::BlobHash;
use crate::log::catalog::Put;
use crate::log::catalog::progress::Progress;
use crate::object::{ObjectKey, is_side_file};
use crate::objects::index::{Index, KeyCursor, ObjectTable, Set, StoreError, tables};
use check::Check;
use commits::Commits;
#[cfg(feature = "unstable")]
pub use expectation::{Expectation, Outstanding};
#[cfg(feature = "unstable")]
pub use listing::LiveObject;
use losses::Losses;
use nesting::Nesting;
use order::Order;
use queue::Queues;
use recent_deletes::RecentDeletes;
pub use refused::Refusal;
use refused::{GroupKey, RefusalGroup};
use renames::Renames;
#[cfg(feature = "unstable")]
pub(super) use saved::SavedPlan;
#[cfg(not(feature = "unstable"))]
use screening::Admission;
use screening::Screening;
#[cfg(feature = "unstable")]
pub use screening::{Admission, AdmissionCounts};
use selection::Selection;
#[cfg(feature = "unstable")]
pub use selection::Selector;
use state::{Certainty, Change, ChangeKind, Object, Usage};
use withdrawals::Withdrawals;

mod check;
mod commits;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
mod expectation;
mod folder_index;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
mod listing;
mod losses;
mod nesting;
mod order;
mod queue;
mod receive;
mod recent_deletes;
mod refused;
mod renames;
#[cfg(feature = "unstable")]
mod resume;
#[cfg(feature = "unstable")]
mod saved;
#[allow(missing_docs)]
mod screening;
#[allow(missing_docs)]
mod selection;
mod state;
mod withdrawals;

/// Deletes start once none has arrived for this long, so that a mass delete is counted in full.
pub const DELETE_DEBOUNCE_MS: u64 = 1_000;
/// The maximum delay of deletes while more keep arriving.
pub const MAX_DELETE_DELAY_MS: u64 = 30_000;
/// The backoff after a task's first failure. It doubles with each further failure.
pub const MIN_BACKOFF_MS: u64 = 1_000;
/// The delay of a postponed task.
const POSTPONE_MS: u64 = 2_000;
/// The maximum backoff after a failure or a conflict.
pub const MAX_BACKOFF_MS: u64 = 300_000;
/// Objects up to this many bytes have their own queue, so they never wait for large transfers, which may take hours.
pub const MAX_SMALL_OBJECT_SIZE: u64 = 1 << 20;
/// Maximum transfers in flight of objects larger than [`MAX_SMALL_OBJECT_SIZE`].
pub const MAX_LARGE_TRANSFERS: usize = 24;
/// Up to this many deletes never need confirmation.
pub const MASS_DELETE_THRESHOLD: usize = 10;

/// Whether deleting so many of `total` items needs confirmation: more than [`MASS_DELETE_THRESHOLD`], and more than a fifth.
pub fn is_mass_delete(deleted: usize, total: usize) -> bool {
    deleted > MASS_DELETE_THRESHOLD && deleted.saturating_mul(5) > total
}

/// Whether the author's deletes are replicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Deletes {
    /// The destination keeps its copy.
    #[default]
    Keep,
    /// The destination's copy is deleted.
    Follow,
}

/// What the plan knows about a destination key before a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorState {
    /// No copy is known to exist.
    Nothing,
    /// An earlier entry stored the same content and attributes. If that copy still exists, no write is needed.
    Same,
    /// The copy has the same content but different attributes.
    Content,
    /// The copy has different content, or its state is unknown.
    Other,
}

/// The retry delay in milliseconds, given the number of earlier failures.
fn backoff_ms(failures: u32) -> u64 {
    Backoff::new(MIN_BACKOFF_MS, MAX_BACKOFF_MS).delay(failures)
}

/// A change to make at the destination. The caller must report its end, with the same key and entry, to
/// [`TransferPlan::settle`], [`TransferPlan::fail`], [`TransferPlan::refuse`] or [`TransferPlan::postpone`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Store an object.
    Land {
        /// The object key.
        key: ObjectKey,
        /// The index of the catalog entry.
        entry: u64,
        /// The version to store.
        put: Put,
        /// The key's prior state at the destination.
        before: PriorState,
    },
    /// Delete the copy of the author's object.
    Remove {
        /// The object key.
        key: ObjectKey,
        /// The index of the catalog entry: a delete, or the end of a snapshot that omitted the key.
        entry: u64,
        /// The copy's last known hash. A failed transfer may have left another version, so the copy's recorded author,
        /// not this hash, decides whether it may be deleted.
        hash: BlobHash,
    },
}

impl Task {
    /// The object key.
    pub fn key(&self) -> &ObjectKey {
        match self {
            Self::Land { key, .. } | Self::Remove { key, .. } => key,
        }
    }

    /// The index of the catalog entry that caused the task.
    pub fn entry(&self) -> u64 {
        match self {
            Self::Land { entry, .. } | Self::Remove { entry, .. } => *entry,
        }
    }
}

/// The result of a task that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The copy is durably stored or deleted.
    Done,
    /// Another writer's object has the key and was left unchanged. A [`Task::Land`] stays a conflict and is retried
    /// with backoff; a [`Task::Remove`] is finished.
    Kept,
}

/// A stored or pending object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedObject {
    /// The object key.
    pub key: ObjectKey,
    /// The content hash; `None` if the author cannot read the object.
    pub hash: Option<BlobHash>,
    /// The size in bytes.
    pub size: u64,
    /// Whether this version is stored, as far as the plan knows.
    pub here: bool,
    /// The author's error, if it cannot read the object.
    pub unread: Option<String>,
}

/// The outstanding work at the destination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// Objects to store, including conflicts.
    pub objects: u64,
    /// The total size of those objects.
    pub bytes: u64,
    /// Objects to delete, including held deletes.
    pub removals: u64,
}

/// A mass delete that awaits confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnconfirmedDeletes {
    /// The number of objects that would be deleted.
    pub count: usize,
    /// The number of stored objects.
    pub of: usize,
}

/// What is known to be missing from the entries that were received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Backlog {
    /// The provider has more entries, or has not reported its total.
    Entries,
    /// The author has changes that it has not logged yet.
    Changes,
    /// The received entries are up to date.
    #[default]
    None,
}

/// The state and task queues of one subscription's destination bucket.
#[derive(Debug)]
pub struct TransferPlan {
    index: Index,
    deletes: Deletes,
    /// Only keys that start with this are wanted.
    prefix: String,
    selection: Selection,
    screening: Screening,
    /// The scope of each epoch that has one.
    scopes: BTreeMap<u32, Box<str>>,
    objects: ObjectTable<Object>,
    /// The slots with a change or a task.
    busy: Set<usize>,
    /// Every pending put, by the prefix of its hash.
    puts: Set<(u64, usize)>,
    /// The slots of the objects that the author cannot read.
    unreadable: Set<usize>,
    nesting: Nesting,
    epoch: u32,
    /// The index of the next entry to receive.
    next: u64,
    progress: Progress,
    /// The stored log is being replayed.
    replaying: bool,
    /// The plan was restored after a restart. Any unsettled entry may have had a task in flight, even one that the
    /// stored log has since lost.
    restored: bool,
    /// How many entries the restored progress had received.
    restored_end: u64,
    /// The [end](Progress::exact_end) up to which it lists every settled entry.
    exact_end: u64,
    /// Slots that count as deleted unless the replay has a later entry for them.
    presumed_gone: Set<usize>,
    /// Paths that the author cannot inspect.
    hidden: BTreeSet<String>,
    /// The index of the entry that ended the snapshot, and how many of its implied deletes are outstanding.
    complete: Option<(u64, usize)>,
    queues: Queues,
    /// The number of large transfers in flight.
    large: usize,
    /// Tasks that the destination has refused, grouped by cause.
    refused: BTreeMap<GroupKey, RefusalGroup>,
    /// The arrival times of the first and the latest delete of the current burst.
    delete_burst: Option<(u64, u64)>,
    /// The totals of the selected copies, by their last known state.
    stored: Usage,
    lag: Lag,
    /// The number of pending deletes that are not confirmed.
    unconfirmed: usize,
    recent_deletes: RecentDeletes,
    conflicts: Set<usize>,
    /// The resync in progress.
    check: Option<Check>,
    pub(super) losses: Losses,
    order: Order,
    commits: Commits,
    withdrawals: Withdrawals,
    renames: Renames,
    /// Changes that replace a version which has not arrived, by [`Change::since`].
    overdue: Set<(u64, usize)>,
    backlog: Backlog,
    /// Whether new entries were logged after the subscription began. `None` until a backlog is reported.
    is_following: Option<bool>,
    /// Objects that the author deleted before they arrived.
    missed: Vec<ObjectKey>,
    /// When entries were last received.
    now: u64,
}

impl Default for TransferPlan {
    fn default() -> Self {
        Self::new(Deletes::default())
    }
}

impl TransferPlan {
    /// Creates an empty plan.
    pub fn new(deletes: Deletes) -> Self {
        Self::in_index(deletes, Index::default())
    }

    fn in_index(deletes: Deletes, index: Index) -> Self {
        Self {
            deletes,
            prefix: String::new(),
            selection: Selection::new(&index),
            screening: Screening::new(&index),
            scopes: BTreeMap::new(),
            objects: ObjectTable::new(&index, tables::OBJECTS),
            busy: Set::persistent(&index, tables::BUSY, 0),
            puts: Set::scratch(&index),
            unreadable: Set::scratch(&index),
            nesting: Nesting::new(&index),
            epoch: 0,
            next: 0,
            progress: Progress::default(),
            replaying: false,
            restored: false,
            restored_end: 0,
            exact_end: 0,
            presumed_gone: Set::scratch(&index),
            hidden: BTreeSet::new(),
            complete: None,
            queues: Queues::new(&index),
            large: 0,
            refused: BTreeMap::new(),
            delete_burst: None,
            stored: Usage::default(),
            lag: Lag::default(),
            unconfirmed: 0,
            recent_deletes: RecentDeletes::default(),
            conflicts: Set::scratch(&index),
            check: None,
            losses: Losses::default(),
            order: Order::new(&index),
            commits: Commits::new(&index),
            withdrawals: Withdrawals::default(),
            renames: Renames::new(&index),
            overdue: Set::scratch(&index),
            backlog: Backlog::default(),
            is_following: None,
            missed: Vec::new(),
            now: 0,
            index,
        }
    }

    /// An empty plan with the same settings, in another index.
    pub(in crate::objects) fn with_index(self, index: Index) -> Self {
        let mut plan = Self::in_index(self.deletes, index).with_markers(self.order.markers);
        plan.prefix = self.prefix;
        plan.screening.is_on = self.screening.is_on;
        plan.selection.selector = self.selection.selector;
        plan.selection.encoded = self.selection.encoded;
        plan
    }

    pub(super) fn index_failure(&self) -> Option<StoreError> {
        self.index.failure()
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

    /// Starts a new epoch, keeping the known copies and dropping the pending changes. Keys that the new snapshot omits
    /// count as deleted when it ends.
    ///
    /// A resync in progress continues. So do tasks in flight; the new epoch's entries decide whether they stay current.
    #[must_use]
    pub fn next_epoch(mut old: Self) -> Self {
        old.start();
        old.recent_deletes.inherits_hold |= old.deletes_held().is_some();
        old.for_each_busy(|old, slot| {
            old.clear_change(slot);
            old.prune(slot);
        });
        old.reset_order();
        old.reset_commits();
        old.objects.begin_epoch(old.epoch.wrapping_add(1));
        old.selection.begin_epoch();
        old.losses.begin_epoch();
        old.withdrawals = Withdrawals::default();
        let next = 0;
        let progress = Progress::default();
        let hidden = BTreeSet::new();
        let complete = None;
        let delete_burst = None;
        Self { epoch: old.epoch.wrapping_add(1), next, progress, hidden, complete, delete_burst, ..old }
    }

    /// Restores checkpointed progress and starts a replay. Must be called before any entry is received. No task is
    /// issued until [`TransferPlan::start`].
    pub fn restore(&mut self, progress: Progress) {
        debug_assert_eq!(self.next, 0, "progress comes before entries");
        self.restored_end = progress.received();
        self.exact_end = progress.exact_end();
        self.progress = progress;
        self.replaying = true;
        self.restored = true;
    }

    /// Whether it has received entries, or found unselected copies, that the restored checkpoint lacks.
    pub(super) fn is_past_restored(&self) -> bool {
        self.next > self.restored_end || self.selection.is_past_restored()
    }

    /// Ends the replay. Entries received from now on are new.
    pub fn start(&mut self) {
        if self.progress.received() <= self.next {
            self.skip_applied_withdrawals();
        }
        self.replaying = false;
        self.order.end_replay();
        self.selection.end_replay();
        // The stored log was truncated. An entry may count as settled only because a lost one superseded it.
        if self.progress.truncate(self.next) {
            let epoch = self.epoch;
            let mut cursor = KeyCursor::default();
            while let Some(slots) = self.objects.select(&mut cursor, |row| row.value.is_presumed(epoch)) {
                slots.into_iter().for_each(|slot| self.drop_presumption(slot));
            }
        }
        while let Some(slot) = self.presumed_gone.pop_first() {
            self.objects.trim();
            if self.objects.get(slot).is_some_and(|(_, object)| object.certainty == Certainty::PresumedGone) {
                self.set_stored(slot, None, Certainty::Certain);
                self.prune(slot);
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

    /// Issues the next task that is due: first attempts before retries, each in log order.
    pub fn next(&mut self, now_ms: u64) -> Option<Task> {
        if self.replaying || self.index.is_failed() {
            return None;
        }
        self.release_markers(now_ms);
        if let Some(slot) = self.next_prefetch() {
            return self.issue(slot);
        }
        loop {
            let slot = self.next_queued(now_ms)?;
            if !self.hold(slot) && !self.block(slot) && !self.await_commit(slot) {
                return self.issue(slot);
            }
        }
    }

    fn next_queued(&mut self, now_ms: u64) -> Option<usize> {
        let removes = self.deletes_held().is_none() && self.quiet_until().is_none_or(|until| until <= now_ms);
        let Queues { small, large, removals } = &mut self.queues;
        let mut queues = vec![small];
        queues.extend((self.large < MAX_LARGE_TRANSFERS).then_some(large));
        queues.extend(removes.then_some(removals));
        queues.iter_mut().for_each(|queue| queue.wake(now_ms));
        let fresh = queues.iter().filter_map(|queue| queue.fresh()).min();
        let (_, slot) = fresh.or_else(|| queues.iter().filter_map(|queue| queue.retry()).min())?;
        Some(slot)
    }

    /// When [`TransferPlan::next`] may next return a task; 0 means now. `None` if that takes a new entry, a task's end
    /// or a confirmation.
    pub fn next_due(&self) -> Option<u64> {
        if self.replaying || self.index.is_failed() {
            return None;
        }
        let large = self.queues.large.due().filter(|_| self.large < MAX_LARGE_TRANSFERS);
        let removals = self.queues.removals.due().filter(|_| self.deletes_held().is_none());
        let removals = removals.map(|due| due.max(self.quiet_until().unwrap_or(0)));
        [self.queues.small.due(), large, removals, self.markers_due()].into_iter().flatten().min()
    }

    /// Whether a task in flight is still needed. A superseded task should be cancelled, but its end must still be
    /// reported.
    pub fn is_current(&self, key: &ObjectKey, entry: u64) -> bool {
        let object = self.objects.slot(key).and_then(|slot| self.objects.get(slot));
        let in_flight = object.and_then(|(_, object)| object.in_flight());
        in_flight.is_some_and(|in_flight| in_flight.entry == entry && in_flight.is_current)
    }

    /// Records the outcome of a task that did not fail. A superseded task releases its key and settles no entry.
    pub fn settle(&mut self, key: &ObjectKey, entry: u64, outcome: Outcome, now_ms: u64) {
        let Some((slot, in_flight)) = self.take_current(key, entry, outcome == Outcome::Done) else { return };
        self.mark_seen(slot);
        self.clear_refusal(slot, outcome == Outcome::Done);
        match (in_flight.version, outcome) {
            (Some(stored), Outcome::Done) => self.set_stored(slot, Some(stored), Certainty::Certain),
            // The key no longer holds a copy of the author's object.
            (_, Outcome::Kept) | (None, Outcome::Done) => self.set_stored(slot, None, Certainty::Certain),
        }
        if outcome == Outcome::Kept && self.change(slot).is_some_and(Change::is_put) {
            let failures = self.change(slot).map_or(0, |change| change.failures);
            let due = now_ms.saturating_add(backoff_ms(failures));
            self.retry(slot, due, |change| (change.conflict, change.failures) = (true, failures.saturating_add(1)));
            self.conflicts.insert(slot);
        } else if self.was_rewritten(slot) {
            self.advance(slot);
            self.retry(slot, 0, |_| ());
        } else if self.settle_change(slot).is_some_and(|change| change.is_delete() && !change.confirmed) {
            self.recent_deletes.add();
        }
        self.prune_horizon(slot);
        self.prune(slot);
        if let Some((entry, put)) = self.withdrawals.take_successor(key) {
            self.receive_put(entry, &put);
        }
    }

    /// Whether the author rewrote the identical object while its transfer was in flight.
    fn was_rewritten(&self, slot: usize) -> bool {
        let Some((_, object)) = self.objects.get(slot) else { return false };
        match object.change().map(|change| &change.kind) {
            Some(ChangeKind::Put(wanted)) => object.stored.as_ref().is_some_and(|stored| stored != wanted),
            _ => false,
        }
    }

    /// Records a failed task. It is retried with backoff unless it was superseded.
    pub fn fail(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        let Some((slot, _)) = self.take_current(key, entry, false) else { return };
        self.clear_refusal(slot, false);
        let failures = self.change(slot).map_or(0, |change| change.failures);
        let due = now_ms.saturating_add(backoff_ms(failures));
        self.retry(slot, due, |change| change.failures = failures.saturating_add(1));
        self.prune(slot);
    }

    /// Requeues a task that could not run yet, with a short delay and without counting a failure.
    pub fn postpone(&mut self, key: &ObjectKey, entry: u64, now_ms: u64) {
        let Some((slot, _)) = self.take_current(key, entry, false) else { return };
        self.clear_refusal(slot, false);
        self.retry(slot, now_ms.saturating_add(POSTPONE_MS), |_| {});
        self.prune(slot);
    }

    /// The settled entries. They may be checkpointed at any time.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// The number of entries received in this epoch.
    pub fn received(&self) -> u64 {
        self.next
    }

    /// Whether older epochs must be kept: the snapshot is incomplete, or objects that it omitted are not deleted yet.
    pub fn needs_older(&self) -> bool {
        self.complete.is_none_or(|(_, removals)| removals > 0)
    }

    /// How often the key's pending change has failed.
    pub fn failures(&self, key: &ObjectKey) -> u32 {
        self.objects.slot(key).and_then(|slot| self.change(slot)).map_or(0, |change| change.failures)
    }

    /// The key's pending put, if any.
    pub fn wanted(&self, key: &ObjectKey) -> Option<Put> {
        match &self.change(self.objects.slot(key)?)?.kind {
            ChangeKind::Put(known) => Some(known.put(key.clone())),
            ChangeKind::Delete | ChangeKind::Unread(..) => None,
        }
    }

    /// Every entry below this one is settled. One that was superseded counts only once a later version has arrived.
    pub fn settled_below(&self) -> u64 {
        self.overdue.first().map_or(u64::MAX, |(since, _)| since).min(self.progress.low())
    }

    /// The outstanding work for the entries received so far.
    pub fn lag(&self) -> Lag {
        self.lag
    }

    /// The number of the author's objects that are stored at the destination.
    pub fn stored_objects(&self) -> usize {
        self.stored.objects + self.selection.usage.objects
    }

    /// The total size of the stored objects.
    pub fn stored_bytes(&self) -> u64 {
        self.stored.bytes.saturating_add(self.selection.usage.bytes)
    }

    /// The stored and pending objects among the next `max` keys, and the next cursor, which is `None` after the last
    /// page. The first cursor is 0.
    pub fn page(&self, from: usize, max: usize) -> (Vec<PlannedObject>, Option<usize>) {
        let mut rest = self.objects.scan_slots(from);
        let mut page = Vec::new();
        let mut next = from;
        for row in rest.by_ref().take(max.max(1)) {
            let key = &row.key;
            let object = &row.value;
            next = row.slot + 1;
            let wanted = object.change().and_then(|change| match &change.kind {
                ChangeKind::Put(known) => Some((Some(known.hash()), known.size(), None)),
                ChangeKind::Unread(size, reason) => Some((None, *size, Some(reason.to_string()))),
                ChangeKind::Delete => None,
            });
            let stored = || object.counted().map(|stored| (Some(stored.hash()), stored.size(), None));
            let missing = wanted.is_some();
            if let Some((hash, size, unread)) = wanted.or_else(stored) {
                page.push(PlannedObject { key: key.clone(), hash, size, here: !missing, unread });
            }
        }
        (page, rest.next().is_some().then_some(next))
    }

    /// The objects that the author cannot read, each with the reason.
    pub fn unread(&self) -> impl Iterator<Item = (&ObjectKey, &str)> {
        let objects = self.unreadable.iter().filter_map(|slot| self.objects.get(slot));
        objects.filter_map(|(key, object)| match &object.change()?.kind {
            ChangeKind::Unread(_, reason) => Some((key, &**reason)),
            ChangeKind::Put(_) | ChangeKind::Delete => None,
        })
    }

    /// The number of keys that another writer's object occupies.
    pub fn conflicts(&self) -> usize {
        self.conflicts.len()
    }

    /// The keys that another writer's object occupies.
    pub fn conflicting(&self) -> impl Iterator<Item = &ObjectKey> {
        self.conflicts.iter().filter_map(|slot| self.objects.get(slot)).map(|(key, _)| key)
    }

    /// A key that is known to hold this content, as the source of a local copy.
    pub fn find(&self, hash: &BlobHash) -> Option<&ObjectKey> {
        let has_content = |object: &Object| {
            object.is_certain(self.replaying) && object.stored.as_ref().is_some_and(|stored| stored.hash() == *hash)
        };
        let selected = self.objects.candidates(hash).find(|row| has_content(&row.value));
        selected.map(|row| self.objects.pin(row).0).or_else(|| self.selection.find(hash))
    }

    /// The pending deletes, if they need a confirmation: together with those applied in the minute before, they are more than
    /// [`MASS_DELETE_THRESHOLD`] and more than a fifth of the objects. A restart forgets what was confirmed.
    pub fn deletes_held(&self) -> Option<UnconfirmedDeletes> {
        let count = self.unconfirmed;
        let of = self.stored_objects();
        if count == 0 {
            return None;
        }
        let applied = self.recent_deletes.count();
        is_mass_delete(count + applied, of + applied).then_some(UnconfirmedDeletes { count, of })
    }

    /// Confirms the deletes that are pending now. Later ones are counted separately.
    pub fn confirm_deletes(&mut self) {
        self.recent_deletes.clear();
        if std::mem::take(&mut self.unconfirmed) == 0 {
            return;
        }
        self.for_each_busy(|plan, slot| {
            if plan.change(slot).is_some_and(Change::is_delete)
                && let Some(change) = plan.objects.get_mut(slot).and_then(Object::change_mut)
            {
                change.confirmed = true;
            }
        });
    }

    /// When the delay of the current burst of deletes ends.
    fn quiet_until(&self) -> Option<u64> {
        let (first, last) = self.delete_burst?;
        let quiet = if self.backlog == Backlog::Entries { u64::MAX } else { last.saturating_add(DELETE_DEBOUNCE_MS) };
        Some(quiet.min(first.saturating_add(MAX_DELETE_DELAY_MS)))
    }
}

#[cfg(feature = "unstable")]
impl TransferPlan {
    /// The first error of its index. Nothing that was computed since is valid.
    pub fn failure(&self) -> Option<StoreError> {
        self.index_failure()
    }

    /// Empties the row cache if it is over its limit.
    pub fn trim(&mut self) {
        self.objects.trim();
        self.selection.remote.trim();
        self.renames.trim();
    }

    /// The task of a new put, ahead of the queue. `None` if it has started, has failed before, or has to wait for another.
    pub fn expedite(&mut self, key: &ObjectKey) -> Option<Task> {
        let slot = self.objects.slot(key).filter(|_| !self.replaying)?;
        let (_, object) = self.objects.get(slot).filter(|(_, object)| object.in_flight().is_none())?;
        let is_ready = |change: &Change| change.is_put() && !change.tried && !change.is_parked();
        if !object.change().is_some_and(is_ready) || self.hold(slot) || self.block(slot) {
            return None;
        }
        self.issue(slot)
    }

    /// Whether this key is to be deleted only because the current epoch omits it. A marker that has returned since is not:
    /// the author would never confirm its delete.
    pub fn is_omitted(&self, key: &ObjectKey) -> bool {
        let change = self.objects.slot(key).and_then(|slot| self.change(slot));
        change.is_some_and(|change| change.implied) && !self.withdrawals.has_successor(key)
    }
}

#[cfg(test)]
mod tests;
