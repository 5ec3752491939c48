//! Peer addresses that were discovered rather than configured.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use rhio_core::id::PublicKey;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The peer's signed list of its addresses, which other nodes may have forwarded by gossip.
    PeerRecord,
    /// The peer holds a copy of a publisher's data, and that publisher passed on its signed addresses.
    Introduction,
    /// An announcement on the local network.
    Mdns,
}

#[derive(Debug, Default)]
pub(crate) struct DiscoveredAddresses(BTreeMap<Origin, BTreeMap<PublicKey, Vec<SocketAddr>>>);

impl DiscoveredAddresses {
    /// Replaces all addresses from `origin`. Returns whether they changed.
    pub(crate) fn replace(&mut self, origin: Origin, addresses: BTreeMap<PublicKey, Vec<SocketAddr>>) -> bool {
        let before = self.0.entry(origin).or_default();
        let is_new = *before != addresses;
        *before = addresses;
        is_new
    }

    pub(crate) fn has(&self, origin: Origin, peer: &PublicKey) -> bool {
        self.0.get(&origin).is_some_and(|addresses| addresses.contains_key(peer))
    }

    /// The distinct addresses of `peer`. Those from mDNS come first, because they have the shortest path.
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
    fn addresses_are_deduplicated_and_removed_with_their_origin() {
        let peer: PublicKey = p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        let [a, b] = [1, 2].map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
        let mut discovered = DiscoveredAddresses::default();
        assert!(discovered.replace(Origin::PeerRecord, [(peer, vec![a, b])].into()));
        assert!(!discovered.replace(Origin::PeerRecord, [(peer, vec![a, b])].into()));
        assert!(discovered.replace(Origin::Mdns, [(peer, vec![b])].into()));
        assert_eq!(discovered.of(&peer), [(b, Origin::Mdns), (a, Origin::PeerRecord)]);
        assert!(discovered.has(Origin::PeerRecord, &peer) && !discovered.has(Origin::Introduction, &peer));
        assert!(discovered.replace(Origin::PeerRecord, BTreeMap::new()));
        assert_eq!(discovered.of(&peer), [(b, Origin::Mdns)]);
    }
}
