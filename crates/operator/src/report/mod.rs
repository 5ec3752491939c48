//! Turns what the daemon reports into the statuses of the resources. No IO.

pub mod daemon;
pub mod history;
pub mod replication;
pub mod service;
