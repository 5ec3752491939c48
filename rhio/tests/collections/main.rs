//! Collections and validation votes.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod access;
mod anti_entropy;
mod api;
mod batch;
mod bulk_clients;
mod capacity;
mod clients;
mod cluster;
mod convergence;
mod daemon;
mod erasure;
mod evidence;
mod recovery;
mod semantics;
mod sites;
mod votes;
