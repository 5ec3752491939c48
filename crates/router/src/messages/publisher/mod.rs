//! Signs a source stream into a log and serves that log.
//!
//! The [`worker`] runs one [`session`] after another. A session appends operations to the state stream and caches each durable
//! batch in a ring; [`rhio_core::messages::publisher::ingest`] decides what it signs, acknowledges and counts as lost. [`served_log`] sends from
//! the ring, or re-reads the source stream for a subscriber that is further behind.

pub mod error;
pub mod failback;
pub mod grant;
pub mod identity;
pub mod lost_logs;
pub mod pruning;
pub mod queue;
pub mod recovery;
pub mod redirect;
mod sent;
pub mod served_log;
pub mod session;
pub mod stamps;
pub mod watch;
pub mod worker;
