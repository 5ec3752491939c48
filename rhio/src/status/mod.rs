//! Builds the node's status, health and metrics.
//!
//! [`checks`] probes the node's dependencies. [`overview`] combines the results with the router's status, in the types of
//! [`rhio_api::model`]. [`health`] derives problems and readiness from them, and [`metrics`] renders them for Prometheus.

pub mod certificates;
pub mod checks;
pub mod collection_status;
pub mod conditions;
pub mod health;
pub mod history;
pub mod indexes;
pub mod metrics;
pub mod operations;
pub mod original;
pub mod overview;
pub mod progress;
pub mod redundancy;
pub mod role;
mod s3_retries;
pub mod standby;
