//! Buckets: the daemon's driver logic around rhio-core's catalogs, as thin as it can be.

pub mod author;
mod commits;
mod fetcher;
pub mod follower;
mod held;
mod index;
mod journal;
mod publishing;
mod recover;
pub mod replica;
mod serve;
pub mod standby;

/// The one bucket that every node has.
pub const BUCKET: &str = "b";
