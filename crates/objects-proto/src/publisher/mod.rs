//! The author's side: scans a bucket, and decides what its catalog lists.

pub mod inventory;
pub mod polling;
pub mod reconnect;
pub mod resume;
pub mod scan;
