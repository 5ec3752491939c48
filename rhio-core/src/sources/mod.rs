//! Selects the node that serves a log or an object: its author or a replica.

pub mod balancer;
pub mod fan_out;
pub mod providers;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod redirect;
