//! What is remembered of each peer, for whoever looks: kept in memory only.

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;

use super::discovered::Origin;
use crate::connection::{Connection, Ended};
use crate::protocol::{Capabilities, Version};
use crate::savings::Saved;

/// What a peer's connections did that are over, and how many there were.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerRecord {
    /// Connections made, in either direction.
    pub connects: u64,
    /// UDP payload that came through connections that are over.
    pub received: u64,
    /// UDP payload that went out through them.
    pub sent: u64,
    /// Bytes that the peer did not have to send through them.
    pub saved: Saved,
    /// Why the last attempt failed, or the last connection ended.
    pub last_error: Option<Unconnected>,
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unconnected {
    /// The last one ended so.
    Ended(Ended),
    /// None could be made, for this reason.
    NotMade(String),
}

impl fmt::Display for Unconnected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended(ended) => ended.fmt(f),
            Self::NotMade(reason) => f.write_str(reason),
        }
    }
}

impl Unconnected {
    /// Whether the other node does not let this one in.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Ended(Ended::ByPeer(CloseCode::Refused)))
    }
}

/// The records, at most so many.
#[derive(Debug)]
pub struct PeerRecords {
    of: HashMap<PublicKey, PeerRecord>,
    max: usize,
}

impl PeerRecords {
    /// None yet; strangers get no record once there are `max`.
    pub fn new(max: usize) -> Self {
        Self { of: HashMap::new(), max }
    }

    /// What is known of a peer.
    pub fn get(&self, peer: &PublicKey) -> PeerRecord {
        self.of.get(peer).cloned().unwrap_or_default()
    }

    /// Changes what is known of a peer.
    pub fn change(&mut self, peer: PublicKey, change: impl FnOnce(&mut PeerRecord)) {
        if self.of.len() < self.max || self.of.contains_key(&peer) {
            change(self.of.entry(peer).or_default());
        }
    }
}

/// How a live connection is.
#[derive(Clone, Debug, PartialEq)]
pub struct Live {
    /// Whether this node dialled.
    pub dialled: bool,
    /// Since when.
    pub since: SystemTime,
    /// The address that is talked to: the peer's, or a relay's.
    pub remote: Option<String>,
    /// Whether a relay is between the two.
    pub is_relayed: bool,
    /// Round-trip time.
    pub round_trip: Option<Duration>,
    /// Share of the packets sent there that were lost, without ACK-only packets and MTU probes; `None` before any arrived.
    pub loss: Option<f64>,
    /// Bytes per second that the path there is thought to carry.
    pub rate: Option<u64>,
    /// The protocol version.
    pub version: Version,
    /// The peer's capabilities; `None` until they arrive.
    pub capabilities: Option<Capabilities>,
}

impl Live {
    /// Looks at a connection.
    pub fn of(connection: &Connection, dialled: bool, since: SystemTime) -> Self {
        let paths = connection.quic().paths();
        let path = paths.iter().find(|path| path.is_selected()).or_else(|| paths.iter().next());
        let remote = path.as_ref().map(|path| match path.remote_addr() {
            iroh::TransportAddr::Ip(address) => address.to_string(),
            iroh::TransportAddr::Relay(url) => url.to_string(),
            other => format!("{other:?}"),
        });
        Self {
            dialled,
            since,
            remote,
            is_relayed: path.as_ref().is_some_and(|path| path.is_relay()),
            round_trip: path.map(|path| path.rtt()),
            loss: connection.flow().loss(),
            rate: connection.flow().rate(),
            version: connection.version(),
            capabilities: connection.capabilities().cloned(),
        }
    }
}

/// UDP payload of a connection: received, sent.
pub fn traffic(connection: &Connection) -> (u64, u64) {
    let stats = connection.quic().stats();
    (stats.udp_rx.bytes, stats.udp_tx.bytes)
}

/// A peer as it is now.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerReport {
    /// Which one.
    pub peer: PublicKey,
    /// Whether the configuration names it.
    pub known: bool,
    /// The addresses of it that are configured.
    pub addresses: Vec<String>,
    /// The others that are known of it, and how each became known.
    pub discovered: Vec<(SocketAddr, Origin)>,
    /// Whether something is subscribed there.
    pub wanted: bool,
    /// The connection, when there is one.
    pub live: Option<Live>,
    /// Sums over all connections.
    pub record: PeerRecord,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_get_no_record_once_there_are_too_many() {
        let mut records = PeerRecords::new(1);
        let [a, b] = [1, 2].map(|n| p2panda_core::SigningKey::from_bytes(&[n; 32]).verifying_key().into());
        records.change(a, |record| record.connects += 1);
        records.change(b, |record| record.connects += 1);
        records.change(a, |record| record.connects += 1);
        assert_eq!((records.get(&a).connects, records.get(&b).connects), (2, 0));
    }
}
