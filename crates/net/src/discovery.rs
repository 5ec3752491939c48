//! Finds peers, and the replicas of their logs.
//!
//! [`gossip`] carries three kinds of signed statements: peer records ([`Discovery`]), availability advertisements
//! ([`advertiser`]) and introductions ([`introducer`]). [`mdns`] finds known peers on the local network. [`own_addresses`]
//! collects the addresses that this node announces.

pub mod advertiser;
pub mod gossip;
pub mod introducer;
pub mod mdns;
pub mod own_addresses;
mod peer_records;

use std::time::{SystemTime, UNIX_EPOCH};

use rhio_core::codec::DecodeError;
use rhio_core::statement::StatementError;

pub use peer_records::Discovery;

/// Reports a bad signature like any other invalid frame, as an invalid `field`.
fn decode_error(error: StatementError, field: &'static str) -> DecodeError {
    match error {
        StatementError::Decode(error) => error,
        StatementError::Signature(_) => DecodeError::Invalid(field),
    }
}

/// Milliseconds since the Unix epoch.
fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
