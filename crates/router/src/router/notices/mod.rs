//! Exchanges [notices](crate::replication::notices) with peers, and turns them into status.
//!
//! An author sends a subscriber its notices whenever they change. The subscriber reports back which skipped items it does not
//! get from their own author, so that a two-way pair and a mesh stay quiet. An idle stream carries nothing.

mod collect;
mod exchange;
mod findings;

pub use collect::{bucket_scope, stream_scope};
pub use exchange::{run, serve};
pub use findings::{Finding, Findings, annotate};
