//! Copies an author's catalog, schedules object transfers, and checkpoints their completion.

pub mod checkpoint;
mod denial;
pub mod error;
mod lost_pins;
pub mod missing;
pub mod replicas;
pub mod scheduler;
mod session;
pub mod worker;
