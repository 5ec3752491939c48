//! The errors of binding the endpoint and of dialling a peer.

use std::net::IpAddr;

use iroh::endpoint::{ConnectingError, ConnectionError, TransportErrorCode};
use thiserror::Error;

use crate::relay::failure::RelayFailure;

/// The TLS alert `no_application_protocol`.
const NO_APPLICATION_PROTOCOL: u8 = 120;

#[derive(Debug, Error)]
pub enum NetworkError {
    /// The port is in use, or privileged.
    #[error("cannot bind UDP port {port}: {reason}; free the port or choose another with --bind-port")]
    Port { port: u16, reason: std::io::Error },
    /// The configured address is not one of this host.
    #[error("cannot bind UDP address {address}: {reason}; set bind_address to an address of this host, or remove it")]
    Address { address: IpAddr, reason: std::io::Error },
    #[error("peer network error: {0}")]
    Library(String),
    #[error("cannot resolve any address of the peer: {0}")]
    Unresolved(String),
    #[error("connection timed out")]
    Timeout,
    /// A timeout while this node is connected to none of its relays.
    #[error("connection timed out, and no relay is connected: {0}")]
    NoRelay(RelayFailure),
    /// A timeout while this node is connected to a relay.
    #[error(
        "connection timed out, also through the relay: the peer is down, uses another relay, or was sent to another \
         instance by a load balancer"
    )]
    NotAtRelay,
    /// ALPN negotiation failed.
    #[error("protocol mismatch: the peer has a different network_id or an incompatible rhio version")]
    ProtocolMismatch,
    /// Any other failed dial, with the library's message.
    #[error("QUIC connection failed: {0}")]
    Dial(String),
}

impl NetworkError {
    pub(super) fn library(error: impl ToString) -> Self {
        Self::Library(error.to_string())
    }

    fn of_handshake(cause: &ConnectionError, message: &impl ToString) -> Self {
        match cause {
            ConnectionError::TimedOut => Self::Timeout,
            ConnectionError::ConnectionClosed(closed)
                if closed.error_code == TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL) =>
            {
                Self::ProtocolMismatch
            }
            _ => Self::Dial(message.to_string()),
        }
    }

    /// Whether nothing has responded to the dial.
    pub(crate) fn is_silence(&self) -> bool {
        !matches!(self, Self::ProtocolMismatch | Self::Dial(_))
    }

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
            ConnectingError::ConnectionError { source, .. } => Self::of_handshake(source, &error),
            other => Self::Dial(other.to_string()),
        }
    }
}

impl From<ConnectionError> for NetworkError {
    fn from(error: ConnectionError) -> Self {
        Self::of_handshake(&error, &error)
    }
}
