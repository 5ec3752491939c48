//! Hands over objects between the members of a shard, which divide a bucket's keys among themselves.
//!
//! The [`worker`] finds the copies that this node stores but no longer owns, has their [`owners`] verify theirs, and
//! [evicts](eviction) each confirmed one. The [`server`] is the owner's side. [`rhio_core::objects::shard::handover`]
//! decides.

mod eviction;
mod owners;
mod probe;
pub mod server;
mod wire;
pub mod worker;
