//! Records the lost copies that a checkpoint's progress cannot express.
//!
//! A resync or an eviction unsettles the key's entry. A key that the current epoch has not repeated has none, and the older
//! epoch's checkpoint still has it as stored. So the current checkpoint names such keys, and a load distrusts their copies.
//!
//! Keys are named by one of [`GROUPS`] hash groups, which bounds the checkpoint. A load also checks the other unrepeated
//! keys of a group, with one HEAD each.

use rhio_core::object::ObjectKey;
use rhio_core::ranges::Ranges;

use super::TransferPlan;
use crate::index::KeyCursor;

/// Part of the checkpoint's format, like [`group`].
const GROUPS: u16 = 1 << 14;

fn group(key: &ObjectKey) -> u64 {
    let [first, second, ..] = *blake3::hash(key.as_str().as_bytes()).as_bytes();
    (u16::from_be_bytes([first, second]) % GROUPS).into()
}

/// Sets of groups, and a count.
#[derive(Debug, Default)]
pub struct Losses {
    /// Those with a lost copy that an older epoch's checkpoint may have as stored.
    older: Ranges,
    /// Those with any loss since the last checkpoint began.
    recent: Ranges,
    /// Those with a loss that only an unacknowledged checkpoint has.
    in_flight: Ranges,
    /// The losses since the plan was loaded.
    count: u64,
}

impl Losses {
    /// `is_repeated`: the current epoch has an entry for the key.
    pub fn add(&mut self, key: &ObjectKey, is_repeated: bool) {
        let group = group(key);
        self.count += 1;
        self.recent.insert_one(group);
        if !is_repeated {
            self.older.insert_one(group);
        }
    }

    /// Adds groups that the stored checkpoint may lack.
    pub fn extend(&mut self, groups: &Ranges) {
        self.recent = self.recent.union(&groups.minus(&self.older));
        self.older = self.older.union(groups);
    }

    /// The ending epoch gets no further checkpoint, so the next one takes over what that lacks.
    pub fn begin_epoch(&mut self) {
        let recent = self.recent.union(&self.in_flight);
        *self = Self { older: recent.clone(), recent, in_flight: Ranges::default(), count: self.count };
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn begin_checkpoint(&mut self) {
        self.in_flight = self.in_flight.union(&std::mem::take(&mut self.recent));
    }

    pub fn end_checkpoint(&mut self) {
        self.in_flight = Ranges::default();
    }
}

impl TransferPlan {
    /// The groups that a checkpoint has to record. None once every key is repeated or omitted.
    pub(crate) fn lost_groups(&self) -> Ranges {
        if self.complete.is_some() && self.hidden.is_empty() { Ranges::default() } else { self.losses.older.clone() }
    }

    /// Takes a checkpoint's groups.
    pub(crate) fn restore_losses(&mut self, groups: &Ranges) {
        self.losses.older = self.losses.older.union(groups);
        self.distrust_lost();
    }

    /// Marks the unrepeated copies of the lost groups as uncertain.
    pub(super) fn distrust_lost(&mut self) {
        let groups = self.lost_groups();
        // The first epoch has no older rows. Nor has a plan that is yet to take over its saved index.
        if groups.is_empty() || self.epoch == 0 {
            return;
        }
        let current = self.epoch;
        let is_lost = |key: &ObjectKey, epoch: u32| epoch != current && groups.contains(group(key));
        let mut cursor = KeyCursor::default();
        while let Some(slots) = self.objects.select(&mut cursor, |row| is_lost(&row.key, row.value.epoch)) {
            slots.into_iter().for_each(|slot| self.mark_uncertain(slot, None));
        }
        self.selection.distrust(is_lost);
    }
}
