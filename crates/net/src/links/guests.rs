//! Nodes that the configuration does not have: those that may connect because of what others let them read here, and those
//! that this node connects with because an author has named them.

use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;

use super::Links;
use super::discovered::Origin;
use crate::stream::close;

/// Connections that there may be at once with nodes that the configuration does not have: most of all are for those that it has.
/// Further ones find room elsewhere.
const MAX_GUESTS: usize = 256;

impl Links {
    /// Whether another node may come in that is not one too many.
    pub(super) fn has_room_for(&self, peer: &PublicKey) -> bool {
        let directory = self.inner.directory.read().clone();
        let live = self.inner.live.lock();
        let guests = live.iter().filter(|(other, _)| *other != peer && !directory.admits(other));
        directory.admits(peer) || guests.map(|(_, links)| links.len()).sum::<usize>() < MAX_GUESTS
    }

    /// Whether nothing but an author's word leads to a node.
    pub(super) fn is_only_named(&self, peer: &PublicKey) -> bool {
        let discovered = self.inner.discovered.read();
        discovered.has(Origin::Introduction, peer) && !self.inner.directory.read().admits(peer)
    }

    /// Closes the connections of those that may not be here any more: a guest's time ends with that of the charter which let it
    /// in. Whom this node has dialled because an author named them, it does not turn away.
    pub(super) fn dismiss(&self) {
        let directory = self.inner.directory.read().clone();
        for (_, links) in self.inner.live.lock().iter().filter(|(peer, _)| !self.admits(&directory, peer)) {
            links.iter().filter(|link| !link.named).for_each(|link| close(&link.connection, CloseCode::Refused));
        }
    }
}
