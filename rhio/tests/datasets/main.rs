//! Data sets: light nodes, reads on demand, the S3 gateway, uploads, shards, receipts and proofs.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod clients;
mod gateway;
mod http_api;
mod light;
mod proofs;
mod reads;
mod receipts;
mod shards;
mod shared_destinations;
mod uploads;
