//! Connections to NATS servers.
//!
//! All are [raw] connections, rhio's own implementation of the client [protocol]: they accept any bytes in subjects and
//! headers, and never reconnect. Readers check them out of a [pool], and a [listener] keeps subscriptions on one. The
//! [reconnecting] connection replaces its raw one when that is lost, and carries management requests and appends to the
//! state stream. All connections of a client share its [servers].

pub mod auth;
pub(crate) mod eviction;
pub mod idle;
pub mod listener;
pub mod pool;
pub mod protocol;
pub mod pull_size;
pub mod raw;
pub(crate) mod reconnecting;
pub mod servers;
pub(crate) mod tls;
pub mod version;

pub(crate) use protocol::encode::Publish;
pub(crate) use protocol::parse::Message;
pub use raw::WriteError;
pub(crate) use raw::exchange::{AskError, Exchange};
pub(crate) use raw::{Incoming, Lost};
