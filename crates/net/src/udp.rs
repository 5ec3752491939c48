//! Plain UDP sockets for probes and forwarding.

pub mod buffers;
pub(crate) mod version_probe;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::UdpSocket;

/// Binds an ephemeral port on `local`, or on all addresses in the family of `remote`.
pub(crate) fn bind_for(local: Option<IpAddr>, remote: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = std::net::UdpSocket::bind((local.unwrap_or(any), 0))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// Whether the kernel supports IPv6.
pub(crate) fn has_ipv6() -> bool {
    std::net::UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok()
}
