//! Writes an author's messages into a destination stream.
//!
//! The [`worker`] runs one [`session`] for each of the author's logs. A session recovers its [`checkpoint`], verifies batches,
//! passes them to the [`writer`] and commits what the stream has acknowledged.

pub mod access;
pub mod checkpoint;
mod create;
pub mod dedup;
mod discards;
pub mod error;
mod exclusive;
pub mod identity;
pub mod manifests;
pub mod original;
pub mod peaks;
mod rejections;
pub mod replica_lag;
pub mod resync;
pub mod retry;
pub mod session;
pub mod skipped;
pub mod start;
pub mod superseded;
pub mod unmatched;
pub mod worker;
pub mod writer;
