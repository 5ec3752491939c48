//! Records the lost copies that a checkpoint's progress cannot express.
//!
//! A resync or an eviction unsettles the key's entry. A key that the current epoch has not repeated has none, and the older
//! epoch's checkpoint still has it as stored. So the current checkpoint names such keys, and a load distrusts their copies.
//!
//! Keys are named by one of [`GROUPS`] hash groups, which bounds the checkpoint. A load also checks the other unrepeated
//! keys of a group, with one HEAD each.

use rhio_core::object::ObjectKey;
use rhio_core::ranges::Ranges;

/// Part of the checkpoint's format, like [`group`].
const GROUPS: u16 = 1 << 14;

pub fn group(key: &ObjectKey) -> u64 {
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

    /// Takes a checkpoint's groups.
    pub fn restore(&mut self, groups: &Ranges) {
        self.older = self.older.union(groups);
    }

    /// The groups with a lost copy that an older epoch's checkpoint may have as stored.
    pub fn older(&self) -> &Ranges {
        &self.older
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

#[cfg(test)]
mod tests {
    use super::super::fixtures::key;
    use super::*;

    #[test]
    fn the_next_epoch_names_a_loss_that_no_acknowledged_checkpoint_has() {
        for is_acknowledged in [false, true] {
            let mut losses = Losses::default();
            losses.add(&key("a"), true);
            assert!(losses.older().is_empty());
            losses.begin_checkpoint();
            if is_acknowledged {
                losses.end_checkpoint();
            }
            losses.begin_epoch();
            assert_eq!(losses.older().contains(group(&key("a"))), !is_acknowledged);
        }
    }
}
