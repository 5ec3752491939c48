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
//! Objects and queues are in an [index](crate::index). Memory holds what grows only with the pending commit markers,
//! the hidden paths and the gaps in the progress.

use std::collections::{BTreeMap, BTreeSet};

use check::Check;
use commits::Commits;
pub use delete_guard::{DELETE_DEBOUNCE_MS, MAX_DELETE_DELAY_MS, UnconfirmedDeletes};
pub use expectation::{Expectation, Outstanding};
pub use listing::LiveObject;
use losses::Losses;
pub use mirror::SettledCopy;
use nesting::Nesting;
use order::Order;
pub use overwrite_guard::HeldOverwrites;
use overwrite_guard::OverwriteGuard;
pub use queue::MAX_TINY_OBJECT_SIZE;
use queue::Queues;
use recent_deletes::RecentDeletes;
pub use refused::Refusal;
use refused::{GroupKey, RefusalGroup};
use renames::Renames;
pub use replaced_parts::WithdrawnMarker;
use rhio_core::backoff::Backoff;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::object::deletes::Deletes;
use rhio_core::object::{ObjectKey, is_side_file};
pub(super) use saved::SavedPlan;
use screening::Screening;
pub use screening::{Admission, AdmissionCounts};
pub(super) use selection::OUTDATED;
use selection::Selection;
pub use selection::Selector;
use state::{Certainty, Object, Usage};
pub use status::{Lag, PlannedObject};
pub use task::{Outcome, PriorState, Task};
use withdrawals::Withdrawals;

use crate::index::{Index, KeyCursor, ObjectTable, Set, StoreError, tables};

mod check;
mod commits;
mod delete_guard;
mod expectation;
mod folder_index;
mod listing;
mod losses;
mod mirror;
mod nesting;
mod only_copies;
mod order;
mod overwrite_guard;
mod queue;
mod receive;
mod recent_deletes;
mod refused;
mod renames;
mod replaced_parts;
mod resume;
mod saved;
mod scheduling;
mod screening;
mod selection;
mod state;
mod status;
mod task;
mod withdrawals;

/// The backoff after a task's first failure. It doubles with each further failure.
pub const MIN_BACKOFF_MS: u64 = 1_000;
/// The maximum backoff after a failure or a conflict.
pub const MAX_BACKOFF_MS: u64 = 300_000;
/// Maximum transfers in flight of objects larger than [`MAX_SMALL_OBJECT_SIZE`].
pub const MAX_LARGE_TRANSFERS: usize = 24;

/// The retry delay in milliseconds, given the number of earlier failures.
fn backoff_ms(failures: u32) -> u64 {
    Backoff::new(MIN_BACKOFF_MS, MAX_BACKOFF_MS).delay(failures)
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
    /// The slots whose task in flight stores a version that the author may have moved.
    untracked_tasks: BTreeSet<usize>,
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
    overwrites: OverwriteGuard,
    conflicts: Set<usize>,
    /// The resync in progress.
    check: Option<Check>,
    pub(super) losses: Losses,
    order: Order,
    commits: Commits,
    withdrawals: Withdrawals,
    renames: Renames,
    /// Changes that replace a version which has not arrived, by [`state::Change::since`].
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
            untracked_tasks: BTreeSet::new(),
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
            overwrites: OverwriteGuard::new(&index),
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
    pub(crate) fn with_index(self, index: Index) -> Self {
        let mut plan = Self::in_index(self.deletes, index).with_markers(self.order.markers);
        plan.prefix = self.prefix;
        plan.screening.is_on = self.screening.is_on;
        plan.overwrites.is_on = self.overwrites.is_on;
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
        self.find_all_moved();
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
}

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
}

#[cfg(test)]
mod tests;
