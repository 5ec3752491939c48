//! One test suite for every kind of bucket: real S3 servers, scripted servers and folders.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod attributes;
mod buckets;
mod conditions;
mod credentials;
mod fake;
mod faulty;
mod folder;
mod keys;
mod multipart;
mod object_lock;
mod objects;
mod reads;
mod responses;
mod retry;
mod s3;
mod setup;
mod writes;
