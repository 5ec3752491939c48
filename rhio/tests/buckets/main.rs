//! Objects of one cluster's buckets in another's, on S3 servers and in plain folders.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod access;
mod capabilities;
mod control;
mod folders;
mod formats;
mod imports;
mod named;
mod pairs;
mod passing;
mod repair;
mod replication;
mod semantics;
mod servers;
mod sizes;
mod trouble;
mod watch;
mod whose;
