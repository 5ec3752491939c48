//! Active and standby replicas of one node. Their fixtures are in `common::ha`.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod consumers;
mod control;
mod indexes;
mod lease;
mod messages;
mod network;
mod objects;
mod random;
mod state;
