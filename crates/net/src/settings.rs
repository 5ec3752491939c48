//! What can be set about the network.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rustls_pki_types::CertificateDer;

/// UDP port for other nodes, unless set.
pub const DEFAULT_BIND_PORT: u16 = 9102;

/// How this node takes part in the network. The default is directly, as fast as it can.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transport {
    /// The address of every UDP socket; `None` for all addresses of the host.
    pub bind_address: Option<IpAddr>,
    /// Whether batches are made smaller before they are sent.
    pub compression: Compression,
    /// Addresses of relays, `https://…`, by which nodes reach each other that can't do so directly.
    pub relays: Vec<String>,
    /// Who vouches for the relays, besides the authorities that browsers know.
    pub relay_roots: Vec<CertificateDer<'static>>,
}

impl Transport {
    /// The defaults, on 127.0.0.1 only.
    pub fn loopback() -> Self {
        Self { bind_address: Some(Ipv4Addr::LOCALHOST.into()), ..Self::default() }
    }
}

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

/// A congestion controller of the QUIC library, which the benchmark compares with ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LibraryController {
    /// BBRv3.
    Bbr3,
    /// CUBIC.
    Cubic,
}

/// Where another node listens. Displays as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeEndpoint {
    /// Name or IP address; IPv6 without brackets. Names are resolved again on every dial.
    pub host: String,
    /// UDP port. Default 9102.
    pub port: u16,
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

fn write_host_port(f: &mut fmt::Formatter<'_>, host: &str, port: u16) -> fmt::Result {
    if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
}
