//! Stream replication: once, in order, and unchanged except for JetStream control headers. Also covers streams that are
//! missing, full, purged or work queues.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod altered;
mod consumers;
mod control;
mod create;
mod declared;
mod discards;
mod evidence;
mod failover;
mod failover_mistakes;
mod formats;
mod headers;
mod identity;
mod keys;
mod local_subject;
mod migration;
mod moves;
mod order;
mod overlaps;
mod pattern_commands;
mod patterns;
mod queue_consumers;
mod recovery;
mod removal;
mod replication;
mod seeded_site;
mod sharing;
mod signed;
mod single_consumer;
mod sizes;
mod source;
mod start;
mod stores;
mod stream_errors;
mod verify;
mod verify_memory;
mod whole_streams;
