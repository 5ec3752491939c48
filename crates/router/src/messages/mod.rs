//! Replicates JetStream messages.
//!
//! The [`publisher`] signs the digests of a source stream's messages into an append-only log. The [`subscriber`] verifies
//! another node's log and writes its messages into a destination stream. The [`forwarder`] serves them from there to
//! further subscribers. [`receipts`] and [`verify`] show what has arrived, and [`consumers`] moves consumers between sites.

pub mod consumer_state;
pub mod consumers;
pub mod context;
pub mod describe;
pub mod description;
pub mod forwarder;
pub mod future_monitor;
pub mod future_values;
pub mod history;
pub mod intent_log;
pub mod journal;
pub mod offers;
pub mod omissions;
pub mod presumed;
mod provenance;
pub mod prune_guard;
pub mod publication;
pub mod publisher;
pub mod readiness;
pub mod receipts;
pub mod records;
pub mod state_owners;
pub mod stream_subjects;
pub mod subscriber;
pub mod subscription;
pub mod summary;
pub mod verify;

pub use context::Context;
pub use publication::Publication;
pub use subscription::Subscription;
