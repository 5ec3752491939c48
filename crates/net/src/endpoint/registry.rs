//! Tracks every QUIC connection of the node by a weak handle, so that they can be closed together: at shutdown, or when
//! a temporary endpoint on an ephemeral port is dropped. A close waits briefly for the peers to confirm it.

use std::net::SocketAddr;
use std::time::Duration;

use iroh::TransportAddr;
use iroh::endpoint::{ConnectionError, VarInt};
use parking_lot::Mutex;
use rhio_core::wire::CloseCode;
use tokio::time::{Instant, sleep};

use crate::quic::{Quic, WeakQuic};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a peer may take to confirm a close, on top of three round trips.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(100);
/// The longest wait for all confirmations.
const MAX_CLOSE: Duration = Duration::from_millis(750);

#[derive(Debug, Default)]
pub(crate) struct ConnectionRegistry(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Each with its local port, if that is ephemeral.
    connections: Vec<(WeakQuic, Option<u16>)>,
    closed: bool,
}

impl ConnectionRegistry {
    /// Tracks a connection without keeping it open.
    pub(crate) fn add(&self, connection: &Quic, ephemeral_port: Option<u16>) {
        let mut state = self.0.lock();
        if state.closed {
            shut_down(connection);
        }
        if state.connections.len() == state.connections.capacity() {
            state.connections.retain(|(weak, _)| weak.upgrade().is_some());
        }
        state.connections.push((connection.downgrade(), ephemeral_port));
    }

    /// The connections on one ephemeral port, or all.
    fn connections(&self, port: Option<u16>) -> Vec<Quic> {
        let state = self.0.lock();
        let selected = state.connections.iter().filter(|(_, local)| port.is_none() || *local == port);
        selected.filter_map(|(weak, _)| weak.upgrade()).collect()
    }

    pub(crate) fn has_relayed(&self) -> bool {
        self.connections(None).iter().any(|connection| connection.close_reason().is_none() && connection.is_relayed())
    }

    /// Closes the connections whose direct paths all lead to these addresses, those of a departing standby process that
    /// forwards peers' packets. The peers then redial at once.
    pub(crate) fn close_from(&self, addresses: &[SocketAddr]) {
        let is_listed = |remote: &SocketAddr| {
            let ip = remote.ip().to_canonical();
            addresses.iter().any(|at| at.port() == remote.port() && at.ip().to_canonical() == ip)
        };
        for connection in self.connections(None) {
            let paths = connection.paths();
            let direct = paths.iter().filter_map(|path| match path.remote {
                TransportAddr::Ip(remote) => Some(remote),
                _ => None,
            });
            let direct: Vec<_> = direct.collect();
            if !direct.is_empty() && direct.iter().all(is_listed) {
                shut_down(&connection);
            }
        }
    }

    /// Closes every connection, later ones too, and gives the peers a moment to confirm.
    pub(crate) async fn close_all(&self) {
        self.0.lock().closed = true;
        self.close(None).await;
    }

    /// Closes the connections on one ephemeral port, or all, and waits briefly for the peers to confirm.
    pub(crate) async fn close(&self, port: Option<u16>) {
        let start = Instant::now();
        loop {
            self.connections(port).iter().for_each(shut_down);
            // Also lets abandoned handshakes send their close.
            sleep(POLL_INTERVAL).await;
            let waited = start.elapsed();
            if waited >= MAX_CLOSE || !self.connections(port).iter().any(|connection| is_closing(connection, waited)) {
                return;
            }
        }
    }
}

fn shut_down(connection: &Quic) {
    // Another close would replace the recorded reason.
    if connection.close_reason().is_none() {
        connection.close(VarInt::from_u32(CloseCode::Shutdown.code()), CloseCode::Shutdown.reason().as_bytes());
    }
}

/// Whether the peer's confirmation may still arrive.
fn is_closing(connection: &Quic, waited: Duration) -> bool {
    let rtt = connection.max_rtt();
    matches!(connection.close_reason(), None | Some(ConnectionError::LocallyClosed))
        && connection.stats().frame_rx.connection_close == 0
        && waited < 3 * rtt + CONFIRM_TIMEOUT
}
