//! Resync: compares the plan with a listing of the destination. A copy that an application deletes is not restored
//! automatically. A resync requeues every object that the author has and the destination lacks.

use super::object::Object;
use crate::index::SlotSet;

/// The listing's result for each slot. A slot that is reused during the listing is marked when its task succeeds.
#[derive(Debug, Default)]
pub struct Resync {
    intact: SlotSet,
    /// The key holds different content.
    different: SlotSet,
}

impl Resync {
    /// Records an object from the destination's listing.
    pub fn see(&mut self, slot: usize, object: &Object, size: u64, etag: &str) {
        match &object.stored {
            Some(stored) if stored.differs(size, etag) => {
                self.intact.remove(slot);
                self.different.insert(slot);
            }
            Some(_) => self.mark_intact(slot),
            None => {}
        }
    }

    /// Marks a slot as intact, even if the listing misses it.
    pub fn mark_intact(&mut self, slot: usize) {
        self.intact.insert(slot);
    }

    /// After a complete listing: whether the destination lacks a copy that the plan counts on.
    pub fn is_lost(&self, slot: usize, object: &Object) -> bool {
        object.is_idle() && object.counted().is_some() && !self.intact.contains(slot)
    }

    pub fn has_other_content(&self, slot: usize) -> bool {
        self.different.contains(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::version;
    use super::*;

    #[test]
    fn a_copy_is_lost_unless_the_listing_has_its_version() {
        let mut object = Object::new(0);
        object.stored = Some(version(3));
        let mut resync = Resync::default();
        resync.see(0, &object, 3, "");
        resync.see(1, &object, 4, "");
        assert_eq!([0, 1, 2].map(|slot| resync.is_lost(slot, &object)), [false, true, true]);
        assert_eq!([0, 1, 2].map(|slot| resync.has_other_content(slot)), [false, true, false]);
    }
}
