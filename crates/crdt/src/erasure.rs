//! The deltas with which each member records its part of an erasure.
//!
//! An erasure starts a new epoch of the entity. A member then reissues its own writes that came after the erasure, lists
//! the deltas of earlier epochs, purges them, and confirms.

use crate::definition::Definition;
use crate::delta::{Delta, DeltaOp};
use crate::ids::DeltaId;
use crate::plan::next_delta;
use crate::seen::Seen;
use crate::state::EntityState;

/// The delta that lists erased deltas before they are purged. The entity must have been erased.
pub fn list_erased(definition: &Definition, state: &EntityState, erased: Seen, id: DeltaId, now: u64) -> Delta {
    Delta { op: DeltaOp::Purge, erased, ..next_delta(definition, state, state.id(), id, now) }
}

/// The delta that confirms the entity's last erasure.
pub fn confirm_erasure(definition: &Definition, state: &EntityState, id: DeltaId, now: u64) -> Delta {
    Delta { op: DeltaOp::Confirm, ..next_delta(definition, state, state.id(), id, now) }
}
