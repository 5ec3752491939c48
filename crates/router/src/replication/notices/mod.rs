//! What a publication does not deliver, although its logs are complete: items that it replicates from other authors, or
//! anything at all while it is waiting. A subscriber cannot see either in the logs, so the author sends notices.

pub mod foreign;
pub mod format;
pub mod store;
