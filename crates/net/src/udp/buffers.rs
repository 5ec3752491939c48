//! How much the system keeps of what arrives before anybody reads it, and of what is to be sent.

use std::io;
use std::net::{Ipv4Addr, UdpSocket};

use rustix::net::sockopt;

/// What the library asks for, for its own socket.
pub(crate) const WANTED: usize = 7 * 1024 * 1024;
/// With less, packets are lost at high rates whenever the machine is busy for a few milliseconds.
pub const ENOUGH: usize = 1024 * 1024;

/// Bytes that a socket gets for what arrives and for what it sends.
///
/// # Errors
/// When the system gives no socket.
pub fn granted() -> io::Result<(usize, usize)> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    sockopt::set_socket_recv_buffer_size(&socket, WANTED)?;
    sockopt::set_socket_send_buffer_size(&socket, WANTED)?;
    // Linux doubles what it grants, for what it needs itself.
    Ok((sockopt::socket_recv_buffer_size(&socket)? / 2, sockopt::socket_send_buffer_size(&socket)? / 2))
}
