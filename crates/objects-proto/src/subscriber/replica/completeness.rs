//! Decides whether a plan lists all of the author's objects, so that a key which it lacks does not exist.

use rhio_core::log::catalog::CatalogEntry;
use serde::{Deserialize, Serialize};

use crate::hidden::HiddenFolders;
use crate::subscriber::slots::overlap;
use crate::subscriber::transfer_plan::TransferPlan;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Completeness {
    /// Those that overlap the plan's prefix.
    pub hidden: HiddenFolders,
    /// The catalog's length when the provider first reported it. The snapshot alone may be far older.
    #[serde(skip)]
    pub announced: u64,
    /// The plan still lists every object of a complete earlier epoch.
    is_inherited: bool,
}

impl Completeness {
    pub fn receive(&mut self, plan: &TransferPlan, entries: &[CatalogEntry]) {
        for entry in entries {
            if entry.key().is_some_and(|key| overlap(key.as_str(), plan.prefix())) {
                self.hidden.apply(entry);
            }
        }
    }

    /// To be called before [`TransferPlan::next_epoch`]. That keeps all unselected keys. A selected key is dropped if
    /// its copy is pending or turns out to be lost.
    pub fn next_epoch(&mut self, plan: &TransferPlan) {
        let is_inherited = self.is_complete(plan)
            && self.hidden.is_empty()
            && plan.selected_under("").next().is_none()
            && plan.lag().removals == 0;
        *self = Self { is_inherited, ..Self::default() };
    }

    pub fn is_complete(&self, plan: &TransferPlan) -> bool {
        if plan.is_complete() { plan.received() >= self.announced } else { self.is_inherited }
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::log::catalog::Unread;
    use rhio_core::object::deletes::Deletes;

    use super::*;
    use crate::fixtures::put_entry;

    fn receive(completeness: &mut Completeness, plan: &mut TransferPlan, entry: CatalogEntry) -> bool {
        let entries = [entry];
        plan.receive(plan.received(), &entries, 0);
        completeness.receive(plan, &entries);
        completeness.is_complete(plan)
    }

    #[test]
    fn the_snapshot_and_the_announced_history_are_both_needed() {
        for (announced, expected) in [(1, [false, true, true]), (3, [false, false, true])] {
            let mut completeness = Completeness { announced, ..Completeness::default() };
            let mut plan = TransferPlan::new(Deletes::Keep);
            let entries = [put_entry("a"), CatalogEntry::Complete, put_entry("b")];
            assert_eq!(entries.map(|entry| receive(&mut completeness, &mut plan, entry)), expected);
        }
    }

    #[test]
    fn a_new_epoch_stays_complete_only_without_selected_or_hidden_keys() {
        let hide = |name: &str| CatalogEntry::Unread(Unread::hidden(name, "denied").unwrap());
        for (entry, expected) in [(put_entry("in/a"), false), (hide("in/a"), false), (hide("out"), true)] {
            let mut completeness = Completeness::default();
            let mut plan = TransferPlan::new(Deletes::Keep).with_prefix("in/");
            receive(&mut completeness, &mut plan, entry);
            assert!(receive(&mut completeness, &mut plan, CatalogEntry::Complete));
            completeness.next_epoch(&plan);
            assert_eq!(completeness.is_complete(&TransferPlan::next_epoch(plan)), expected);
        }
    }
}
