//! Yields the keys that the bucket's listings lacked, a batch at a time. There may be millions, so each set is a cursor into
//! the inventory.

use std::collections::VecDeque;

use rhio_core::object::ObjectKey;

use crate::publisher::inventory::{Inventory, Unlisted};

#[derive(Debug, Default)]
pub(super) struct BucketSweeps {
    /// The cursors of the listing that is being swept, and of the latest one after it.
    cursors: VecDeque<Unlisted>,
    /// The first of those belongs to the epoch's first listing. Later ones could delay `Complete` for ever.
    blocks_complete: bool,
}

impl BucketSweeps {
    /// Adds the keys that the listing which has just ended lacked. A running cursor is not replaced, because keys whose checks
    /// keep failing would then starve the later ones.
    pub fn add(&mut self, inventory: &Inventory, is_first_listing: bool) {
        self.cursors.truncate(1);
        self.cursors.extend(Some(Unlisted::new(inventory)).filter(|unlisted| !unlisted.is_done()));
        self.blocks_complete |= is_first_listing && !self.cursors.is_empty();
    }

    /// Up to `max` further keys. It may return none before the end.
    pub fn take(&mut self, inventory: &Inventory, max: usize) -> Vec<ObjectKey> {
        let Some(unlisted) = self.cursors.front_mut() else { return Vec::new() };
        let keys = unlisted.take(inventory, max);
        self.blocks_complete &= self.cursors.pop_front_if(|unlisted| unlisted.is_done()).is_none();
        keys
    }

    pub fn is_done(&self) -> bool {
        self.cursors.is_empty()
    }

    pub fn blocks_complete(&self) -> bool {
        self.blocks_complete
    }

    /// An upper bound of the keys that are left.
    pub fn unswept(&self) -> usize {
        self.cursors.iter().map(Unlisted::remaining).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publisher::scan::fixtures::{inventory, key};

    /// A catalog whose last listing lacked "b" and "c".
    fn listed() -> Inventory {
        let mut inventory = inventory(&["a", "b", "c"]);
        inventory.begin_listing();
        inventory.observe(&key("a"), 1, 1, "e1");
        inventory.close_listing(true);
        inventory
    }

    #[test]
    fn only_the_first_listing_blocks_completion() {
        let inventory = listed();
        let mut sweeps = BucketSweeps::default();
        sweeps.add(&inventory, true);
        sweeps.add(&inventory, false);
        assert!(sweeps.blocks_complete());
        assert_eq!(sweeps.take(&inventory, 10), [key("b"), key("c")]);
        assert!(!sweeps.blocks_complete() && !sweeps.is_done());
    }

    #[test]
    fn later_listing_does_not_replace_the_running_cursor() {
        let inventory = listed();
        let mut sweeps = BucketSweeps::default();
        sweeps.add(&inventory, false);
        assert_eq!(sweeps.take(&inventory, 1), [key("b")]);
        sweeps.add(&inventory, false);
        assert_eq!(sweeps.take(&inventory, 1), [key("c")]);
    }
}
