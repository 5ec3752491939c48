//! The network between nodes: one QUIC endpoint, connections by public key, and framed streams.
//!
//! Imports point down this list:
//!
//! | module | job |
//! | --- | --- |
//! | [`discovery`] | finds peers and replicas by gossip and mDNS |
//! | [`rpc`] | typed requests and responses, and the idle timeout |
//! | [`links`] | admits and dials peers, and keeps the table of connections |
//! | [`standby`] | forwards packets from a standby to the leader |
//! | [`endpoint`] | binds the port and runs handshakes |
//! | [`relay`] | relay selection and logins, QUIC address discovery |
//! | [`stream`], [`connection`] | frames on a QUIC stream; one connection with its capabilities |
//! | `quic` | one interface to iroh's connections and plain ones |
//! | [`congestion`] | congestion control, rate limits and flow control windows |
//! | [`protocol`] | wire formats, without IO |
//! | [`priority`], [`savings`], [`udp`] | priority queues, counters of saved bytes, plain sockets |

#![forbid(unsafe_code)]

pub mod congestion;
pub mod connection;
pub mod discovery;
pub mod endpoint;
pub mod links;
pub mod priority;
pub mod protocol;
mod quic;
pub mod relay;
pub mod rpc;
pub mod savings;
pub mod standby;
pub mod stream;
pub mod udp;

pub use connection::Connection;
pub use endpoint::settings;
pub use links::Incoming;
pub use stream::{FrameReader, FrameWriter, StreamError};
