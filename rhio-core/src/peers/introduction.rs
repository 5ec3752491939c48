//! Introductions: a replica's permission for an author to give its addresses to that author's subscribers.
//!
//! The replica signs one per author and sends it only to that author, which forwards it to the subscribers that it
//! redirects. All three consent: the replica, which need not know the subscriber; the author, whose
//! [grant](crate::peers::grant) admits the subscriber; and the subscriber, which dials. The addresses need no trust,
//! because the connection authenticates the replica's key.
//!
//! | field | bytes |
//! | --- | --- |
//! | author | 32 |
//! | until | u64 |
//! | audience | u8: 0 nodes that the author lists, 1 any node that may read |
//! | address count | u8 |
//! | per address: IPv6, or IPv4 mapped into it; port | 16, u16 |

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Decoder};
use crate::id::PublicKey;
use crate::peers::record::{ADDRESS_LEN, MAX_ADDRESSES, put_addresses, read_addresses, usable};
use crate::statement::{Signed, Statement};

/// Lifetime of an introduction, in milliseconds. Expiry compares the signer's clock with the local one.
pub const INTRODUCTION_TTL_MS: u64 = 86_400_000;
/// Maximum introductions that an author stores from its own replicas.
pub const MAX_OWN_REPLICAS: usize = 1024;
/// Maximum introductions that a subscriber stores per author.
pub const MAX_INTRODUCED: usize = 64;

/// An introduction with the replica's signature.
pub type SignedIntroduction = Signed<Introduction>;

/// A replica's addresses for one author's subscribers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// The author that may forward the introduction.
    pub author: PublicKey,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub until: u64,
    /// Whether unlisted subscribers of an open publication may receive the introduction.
    pub to_anyone: bool,
    /// The replica's addresses, best first; at most [`MAX_ADDRESSES`].
    pub addresses: Vec<SocketAddr>,
}

impl Introduction {
    /// Creates an introduction that is valid from `now`. Drops addresses that peers cannot dial.
    pub fn new(author: PublicKey, now: u64, to_anyone: bool, addresses: &[SocketAddr]) -> Self {
        Self { author, until: now.saturating_add(INTRODUCTION_TTL_MS), to_anyone, addresses: usable(addresses) }
    }

    /// Whether the audience or the addresses differ from `previous`, or half of its lifetime has passed.
    pub fn should_replace(&self, previous: &Self) -> bool {
        // Ignore the order: it follows how often peers observe each address, and changes constantly.
        let address_set = |body: &Self| body.addresses.iter().copied().collect::<BTreeSet<_>>();
        self.to_anyone != previous.to_anyone
            || self.until > previous.until.saturating_add(INTRODUCTION_TTL_MS / 2)
            || address_set(self) != address_set(previous)
    }
}

impl Statement for Introduction {
    const CONTEXT: &'static str = "rhio invitation 1";
    const MAX_LEN: usize = 32 + 8 + 1 + 1 + MAX_ADDRESSES * ADDRESS_LEN;

    fn put(&self, out: &mut BytesMut) {
        out.put_slice(self.author.as_bytes());
        out.put_u64(self.until);
        out.put_u8(self.to_anyone.into());
        put_addresses(out, &self.addresses);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let author = reader.public_key("author")?;
        let until = reader.u64("until")?;
        let to_anyone = reader.flag("audience flag")?;
        Ok(Self { author, until, to_anyone, addresses: read_addresses(reader)? })
    }
}

#[derive(Clone, Debug)]
struct Entry {
    signed: SignedIntroduction,
    /// The signed expiry time, capped at [`INTRODUCTION_TTL_MS`] after receipt.
    until: u64,
}

/// The introductions that a node has received: from its replicas as an author, and from authors as a subscriber. Times
/// are in milliseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub struct Introductions {
    me: PublicKey,
    /// By author and replica.
    known: BTreeMap<(PublicKey, PublicKey), Entry>,
}

impl Introductions {
    /// Creates an empty table for the node `me`.
    pub fn new(me: PublicKey) -> Self {
        Self { me, known: BTreeMap::new() }
    }

    /// Handles an introduction that the peer `from` sent, replacing the replica's previous one. Returns whether it was
    /// stored.
    ///
    /// An author accepts it only from the replica itself, and a subscriber only from the author.
    pub fn receive(&mut self, from: PublicKey, signed: SignedIntroduction, now: u64) -> bool {
        let by = signed.by();
        let author = signed.statement().author;
        let expected_sender = if author == self.me { by } else { author };
        let until = signed.statement().until.min(now.saturating_add(INTRODUCTION_TTL_MS));
        if from != expected_sender || by == author || by == self.me || until <= now {
            return false;
        }
        self.known.retain(|_, entry| now < entry.until);
        let of_author = self.known.iter().filter(|((of, _), _)| *of == author);
        let max = if author == self.me { MAX_OWN_REPLICAS } else { MAX_INTRODUCED };
        if !self.known.contains_key(&(author, by))
            && of_author.clone().count() >= max
            && let Some(oldest) = of_author.min_by_key(|(_, entry)| entry.until).map(|(name, _)| *name)
        {
            self.known.remove(&oldest);
        }
        self.known.insert((author, by), Entry { signed, until });
        true
    }

    /// Stops introducing a disconnected replica to this node's subscribers, until it sends a new introduction.
    pub fn leave(&mut self, replica: &PublicKey) {
        self.known.remove(&(self.me, *replica));
    }

    /// The replicas that `author` has introduced, with their addresses.
    pub fn holders(&self, author: &PublicKey, now: u64) -> impl Iterator<Item = (PublicKey, &[SocketAddr])> {
        let unexpired = self.known.iter().filter(move |((of, _), entry)| of == author && now < entry.until);
        unexpired.map(|((_, by), entry)| (*by, &entry.signed.statement().addresses[..]))
    }

    /// The replicas that any other author has introduced, with their addresses.
    pub fn named(&self, now: u64) -> BTreeMap<PublicKey, Vec<SocketAddr>> {
        let mut named: BTreeMap<PublicKey, Vec<SocketAddr>> = BTreeMap::new();
        for ((_, by), entry) in self.known.iter().filter(|((of, _), entry)| *of != self.me && now < entry.until) {
            let addresses = named.entry(*by).or_default();
            let new: Vec<_> =
                entry.signed.statement().addresses.iter().filter(|one| !addresses.contains(one)).collect();
            addresses.extend(new);
        }
        named
    }

    /// The signed introduction of `replica`, if a subscriber of this node may receive it. `is_listed` means that this
    /// node lists that subscriber explicitly.
    pub fn to_forward(&self, replica: &PublicKey, is_listed: bool, now: u64) -> Option<Bytes> {
        let entry = self.known.get(&(self.me, *replica)).filter(|entry| now < entry.until)?;
        (is_listed || entry.signed.statement().to_anyone).then(|| entry.signed.raw().clone())
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;

    const NOW: u64 = 1_790_000_000_000;

    fn key(fill: u8) -> PublicKey {
        SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    fn at(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    /// An introduction of node `by` for the subscribers of `author`.
    fn introduction(by: u8, author: u8, port: u16) -> SignedIntroduction {
        sign(by, Introduction::new(key(author), NOW, false, &[at(port)]))
    }

    fn sign(by: u8, body: Introduction) -> SignedIntroduction {
        SignedIntroduction::sign(&SigningKey::from_bytes(&[by; 32]), body)
    }

    fn ports(of: &Introductions, author: u8, now: u64) -> Vec<(PublicKey, u16)> {
        of.holders(&key(author), now).map(|(by, addresses)| (by, addresses[0].port())).collect()
    }

    #[test]
    fn encoding_matches_the_vectors_and_round_trips() {
        let both = ["192.0.2.7:9102", "[2001:db8::1]:9103"].map(|text| text.parse::<SocketAddr>().unwrap());
        let all = [Introduction::new(key(1), 5, false, &both), Introduction::new(key(1), 6, true, &[])];
        let signed = all.map(|body| sign(2, body));
        let lines: Vec<_> = signed.iter().map(|signed| hex::encode(signed.raw())).collect();
        assert_eq!(lines.join("\n"), include_str!("../../tests/vectors/invitations.txt").trim());
        for signed in signed {
            assert_eq!(SignedIntroduction::read(signed.raw().clone()), Ok(signed));
        }
    }

    #[test]
    fn authors_accept_only_from_the_replica_and_subscribers_only_from_the_author() {
        let (mut author, mut subscriber) = (Introductions::new(key(1)), Introductions::new(key(3)));
        let signed = introduction(2, 1, 7);
        assert!(!author.receive(key(3), signed.clone(), NOW), "not sent by the replica");
        assert!(author.receive(key(2), signed.clone(), NOW));
        let forwarded = author.to_forward(&key(2), true, NOW).unwrap();
        assert_eq!(&forwarded, signed.raw());

        assert!(!subscriber.receive(key(2), signed.clone(), NOW), "not sent by the author");
        assert!(subscriber.receive(key(1), SignedIntroduction::read(forwarded).unwrap(), NOW));
        assert_eq!(ports(&subscriber, 1, NOW), [(key(2), 7)]);
        assert!(ports(&subscriber, 4, NOW).is_empty(), "for that author's logs only");
        assert_eq!(subscriber.named(NOW), [(key(2), vec![at(7)])].into());
        assert!(author.named(NOW).is_empty(), "an author does not dial its replicas");
        assert!(
            !subscriber.receive(key(1), introduction(3, 1, 7), NOW)
                && !subscriber.receive(key(1), introduction(1, 1, 7), NOW)
        );
    }

    #[test]
    fn a_disconnected_replica_is_not_introduced() {
        let (mut author, mut subscriber) = (Introductions::new(key(1)), Introductions::new(key(3)));
        let signed = introduction(2, 1, 7);
        assert!(author.receive(key(2), signed.clone(), NOW) && subscriber.receive(key(1), signed.clone(), NOW));
        author.leave(&key(2));
        subscriber.leave(&key(2));
        assert_eq!(author.to_forward(&key(2), true, NOW), None);
        assert_eq!(ports(&subscriber, 1, NOW), [(key(2), 7)], "a subscriber keeps it to reconnect");
        assert!(author.receive(key(2), signed, NOW) && author.to_forward(&key(2), true, NOW).is_some());
    }

    #[test]
    fn a_restricted_introduction_goes_only_to_listed_subscribers() {
        let mut author = Introductions::new(key(1));
        author.receive(key(2), introduction(2, 1, 7), NOW);
        author.receive(key(3), sign(3, Introduction::new(key(1), NOW, true, &[at(8)])), NOW);
        let is_forwarded = |of, is_listed| author.to_forward(&key(of), is_listed, NOW).is_some();
        assert_eq!(
            [is_forwarded(2, true), is_forwarded(2, false), is_forwarded(3, true), is_forwarded(3, false)],
            [true, false, true, true]
        );
        assert!(!is_forwarded(4, true), "4 sent no introduction");
    }

    #[test]
    fn the_latest_introduction_wins_and_expires_after_a_day() {
        let mut subscriber = Introductions::new(key(3));
        let endless = Introduction { until: u64::MAX, ..Introduction::new(key(1), NOW, false, &[at(7)]) };
        assert!(subscriber.receive(key(1), sign(2, endless), NOW));
        assert!(subscriber.receive(key(1), introduction(2, 1, 8), NOW));
        assert_eq!(ports(&subscriber, 1, NOW + INTRODUCTION_TTL_MS - 1), [(key(2), 8)]);
        assert!(
            ports(&subscriber, 1, NOW + INTRODUCTION_TTL_MS).is_empty()
                && subscriber.named(NOW + INTRODUCTION_TTL_MS).is_empty()
        );
        assert!(!subscriber.receive(key(1), introduction(2, 1, 9), NOW + INTRODUCTION_TTL_MS), "expired");
    }

    #[test]
    fn the_limit_applies_per_author() {
        let mut subscriber = Introductions::new(key(3));
        subscriber.receive(key(4), introduction(2, 4, 7), NOW);
        for n in 0..=MAX_INTRODUCED as u64 {
            let mut seed = [9; 32];
            seed[..8].copy_from_slice(&n.to_be_bytes());
            let body = Introduction::new(key(1), NOW, false, &[at(8)]);
            assert!(subscriber.receive(
                key(1),
                SignedIntroduction::sign(&SigningKey::from_bytes(&seed), body),
                NOW + n
            ));
        }
        assert_eq!(ports(&subscriber, 1, NOW).len(), MAX_INTRODUCED);
        assert_eq!(ports(&subscriber, 4, NOW), [(key(2), 7)]);
    }

    #[test]
    fn an_introduction_is_replaced_on_change_or_after_half_its_lifetime() {
        let body = |now, to_anyone, ports: &[u16]| {
            let addresses: Vec<_> = ports.iter().map(|port| at(*port)).collect();
            Introduction::new(key(1), now, to_anyone, &addresses)
        };
        let previous = body(NOW, false, &[7, 8]);
        assert!(!body(NOW + INTRODUCTION_TTL_MS / 2, false, &[8, 7]).should_replace(&previous));
        assert!(body(NOW + INTRODUCTION_TTL_MS / 2 + 1, false, &[7, 8]).should_replace(&previous));
        assert!(body(NOW, true, &[7, 8]).should_replace(&previous) && body(NOW, false, &[7]).should_replace(&previous));
    }
}
