//! Runs rhio on Kubernetes from custom resources.
//!
//! [`api`] has the resources. [`plan`] turns them into the daemon's configuration and workload, and [`report`] turns the
//! daemon's status into theirs; neither does IO. [`controller`] watches, applies and polls.

#![warn(missing_docs)]

pub mod api;
pub mod controller;
pub mod plan;
pub mod report;
pub mod secrets;
