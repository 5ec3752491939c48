//! Replicates JetStream messages.
//!
//! The [`publisher`] signs a source stream into a log, the [`subscriber`] writes a log into a destination stream, and the
//! [`forwarder`] serves it from there to other subscribers.

pub mod consumer_state;
pub mod consumers;
pub mod context;
pub mod describe;
pub mod description;
pub mod forwarder;
pub mod intent_log;
pub mod journal;
pub mod omissions;
mod provenance;
pub mod prune_guard;
pub mod publication;
pub mod publisher;
pub mod receipts;
pub mod records;
pub mod registry;
pub mod subscriber;
pub mod subscription;
pub mod verify;
