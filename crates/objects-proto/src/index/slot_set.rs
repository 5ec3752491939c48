//! Marks slots with one bit each, so that a listing need not write to the store.

#[derive(Clone, Debug, Default)]
pub struct SlotSet {
    words: Vec<u64>,
    len: usize,
}

fn mask(slot: usize) -> u64 {
    1 << (slot % 64)
}

impl SlotSet {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn contains(&self, slot: usize) -> bool {
        self.words.get(slot / 64).is_some_and(|word| word & mask(slot) != 0)
    }

    pub fn insert(&mut self, slot: usize) {
        self.words.resize(self.words.len().max(slot / 64 + 1), 0);
        if let Some(word) = self.words.get_mut(slot / 64).filter(|word| **word & mask(slot) == 0) {
            *word |= mask(slot);
            self.len += 1;
        }
    }

    pub fn remove(&mut self, slot: usize) {
        if let Some(word) = self.words.get_mut(slot / 64).filter(|word| **word & mask(slot) != 0) {
            *word &= !mask(slot);
            self.len -= 1;
        }
    }
}
