//! Replicates an author's bucket: copies its catalog (the signed log of its changes), schedules the object transfers,
//! and checkpoints their completion.

pub mod checkpoint;
mod creation;
pub mod error;
mod lost_pins;
pub mod mirror;
pub mod missing;
pub(crate) mod replicas;
mod sampler;
pub(crate) mod scheduler;
mod session;
pub mod standby;
mod suspect_lookup;
pub mod worker;
