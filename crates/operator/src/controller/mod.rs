//! Watches the cluster, and runs one worker per namespace with custom resources.
//!
//! The namespace is the unit of work, because a service's configuration is made of all of its resources.

mod cache;
mod cluster;
mod conflicts;
mod daemons;
mod namespace;
mod objects;
mod replicas;
mod run;
mod service;
mod statuses;
mod watch;

pub use run::{Settings, run};
