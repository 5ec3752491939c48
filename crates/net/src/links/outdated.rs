//! Refuses the peers whose release is too old to replicate with, and remembers them.
//!
//! A connection is normally used before the peer's capabilities arrive. After a refusal, that peer's connections are on
//! probation: they carry no request until its capabilities show that it has been upgraded.

use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::peers::limits::MAX_LINKS;
use rhio_core::wire::CloseCode;
use tokio::time::Instant;
use tracing::warn;

use super::{ConnectionRefusal, Links};
use crate::connection::Connection;
use crate::protocol::OUTDATED_PEER;

/// How long a refusal is remembered. It exceeds the longest backoff after a closed connection.
const MEMORY: Duration = Duration::from_secs(600);

impl Links {
    /// Whether this node has recently refused the peer for its release, and has not seen it upgraded since.
    pub fn is_outdated(&self, peer: &PublicKey) -> bool {
        self.inner.outdated.lock().get(peer).is_some_and(|refused| refused.elapsed() < MEMORY)
    }

    /// Closes the connection if the peer's capabilities are outdated, and otherwise forgets an earlier refusal.
    pub(super) fn check_release(&self, peer: PublicKey, connection: &Connection) {
        let Some(capabilities) = connection.capabilities() else { return };
        if capabilities.is_outdated() {
            self.refuse_outdated(peer, connection);
        } else if self.inner.outdated.lock().remove(&peer).is_some() {
            self.inner.changed.send_modify(|version| *version += 1);
        }
    }

    fn refuse_outdated(&self, peer: PublicKey, connection: &Connection) {
        self.inner.counters.refused(ConnectionRefusal::ByUs);
        let is_new = {
            let mut outdated = self.inner.outdated.lock();
            outdated.retain(|_, refused| refused.elapsed() < MEMORY);
            // Unknown peers can generate any number of keys.
            let has_room = outdated.len() < MAX_LINKS || outdated.contains_key(&peer);
            has_room && outdated.insert(peer, Instant::now()).is_none()
        };
        if is_new {
            warn!(
                code = "peer_too_old",
                peer = %peer,
                peer_name = self.name(&peer),
                reason = OUTDATED_PEER,
                "refused a peer whose release is too old; upgrade the peer"
            );
        }
        // With `Refused`, the peer would advise its operator to add a key to 'nodes'.
        connection.close(CloseCode::Unavailable);
    }
}
