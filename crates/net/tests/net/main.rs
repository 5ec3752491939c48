//! Endpoints that connect to each other in one process.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod discovery;
mod failover;
mod links;
mod protocol;
