//! Exchanges [notices](crate::replication::notices) with peers, and turns them into status. A notice says that a
//! publication is waiting, or that it skips items which were replicated from another author.
//!
//! An author sends a subscriber its notices whenever they change. The subscriber reports back which skipped items it
//! does not get from their own author, so that a two-way pair or a mesh causes no warning. An idle stream has no
//! traffic.

mod collect;
mod exchange;
mod warnings;

pub use collect::{bucket_scope, refresh, stream_scope};
pub use exchange::{run, serve};
pub use warnings::{NoticeSnapshot, SkipWarning, annotate};
