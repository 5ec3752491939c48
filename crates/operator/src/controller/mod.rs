//! Watches the cluster, and runs one worker per namespace with custom resources.
//!
//! The namespace is the unit of work, because a service's configuration is made of all of its resources.

mod annotations;
mod cache;
mod cluster;
mod daemons;
mod list_watch;
mod namespace;
mod objects;
mod replicas;
mod run;
mod service;
mod statuses;
mod volumes;
mod watch;

pub use cluster::connect;
pub use list_watch::Readiness;
pub use run::{Settings, run};
