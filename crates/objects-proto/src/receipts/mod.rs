//! What a subscriber of a bucket may sign for, and when a wait is satisfied.

pub mod barrier;
pub mod capacity;
