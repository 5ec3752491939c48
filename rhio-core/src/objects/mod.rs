//! Replication of buckets. Their log format is [`crate::log::catalog`].

#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod hidden;
#[cfg(not(feature = "unstable"))]
#[allow(missing_docs)]
mod hidden;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod history;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod index;
#[cfg(not(feature = "unstable"))]
#[allow(missing_docs, unused_imports)]
mod index;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod keys;
mod known;
#[cfg(feature = "unstable")]
pub mod listing;
pub mod markers;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod moves;
#[cfg(not(feature = "unstable"))]
#[allow(dead_code)]
mod moves;
pub mod publisher;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod shard;
pub mod subscriber;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod succession;
pub mod writer;

pub use known::ObjectVersion;
