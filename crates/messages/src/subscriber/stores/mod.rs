//! The rules for destinations that are KV buckets or NATS object stores, where messages replace and remove others.

mod chunkless;
pub mod keys;
mod markers;
pub(crate) mod metadata;
pub mod objects;
pub(crate) mod purger;
pub(crate) mod removal;
mod uploads;
