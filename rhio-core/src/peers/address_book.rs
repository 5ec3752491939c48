//! Decides which [peer records](crate::peers::record) a node stores, and to which peers it gossips them.
//!
//! A record is forwarded only if its signer and the recipient list each other in their own records. A node therefore
//! cannot discover, through any peer, a node that does not know it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use crate::id::PublicKey;
use crate::peers::record::SignedPeerRecord;

/// Lifetime of a peer record, in milliseconds. Expiry compares the signer's clock with the local one.
pub const PEER_RECORD_TTL_MS: u64 = 7 * 86_400_000;
/// Maximum stored records of unknown peers. In an open network, any node can connect.
pub const MAX_UNKNOWN_RECORDS: usize = 256;

/// The result of [`AddressBook::receive`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordOutcome {
    /// The record is new and was stored.
    News,
    /// The record is a duplicate, superseded, expired, or this node's own.
    Known,
    /// The record was ignored: its signer is an unknown peer and is not the sender.
    Stranger,
}

#[derive(Clone, Debug)]
struct Entry {
    signed: Arc<SignedPeerRecord>,
    received_at: u64,
}

/// The newest peer record of each node. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub struct AddressBook {
    me: PublicKey,
    known: BTreeSet<PublicKey>,
    entries: BTreeMap<PublicKey, Entry>,
    /// The highest version seen of this node's own record.
    newest_own: u64,
}

/// The record versions that one peer already has or may not receive.
#[derive(Clone, Debug, Default)]
pub struct GossipState {
    versions: BTreeMap<PublicKey, u64>,
    /// Versions that the peer may not receive.
    withheld: BTreeMap<PublicKey, u64>,
    /// The version of the peer's own record on which `withheld` is based.
    peer_version: u64,
}

impl GossipState {
    /// Records that the peer has this version.
    pub fn mark_known(&mut self, signed: &SignedPeerRecord) {
        let version = self.versions.entry(signed.by()).or_default();
        *version = signed.statement().version.max(*version);
    }
}

impl AddressBook {
    /// An empty book.
    pub fn new(me: PublicKey) -> Self {
        Self { me, known: BTreeSet::new(), entries: BTreeMap::new(), newest_own: 0 }
    }

    /// Replaces the set of known peers. Returns whether it changed.
    pub fn set_known(&mut self, known: &BTreeSet<PublicKey>) -> bool {
        if self.known == *known {
            return false;
        }
        let before = std::mem::replace(&mut self.known, known.clone());
        // Stop gossiping the records of removed peers.
        self.entries.retain(|node, _| known.contains(node) || !before.contains(node));
        true
    }

    /// Handles a record that the peer `from` sent.
    pub fn receive(&mut self, from: PublicKey, signed: SignedPeerRecord, now: u64) -> RecordOutcome {
        let node = signed.by();
        let version = signed.statement().version;
        if node == self.me {
            // A previous process may have signed it with a clock that was ahead.
            self.newest_own = self.newest_own.max(version);
            return RecordOutcome::Known;
        }
        let is_known = self.known.contains(&node);
        if !is_known && node != from {
            return RecordOutcome::Stranger;
        }
        if !is_fresh(version, now)
            || self.entries.get(&node).is_some_and(|entry| entry.signed.statement().version >= version)
        {
            return RecordOutcome::Known;
        }
        if !is_known && !self.entries.contains_key(&node) {
            self.evict_unknown_peer();
        }
        self.entries.insert(node, Entry { signed: Arc::new(signed), received_at: now });
        RecordOutcome::News
    }

    /// At the limit for unknown peers, evicts the least recently received of their records.
    fn evict_unknown_peer(&mut self) {
        let unknown = self.entries.iter().filter(|(node, _)| !self.known.contains(node) && **node != self.me);
        if unknown.clone().count() >= MAX_UNKNOWN_RECORDS
            && let Some(oldest) = unknown.min_by_key(|(_, entry)| entry.received_at).map(|(node, _)| *node)
        {
            self.entries.remove(&oldest);
        }
    }

    /// The version for this node's next record.
    pub fn next_version(&self, now: u64) -> u64 {
        now.max(self.newest_own.saturating_add(1))
    }

    /// Whether peers have a higher version of this node's record than the current one, which they would ignore.
    pub fn is_outdated(&self) -> bool {
        self.entries.get(&self.me).is_some_and(|entry| entry.signed.statement().version < self.newest_own)
    }

    /// Stores this node's own record.
    pub fn set_own(&mut self, signed: SignedPeerRecord, now: u64) {
        self.newest_own = self.newest_own.max(signed.statement().version);
        self.entries.insert(self.me, Entry { signed: Arc::new(signed), received_at: now });
    }

    /// Whether `raw` is exactly the stored record of `by`.
    pub fn has(&self, by: &PublicKey, raw: &[u8]) -> bool {
        self.entries.get(by).is_some_and(|entry| entry.signed.raw() == raw)
    }

    /// The records that the peer `to` lacks and may receive.
    pub fn due(&self, to: &PublicKey, state: &mut GossipState, now: u64) -> Vec<Arc<SignedPeerRecord>> {
        let recipient = self.entries.get(to).map(|entry| entry.signed.statement());
        let peer_version = recipient.map_or(0, |recipient| recipient.version);
        if state.peer_version != peer_version {
            state.peer_version = peer_version;
            state.withheld.clear();
        }
        // Bounds the state: a peer can send records of any number of nodes.
        state.versions.retain(|node, _| self.entries.contains_key(node));
        state.withheld.retain(|node, _| self.entries.contains_key(node));
        let mut due = Vec::new();
        for (node, entry) in &self.entries {
            let record = entry.signed.statement();
            let known_version = state.versions.get(node);
            let is_current = |version: Option<&u64>| version.is_some_and(|version| *version >= record.version);
            if is_current(state.withheld.get(node)) || is_current(known_version) || !is_fresh(record.version, now) {
                continue;
            }
            let may_know = if node == to {
                // A peer gets its own record back only after it has sent an older version.
                known_version.is_some()
            } else {
                record.admits(to) && (*node == self.me || recipient.is_some_and(|recipient| recipient.admits(node)))
            };
            if may_know {
                due.push(Arc::clone(&entry.signed));
            } else if node != to {
                state.withheld.insert(*node, record.version);
            }
        }
        due
    }

    /// The unexpired addresses of known peers.
    pub fn addresses(&self, now: u64) -> BTreeMap<PublicKey, Vec<SocketAddr>> {
        let records = self.known_records().map(|signed| (signed.by(), signed.statement()));
        let usable = records.filter(|(_, record)| is_fresh(record.version, now) && !record.addresses.is_empty());
        usable.map(|(node, record)| (node, record.addresses.clone())).collect()
    }

    /// The stored records of known peers.
    pub fn known_records(&self) -> impl Iterator<Item = &Arc<SignedPeerRecord>> {
        self.known.iter().filter(|node| **node != self.me).filter_map(|node| Some(&self.entries.get(node)?.signed))
    }
}

fn is_fresh(version: u64, now: u64) -> bool {
    now < version.saturating_add(PEER_RECORD_TTL_MS)
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;
    use crate::peers::access::AllowedPeers;
    use crate::peers::record::PeerRecord;

    const NOW: u64 = 2 * PEER_RECORD_TTL_MS;

    fn key(fill: u8) -> PublicKey {
        SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    fn keys(fills: &[u8]) -> BTreeSet<PublicKey> {
        fills.iter().map(|fill| key(*fill)).collect()
    }

    /// A record of `node` with one address, which lists the peers in `knows`.
    fn signed_record(node: u8, version: u64, port: u16, knows: &[u8]) -> SignedPeerRecord {
        let known = AllowedPeers::Listed(keys(knows));
        let record = PeerRecord::new(version, &known, [9; 16], &[([10, 0, 0, node], port).into()]);
        SignedPeerRecord::sign(&SigningKey::from_bytes(&[node; 32]), record)
    }

    /// The address book of node 1.
    fn book(known: &[u8]) -> AddressBook {
        let mut book = AddressBook::new(key(1));
        book.set_known(&keys(known));
        book.set_own(signed_record(1, NOW, 1, known), NOW);
        book
    }

    fn gossip(book: &AddressBook, to: u8, state: &mut GossipState) -> BTreeSet<PublicKey> {
        let due = book.due(&key(to), state, NOW);
        due.iter().for_each(|signed| state.mark_known(signed));
        due.iter().map(|signed| signed.by()).collect()
    }

    fn port(book: &AddressBook, node: u8) -> Option<u16> {
        book.addresses(NOW).get(&key(node)).and_then(|all| all.first()).map(SocketAddr::port)
    }

    #[test]
    fn the_newest_record_wins_regardless_of_sender_and_order() {
        let mut book = book(&[2, 3]);
        assert_eq!(book.receive(key(3), signed_record(2, NOW + 5, 5, &[1]), NOW), RecordOutcome::News);
        for (from, version) in [(2, NOW + 4), (3, NOW + 5), (3, NOW - PEER_RECORD_TTL_MS)] {
            assert_eq!(book.receive(key(from), signed_record(2, version, 4, &[1]), NOW), RecordOutcome::Known);
        }
        assert_eq!(port(&book, 2), Some(5));
        assert_eq!(book.receive(key(3), signed_record(2, NOW + 6, 6, &[1]), NOW), RecordOutcome::News);
        assert_eq!(port(&book, 2), Some(6));
    }

    #[test]
    fn records_are_forwarded_only_between_mutually_known_peers() {
        let mut book = book(&[2, 3, 4]);
        book.receive(key(2), signed_record(2, NOW, 2, &[1, 3, 4]), NOW);
        let mut third = GossipState::default();
        assert_eq!(gossip(&book, 3, &mut third), keys(&[1]), "3 has sent no record yet");
        book.receive(key(3), signed_record(3, NOW, 3, &[1, 2, 4]), NOW);
        book.receive(key(4), signed_record(4, NOW, 4, &[1, 2]), NOW);
        assert_eq!(gossip(&book, 3, &mut third), keys(&[2]), "4 does not know 3");
        assert_eq!(gossip(&book, 3, &mut third), keys(&[]), "each record is sent once");
        assert_eq!(gossip(&book, 4, &mut GossipState::default()), keys(&[1, 2]), "3 knows 4, which is not enough");

        // Node 4 adds node 3.
        book.receive(key(4), signed_record(4, NOW + 1, 4, &[1, 2, 3]), NOW);
        assert_eq!(gossip(&book, 3, &mut third), keys(&[4]));
        // Node 3 removes node 2, which then updates its record.
        book.receive(key(3), signed_record(3, NOW + 1, 3, &[1, 4]), NOW);
        book.receive(key(2), signed_record(2, NOW + 1, 2, &[1, 3, 4]), NOW);
        assert_eq!(gossip(&book, 3, &mut third), keys(&[]));
    }

    #[test]
    fn a_withheld_record_is_sent_once_the_recipient_lists_its_signer() {
        let mut book = book(&[2, 3]);
        book.receive(key(2), signed_record(2, NOW, 2, &[1, 3]), NOW);
        book.receive(key(3), signed_record(3, NOW, 3, &[1]), NOW);
        let mut third = GossipState::default();
        assert_eq!(gossip(&book, 3, &mut third), keys(&[1]));
        book.receive(key(3), signed_record(3, NOW + 1, 3, &[1, 2]), NOW);
        assert_eq!(gossip(&book, 3, &mut third), keys(&[2]));
    }

    #[test]
    fn unknown_peers_receive_no_records_and_are_not_dialled() {
        let mut book = book(&[2]);
        book.receive(key(2), signed_record(2, NOW, 2, &[1]), NOW);
        assert_eq!(
            book.receive(key(7), signed_record(7, NOW, 7, &[1, 2]), NOW),
            RecordOutcome::News,
            "its own record is stored"
        );
        assert_eq!(gossip(&book, 7, &mut GossipState::default()), keys(&[]));
        assert_eq!(book.receive(key(2), signed_record(8, NOW, 8, &[1, 2]), NOW), RecordOutcome::Stranger);
        assert_eq!(book.addresses(NOW).len(), 1, "an unknown peer is not dialled");
    }

    #[test]
    fn records_of_unknown_peers_are_bounded() {
        let mut book = book(&[2]);
        book.receive(key(2), signed_record(2, NOW, 2, &[1]), NOW);
        for n in 0..=MAX_UNKNOWN_RECORDS as u64 {
            let mut seed = [3; 32];
            seed[..8].copy_from_slice(&n.to_be_bytes());
            let unknown_peer = SigningKey::from_bytes(&seed);
            let signed = SignedPeerRecord::sign(&unknown_peer, signed_record(9, NOW, 9, &[1]).statement().clone());
            assert_eq!(book.receive(signed.by(), signed, NOW + n), RecordOutcome::News);
        }
        assert_eq!(book.entries.len(), 2 + MAX_UNKNOWN_RECORDS);
        assert_eq!(port(&book, 2), Some(2), "known peers are not evicted");
    }

    #[test]
    fn expired_records_are_neither_dialled_nor_forwarded() {
        let mut book = book(&[2, 3]);
        book.receive(key(3), signed_record(3, NOW, 3, &[1, 2]), NOW);
        book.receive(key(2), signed_record(2, NOW - PEER_RECORD_TTL_MS + 1, 2, &[1, 3]), NOW);
        assert_eq!(port(&book, 2), Some(2));
        assert!(!book.addresses(NOW + 1).contains_key(&key(2)));
        let due = book.due(&key(3), &mut GossipState::default(), NOW + 1);
        assert_eq!(due.iter().map(|signed| signed.by()).collect::<BTreeSet<_>>(), keys(&[1]));
    }

    #[test]
    fn a_node_recovers_its_version_after_a_clock_rollback() {
        let mut second = book(&[2]);
        second.receive(key(2), signed_record(2, NOW + 1_000, 2, &[1]), NOW);
        // Node 2 restarts with an earlier clock and sends a new record.
        let late = signed_record(2, NOW + 10, 3, &[1]);
        let mut state = GossipState::default();
        assert_eq!(gossip(&second, 2, &mut state), keys(&[1]), "2 has sent no version yet");
        state.mark_known(&late);
        assert_eq!(second.receive(key(2), late.clone(), NOW), RecordOutcome::Known);
        let [newer] = &second.due(&key(2), &mut state, NOW)[..] else { panic!("expected one record") };

        let mut own = AddressBook::new(key(2));
        own.set_own(late, NOW);
        assert!(!own.is_outdated());
        own.receive(key(1), (**newer).clone(), NOW);
        assert!(own.is_outdated());
        assert_eq!(own.next_version(NOW + 20), NOW + 1_001);
        own.set_own(signed_record(2, own.next_version(NOW), 3, &[1]), NOW);
        assert!(!own.is_outdated());
    }

    #[test]
    fn removing_a_peer_drops_its_record() {
        let mut book = book(&[2, 3]);
        book.receive(key(2), signed_record(2, NOW, 2, &[1, 3]), NOW);
        assert!(book.set_known(&keys(&[3])) && !book.set_known(&keys(&[3])));
        book.receive(key(3), signed_record(3, NOW, 3, &[1, 2]), NOW);
        assert!(!gossip(&book, 3, &mut GossipState::default()).contains(&key(2)));
        assert!(book.addresses(NOW).keys().all(|node| *node == key(3)));
    }
}
