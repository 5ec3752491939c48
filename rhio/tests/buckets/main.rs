//! Bucket replication between clusters, on S3 servers and in plain folders.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod access;
mod backup;
mod capabilities;
mod compression;
mod control;
mod create;
mod delta;
mod epochs;
mod events;
mod failures;
mod false_success;
mod folders;
mod formats;
mod idle;
mod imports;
mod indexes;
mod isolation;
mod migration;
mod ownership;
mod pairs;
mod patterns;
mod pipelines;
mod providers;
mod published_prefixes;
mod reads;
mod reconnects;
mod referenced_blobs;
mod repair;
mod replication;
mod retry;
mod semantics;
mod servers;
mod sizes;
mod subscribed_prefixes;
mod verify;
mod volumes;
mod watch;
mod writes;
