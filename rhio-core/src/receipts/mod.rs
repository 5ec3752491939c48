//! What a subscriber may sign for, and when a wait is satisfied. When in doubt, both say less.

pub mod coverage;
pub mod format;
pub mod limits;
pub mod missing;
pub mod replay;
