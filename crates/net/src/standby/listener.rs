//! The UDP socket on which a standby, an instance that waits to take over, receives the packets that it forwards to its
//! node's leader. It responds from the local address to which the peer sent, even if it is bound to a wildcard.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use noq::udp::{RecvMeta, Transmit, UdpSocketState};
use rustix::net::{AddressFamily, SocketType, sockopt};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use crate::udp;

/// How many times port 0 is tried, because the port that IPv4 gets may be in use for IPv6.
const MAX_PICKS: usize = 8;

#[derive(Debug)]
pub(super) struct Listener {
    socket: UdpSocket,
    state: UdpSocketState,
    pub(super) address: SocketAddr,
}

impl Listener {
    /// One listener on `address`, or one per address family on the same port.
    pub(super) fn bind_all(address: Option<IpAddr>, port: u16) -> io::Result<Vec<Self>> {
        if let Some(address) = address {
            return Ok(vec![Self::bind((address, port).into())?]);
        }
        let mut picks = 1..MAX_PICKS;
        loop {
            let v4 = Self::bind((Ipv4Addr::UNSPECIFIED, port).into())?;
            if !udp::has_ipv6() {
                return Ok(vec![v4]);
            }
            match Self::bind((Ipv6Addr::UNSPECIFIED, v4.address.port()).into()) {
                Err(_) if port == 0 && picks.next().is_some() => {}
                v6 => return Ok(vec![v4, v6?]),
            }
        }
    }

    fn bind(address: SocketAddr) -> io::Result<Self> {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let socket = rustix::net::socket(family, SocketType::DGRAM, None)?;
        rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
        if address.is_ipv6() {
            sockopt::set_ipv6_v6only(&socket, true)?;
        }
        let _ = sockopt::set_socket_recv_buffer_size(&socket, udp::REQUESTED_BUFFER_SIZE);
        rustix::net::bind(&socket, &address)?;
        let socket = std::net::UdpSocket::from(socket);
        // This also makes the socket non-blocking.
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Self { address: socket.local_addr()?, socket: UdpSocket::from_std(socket)?, state })
    }

    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<RecvMeta> {
        let mut meta = [RecvMeta::default()];
        let receive = || self.state.recv((&self.socket).into(), &mut [IoSliceMut::new(buffer)], &mut meta);
        self.socket.async_io(Interest::READABLE, receive).await?;
        let [meta] = meta;
        Ok(meta)
    }

    /// Errors count as packet loss.
    pub(super) async fn send(&self, contents: &[u8], destination: SocketAddr, src_ip: Option<IpAddr>) {
        let transmit = Transmit { destination, ecn: None, contents, segment_size: None, src_ip };
        let _ =
            self.socket.async_io(Interest::WRITABLE, || self.state.try_send((&self.socket).into(), &transmit)).await;
    }
}
