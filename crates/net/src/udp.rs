//! Plain UDP sockets, the sizes of their kernel buffers, and a probe that tests whether a QUIC endpoint is reachable
//! without a handshake.
//!
//! An endpoint responds to a packet of a reserved version with Version Negotiation and keeps no state (RFC 9000,
//! section 6). The response echoes the connection id. It does not authenticate the endpoint. Probes are sent by a node
//! that searches for a working source port, and by a standby instance that looks for its node's leader, to which it
//! forwards peers' packets.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::UdpSocket;

/// The size in bytes that the QUIC library requests for its socket.
pub(crate) const REQUESTED_BUFFER_SIZE: usize = 7 * 1024 * 1024;
/// With a smaller buffer, a scheduling delay of a few milliseconds drops packets at high rates.
pub const RECOMMENDED_BUFFER_SIZE: usize = 1024 * 1024;
/// How long a standby ignores a new source. A peer that probes from several ports finds the leader directly in that time.
pub(crate) const HOLD_OFF: Duration = Duration::from_secs(1);
/// Reserved versions, which no endpoint supports.
const DIAL_VERSION: [u8; 4] = [0x7a, 0x6a, 0x6a, 0x1a];
const LEADER_VERSION: [u8; 4] = [0x7a, 0x6a, 0x6a, 0x2a];
const LONG_HEADER: u8 = 0xc0;
const ID_LEN: u8 = 8;
/// The size of a dial's probe, which exceeds that of the response. noq, rhio's QUIC library, responds to packets this
/// short, so a search for a port costs a slow link little.
const DIAL_LEN: usize = 48;
/// The size to which every QUIC implementation responds.
const LEADER_LEN: usize = 1200;

/// Binds an ephemeral port on `local`, or on all addresses in the family of `remote`.
pub(crate) fn bind_for(local: Option<IpAddr>, remote: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = if remote.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = std::net::UdpSocket::bind((local.unwrap_or(any), 0))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// The source address that the kernel chooses for `remote`; `None` while there is no route. It sends nothing.
pub(crate) fn source_for(local: Option<IpAddr>, remote: SocketAddr) -> Option<IpAddr> {
    let socket = bind_for(local, remote).and_then(UdpSocket::into_std).ok()?;
    socket.connect(remote).ok()?;
    Some(socket.local_addr().ok()?.ip().to_canonical())
}

/// Whether the kernel supports IPv6.
pub(crate) fn has_ipv6() -> bool {
    std::net::UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok()
}

/// The sizes of the receive and the send buffer that the kernel grants, in bytes.
pub fn granted_buffer_sizes() -> io::Result<(usize, usize)> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    sockopt::set_socket_recv_buffer_size(&socket, REQUESTED_BUFFER_SIZE)?;
    sockopt::set_socket_send_buffer_size(&socket, REQUESTED_BUFFER_SIZE)?;
    // Linux reports twice the size, to cover its own overhead.
    Ok((sockopt::socket_recv_buffer_size(&socket)? / 2, sockopt::socket_send_buffer_size(&socket)? / 2))
}

/// A probe with a random connection id.
#[derive(Debug)]
pub(crate) struct VersionProbe {
    pub(crate) packet: Vec<u8>,
    /// How the response continues after its first byte.
    response: Vec<u8>,
}

impl VersionProbe {
    /// A probe from a node that dials. Standbys forward it.
    pub(crate) fn for_dial() -> Self {
        Self::new(DIAL_VERSION, DIAL_LEN)
    }

    /// A probe from a standby. Standbys drop it, so only a leader responds.
    pub(crate) fn for_leader() -> Self {
        Self::new(LEADER_VERSION, LEADER_LEN)
    }

    fn new(version: [u8; 4], len: usize) -> Self {
        let id = fastrand::u64(..).to_be_bytes();
        let mut packet = [&[LONG_HEADER][..], &version, &[0, ID_LEN], &id].concat();
        packet.resize(len, 0);
        Self { packet, response: [&[0, 0, 0, 0, ID_LEN][..], &id].concat() }
    }

    pub(crate) fn is_response(&self, packet: &[u8]) -> bool {
        packet.get(1..).is_some_and(|rest| rest.starts_with(&self.response))
    }
}

/// Whether a QUIC packet belongs to a connection whose handshake is complete.
pub(crate) fn has_short_header(packet: &[u8]) -> bool {
    packet.first().is_some_and(|first| first & 0x80 == 0)
}

/// Whether a packet comes from [`VersionProbe::for_leader`].
pub(crate) fn is_leader_probe(packet: &[u8]) -> bool {
    packet.first() == Some(&LONG_HEADER) && packet.get(1..5) == Some(&LEADER_VERSION)
}
