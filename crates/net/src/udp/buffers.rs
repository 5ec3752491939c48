//! Sizes of the kernel's UDP socket buffers.

use std::io;
use std::net::{Ipv4Addr, UdpSocket};

use rustix::net::sockopt;

/// The size in bytes that the QUIC library requests for its socket.
pub(crate) const REQUESTED_SIZE: usize = 7 * 1024 * 1024;
/// With a smaller buffer, a scheduling delay of a few milliseconds drops packets at high rates.
pub const RECOMMENDED_SIZE: usize = 1024 * 1024;

/// The sizes of the receive and the send buffer that the kernel grants, in bytes.
pub fn granted() -> io::Result<(usize, usize)> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    sockopt::set_socket_recv_buffer_size(&socket, REQUESTED_SIZE)?;
    sockopt::set_socket_send_buffer_size(&socket, REQUESTED_SIZE)?;
    // Linux reports twice the size, to cover its own overhead.
    Ok((sockopt::socket_recv_buffer_size(&socket)? / 2, sockopt::socket_send_buffer_size(&socket)? / 2))
}
