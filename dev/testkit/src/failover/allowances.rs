//! Matches skipped or replayed messages with the statements that have announced them.

use std::collections::BTreeSet;

use super::sites::Id;

/// Each slot excuses one occurrence of one message of its set.
#[derive(Default)]
pub struct Allowances {
    slots: Vec<Slot>,
}

struct Slot {
    covers: BTreeSet<Id>,
    used_by: Option<Claim>,
}

#[derive(Clone, Copy)]
struct Claim {
    id: Id,
    /// How many slots existed then. A later statement excuses nothing.
    known: usize,
}

impl Allowances {
    /// A statement about at most `count` of these messages.
    pub fn allow_some(&mut self, count: u64, messages: &BTreeSet<Id>) {
        let count = count.min(messages.len() as u64);
        self.slots.extend((0..count).map(|_| Slot { covers: messages.clone(), used_by: None }));
    }

    /// A statement about each of these messages.
    pub fn allow_each(&mut self, messages: impl IntoIterator<Item = Id>) {
        self.slots.extend(messages.into_iter().map(|id| Slot { covers: [id].into(), used_by: None }));
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether the statements so far cover this message on top of all earlier claims.
    pub fn claim(&mut self, id: Id) -> bool {
        self.assign(Claim { id, known: self.slots.len() }, &mut BTreeSet::new())
    }

    /// Bipartite matching by augmenting paths: an earlier claim moves to another slot if it can.
    fn assign(&mut self, claim: Claim, visited: &mut BTreeSet<usize>) -> bool {
        for index in 0..claim.known {
            if self.slots[index].covers.contains(&claim.id)
                && visited.insert(index)
                && self.slots[index].used_by.is_none_or(|earlier| self.assign(earlier, visited))
            {
                self.slots[index].used_by = Some(claim);
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_bounds_the_claims_and_a_later_statement_excuses_no_earlier_one() {
        let mut allowances = Allowances::default();
        allowances.allow_some(1, &[1, 2, 3].into());
        allowances.allow_each([1]);
        assert_eq!([4, 1, 2, 3].map(|id| allowances.claim(id)), [false, true, true, false]);
        allowances.allow_each([2]);
        assert!(!allowances.claim(3));
    }
}
