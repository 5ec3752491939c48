//! Memory budgets that all stream publications and subscriptions share, so that memory does not grow with their number.

use std::sync::Arc;

use rhio_core::budget::Budget;

/// Bytes of messages that wait to be signed.
const UNSIGNED: usize = 8 << 20;
/// Bytes of the ring buffers from which recently signed batches are sent.
const RINGS: usize = 12 << 20;
/// Bytes of messages in flight to destination streams.
const STAGED: usize = 8 << 20;

#[derive(Debug)]
pub struct Budgets {
    pub(crate) unsigned: Arc<Budget>,
    pub(crate) rings: Arc<Budget>,
    pub(crate) staged: Arc<Budget>,
}

impl Default for Budgets {
    fn default() -> Self {
        Self { unsigned: Budget::new(UNSIGNED), rings: Budget::new(RINGS), staged: Budget::new(STAGED) }
    }
}
