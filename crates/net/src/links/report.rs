//! Statistics of each peer for the status and metrics. They are kept in memory only.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;
use thiserror::Error;

use super::discovered::Origin;
use crate::congestion::keep_alive::{IDLE_TIMEOUT, METERED_IDLE_TIMEOUT};
use crate::connection::{CloseReason, Connection};
use crate::protocol::{Capabilities, OUTDATED_PEER};
use crate::savings::Saved;

/// Counters over a peer's connections. The table holds those of closed connections; a report adds the open ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerStats {
    /// Connections made, in either direction.
    pub connects: u64,
    /// UDP payload bytes received.
    pub received: u64,
    /// UDP payload bytes sent.
    pub sent: u64,
    /// Bytes that compression and delta transfers have saved.
    pub saved: Saved,
    /// Why the last attempt failed, or the last connection ended.
    pub last_error: Option<ConnectionFailure>,
    /// When the last packet of a closed connection arrived, approximately.
    pub last_seen: Option<SystemTime>,
}

impl PeerStats {
    /// Records the end of a connection. One that has timed out was silent for its idle timeout.
    pub(super) fn record_end(&mut self, connection: &Connection, reason: Option<&CloseReason>) {
        let silence = match reason {
            Some(CloseReason::TimedOut) if connection.is_metered() => METERED_IDLE_TIMEOUT,
            Some(CloseReason::TimedOut) => IDLE_TIMEOUT,
            _ => Duration::ZERO,
        };
        self.last_seen = self.last_seen.max(SystemTime::now().checked_sub(silence));
    }

    pub(super) fn add_traffic(&mut self, connection: &Connection) {
        let (received, sent) = traffic(connection);
        self.received += received;
        self.sent += sent;
        self.saved += connection.savings().get();
    }
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ConnectionFailure {
    #[error("{0}")]
    Closed(CloseReason),
    #[error("{0}")]
    Dial(String),
    #[error("{OUTDATED_PEER}; upgrade the peer")]
    Outdated,
}

impl ConnectionFailure {
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Closed(CloseReason::ByPeer(CloseCode::Refused)))
    }
}

#[derive(Debug)]
pub struct StatsTable {
    peers: HashMap<PublicKey, PeerStats>,
    max: usize,
}

impl StatsTable {
    /// Once `max` peers have an entry, further ones get none.
    pub fn new(max: usize) -> Self {
        Self { peers: HashMap::new(), max }
    }

    pub fn get(&self, peer: &PublicKey) -> PeerStats {
        self.peers.get(peer).cloned().unwrap_or_default()
    }

    /// Updates a peer's entry, unless it has none and the table is full.
    pub fn update(&mut self, peer: PublicKey, change: impl FnOnce(&mut PeerStats)) {
        if self.peers.len() < self.max || self.peers.contains_key(&peer) {
            change(self.peers.entry(peer).or_default());
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct ConnectionStats {
    pub dialled: bool,
    pub since: SystemTime,
    /// The remote address of the selected path: the peer's, or a relay's URL.
    pub remote: Option<String>,
    pub is_relayed: bool,
    /// Whether it has the rare keep-alives of `network.metered`.
    pub is_metered: bool,
    pub round_trip: Option<Duration>,
    /// The fraction of sent packets that were lost, without ACK-only packets and MTU probes; `None` before the first
    /// acknowledgement.
    pub loss: Option<f64>,
    /// The estimated send bandwidth, in bytes per second.
    pub rate: Option<u64>,
    /// The peer's capabilities; `None` until they arrive.
    pub capabilities: Option<Capabilities>,
}

impl ConnectionStats {
    pub fn of(connection: &Connection, dialled: bool, since: SystemTime) -> Self {
        let path = connection.quic.selected_path();
        let remote = path.as_ref().map(|path| match &path.remote {
            iroh::TransportAddr::Ip(address) => address.to_string(),
            iroh::TransportAddr::Relay(url) => url.to_string(),
            other => format!("{other:?}"),
        });
        Self {
            dialled,
            since,
            remote,
            is_relayed: path.as_ref().is_some_and(|path| path.remote.is_relay()),
            is_metered: connection.is_metered(),
            round_trip: path.map(|path| path.rtt),
            loss: connection.send_state.loss(),
            rate: connection.send_state.rate(),
            capabilities: connection.capabilities().cloned(),
        }
    }
}

/// The UDP payload bytes that a connection has received and sent.
pub fn traffic(connection: &Connection) -> (u64, u64) {
    let stats = connection.quic.stats();
    (stats.udp_rx.bytes, stats.udp_tx.bytes)
}

#[derive(Clone, Debug, PartialEq)]
pub struct PeerReport {
    pub peer: PublicKey,
    /// Whether the configuration names it.
    pub known: bool,
    /// Its configured addresses.
    pub addresses: Vec<String>,
    pub discovered: Vec<(SocketAddr, Origin)>,
    /// Whether this node subscribes to its data.
    pub is_author: bool,
    /// Whether this node dials it whenever there is no connection.
    pub is_dialled: bool,
    /// The preferred open connection.
    pub live: Option<ConnectionStats>,
    /// Sums over all connections.
    pub totals: PeerStats,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_ignores_new_peers() {
        let mut table = StatsTable::new(1);
        let [a, b] = [1, 2].map(|n| p2panda_core::SigningKey::from_bytes(&[n; 32]).verifying_key().into());
        table.update(a, |record| record.connects += 1);
        table.update(b, |record| record.connects += 1);
        table.update(a, |record| record.connects += 1);
        assert_eq!((table.get(&a).connects, table.get(&b).connects), (2, 0));
    }
}
