//! Invitations: a node that serves what it holds of an author's logs lets that author tell its readers where it is.
//!
//! The holder signs one for each author, and gives it to that author alone. The author hands it on to a reader that it does not
//! serve itself. So three agree: the holder, who need not know the reader; the author, whose [charter](crate::peers::grant) admits it;
//! and the reader, who dials. Where it leads nobody has to believe: who answers must have the holder's key.
//!
//! | field | bytes |
//! | --- | --- |
//! | author | 32 |
//! | until | u64 |
//! | who may be told | u8: 0 nodes that the author lists, 1 anybody who may read |
//! | address count | u8 |
//! | per address: IPv6, or IPv4 mapped into it; port | 16, u16 |

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Decoder};
use crate::id::PublicKey;
use crate::peers::record::{ADDRESS_LEN, MAX_ADDRESSES, put_addresses, read_addresses, usable};
use crate::statement::{Signed, Statement};

/// How long an invitation is good, in milliseconds. That compares two clocks.
pub const GOOD_FOR: u64 = 86_400_000;
/// Readers of its own that an author keeps invitations of.
pub const MAX_OWN: usize = 1024;
/// Holders that one author may name to a reader.
pub const MAX_NAMED: usize = 64;

/// An invitation with the holder's signature.
pub type SignedIntroduction = Signed<Introduction>;

/// Where an author's readers find a holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// Whose readers are meant.
    pub author: PublicKey,
    /// Until when it is good, in milliseconds since the Unix epoch.
    pub until: u64,
    /// Whether readers may be told that the author does not list, because anybody may read.
    pub to_anyone: bool,
    /// The holder's addresses, the best ones first, at most [`MAX_ADDRESSES`].
    pub addresses: Vec<SocketAddr>,
}

impl Introduction {
    /// One that is good from now on. Leaves out addresses that are of no use to others.
    pub fn new(author: PublicKey, now: u64, to_anyone: bool, addresses: &[SocketAddr]) -> Self {
        Self { author, until: now.saturating_add(GOOD_FOR), to_anyone, addresses: usable(addresses) }
    }

    /// Whether this says something else than the one before, or that one is half over.
    pub fn is_news_after(&self, before: &Self) -> bool {
        // Which address others see most often changes all the time: the order is no news.
        let all = |said: &Self| said.addresses.iter().copied().collect::<BTreeSet<_>>();
        self.to_anyone != before.to_anyone
            || self.until > before.until.saturating_add(GOOD_FOR / 2)
            || all(self) != all(before)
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
        let author = PublicKey::from_bytes(reader.array32("author")?).map_err(|_| DecodeError::Invalid("author"))?;
        let until = reader.u64("until")?;
        let to_anyone = match reader.u8("audience flag")? {
            0 => false,
            1 => true,
            _ => return Err(DecodeError::Invalid("audience flag")),
        };
        Ok(Self { author, until, to_anyone, addresses: read_addresses(reader)? })
    }
}

#[derive(Clone, Debug)]
struct Entry {
    signed: SignedIntroduction,
    /// Nobody can make one good for longer than others.
    until: u64,
}

/// The invitations that a node has: as an author those that its readers gave it, as a reader those that authors handed on.
/// Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub struct Introductions {
    me: PublicKey,
    /// By author and holder.
    known: BTreeMap<(PublicKey, PublicKey), Entry>,
}

impl Introductions {
    /// None yet.
    pub fn new(me: PublicKey) -> Self {
        Self { me, known: BTreeMap::new() }
    }

    /// Takes in what a node has brought; the last one of each holder counts. An author hears of a holder from that holder only,
    /// and a reader from the author only. Returns whether it is kept.
    pub fn hear(&mut self, from: PublicKey, signed: SignedIntroduction, now: u64) -> bool {
        let (by, author) = (signed.by(), signed.said().author);
        let whose_to_say = if author == self.me { by } else { author };
        let until = signed.said().until.min(now.saturating_add(GOOD_FOR));
        if from != whose_to_say || by == author || by == self.me || until <= now {
            return false;
        }
        self.known.retain(|_, entry| now < entry.until);
        let of_author = self.known.iter().filter(|((of, _), _)| *of == author);
        let max = if author == self.me { MAX_OWN } else { MAX_NAMED };
        if !self.known.contains_key(&(author, by))
            && of_author.clone().count() >= max
            && let Some(oldest) = of_author.min_by_key(|(_, entry)| entry.until).map(|(name, _)| *name)
        {
            self.known.remove(&oldest);
        }
        self.known.insert((author, by), Entry { signed, until });
        true
    }

    /// A holder has left: this node names it to none of its readers any more, until it is back and lets it do so again.
    pub fn leave(&mut self, holder: &PublicKey) {
        self.known.remove(&(self.me, *holder));
    }

    /// Nodes that an author has named, with their addresses.
    pub fn holders(&self, author: &PublicKey, now: u64) -> impl Iterator<Item = (PublicKey, &[SocketAddr])> {
        let good = self.known.iter().filter(move |((of, _), entry)| of == author && now < entry.until);
        good.map(|((_, by), entry)| (*by, &entry.signed.said().addresses[..]))
    }

    /// All of those that authors have named, with their addresses.
    pub fn named(&self, now: u64) -> BTreeMap<PublicKey, Vec<SocketAddr>> {
        let mut named: BTreeMap<PublicKey, Vec<SocketAddr>> = BTreeMap::new();
        for ((_, by), entry) in self.known.iter().filter(|((of, _), entry)| *of != self.me && now < entry.until) {
            let addresses = named.entry(*by).or_default();
            let new: Vec<_> = entry.signed.said().addresses.iter().filter(|one| !addresses.contains(one)).collect();
            addresses.extend(new);
        }
        named
    }

    /// What a reader of this node's is given to find a holder. `is_listed`: it may read because this node lists it.
    pub fn to_hand_on(&self, holder: &PublicKey, is_listed: bool, now: u64) -> Option<Bytes> {
        let entry = self.known.get(&(self.me, *holder)).filter(|entry| now < entry.until)?;
        (is_listed || entry.signed.said().to_anyone).then(|| entry.signed.raw().clone())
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

    /// Node `by` says to readers of `author` that it is at a port.
    fn invitation(by: u8, author: u8, port: u16) -> SignedIntroduction {
        sign(by, Introduction::new(key(author), NOW, false, &[at(port)]))
    }

    fn sign(by: u8, said: Introduction) -> SignedIntroduction {
        SignedIntroduction::sign(&SigningKey::from_bytes(&[by; 32]), said)
    }

    fn ports(of: &Introductions, author: u8, now: u64) -> Vec<(PublicKey, u16)> {
        of.holders(&key(author), now).map(|(by, addresses)| (by, addresses[0].port())).collect()
    }

    #[test]
    fn invitations_have_the_bytes_that_were_agreed_and_read_back() {
        let both = ["192.0.2.7:9102", "[2001:db8::1]:9103"].map(|text| text.parse::<SocketAddr>().unwrap());
        let all = [Introduction::new(key(1), 5, false, &both), Introduction::new(key(1), 6, true, &[])];
        let signed = all.map(|said| sign(2, said));
        let lines: Vec<_> = signed.iter().map(|signed| hex::encode(signed.raw())).collect();
        assert_eq!(lines.join("\n"), include_str!("../../tests/vectors/invitations.txt").trim());
        for signed in signed {
            assert_eq!(SignedIntroduction::read(signed.raw().clone()), Ok(signed));
        }
    }

    #[test]
    fn an_author_hears_it_of_the_holder_and_a_reader_of_the_author() {
        let (mut author, mut reader) = (Introductions::new(key(1)), Introductions::new(key(3)));
        let signed = invitation(2, 1, 7);
        assert!(!author.hear(key(3), signed.clone(), NOW), "somebody else brings it");
        assert!(author.hear(key(2), signed.clone(), NOW));
        let handed_on = author.to_hand_on(&key(2), true, NOW).unwrap();
        assert_eq!(&handed_on, signed.raw());

        assert!(!reader.hear(key(2), signed.clone(), NOW), "the holder itself has nothing to say here");
        assert!(reader.hear(key(1), SignedIntroduction::read(handed_on).unwrap(), NOW));
        assert_eq!(ports(&reader, 1, NOW), [(key(2), 7)]);
        assert!(ports(&reader, 4, NOW).is_empty(), "for that author's logs only");
        assert_eq!(reader.named(NOW), [(key(2), vec![at(7)])].into());
        assert!(author.named(NOW).is_empty(), "an author needs nothing of its readers");
        assert!(!reader.hear(key(1), invitation(3, 1, 7), NOW) && !reader.hear(key(1), invitation(1, 1, 7), NOW));
    }

    #[test]
    fn an_author_names_nobody_who_has_left() {
        let (mut author, mut reader) = (Introductions::new(key(1)), Introductions::new(key(3)));
        let signed = invitation(2, 1, 7);
        assert!(author.hear(key(2), signed.clone(), NOW) && reader.hear(key(1), signed.clone(), NOW));
        author.leave(&key(2));
        reader.leave(&key(2));
        assert_eq!(author.to_hand_on(&key(2), true, NOW), None);
        assert_eq!(ports(&reader, 1, NOW), [(key(2), 7)], "a reader needs it then");
        assert!(author.hear(key(2), signed, NOW) && author.to_hand_on(&key(2), true, NOW).is_some());
    }

    #[test]
    fn who_let_only_listed_nodes_know_is_named_to_no_others() {
        let mut author = Introductions::new(key(1));
        author.hear(key(2), invitation(2, 1, 7), NOW);
        author.hear(key(3), sign(3, Introduction::new(key(1), NOW, true, &[at(8)])), NOW);
        let told = |of, is_listed| author.to_hand_on(&key(of), is_listed, NOW).is_some();
        assert_eq!([told(2, true), told(2, false), told(3, true), told(3, false)], [true, false, true, true]);
        assert!(!told(4, true), "who has said nothing");
    }

    #[test]
    fn the_last_one_counts_for_a_day_at_most() {
        let mut reader = Introductions::new(key(3));
        let endless = Introduction { until: u64::MAX, ..Introduction::new(key(1), NOW, false, &[at(7)]) };
        assert!(reader.hear(key(1), sign(2, endless), NOW));
        assert!(reader.hear(key(1), invitation(2, 1, 8), NOW));
        assert_eq!(ports(&reader, 1, NOW + GOOD_FOR - 1), [(key(2), 8)]);
        assert!(ports(&reader, 1, NOW + GOOD_FOR).is_empty() && reader.named(NOW + GOOD_FOR).is_empty());
        assert!(!reader.hear(key(1), invitation(2, 1, 9), NOW + GOOD_FOR), "over");
    }

    #[test]
    fn a_crowd_of_one_authors_takes_no_room_from_anothers() {
        let mut reader = Introductions::new(key(3));
        reader.hear(key(4), invitation(2, 4, 7), NOW);
        for n in 0..=MAX_NAMED as u64 {
            let mut seed = [9; 32];
            seed[..8].copy_from_slice(&n.to_be_bytes());
            let said = Introduction::new(key(1), NOW, false, &[at(8)]);
            assert!(reader.hear(key(1), SignedIntroduction::sign(&SigningKey::from_bytes(&seed), said), NOW + n));
        }
        assert_eq!(ports(&reader, 1, NOW).len(), MAX_NAMED);
        assert_eq!(ports(&reader, 4, NOW), [(key(2), 7)]);
    }

    #[test]
    fn it_is_said_again_when_it_changes_and_when_it_is_half_over() {
        let said = |now, to_anyone, ports: &[u16]| {
            let addresses: Vec<_> = ports.iter().map(|port| at(*port)).collect();
            Introduction::new(key(1), now, to_anyone, &addresses)
        };
        let before = said(NOW, false, &[7, 8]);
        assert!(!said(NOW + GOOD_FOR / 2, false, &[8, 7]).is_news_after(&before));
        assert!(said(NOW + GOOD_FOR / 2 + 1, false, &[7, 8]).is_news_after(&before));
        assert!(said(NOW, true, &[7, 8]).is_news_after(&before) && said(NOW, false, &[7]).is_news_after(&before));
    }
}
