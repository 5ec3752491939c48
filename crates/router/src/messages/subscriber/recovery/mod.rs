//! Establishes what the destination already has, so that a session writes no message twice and skips none.

pub mod checkpoint;
pub mod dedup;
pub mod identity;
pub mod original;
pub mod peaks;
mod rejections;
pub mod retry;
pub mod start;
