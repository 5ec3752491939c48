//! Limits for guests: peers that are not in this node's configured directory. A guest connects because a publisher's
//! signed grant allows it to read that publisher's data from this node. Or it is dialled because a publisher has
//! introduced it, that is, passed on its address as that of a node with a copy.

use rhio_core::id::PublicKey;
use rhio_core::peers::limits::MAX_GUESTS;
use rhio_core::wire::CloseCode;

use super::Links;
use super::discovered::Origin;

impl Links {
    /// Whether the peer is in the directory, or the other guests together have fewer than `MAX_GUESTS` connections.
    pub(super) fn has_capacity_for(&self, peer: &PublicKey) -> bool {
        let directory = self.inner.directory.read().clone();
        let live = self.inner.live.lock();
        let guests = live.iter().filter(|(other, _)| *other != peer && !directory.admits(other));
        directory.admits(peer) || guests.map(|(_, links)| links.len()).sum::<usize>() < MAX_GUESTS
    }

    pub(super) fn is_only_introduced(&self, peer: &PublicKey) -> bool {
        let discovered = self.inner.discovered.read();
        discovered.has(Origin::Introduction, peer) && !self.inner.directory.read().admits(peer)
    }

    /// Closes the connections of peers that are no longer admitted, as when a guest's grant expires. Connections that
    /// this node dialled because of an introduction stay open.
    pub(super) fn close_unadmitted(&self) {
        let directory = self.inner.directory.read().clone();
        for (_, links) in self.inner.live.lock().iter().filter(|(peer, _)| !self.admits(&directory, peer)) {
            links.iter().filter(|link| !link.is_introduced).for_each(|link| link.connection.close(CloseCode::Refused));
        }
    }
}
