//! Simulated sites that write through `plan` and exchange signed deltas.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod convergence;
mod formats;
mod merges;
mod schemas;
mod site;
mod writes;
