//! Messages of one cluster in another: once, in order, unchanged but for headers that would steer JetStream twice. And the
//! streams that they are in, as they are in the field: missing, full, purged, work queues.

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
mod order;
mod overlaps;
mod queue_consumers;
mod recovery;
mod removal;
mod replication;
mod sharing;
mod signed;
mod single_consumer;
mod sizes;
mod source;
mod start;
mod stores;
mod troubles;
mod verify;
mod verify_memory;
