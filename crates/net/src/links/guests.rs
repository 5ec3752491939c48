//! Limits for guests: peers that are not in the directory. A guest connects because a forwarding grant admits it, or is
//! dialled because an author has introduced it.

use rhio_core::id::PublicKey;
use rhio_core::peers::limits::MAX_GUESTS;
use rhio_core::wire::CloseCode;

use super::Links;
use super::discovered::Origin;

impl Links {
    /// Whether the peer is in the directory, or the limit for guests is not reached.
    pub(super) fn has_capacity_for(&self, peer: &PublicKey) -> bool {
        let directory = self.inner.directory.read().clone();
        let live = self.inner.live.lock();
        let guests = live.iter().filter(|(other, _)| *other != peer && !directory.admits(other));
        directory.admits(peer) || guests.map(|(_, links)| links.len()).sum::<usize>() < MAX_GUESTS
    }

    /// Whether the peer is known only from an introduction.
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
