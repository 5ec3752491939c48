//! The leader lease, as the tasks that write see it. Of a node's instances, only the one that holds the lease may
//! write, and only during that lease term.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Permission to act as the leader. Cheap to clone. The default, for a node without `ha.enabled`, never expires.
#[derive(Clone, Debug, Default)]
pub struct Lease(Option<Arc<Term>>);

#[derive(Debug)]
struct Term {
    number: u64,
    follows_failure: bool,
    deadline: Mutex<Instant>,
}

impl Lease {
    /// A lease that expires at `deadline` unless it is extended.
    pub fn new(term: u64, follows_failure: bool, deadline: Instant) -> Self {
        Self(Some(Arc::new(Term { number: term, follows_failure, deadline: Mutex::new(deadline) })))
    }

    /// Whether the term lasts, by the monotonic clock. Once false, it stays false.
    pub fn is_held(&self) -> bool {
        self.0.as_ref().is_none_or(|term| *term.deadline.lock() > Instant::now())
    }

    /// The number of the term; 0 without `ha.enabled`.
    pub fn term(&self) -> u64 {
        self.0.as_ref().map_or(0, |term| term.number)
    }

    /// Whether the previous leader may have left requests in flight, because it did not drain and release the lease.
    pub fn follows_failure(&self) -> bool {
        self.0.as_ref().is_some_and(|term| term.follows_failure)
    }

    /// Moves the deadline, unless it has passed. An earlier one ends the term sooner.
    pub fn set_deadline(&self, new: Instant) {
        if let Some(term) = &self.0 {
            let mut deadline = term.deadline.lock();
            if *deadline > Instant::now() {
                *deadline = new;
            }
        }
    }
}
