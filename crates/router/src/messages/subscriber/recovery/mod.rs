//! Establishes what a destination stream already has before replication resumes, so that no message is written twice or
//! skipped. [`checkpoint`] finds the position, and the other modules find what is stored beyond it or is not wanted.

pub mod checkpoint;
pub mod dedup;
pub mod early;
pub mod identity;
pub mod original;
pub mod peaks;
pub mod retry;
pub mod start;
