//! The rules for destinations that are KV buckets or NATS object stores, where messages replace and remove others.

mod chunkless;
pub mod keys;
mod markers;
pub mod metadata;
pub mod objects;
pub mod purger;
pub mod removal;
mod uploads;
