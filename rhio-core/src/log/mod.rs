//! Signed append-only logs, shared by message and bucket replication.
//!
//! A log is one author's chain of [`operation`]s for one stream or bucket. A [`descriptor`] identifies the log, and
//! each operation carries a [`body`]. [`writer`] signs operations, and [`chain`] validates them on receipt. [`commit`]
//! is their format in the state stream, [`session`] serves them to a subscriber, and [`start`] orders successive logs.

pub mod append;
pub mod body;
pub mod catalog;
pub mod chain;
pub mod commit;
pub mod descriptor;
pub mod fork;
pub mod losses;
pub mod manifest;
pub mod omission;
pub mod operation;
pub mod query;
pub mod record;
pub mod session;
pub mod start;
pub mod tail;
pub mod total;
pub(crate) mod watch;
pub mod writer;
