//! A memory budget that all publications, or all subscriptions, of a node share.
//!
//! Each member is guaranteed an equal share and may also use what the others leave. Idle members therefore do not slow
//! a busy one, and a stalled member blocks no other. In exchange, total usage can reach twice the budget until the
//! members above their share release memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A shared limit, in bytes.
#[derive(Debug)]
pub struct Budget {
    total: usize,
    reserved: AtomicUsize,
    members: AtomicUsize,
}

impl Budget {
    /// Creates an unused budget of `total` bytes.
    pub fn new(total: usize) -> Arc<Self> {
        Arc::new(Self { total, reserved: AtomicUsize::new(0), members: AtomicUsize::new(0) })
    }

    /// Adds a member. Dropping the allotment removes it and releases its bytes.
    pub fn join(self: &Arc<Self>) -> Allotment {
        self.members.fetch_add(1, Relaxed);
        Allotment { budget: Arc::clone(self), reserved: 0 }
    }
}

/// One member's usage of a [`Budget`].
#[derive(Debug)]
pub struct Allotment {
    budget: Arc<Budget>,
    reserved: usize,
}

impl Allotment {
    /// Sets this member's current usage.
    pub fn hold(&mut self, bytes: usize) {
        // Atomic addition wraps, so this also subtracts.
        self.budget.reserved.fetch_add(bytes.wrapping_sub(self.reserved), Relaxed);
        self.reserved = bytes;
    }

    /// The guaranteed share, in bytes. It is at least 1, so that a member without usage can always make progress.
    pub fn part(&self) -> usize {
        (self.budget.total / self.budget.members.load(Relaxed).max(1)).max(1)
    }

    /// The current limit, in bytes: the guaranteed share or what the others leave, whichever is larger.
    pub fn limit(&self) -> usize {
        let others = self.budget.reserved.load(Relaxed).saturating_sub(self.reserved);
        self.budget.total.saturating_sub(others).max(self.part())
    }

    /// Whether more than half of the budget is in use.
    pub fn is_tight(&self) -> bool {
        self.budget.reserved.load(Relaxed) > self.budget.total / 2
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
    fn a_member_borrows_unused_bytes_and_keeps_its_share() {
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
        fn total_usage_is_at_most_twice_the_budget(requests in proptest::collection::vec((0..10_usize, 0..2000_usize), 0..200)) {
            let budget = Budget::new(1000);
            let mut members: Vec<_> = (0..10).map(|_| budget.join()).collect();
            for (index, requested) in requests {
                let granted = requested.min(members[index].limit());
                members[index].hold(granted);
                assert!(members.iter().map(|member| member.reserved).sum::<usize>() <= 2000);
            }
        }
    }
}
