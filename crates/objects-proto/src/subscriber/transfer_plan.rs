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
//!
//! [`TransferPlan`] only coordinates its parts, none of which knows it. Their rules work on the rows in `objects` and
//! on the `queue`, which they are given with each call. The plan's own methods are here and in `receive`, `changes`,
//! `scheduling`, `control`, `recovery` and `status`.

use std::sync::Arc;

pub use backlog::{Backlog, DELETE_DEBOUNCE_MS, MAX_DELETE_DELAY_MS};
use catalog::CatalogState;
use commits::Commits;
use delete_guard::DeleteGuard;
pub use delete_guard::UnconfirmedDeletes;
pub use expectation::{Expectation, Outstanding};
use kept::KeptObjects;
pub use listing::{LiveObject, PlannedObject};
use losses::Losses;
pub use mirror::SettledCopy;
use missed::Missed;
pub use object::Admission;
use objects::Objects;
use order::MarkerOrder;
pub use overwrite_guard::HeldOverwrites;
use overwrite_guard::OverwriteGuard;
pub use pending::Lag;
use queue::Queues;
pub use queue::{MAX_BACKOFF_MS, MAX_LARGE_TRANSFERS, MAX_TINY_OBJECT_SIZE, MIN_BACKOFF_MS};
use refusals::Refusals;
use renames::Renames;
pub use replaced_parts::WithdrawnMarker;
use resync::Resync;
use rhio_core::object::deletes::Deletes;
pub(super) use saved::SavedPlan;
pub use screening::AdmissionCounts;
use screening::Screening;
pub(super) use selection::OUTDATED;
use selection::Selection;
pub use selection::Selector;
pub use task::{Outcome, PriorState, Refusal, Task};
use withdrawals::Withdrawals;

use crate::index::{Index, StoreError};
use crate::markers::CommitMarkers;

mod backlog;
mod catalog;
mod changes;
mod commits;
mod control;
mod delete_guard;
mod expectation;
#[cfg(test)]
mod fixtures;
mod folder_index;
mod kept;
mod listing;
mod losses;
mod mirror;
mod missed;
mod nesting;
mod object;
mod objects;
mod only_copies;
mod order;
mod overwrite_guard;
mod pending;
mod queue;
mod receive;
mod recovery;
mod refusals;
mod renames;
mod replaced_parts;
mod resync;
mod rollbacks;
mod saved;
mod scheduling;
mod screening;
mod selection;
mod status;
mod task;
mod withdrawals;

/// The state and task queues of one subscription's destination bucket.
#[derive(Debug)]
pub struct TransferPlan {
    index: Index,
    catalog: CatalogState,
    backlog: Backlog,
    /// When entries were last received.
    now: u64,

    // What the destination has.
    objects: Objects,
    selection: Selection,
    kept: KeptObjects,
    missed: Missed,
    pub(super) losses: Losses,
    resync: Option<Resync>,

    // When a change is attempted.
    queues: Queues,
    refusals: Refusals,

    // What a change may need permission for.
    screening: Screening,
    delete_guard: DeleteGuard,
    overwrite_guard: OverwriteGuard,
    holds_rollbacks: bool,

    // Which changes wait for others.
    order: MarkerOrder,
    commits: Commits,
    withdrawals: Withdrawals,
    renames: Renames,
}

impl Default for TransferPlan {
    fn default() -> Self {
        Self::new(Deletes::default())
    }
}

impl TransferPlan {
    /// Creates an empty plan.
    pub fn new(deletes: Deletes) -> Self {
        let index = Index::default();
        let selection = Selection::new(&index, deletes);
        Self::in_index(index, selection)
    }

    fn in_index(index: Index, selection: Selection) -> Self {
        Self {
            catalog: CatalogState::default(),
            backlog: Backlog::default(),
            now: 0,
            objects: Objects::new(&index),
            selection,
            kept: KeptObjects::new(&index),
            missed: Missed::default(),
            losses: Losses::default(),
            resync: None,
            queues: Queues::new(&index),
            refusals: Refusals::new(&index),
            screening: Screening::new(&index),
            delete_guard: DeleteGuard::new(&index),
            overwrite_guard: OverwriteGuard::new(&index),
            holds_rollbacks: false,
            order: MarkerOrder::new(&index, CommitMarkers::default()),
            commits: Commits::new(&index, CommitMarkers::default()),
            withdrawals: Withdrawals::new(&index, CommitMarkers::default()),
            renames: Renames::new(&index),
            index,
        }
    }

    /// An empty plan with the same settings, in another index.
    pub(crate) fn with_index(self, index: Index) -> Self {
        let selection = self.selection.with_index(&index);
        Self::in_index(index, selection)
            .with_markers(self.order.markers().clone())
            .with_screening(self.screening.is_on())
            .with_overwrite_guard(self.overwrite_guard.is_on())
            .with_rollback_guard(self.holds_rollbacks)
    }

    /// Wants only the keys that start with `prefix`. Entries about other keys are settled on receipt.
    #[must_use]
    pub fn with_prefix(mut self, prefix: &str) -> Self {
        self.selection.set_prefix(prefix);
        self
    }

    /// Stores only the selected keys, and lists the others. To be called before anything is received.
    #[must_use]
    pub fn with_selector(mut self, selector: Arc<dyn Selector>) -> Self {
        self.selection.set_selector(selector);
        self
    }

    /// Stores these markers after their data. To be called before anything is received.
    #[must_use]
    pub fn with_markers(mut self, markers: CommitMarkers) -> Self {
        self.order = MarkerOrder::new(&self.index, markers.clone());
        self.commits = Commits::new(&self.index, markers.clone());
        self.withdrawals = Withdrawals::new(&self.index, markers);
        self
    }

    /// Starts no put before [`TransferPlan::set_admission`] grants it. To be called before anything is received.
    #[must_use]
    pub fn with_screening(mut self, is_on: bool) -> Self {
        self.screening.set_on(is_on);
        self
    }

    /// Holds a mass overwrite until [`TransferPlan::confirm_overwrites`]. To be called before anything is received.
    #[must_use]
    pub fn with_overwrite_guard(mut self, is_on: bool) -> Self {
        self.overwrite_guard.set_on(is_on);
        self
    }

    /// Holds overwrites and deletes of any number, once the source has gone back in time. To be called before anything
    /// is received.
    #[must_use]
    pub fn with_rollback_guard(mut self, is_on: bool) -> Self {
        self.holds_rollbacks = is_on;
        self
    }

    pub(super) fn prefix(&self) -> &str {
        self.selection.prefix()
    }

    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    pub(super) fn index_failure(&self) -> Option<StoreError> {
        self.index.failure()
    }

    /// The first error of its index. Nothing that was computed since is valid.
    pub fn failure(&self) -> Option<StoreError> {
        self.index_failure()
    }

    /// Empties the row cache if it is over its limit.
    pub fn trim(&mut self) {
        self.objects.trim();
        self.selection.trim();
        self.kept.trim();
    }
}

#[cfg(test)]
mod tests;
