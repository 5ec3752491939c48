//! What a plan saves with its index, to be restored in place of a replay of the entries that it had received.
//!
//! The rows are saved with their changes. Queues and all that orders them are not: restoring adds each change again, so
//! its cost follows the pending work. A change that the checkpoint has settled since is treated as in a replay.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::log::catalog::Put;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::ranges::{Ranges, compact};
use serde::{Deserialize, Serialize};

use super::catalog::SavedCatalog;
use super::delete_guard::RecentDeletes;
use super::object::Usage;
use super::objects::SavedObjects;
use super::selection::{OUTDATED, SavedSelection, Settings};
use crate::index::{TableState, repr};

/// A marker's next version, with its entry.
#[derive(Serialize, Deserialize)]
struct Successor(u64, #[serde(with = "repr")] Put);

/// What a plan keeps outside its index. The order of the fields is part of the format.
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

/// A [`SavedPlan`], by the parts that own its fields.
pub(super) struct SavedParts {
    pub settings: Settings,
    pub catalog: SavedCatalog,
    pub objects: SavedObjects,
    pub selection: SavedSelection,
    pub kept: TableState,
    pub lost_groups: Ranges,
    pub recent_deletes: RecentDeletes,
    pub successors: Vec<(u64, Put)>,
}

impl From<SavedParts> for SavedPlan {
    fn from(parts: SavedParts) -> Self {
        let SavedParts { settings, catalog, objects, selection, kept, lost_groups, recent_deletes, successors } = parts;
        Self {
            settings,
            epoch: catalog.epoch,
            next: catalog.next,
            settled: catalog.settled,
            stored_unselected: selection.stored,
            scopes: catalog.scopes,
            hidden: catalog.hidden,
            complete: catalog.complete,
            stored: objects.stored,
            unselected_usage: selection.usage,
            unselected_copies: selection.copies,
            lost_groups,
            recent_deletes,
            successors: successors.into_iter().map(|(entry, put)| Successor(entry, put)).collect(),
            objects: objects.rows,
            unselected: selection.rows,
            kept,
            busy: objects.busy,
            nesting: objects.nesting,
        }
    }
}

impl From<SavedPlan> for SavedParts {
    fn from(saved: SavedPlan) -> Self {
        let SavedPlan { epoch, next, settled, scopes, hidden, complete, stored, busy, nesting, .. } = saved;
        Self {
            settings: saved.settings,
            catalog: SavedCatalog { epoch, next, settled, scopes, hidden, complete },
            objects: SavedObjects { rows: saved.objects, busy, nesting, stored },
            selection: SavedSelection {
                rows: saved.unselected,
                stored: saved.stored_unselected,
                usage: saved.unselected_usage,
                copies: saved.unselected_copies,
            },
            kept: saved.kept,
            lost_groups: saved.lost_groups,
            recent_deletes: saved.recent_deletes,
            successors: saved.successors.into_iter().map(|Successor(entry, put)| (entry, put)).collect(),
        }
    }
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
