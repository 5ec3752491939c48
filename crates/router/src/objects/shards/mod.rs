//! Hands over the copies that a shard member stores but does not own. [`rhio_core::objects::shard::handover`] decides.
//!
//! The [`worker`] finds them, has their [`owners`] verify theirs, and [evicts](eviction) each confirmed one. The
//! [`server`] is the owner's side.

mod eviction;
mod owners;
mod probe;
pub mod server;
mod wire;
pub mod worker;
