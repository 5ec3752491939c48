//! Notices: warnings from a publishing node to its subscribers about data that they will not get. Either an error
//! blocks the publication, or its source holds items replicated from a third node, which are never published again.

pub mod format;
pub mod store;
