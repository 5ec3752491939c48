//! The loader, and the files that are generated from the key declarations.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod buckets;
mod empty_values;
mod entries;
mod examples;
mod loading;
mod network;
mod notations;
mod patterns;
mod reference;
mod s3_gateway;
mod secret_files;
mod support;
