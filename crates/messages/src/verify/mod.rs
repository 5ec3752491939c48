//! `rhio verify` and `rhio resync --prune`: compares a destination stream with its source, and prunes the KV keys that
//! the source no longer has.
//!
//! The signed logs list what was published, and some of that may have been deleted since. So the publishing node's
//! [`server`] lists the messages that the source stream holds now. The subscriber looks up each of them in the
//! destination, and then scans the destination for extra messages. Both streams keep changing, so a suspected
//! difference is checked again before it is reported.

mod comparison;
mod covered;
mod destination_pass;
mod keys;
pub(crate) mod own_messages;
mod pruning;
pub mod server;
mod source;
mod source_pass;

pub use comparison::run;
pub use covered::lacks_covered;
pub use pruning::prune;
