//! Verifies another node's signed logs, and writes their messages into a destination stream.
//!
//! The [`worker`] runs one [`session`] for each log. A session starts with [`recovery`], verifies batches, passes them
//! to the [`writer`], and checkpoints what the stream has acknowledged. [`stores`] has the rules for KV buckets and
//! object stores.

mod access;
mod create;
mod discards;
mod error;
mod found;
mod manifests;
pub mod recovery;
mod replica_lag;
pub mod resync;
mod session;
mod skipped;
mod stores;
pub(crate) mod superseded;
pub mod unmatched;
pub mod worker;
mod writer;
