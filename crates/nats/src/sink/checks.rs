//! Detects conditions under which a write would be rejected, altered or looped back.

pub(super) mod capacity;
pub(super) mod control_line;
pub(super) mod loops;
pub(super) mod mapping;
