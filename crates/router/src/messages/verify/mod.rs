//! `rhio verify` and `rhio resync --prune`: compares a destination stream with its source, and prunes the KV keys that the
//! source no longer has.
//!
//! The signed logs list what was published, not what the source still holds, so the publishing node's [`server`] lists that.
//! One pass looks up each listed message in the destination, and a second scans the destination for the rest. Both streams
//! keep changing, so a suspected difference is confirmed against their current state.

mod comparison;
mod covered;
mod destination_pass;
mod keys;
mod pruning;
pub mod server;
mod source;
mod source_pass;

pub use comparison::run;
pub use covered::lacks_covered;
pub use pruning::prune;
