//! Notices: warnings from a publishing node to its subscribers about what they cannot see in the data. Either a
//! publication is blocked by an error, or it skips items of its source because they were replicated from other authors.

pub mod format;
pub mod store;
