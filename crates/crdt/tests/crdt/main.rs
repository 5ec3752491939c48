//! Simulated sites that write through `plan` and exchange signed deltas.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod convergence;
mod erasure;
mod formats;
mod late_writes;
mod merges;
mod removal;
mod schema_cost;
mod schemas;
mod site;
mod writes;
