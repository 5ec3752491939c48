//! Delays a burst of deletes until it can be counted, and holds a mass delete until it is confirmed.

use rhio_core::object::deletes::is_mass_delete;

use super::state::{Change, Object};
use super::{Backlog, TransferPlan};

/// Deletes start once none has arrived for this long, so that a mass delete is counted in full.
pub const DELETE_DEBOUNCE_MS: u64 = 1_000;
/// The maximum delay of deletes while more keep arriving.
pub const MAX_DELETE_DELAY_MS: u64 = 30_000;

/// A mass delete that awaits confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnconfirmedDeletes {
    /// The number of objects that would be deleted.
    pub count: usize,
    /// The number of stored objects.
    pub of: usize,
}

impl TransferPlan {
    /// The pending deletes, if they need a confirmation: together with those applied in the minute before, they are more than
    /// [`MASS_DELETE_THRESHOLD`] and more than a fifth of the objects. The deletes of renamed objects do not count. A restart
    /// forgets what was confirmed.
    pub fn deletes_held(&self) -> Option<UnconfirmedDeletes> {
        let count = self.unconfirmed;
        let of = self.stored_objects();
        let lost = count.saturating_sub(self.renames.moved.len());
        if lost == 0 {
            return None;
        }
        let applied = self.recent_deletes.count();
        is_mass_delete(lost + applied, of + applied).then_some(UnconfirmedDeletes { count, of })
    }

    /// Confirms the deletes that are pending now. Later ones are counted separately.
    pub fn confirm_deletes(&mut self) {
        self.recent_deletes.clear();
        self.renames.moved.clear();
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
    pub(super) fn quiet_until(&self) -> Option<u64> {
        let (first, last) = self.delete_burst?;
        let quiet = if self.backlog == Backlog::Entries { u64::MAX } else { last.saturating_add(DELETE_DEBOUNCE_MS) };
        Some(quiet.min(first.saturating_add(MAX_DELETE_DELAY_MS)))
    }
}
