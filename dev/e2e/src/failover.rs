//! Site failover: an application that moves between two sites as `docs/operations/consumer-failover.md` says.

pub mod app;
pub mod drills;
pub mod runbook;
