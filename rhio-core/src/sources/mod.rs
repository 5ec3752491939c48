//! Selects the node that serves a log or an object: its author or a replica.

pub mod balancer;
pub mod loss_bounds;
pub mod providers;
pub mod redirect;
