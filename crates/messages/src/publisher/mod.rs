//! Signs the digests of a source stream's messages into an append-only log, and serves that log to subscribers.
//!
//! The [`worker`] runs one [`session`] after another. A session signs batches of messages, stores the signed entries in
//! rhio's own JetStream stream, and keeps the latest batches in a ring buffer. For each message,
//! [`rhio_messages_proto::publisher::ingest`] decides whether it is signed, acknowledged or counted as lost.
//! [`served_log`] sends from the ring buffer, or reads the source stream again for a subscriber that is further behind.

pub mod error;
pub(crate) mod failback;
pub mod grant;
pub(crate) mod identity;
pub(crate) mod lost_logs;
pub mod pruning;
pub(crate) mod queue;
pub mod recovery;
pub(crate) mod redirect;
mod sent;
pub mod served_log;
pub(crate) mod session;
pub(crate) mod stamps;
pub mod watch;
pub mod worker;
