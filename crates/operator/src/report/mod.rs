//! Turns what the daemon reports into the statuses of the resources. No IO.

pub mod daemon;
mod entries;
pub mod history;
pub mod replication;
pub mod service;
