//! Memory that publications and subscriptions of messages share, so that a hundred of them do not take a hundred times as much as one.

use std::sync::Arc;

use rhio_core::budget::Budget;

/// Bytes of records that wait to be sealed.
const UNSEALED: usize = 8 << 20;
/// Bytes of the rings of recent batches.
const RINGS: usize = 12 << 20;
/// Bytes of records that are under way to local streams.
const STAGED: usize = 8 << 20;

/// Those of one node.
#[derive(Debug)]
pub struct Budgets {
    pub(crate) unsealed: Arc<Budget>,
    pub(crate) rings: Arc<Budget>,
    pub(crate) staged: Arc<Budget>,
}

impl Default for Budgets {
    fn default() -> Self {
        let [unsealed, rings, staged] = [UNSEALED, RINGS, STAGED].map(Budget::new);
        Self { unsealed, rings, staged }
    }
}
