//! The rules by which buckets are replicated, without IO, clock or randomness. Their log format is
//! [`rhio_core::log::catalog`].

#![forbid(unsafe_code)]

#[cfg(test)]
mod fixtures;
pub mod hidden;
pub mod history;
pub mod index;
mod known;
pub mod listing;
pub mod markers;
pub mod move_stamp;
pub mod moves;
pub mod publisher;
pub mod receipts;
pub mod shard;
pub mod subscriber;
pub mod succession;
pub mod writer;

pub use known::ObjectVersion;
