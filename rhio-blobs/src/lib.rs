//! Buckets, content hashes, and verified transfer of blobs between nodes.
//!
//! [`bucket`] abstracts over S3 servers and folders. [`hashing`] computes an object's BLAKE3 hash and its outboard (the
//! hash tree) in one pass, and [`outboard`] caches the outboards. [`serve`] is the provider side of the iroh-blobs
//! protocol, and [`fetch`] the getter side, which verifies what it receives.

#![forbid(unsafe_code)]

pub mod blocks;
pub mod bucket;
pub mod chunks;
pub mod fetch;
pub mod hashing;
pub mod memory;
pub mod outboard;
pub mod serve;
