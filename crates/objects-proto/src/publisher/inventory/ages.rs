//! Orders an inventory's objects by age, so that `move` finds the due ones without reading the others.

use rhio_core::log::catalog::Put;

use super::Inventory;
use crate::index::{Row, Set};

/// A modification time and a slot.
pub type AgeCursor = (u64, usize);

#[derive(Debug)]
pub(super) struct Ages {
    order: Set<AgeCursor>,
    /// The first slot that [`Inventory::index_ages`] has not reached. `None` once it has reached all.
    unindexed: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aged {
    pub put: Put,
    /// The number of its entry in the current epoch, if that is known.
    pub entry: Option<u64>,
}

impl Inventory {
    pub(super) fn update_age(&mut self, slot: usize, before: Option<u64>, now: Option<u64>) {
        let Some(Ages { order, .. }) = &mut self.ages else { return };
        if let Some(modified) = before {
            order.remove(&(modified, slot));
        }
        order.extend(now.map(|modified| (modified, slot)));
    }
}

impl Inventory {
    /// Adds up to `max` objects to the order, which is kept current from the first call on. Returns whether it has all.
    pub fn index_ages(&mut self, max: usize) -> bool {
        let ages = self.ages.get_or_insert_with(|| Ages { order: Set::scratch(&self.index), unindexed: Some(0) });
        let Some(from) = ages.unindexed else { return true };
        let rows: Vec<_> =
            self.objects.scan_slots(from).take(max).map(|it| (it.value.known.modified(), it.slot)).collect();
        ages.unindexed = rows.last().map(|(_, slot)| slot + 1).filter(|_| rows.len() == max);
        ages.order.extend(rows);
        ages.unindexed.is_none()
    }

    /// The modification times and slots from a cursor on, oldest first.
    fn ages_from(&self, from: AgeCursor) -> impl Iterator<Item = AgeCursor> {
        self.ages.iter().flat_map(move |ages| ages.order.iter_from(from))
    }

    fn aged(&self, slot: usize) -> Option<Aged> {
        let row = self.objects.view_slot(slot)?;
        let is_current = |(compactions, _): &(u32, u64)| *compactions == self.compactions && !self.is_compacting;
        let entry = row.value.number().filter(is_current).map(|(_, entry)| entry);
        Some(Aged { put: row.value.known.put(row.key.clone()), entry })
    }

    /// Up to `max` objects from a cursor on that were last modified at or before `until`, and the cursor after them.
    pub fn older_than(&self, until: u64, from: AgeCursor, max: usize) -> (Vec<Aged>, Option<AgeCursor>) {
        let page: Vec<_> = self.ages_from(from).take_while(|(modified, _)| *modified <= until).take(max).collect();
        let next = page.last().map(|(modified, slot)| (*modified, slot + 1)).filter(|_| page.len() == max);
        (page.into_iter().filter_map(|(_, slot)| self.aged(slot)).collect(), next)
    }

    /// The earliest modification time after this one.
    pub fn next_modified(&self, after: u64) -> Option<u64> {
        self.ages_from((after.saturating_add(1), 0)).next().map(|(modified, _)| modified)
    }
}
