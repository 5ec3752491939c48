//! Keeps a table's slots sorted by key, without copying the keys.

const LEAF_CAPACITY: usize = 512;

/// A two-level B-tree of slot numbers. It takes 4 to 8 bytes per key, and more only after deletes.
///
/// Each method takes `is_before`, which returns whether a slot's key sorts before the key in question.
#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    /// No leaf is empty. A slot fits in 32 bits, since a larger table would take a terabyte.
    leaves: Vec<Vec<u32>>,
}

fn new_leaf(slots: impl IntoIterator<Item = u32>) -> Vec<u32> {
    let mut leaf = Vec::with_capacity(LEAF_CAPACITY);
    leaf.extend(slots);
    leaf
}

impl KeyOrder {
    /// The leaf and offset of the first slot that is not before the key.
    fn seek(&self, is_before: impl Fn(usize) -> bool) -> Option<(usize, usize)> {
        let ends_before = |leaf: &Vec<u32>| leaf.last().is_some_and(|slot| is_before(*slot as usize));
        // S3 lists keys in order, so most inserts are appends.
        if ends_before(self.leaves.last()?) {
            return None;
        }
        let leaf = self.leaves.partition_point(ends_before);
        Some((leaf, self.leaves[leaf].partition_point(|slot| is_before(*slot as usize))))
    }

    pub fn insert(&mut self, slot: usize, is_before: impl Fn(usize) -> bool) {
        let slot = slot as u32;
        let half = LEAF_CAPACITY / 2;
        let Some((mut leaf, mut offset)) = self.seek(is_before) else { return self.append(slot) };
        if self.leaves[leaf].len() == LEAF_CAPACITY {
            let upper = new_leaf(self.leaves[leaf].drain(half..));
            self.leaves.insert(leaf + 1, upper);
            if offset > half {
                (leaf, offset) = (leaf + 1, offset - half);
            }
        }
        self.leaves[leaf].insert(offset, slot);
    }

    fn append(&mut self, slot: u32) {
        match self.leaves.last_mut() {
            Some(last) if last.len() < LEAF_CAPACITY => last.push(slot),
            _ => self.leaves.push(new_leaf([slot])),
        }
    }

    /// Removes a key, which must be present.
    pub fn remove(&mut self, is_before: impl Fn(usize) -> bool) {
        let Some((leaf, offset)) = self.seek(is_before) else { return };
        self.leaves[leaf].remove(offset);
        if self.leaves[leaf].is_empty() {
            self.leaves.remove(leaf);
        }
        self.merge_if_small(leaf);
        self.merge_if_small(leaf.saturating_sub(1));
    }

    /// Merges a leaf with the next one.
    fn merge_if_small(&mut self, leaf: usize) {
        if let Some([lower, upper]) = self.leaves.get_mut(leaf..leaf + 2)
            && lower.len() + upper.len() <= LEAF_CAPACITY / 2
        {
            lower.append(upper);
            self.leaves.remove(leaf + 1);
        }
    }

    /// The slots that are not before the key, in order.
    pub fn iter_from<'a>(&'a self, is_before: &dyn Fn(usize) -> bool) -> impl Iterator<Item = usize> + use<'a> {
        let (leaf, offset) = self.seek(is_before).unwrap_or((self.leaves.len(), 0));
        self.leaves[leaf..].iter().flatten().skip(offset).map(|slot| *slot as usize)
    }

    #[cfg(test)]
    pub fn allocated_bytes(&self) -> usize {
        let slots: usize = self.leaves.iter().map(Vec::capacity).sum();
        slots * size_of::<u32>() + self.leaves.capacity() * size_of::<Vec<u32>>()
    }
}
