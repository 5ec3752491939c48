//! Learns which peers are metered, and keeps a single, metered connection with each.
//!
//! The dialling node chooses the kind of connection. It learns that a peer is metered from the peer's capabilities, so
//! its first connection may be an ordinary one, which it then replaces.

use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::peers::limits::MAX_LINKS;
use tokio::time::sleep;

use super::{Link, Links};
use crate::connection::Connection;
use crate::protocol::METERED;

/// How long a redundant connection stays open, so that its first requests finish and a dead rival is detected.
const LINGER: Duration = Duration::from_secs(5);

impl Links {
    /// Whether this node or the peer has `network.metered`, as far as is known.
    pub(super) fn is_metered(&self, peer: &PublicKey) -> bool {
        self.inner.network.is_metered || self.inner.metered.lock().contains(peer)
    }

    /// A live metered connection. It serves both directions, whoever has dialled it.
    pub(super) fn metered_connection(&self, peer: &PublicKey) -> Option<Connection> {
        let live = self.inner.live.lock();
        live.get(peer)?.iter().find(|link| is_live_and_metered(link)).map(|link| link.connection.clone())
    }

    /// Remembers what the peer's capabilities say, beyond the end of the connection.
    pub(super) fn record_metered(&self, peer: PublicKey, connection: &Connection) {
        let Some(capabilities) = connection.capabilities() else { return };
        let is_named = self.name(&peer).is_some();
        let has_changed = {
            let mut metered = self.inner.metered.lock();
            if capabilities.contains(METERED) {
                // Unknown peers can generate any number of keys.
                (is_named || metered.len() < MAX_LINKS) && metered.insert(peer)
            } else {
                metered.remove(&peer)
            }
        };
        if has_changed {
            self.inner.changed.send_modify(|version| *version += 1);
        }
    }

    /// Returns once an outbound connection should be closed: another one outranks it, or it is of the wrong kind
    /// because the peer's setting was not known. `was_metered` is what was known at the dial.
    pub(super) async fn until_redundant(&self, peer: PublicKey, connection: &Connection, was_metered: bool) {
        let is_redundant = || {
            let is_metered = self.is_metered(&peer);
            is_metered != was_metered && is_metered != connection.is_metered() || self.is_outranked(peer, connection)
        };
        let mut changed = self.changes();
        loop {
            if is_redundant() {
                sleep(LINGER).await;
                if is_redundant() {
                    return;
                }
            }
            // It cannot fail while `self` holds the sender.
            let _ = changed.changed().await;
        }
    }

    /// A metered connection outranks an ordinary one. Of two metered ones, both nodes keep the one that the lower key
    /// has dialled, or else the older one.
    fn is_outranked(&self, peer: PublicKey, outbound: &Connection) -> bool {
        let live = self.inner.live.lock();
        let rivals = live.get(&peer).into_iter().flatten().filter(|link| is_live_and_metered(link));
        let best = rivals.min_by_key(|link| link.dialled == (peer < self.inner.me));
        best.is_some_and(|link| link.connection.id() != outbound.id())
    }
}

fn is_live_and_metered(link: &Link) -> bool {
    link.connection.is_metered() && link.is_usable()
}
