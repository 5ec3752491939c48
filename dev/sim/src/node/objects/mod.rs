//! Buckets: the daemon's driver logic around rhio-core's catalogs, as thin as it can be.

pub mod author;
mod commits;
mod fetcher;
pub mod follower;
mod held;
mod publishing;
mod recover;
pub mod replica;
mod serve;

/// The one bucket that every node has.
pub const BUCKET: &str = "b";
