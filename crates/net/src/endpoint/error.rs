//! The errors of binding the endpoint and of dialling a peer.

use std::net::IpAddr;
use std::time::Duration;

use iroh::endpoint::{ConnectingError, ConnectionError, TransportErrorCode};
use thiserror::Error;

/// How long dialling may take, with finding out what the peer's names stand for.
pub(super) const DIAL: Duration = Duration::from_secs(10);
/// What TLS calls it when two sides have no protocol in common.
const NO_PROTOCOL: u8 = 120;

/// The network can't be used.
#[derive(Debug, Error)]
pub enum NetworkError {
    /// Somebody else has the port.
    #[error("cannot bind UDP port {port}: {reason}; free the port or choose another with --bind-port")]
    Port {
        /// The port.
        port: u16,
        /// The system's words.
        reason: std::io::Error,
    },
    /// The configured address is not one of this host.
    #[error("cannot bind UDP address {address}: {reason}; set bind_address to an address of this host, or remove it")]
    Address {
        /// The address.
        address: IpAddr,
        /// The system's error.
        reason: std::io::Error,
    },
    /// The library failed.
    #[error("peer network error: {0}")]
    Library(String),
    /// None of the configured names leads anywhere.
    #[error("cannot resolve any address of the peer: {0}")]
    Unresolved(String),
    /// Nobody answers.
    #[error("connection timed out after {} s", DIAL.as_secs())]
    Silent,
    /// Who answers is of another network, or has a version of rhio that speaks another protocol.
    #[error("protocol mismatch: the peer has a different network_id or an incompatible rhio version")]
    Foreign,
    /// Anything else, in the library's words.
    #[error("QUIC connection failed: {0}")]
    Dial(String),
}

impl NetworkError {
    /// Attributes a failed bind to the address or to the port.
    pub(crate) fn bind(address: Option<IpAddr>, port: u16, reason: std::io::Error) -> Self {
        let is_port = matches!(reason.kind(), std::io::ErrorKind::AddrInUse | std::io::ErrorKind::PermissionDenied);
        match address {
            Some(address) if !is_port => Self::Address { address, reason },
            _ => Self::Port { port, reason },
        }
    }
}

impl From<ConnectingError> for NetworkError {
    fn from(error: ConnectingError) -> Self {
        match &error {
            ConnectingError::ConnectionError { source: ConnectionError::TimedOut, .. } => Self::Silent,
            ConnectingError::ConnectionError { source: ConnectionError::ConnectionClosed(closed), .. }
                if closed.error_code == TransportErrorCode::crypto(NO_PROTOCOL) =>
            {
                Self::Foreign
            }
            other => Self::Dial(other.to_string()),
        }
    }
}
