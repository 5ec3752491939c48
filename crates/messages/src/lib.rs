//! Replicates JetStream messages.
//!
//! The [`publisher`] signs the digests of a source stream's messages into an append-only log. The [`subscriber`] verifies
//! another node's log and writes its messages into a destination stream. The [`forwarder`] serves them from there to
//! further subscribers. [`receipts`] and [`verify`] show what has arrived, and [`consumers`] moves consumers between sites.
//!
//! `docs/design/glossary.md` defines the terms that these modules share, such as operation, record and watermark.

pub mod consumer_state;
pub mod consumers;
pub mod context;
pub mod describe;
mod description;
pub mod forwarder;
pub mod future_monitor;
mod future_values;
mod history;
mod intent_log;
mod journal;
pub mod offers;
pub mod omissions;
mod presumed;
mod provenance;
mod prune_guard;
pub mod publication;
pub mod publisher;
pub mod readiness;
pub mod receipts;
pub mod records;
pub mod state_owners;
mod stream_subjects;
pub mod subscriber;
pub mod subscription;
mod summary;
pub mod verify;

pub use context::Context;
pub use publication::Publication;
pub use subscription::Subscription;
