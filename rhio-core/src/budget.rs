//! Memory that all publications, or all subscriptions, of a node share for one purpose.
//!
//! Each may hold an equal part of it, and beyond that what the others leave. So one that is busy among many that rest loses no
//! speed, and nobody waits for another one: what is stuck holds up only itself. The price is that together they may hold twice the
//! budget, until those that took more than their part have let go of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// So many bytes for all together.
#[derive(Debug)]
pub struct Budget {
    total: usize,
    held: AtomicUsize,
    members: AtomicUsize,
}

impl Budget {
    /// A budget of `total` bytes, of which nobody holds any.
    pub fn new(total: usize) -> Arc<Self> {
        Arc::new(Self { total, held: AtomicUsize::new(0), members: AtomicUsize::new(0) })
    }

    /// One more shares it, until what is returned is dropped.
    pub fn join(self: &Arc<Self>) -> Allotment {
        self.members.fetch_add(1, Relaxed);
        Allotment { budget: Arc::clone(self), held: 0 }
    }
}

/// What one member has of a [`Budget`].
#[derive(Debug)]
pub struct Allotment {
    budget: Arc<Budget>,
    held: usize,
}

impl Allotment {
    /// Tells the others how many bytes this member holds now.
    pub fn hold(&mut self, bytes: usize) {
        // Atomic sums wrap, so this takes away as well.
        self.budget.held.fetch_add(bytes.wrapping_sub(self.held), Relaxed);
        self.held = bytes;
    }

    /// Bytes that it may hold whatever the others do; one at least, so that whoever holds nothing may take something.
    pub fn part(&self) -> usize {
        (self.budget.total / self.budget.members.load(Relaxed).max(1)).max(1)
    }

    /// Bytes that it may hold now.
    pub fn limit(&self) -> usize {
        let others = self.budget.held.load(Relaxed).saturating_sub(self.held);
        self.budget.total.saturating_sub(others).max(self.part())
    }

    /// Whether more than half of the budget is taken.
    pub fn is_tight(&self) -> bool {
        self.budget.held.load(Relaxed) > self.budget.total / 2
    }
}

impl Drop for Allotment {
    fn drop(&mut self) {
        self.hold(0);
        self.budget.members.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_takes_what_others_leave_and_never_their_part() {
        let budget = Budget::new(100);
        let (mut busy, mut other) = (budget.join(), budget.join());
        other.hold(10);
        assert_eq!((busy.limit(), busy.is_tight()), (90, false));
        busy.hold(90);
        assert_eq!((other.limit(), other.is_tight()), (50, true));
        busy.hold(20);
        assert_eq!(other.limit(), 80);
        drop(busy);
        assert_eq!((other.limit(), other.part()), (100, 100));
    }

    proptest::proptest! {
        #[test]
        fn all_together_hold_at_most_twice_the_budget(wishes in proptest::collection::vec((0..10_usize, 0..2000_usize), 0..200)) {
            let budget = Budget::new(1000);
            let mut members: Vec<_> = (0..10).map(|_| budget.join()).collect();
            for (who, wish) in wishes {
                let granted = wish.min(members[who].limit());
                members[who].hold(granted);
                assert!(members.iter().map(|member| member.held).sum::<usize>() <= 2000);
            }
        }
    }
}
