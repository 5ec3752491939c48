//! What a subscriber may sign for, and when a wait is satisfied. When in doubt, both say less.

pub mod capacity;
pub mod coverage;
pub mod format;
pub mod messages;
pub mod missing;
pub mod objects;
pub mod replay;
