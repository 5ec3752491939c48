//! What nodes say of where they are: which of it a node keeps, and whom it tells.
//!
//! A node is told of another one only when both say that they know each other: each names in its own
//! [whereabouts](crate::peers::record) who may be told. So nobody learns of a node that does not know it, whoever is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use crate::id::PublicKey;
use crate::peers::record::SignedPeerRecord;

/// How long it is good what a node says of itself, in milliseconds. That compares two clocks.
pub const GOOD_FOR: u64 = 7 * 86_400_000;
/// Most nodes that are kept without being known here: in an open network anybody may come.
pub const MAX_STRANGERS: usize = 256;

/// What became of something that was heard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordOutcome {
    /// It is new.
    News,
    /// It is known, or something newer is, or it is too old.
    Known,
    /// It is about a node that this one has nothing to do with.
    Stranger,
}

#[derive(Clone, Debug)]
struct Page {
    signed: Arc<SignedPeerRecord>,
    /// When it was heard.
    heard: u64,
}

/// What a node knows of where others are. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub struct AddressBook {
    me: PublicKey,
    known: BTreeSet<PublicKey>,
    pages: BTreeMap<PublicKey, Page>,
    /// The newest version about this node that anybody has.
    newest_own: u64,
}

/// What another node has heard already, or is not to hear.
#[derive(Clone, Debug, Default)]
pub struct GossipState {
    has: BTreeMap<PublicKey, u64>,
    /// Versions that it may not know.
    withheld: BTreeMap<PublicKey, u64>,
    /// The version of its own whereabouts by which that was decided.
    by: u64,
}

impl GossipState {
    /// It has this.
    pub fn has(&mut self, signed: &SignedPeerRecord) {
        let version = self.has.entry(signed.by()).or_default();
        *version = signed.said().version.max(*version);
    }
}

impl AddressBook {
    /// An empty book.
    pub fn new(me: PublicKey) -> Self {
        Self { me, known: BTreeSet::new(), pages: BTreeMap::new(), newest_own: 0 }
    }

    /// These are the nodes that this one knows now. Returns whether they are others than before.
    pub fn set_known(&mut self, known: &BTreeSet<PublicKey>) -> bool {
        if self.known == *known {
            return false;
        }
        let before = std::mem::replace(&mut self.known, known.clone());
        // Whom it does not know any more it does not speak of.
        self.pages.retain(|of, _| known.contains(of) || !before.contains(of));
        true
    }

    /// Takes in what another node brought.
    pub fn hear(&mut self, from: PublicKey, signed: SignedPeerRecord, now: u64) -> RecordOutcome {
        let (of, version) = (signed.by(), signed.said().version);
        if of == self.me {
            // Said by an earlier process, whose clock may have been ahead.
            self.newest_own = self.newest_own.max(version);
            return RecordOutcome::Known;
        }
        let is_known = self.known.contains(&of);
        if !is_known && of != from {
            return RecordOutcome::Stranger;
        }
        if !is_good(version, now) || self.pages.get(&of).is_some_and(|page| page.signed.said().version >= version) {
            return RecordOutcome::Known;
        }
        if !is_known && !self.pages.contains_key(&of) {
            self.make_room();
        }
        self.pages.insert(of, Page { signed: Arc::new(signed), heard: now });
        RecordOutcome::News
    }

    /// Of too many strangers the one goes that was not heard for longest.
    fn make_room(&mut self) {
        let strangers = self.pages.iter().filter(|(of, _)| !self.known.contains(of) && **of != self.me);
        if strangers.clone().count() >= MAX_STRANGERS
            && let Some(oldest) = strangers.min_by_key(|(_, page)| page.heard).map(|(of, _)| *of)
        {
            self.pages.remove(&oldest);
        }
    }

    /// The version of what this node says next of itself.
    pub fn next_version(&self, now: u64) -> u64 {
        now.max(self.newest_own.saturating_add(1))
    }

    /// Whether others have something newer about this node than what it says: they would not listen to it.
    pub fn is_outdated(&self) -> bool {
        self.pages.get(&self.me).is_some_and(|page| page.signed.said().version < self.newest_own)
    }

    /// This node says where it is.
    pub fn say(&mut self, signed: SignedPeerRecord, now: u64) {
        self.newest_own = self.newest_own.max(signed.said().version);
        self.pages.insert(self.me, Page { signed: Arc::new(signed), heard: now });
    }

    /// Whether these very bytes are what a node has said of itself, as far as it was heard.
    pub fn has(&self, by: &PublicKey, raw: &[u8]) -> bool {
        self.pages.get(by).is_some_and(|page| page.signed.raw() == raw)
    }

    /// What is to be told to a node that it has not heard yet.
    pub fn due(&self, to: &PublicKey, listener: &mut GossipState, now: u64) -> Vec<Arc<SignedPeerRecord>> {
        let theirs = self.pages.get(to).map(|page| page.signed.said());
        let by = theirs.map_or(0, |theirs| theirs.version);
        if listener.by != by {
            (listener.by, listener.withheld) = (by, BTreeMap::new());
        }
        // Whoever speaks may name any number of nodes.
        listener.has.retain(|of, _| self.pages.contains_key(of));
        listener.withheld.retain(|of, _| self.pages.contains_key(of));
        let mut due = Vec::new();
        for (of, page) in &self.pages {
            let said = page.signed.said();
            let told = listener.has.get(of);
            let withheld = listener.withheld.get(of).is_some_and(|version| *version >= said.version);
            if withheld || told.is_some_and(|version| *version >= said.version) || !is_good(said.version, now) {
                continue;
            }
            let may_know = if of == to {
                // It speaks for itself; only if that is older than what is known here, it must hear so.
                told.is_some()
            } else {
                said.admits(to) && (*of == self.me || theirs.is_some_and(|theirs| theirs.admits(of)))
            };
            if may_know {
                due.push(Arc::clone(&page.signed));
            } else if of != to {
                listener.withheld.insert(*of, said.version);
            }
        }
        due
    }

    /// The addresses of the nodes that this one knows.
    pub fn addresses(&self, now: u64) -> BTreeMap<PublicKey, Vec<SocketAddr>> {
        let good = |page: &&Page| is_good(page.signed.said().version, now) && !page.signed.said().addresses.is_empty();
        let known = self.known.iter().filter(|of| **of != self.me);
        known.filter_map(|of| Some((*of, self.pages.get(of).filter(good)?.signed.said().addresses.clone()))).collect()
    }

    /// What the nodes that this one knows say of themselves.
    pub fn said(&self) -> impl Iterator<Item = &Arc<SignedPeerRecord>> {
        self.known.iter().filter(|of| **of != self.me).filter_map(|of| Some(&self.pages.get(of)?.signed))
    }
}

fn is_good(version: u64, now: u64) -> bool {
    now < version.saturating_add(GOOD_FOR)
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;
    use crate::peers::access::Readers;
    use crate::peers::record::PeerRecord;

    const NOW: u64 = 2 * GOOD_FOR;

    fn key(fill: u8) -> PublicKey {
        SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    fn keys(fills: &[u8]) -> BTreeSet<PublicKey> {
        fills.iter().map(|fill| key(*fill)).collect()
    }

    /// Node `of` says that it is at a port, and knows others.
    fn at(of: u8, version: u64, port: u16, knows: &[u8]) -> SignedPeerRecord {
        let known = Readers::Listed(keys(knows));
        let said = PeerRecord::new(version, &known, [9; 16], &[([10, 0, 0, of], port).into()]);
        SignedPeerRecord::sign(&SigningKey::from_bytes(&[of; 32]), said)
    }

    /// The book of node 1, which knows others.
    fn book(known: &[u8]) -> AddressBook {
        let mut book = AddressBook::new(key(1));
        book.set_known(&keys(known));
        book.say(at(1, NOW, 1, known), NOW);
        book
    }

    fn told(book: &AddressBook, to: u8, listener: &mut GossipState) -> BTreeSet<PublicKey> {
        let due = book.due(&key(to), listener, NOW);
        due.iter().for_each(|signed| listener.has(signed));
        due.iter().map(|signed| signed.by()).collect()
    }

    fn port(book: &AddressBook, of: u8) -> Option<u16> {
        book.addresses(NOW).get(&key(of)).and_then(|all| all.first()).map(SocketAddr::port)
    }

    #[test]
    fn the_newest_wins_whoever_brings_it_and_in_whatever_order() {
        let mut book = book(&[2, 3]);
        assert_eq!(book.hear(key(3), at(2, NOW + 5, 5, &[1]), NOW), RecordOutcome::News);
        for (from, version) in [(2, NOW + 4), (3, NOW + 5), (3, NOW - GOOD_FOR)] {
            assert_eq!(book.hear(key(from), at(2, version, 4, &[1]), NOW), RecordOutcome::Known);
        }
        assert_eq!(port(&book, 2), Some(5));
        assert_eq!(book.hear(key(3), at(2, NOW + 6, 6, &[1]), NOW), RecordOutcome::News);
        assert_eq!(port(&book, 2), Some(6));
    }

    #[test]
    fn nodes_are_told_of_each_other_only_when_both_know_the_other() {
        let mut book = book(&[2, 3, 4]);
        book.hear(key(2), at(2, NOW, 2, &[1, 3, 4]), NOW);
        let mut third = GossipState::default();
        assert_eq!(told(&book, 3, &mut third), keys(&[1]), "it has not said yet whom it knows");
        book.hear(key(3), at(3, NOW, 3, &[1, 2, 4]), NOW);
        book.hear(key(4), at(4, NOW, 4, &[1, 2]), NOW);
        assert_eq!(told(&book, 3, &mut third), keys(&[2]), "4 does not know 3");
        assert_eq!(told(&book, 3, &mut third), keys(&[]), "each once");
        assert_eq!(told(&book, 4, &mut GossipState::default()), keys(&[1, 2]), "3 knows 4, which is not enough");

        // 4 gets to know it.
        book.hear(key(4), at(4, NOW + 1, 4, &[1, 2, 3]), NOW);
        assert_eq!(told(&book, 3, &mut third), keys(&[4]));
        // And 3 says that it knows 2 no more, which moves.
        book.hear(key(3), at(3, NOW + 1, 3, &[1, 4]), NOW);
        book.hear(key(2), at(2, NOW + 1, 2, &[1, 3, 4]), NOW);
        assert_eq!(told(&book, 3, &mut third), keys(&[]));
    }

    #[test]
    fn who_gets_to_know_a_node_is_told_what_was_withheld() {
        let mut book = book(&[2, 3]);
        book.hear(key(2), at(2, NOW, 2, &[1, 3]), NOW);
        book.hear(key(3), at(3, NOW, 3, &[1]), NOW);
        let mut third = GossipState::default();
        assert_eq!(told(&book, 3, &mut third), keys(&[1]));
        book.hear(key(3), at(3, NOW + 1, 3, &[1, 2]), NOW);
        assert_eq!(told(&book, 3, &mut third), keys(&[2]));
    }

    #[test]
    fn a_stranger_learns_nothing_and_teaches_nothing_of_others() {
        let mut book = book(&[2]);
        book.hear(key(2), at(2, NOW, 2, &[1]), NOW);
        assert_eq!(book.hear(key(7), at(7, NOW, 7, &[1, 2]), NOW), RecordOutcome::News, "of itself");
        assert_eq!(told(&book, 7, &mut GossipState::default()), keys(&[]));
        assert_eq!(book.hear(key(2), at(8, NOW, 8, &[1, 2]), NOW), RecordOutcome::Stranger);
        assert_eq!(book.addresses(NOW).len(), 1, "a stranger is not dialled");
    }

    #[test]
    fn strangers_are_bounded_and_the_longest_silent_one_goes() {
        let mut book = book(&[2]);
        book.hear(key(2), at(2, NOW, 2, &[1]), NOW);
        for n in 0..=MAX_STRANGERS as u64 {
            let mut seed = [3; 32];
            seed[..8].copy_from_slice(&n.to_be_bytes());
            let stranger = SigningKey::from_bytes(&seed);
            let signed = SignedPeerRecord::sign(&stranger, at(9, NOW, 9, &[1]).said().clone());
            assert_eq!(book.hear(signed.by(), signed, NOW + n), RecordOutcome::News);
        }
        assert_eq!(book.pages.len(), 2 + MAX_STRANGERS);
        assert_eq!(port(&book, 2), Some(2), "whom it knows stays");
    }

    #[test]
    fn what_was_said_long_ago_is_neither_used_nor_told() {
        let mut book = book(&[2, 3]);
        book.hear(key(3), at(3, NOW, 3, &[1, 2]), NOW);
        book.hear(key(2), at(2, NOW - GOOD_FOR + 1, 2, &[1, 3]), NOW);
        assert_eq!(port(&book, 2), Some(2));
        assert!(!book.addresses(NOW + 1).contains_key(&key(2)));
        let due = book.due(&key(3), &mut GossipState::default(), NOW + 1);
        assert_eq!(due.iter().map(|signed| signed.by()).collect::<BTreeSet<_>>(), keys(&[1]));
    }

    #[test]
    fn a_node_whose_clock_was_set_back_hears_of_it_and_is_heard_again() {
        let mut second = book(&[2]);
        second.hear(key(2), at(2, NOW + 1_000, 2, &[1]), NOW);
        // It is back with another clock, and speaks for itself.
        let late = at(2, NOW + 10, 3, &[1]);
        let mut listener = GossipState::default();
        assert_eq!(told(&second, 2, &mut listener), keys(&[1]), "not before it has spoken");
        listener.has(&late);
        assert_eq!(second.hear(key(2), late.clone(), NOW), RecordOutcome::Known);
        let [newer] = &second.due(&key(2), &mut listener, NOW)[..] else { panic!("it is told") };

        let mut own = AddressBook::new(key(2));
        own.say(late, NOW);
        assert!(!own.is_outdated());
        own.hear(key(1), (**newer).clone(), NOW);
        assert!(own.is_outdated());
        assert_eq!(own.next_version(NOW + 20), NOW + 1_001);
        own.say(at(2, own.next_version(NOW), 3, &[1]), NOW);
        assert!(!own.is_outdated());
    }

    #[test]
    fn a_node_that_is_not_known_any_more_is_forgotten() {
        let mut book = book(&[2, 3]);
        book.hear(key(2), at(2, NOW, 2, &[1, 3]), NOW);
        assert!(book.set_known(&keys(&[3])) && !book.set_known(&keys(&[3])));
        book.hear(key(3), at(3, NOW, 3, &[1, 2]), NOW);
        assert!(!told(&book, 3, &mut GossipState::default()).contains(&key(2)));
        assert!(book.addresses(NOW).keys().all(|of| *of == key(3)));
    }
}
