//! Addresses of other nodes that nobody configured, and how each became known.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use rhio_core::id::PublicKey;

/// How an address became known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The node has said so itself, and signed it. It may have come through others.
    Told,
    /// The node has signed it for an author's readers, and that author has handed it on.
    Invited,
    /// Heard on the local network.
    Nearby,
}

/// The addresses, by the way in which they became known.
#[derive(Debug, Default)]
pub(crate) struct Discovered(BTreeMap<Origin, BTreeMap<PublicKey, Vec<SocketAddr>>>);

impl Discovered {
    /// Replaces what became known in one way. Returns whether it is something else than before.
    pub(crate) fn replace(&mut self, origin: Origin, addresses: BTreeMap<PublicKey, Vec<SocketAddr>>) -> bool {
        let before = self.0.entry(origin).or_default();
        let is_new = *before != addresses;
        *before = addresses;
        is_new
    }

    /// Whether anything became known of a node in this way.
    pub(crate) fn has(&self, origin: Origin, peer: &PublicKey) -> bool {
        self.0.get(&origin).is_some_and(|addresses| addresses.contains_key(peer))
    }

    /// The addresses of one node, each once: first what was heard nearby, which is the shortest way.
    pub(crate) fn of(&self, peer: &PublicKey) -> Vec<(SocketAddr, Origin)> {
        let mut found: Vec<(SocketAddr, Origin)> = Vec::new();
        for (origin, addresses) in self.0.iter().rev() {
            for address in addresses.get(peer).into_iter().flatten() {
                if !found.iter().any(|(known, _)| known == address) {
                    found.push((*address, *origin));
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_listed_once_and_goes_with_what_told_of_it() {
        let peer: PublicKey = p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        let [a, b] = [1, 2].map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        let mut learnt = Discovered::default();
        assert!(learnt.replace(Origin::Told, [(peer, vec![a, b])].into()));
        assert!(!learnt.replace(Origin::Told, [(peer, vec![a, b])].into()));
        assert!(learnt.replace(Origin::Nearby, [(peer, vec![b])].into()));
        assert_eq!(learnt.of(&peer), [(b, Origin::Nearby), (a, Origin::Told)]);
        assert!(learnt.has(Origin::Told, &peer) && !learnt.has(Origin::Invited, &peer));
        assert!(learnt.replace(Origin::Told, BTreeMap::new()));
        assert_eq!(learnt.of(&peer), [(b, Origin::Nearby)]);
    }
}
