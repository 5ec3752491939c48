//! The author's side: scans a bucket, and decides what its catalog lists.

pub mod inventory;
#[cfg(feature = "unstable")]
pub mod polling;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod reconnect;
pub mod resume;
pub mod scan;
