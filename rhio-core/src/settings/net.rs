//! Settings of the peer network.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// UDP port for other nodes, unless set.
pub const DEFAULT_BIND_PORT: u16 = 9102;
/// UDP port of a relay's address discovery, unless set.
pub const DEFAULT_ADDRESS_PORT: u16 = 7842;

/// When batches and object content are compressed before they are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// Where the path is slow enough to gain from it.
    #[default]
    Auto,
    /// Wherever it makes them smaller.
    Always,
    /// Nowhere.
    Never,
}

/// Where another node listens. Displays as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeEndpoint {
    /// Name or IP address; IPv6 without brackets. Names are resolved again on every dial.
    pub host: String,
    /// UDP port. Default 9102.
    pub port: u16,
}

impl NodeEndpoint {
    /// Whether the address can identify one host. A wildcard, multicast or broadcast address cannot.
    pub fn is_dialable(&self) -> bool {
        let Ok(ip) = self.host.parse::<IpAddr>().map(|ip| ip.to_canonical()) else { return true };
        !ip.is_unspecified() && !ip.is_multicast() && ip != Ipv4Addr::BROADCAST
    }
}

impl From<SocketAddr> for NodeEndpoint {
    fn from(address: SocketAddr) -> Self {
        Self { host: address.ip().to_string(), port: address.port() }
    }
}

impl fmt::Display for NodeEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_host_port(f, &self.host, self.port)
    }
}

pub(super) fn write_host_port(f: &mut fmt::Formatter<'_>, host: &str, port: u16) -> fmt::Result {
    if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
}
