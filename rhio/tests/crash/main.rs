//! Crashes at fail points and at random must not lose, duplicate or reorder anything.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod bounded;
mod buckets;
mod points;
mod power_cut;
mod queues;
mod random;
mod stranded;
mod streams;
mod support;
mod uncommitted;
