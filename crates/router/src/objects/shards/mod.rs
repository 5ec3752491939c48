//! Hands over the copies that a shard member stores but does not own. [`rhio_core::objects::shard::handover`] decides.
//!
//! The [`worker`] finds them, asks their [`owners`], and has each confirmed one [evicted](eviction). The [`server`] is the
//! owner's side.

mod eviction;
mod owners;
mod probe;
pub mod server;
mod unlisted;
mod wire;
pub mod worker;
