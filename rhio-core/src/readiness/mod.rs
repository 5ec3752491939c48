//! Decides whether a local stream can stand in for its source; see `docs/design/site-failover.md`.
//!
//! [`patterns`](crate::patterns) applies [`settings`] to an author's whole inventory. A planned move also compares the
//! [`contents`] and the [`buckets`].

pub mod buckets;
pub mod contents;
pub mod settings;
