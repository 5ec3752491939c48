//! Tests on real servers that need the daemon's own types. All others are in `dev/e2e`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod collections;
mod fencing;
mod http_api;
mod numbers;
