//! Finds peers' addresses, and the replicas: nodes that hold another node's data and can forward it.
//!
//! [`gossip`] carries three kinds of signed statements. A peer record ([`PeerRecordTable`]) lists a node's addresses. An
//! availability advertisement ([`advertiser`]) says how much of a publisher's data a node holds. An introduction
//! ([`introducer`]) gives a replica's addresses to one publisher's subscribers. [`mdns`] finds configured peers on the
//! local network, and [`own_addresses`] collects the addresses that this node announces.

pub mod advertiser;
pub mod gossip;
pub mod introducer;
pub mod mdns;
pub mod own_addresses;
mod peer_records;

use std::time::{SystemTime, UNIX_EPOCH};

use rhio_core::codec::DecodeError;
use rhio_core::statement::StatementError;

pub use peer_records::PeerRecordTable;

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
