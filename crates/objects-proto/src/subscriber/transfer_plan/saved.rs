//! Saves a plan with its index, and restores it in place of a replay of the entries that it had received.
//!
//! The rows are saved with their changes. Queues and all that orders them are not: restoring adds each change again, so
//! its cost follows the pending work. A change that the checkpoint has settled since is treated as in a replay.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::log::catalog::Put;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::object::deletes::Deletes;
use rhio_core::ranges::{Ranges, compact};
use serde::{Deserialize, Serialize};

use super::TransferPlan;
use super::folder_index::position_of;
use super::nesting::Nesting;
use super::recent_deletes::RecentDeletes;
use super::renames::Renames;
use super::selection::OUTDATED;
use super::state::{Certainty, Change, ChangeKind, Object, Usage};
use crate::index::{Index, ObjectTable, Set, TableState, repr, tables};
use crate::markers;

/// The settings that decide what the rows contain.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Settings {
    follows_deletes: bool,
    prefix: String,
    selector: Vec<u8>,
    deletes_unselected: bool,
}

/// A marker's next version, with its entry.
#[derive(Serialize, Deserialize)]
struct Successor(u64, #[serde(with = "repr")] Put);

/// What a plan keeps outside its index.
#[derive(Serialize, Deserialize)]
pub struct SavedPlan {
    settings: Settings,
    epoch: u32,
    next: u64,
    #[serde(with = "compact")]
    settled: Ranges,
    #[serde(with = "compact")]
    stored_unselected: Ranges,
    scopes: BTreeMap<u32, Box<str>>,
    hidden: BTreeSet<String>,
    complete: Option<u64>,
    stored: Usage,
    unselected_usage: Usage,
    unselected_copies: usize,
    lost_groups: Ranges,
    recent_deletes: RecentDeletes,
    successors: Vec<Successor>,
    objects: TableState,
    unselected: TableState,
    kept: TableState,
    busy: usize,
    nesting: [usize; 2],
}

impl SavedPlan {
    /// Whether a checkpoint confirms all that this plan regards as done. If not, the checkpoint was rolled back or
    /// deleted, or objects were found missing or evicted since.
    pub fn is_confirmed(&self, settled: &Progress, stored_unselected: &Progress) -> bool {
        let recorded = stored_unselected.completed();
        self.settled.minus(settled.completed()).is_empty()
            && self.stored_unselected.within(0..self.next) == recorded.within(0..self.next)
            // An outdated copy that is gone costs only a needless delete.
            && recorded.within(OUTDATED..OUTDATED | self.next).minus(&self.stored_unselected).is_empty()
    }

    /// Whether a checkpoint has every entry that this plan has settled, as far as it lists them.
    pub fn is_confirmed_in_part(&self, settled: &Progress) -> bool {
        self.settled.minus(settled.completed()).bounds().is_none_or(|(first, _)| first >= settled.exact_end())
    }
}

impl TransferPlan {
    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    fn settings(&self) -> Settings {
        Settings {
            follows_deletes: self.deletes == Deletes::Follow,
            prefix: self.prefix.clone(),
            selector: self.selection.encoded.to_vec(),
            deletes_unselected: self.selection.selector.as_ref().is_some_and(|selector| selector.deletes_unselected()),
        }
    }

    /// Writes all rows to the index, and returns the rest of the state. No replay may be in progress.
    pub(crate) fn saved(&mut self) -> SavedPlan {
        SavedPlan {
            settings: self.settings(),
            epoch: self.epoch,
            next: self.next,
            settled: self.progress.completed().clone(),
            stored_unselected: self.selection.stored.completed().clone(),
            scopes: self.scopes.clone(),
            hidden: self.hidden.clone(),
            complete: self.complete.map(|(entry, _)| entry),
            stored: self.stored,
            unselected_usage: self.selection.usage,
            unselected_copies: self.selection.copies,
            lost_groups: self.lost_groups(),
            recent_deletes: self.recent_deletes.clone(),
            successors: self.withdrawals.successors().map(|(entry, put)| Successor(*entry, put.clone())).collect(),
            objects: self.objects.state(),
            unselected: self.selection.remote.state(),
            kept: self.renames.state(),
            busy: self.busy.len(),
            nesting: self.nesting.state(),
        }
    }

    /// Continues a replay at the end of a saved plan. This plan must be empty, in the saved plan's index, and
    /// [restored](Self::restore) with a checkpoint that [confirms](SavedPlan::is_confirmed) it. `None` if its settings
    /// differ.
    pub(crate) fn skip_to(mut self, saved: SavedPlan, now_ms: u64) -> Option<Self> {
        if saved.settings != self.settings() {
            return None;
        }
        self.objects = ObjectTable::restore(&self.index, tables::OBJECTS, saved.objects);
        self.selection.remote = ObjectTable::restore(&self.index, tables::UNSELECTED, saved.unselected);
        self.renames = Renames::restore(&self.index, saved.kept);
        self.busy = Set::persistent(&self.index, tables::BUSY, saved.busy);
        self.nesting = Nesting::restore(&self.index, saved.nesting);
        self.selection.stored = Progress::new(saved.stored_unselected, u64::MAX);
        self.selection.usage = saved.unselected_usage;
        self.selection.copies = saved.unselected_copies;
        self.epoch = saved.epoch;
        self.next = saved.next;
        // A partial checkpoint lacks some of the saved entries.
        let settled = saved.settled.union(self.progress.completed());
        self.progress = Progress::new(settled, self.progress.received().max(saved.next));
        self.scopes = saved.scopes;
        self.hidden = saved.hidden;
        self.complete = saved.complete.map(|entry| (entry, 0));
        self.stored = saved.stored;
        self.recent_deletes = saved.recent_deletes;
        self.now = now_ms;
        self.losses.extend(&saved.lost_groups);
        self.distrust_lost();
        self.for_each_busy(Self::restore_work);
        for Successor(entry, put) in saved.successors {
            self.receive_put(entry, &put);
        }
        if let Some((entry, 0)) = self.complete {
            self.progress.insert(entry);
        }
        self.recent_deletes.follows_pending = self.lag.removals > 0;
        self.delete_burst = (self.lag.removals > 0).then_some((now_ms, now_ms));
        Some(self)
    }

    fn restore_work(&mut self, slot: usize) {
        self.busy.remove(&slot);
        match self.objects.get_mut(slot).and_then(Object::take_work) {
            Some(change) if self.was_settled(change.entry) => self.presume_applied(slot, change),
            Some(change) => self.restore_change(slot, change),
            None => {}
        }
        self.prune(slot);
    }

    /// The change was applied after the plan was saved, or a later entry has superseded it.
    fn presume_applied(&mut self, slot: usize, change: Change) {
        match change.kind {
            ChangeKind::Put(wanted) => self.set_stored(slot, Some(wanted), Certainty::Presumed),
            ChangeKind::Delete => {
                self.set_certainty(slot, Certainty::PresumedGone);
                self.presumed_gone.insert(slot);
                self.recent_deletes.add();
            }
            ChangeKind::Unread(..) => {
                let Some((key, _)) = self.objects.get(slot) else { return };
                self.order.replay_unread(key, change.since);
            }
        }
    }

    /// Adds a change as a first attempt. The process that saved the plan, or another, may have made one since.
    fn restore_change(&mut self, slot: usize, saved: Change) {
        let Some((key, _)) = self.objects.get(slot) else { return };
        // A commit keeps its place among the others. Any other marker may refer to newer data. The patterns may have changed.
        let position = match self.is_marker(key) {
            false => saved.position.min(position_of(saved.since)),
            true if saved.is_marker && markers::version(key.as_str()).is_some() => {
                saved.position.min(position_of(saved.entry))
            }
            true => position_of(saved.entry),
        };
        if let Some((_, removals)) = self.complete.as_mut().filter(|_| saved.implied) {
            *removals += 1;
        }
        let Change { entry, since, implied, is_held, kind, .. } = saved;
        self.assume_attempted(slot, &kind);
        self.add_change(slot, Change { since, position, implied, ..Change::new(entry, kind) });
        if is_held {
            self.overwrites.inherit(slot);
        }
    }
}
