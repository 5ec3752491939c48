//! One suite for every kind of bucket: what holds for a real S3 server holds for folders.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod answers;
mod attributes;
mod conditions;
mod credentials;
mod fake;
mod faulty;
mod folder;
mod keys;
mod multipart;
mod objects;
mod protected;
mod reads;
mod retry;
mod s3;
mod setup;
mod writes;
