//! Tests of blob transfer between a provider and a getter.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod dishonest;
mod provider;
mod quic;
mod round_trip;
mod support;
