//! The sites with their state machines, and what each does on a timer: dial, and advertise its address and logs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use p2panda_core::SigningKey;
use rhio_core::id::{LogId, OpHash, OpSeq, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::log::total::Total;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::peers::address_book::AddressBook;
use rhio_core::peers::advertisement::{Advertisement, Advertisements, SignedAdvertisement};
use rhio_core::peers::introduction::Introductions;
use rhio_core::peers::record::{PeerRecord, SignedPeerRecord};
use rhio_core::sources::providers::Providers;
use rhio_core::sources::redirect::Redirects;

use super::connections::Connections;
use super::limits::{ADVERTISE_INTERVAL, MAX_DISCOVERY_PEERS, STEP};
use super::topology::{Detail, Topology};
use crate::rng::Rng;

/// The sites start at random times up to this one.
pub(super) const START_WINDOW: u64 = 5_000;

pub(super) struct Subscription {
    pub(super) providers: Providers,
    pub(super) provider: Option<usize>,
    /// When it last got the author's newest data.
    pub(super) fed_at: Option<u64>,
    /// When it chose the provider.
    pub(super) since: u64,
    /// When the author next considers a redirect.
    pub(super) check_at: Option<u64>,
}

pub(super) struct Site {
    pub(super) signing: SigningKey,
    pub(super) key: PublicKey,
    pub(super) starts_at: u64,
    pub(super) known: BTreeSet<PublicKey>,
    pub(super) book: AddressBook,
    pub(super) claims: Advertisements,
    pub(super) invitations: Introductions,
    /// Count the changes of the book and of the claims, which wake the gossip streams.
    pub(super) book_changes: u64,
    pub(super) claim_changes: u64,
    /// When it last advertised each author's log.
    advertised: BTreeMap<usize, u64>,
    /// By author.
    pub(super) subscriptions: BTreeMap<usize, Subscription>,
    pub(super) redirects: Redirects,
    /// Who reads its publication directly, in order of arrival.
    pub(super) readers: Vec<usize>,
}

pub(super) struct Fleet {
    pub(super) topology: Topology,
    pub(super) detail: Detail,
    pub(super) sites: Vec<Site>,
    pub(super) index: BTreeMap<PublicKey, usize>,
    pub(super) connections: Connections,
    pub(super) now: u64,
    rng: Rng,
}

pub(super) fn signing_key(rng: &mut Rng) -> SigningKey {
    SigningKey::from_bytes(&std::array::from_fn(|_| rng.bits() as u8))
}

/// Each author has one log.
pub(super) fn log_of(author: &PublicKey) -> LogId {
    LogId::from_bytes(*author.as_bytes())
}

/// A log grows by one message in every step.
pub(super) fn total_at(time: u64) -> Total {
    Total { items: time / STEP, bytes: 0 }
}

pub(super) fn address(site: usize) -> SocketAddr {
    (Ipv4Addr::from_bits(0x0a00_0001 + site as u32), 9102).into()
}

impl Fleet {
    pub(super) fn new(topology: Topology, count: usize, detail: Detail, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let signing: Vec<_> = (0..count).map(|_| signing_key(&mut rng)).collect();
        let keys: Vec<PublicKey> = signing.iter().map(|key| key.verifying_key().into()).collect();
        let site = |(me, signing): (usize, SigningKey)| {
            let (key, others) = (keys[me], (0..count).filter(|_| detail != Detail::Connections));
            let subscription = |author: usize| {
                let providers = Providers::new(keys[author], key);
                (author, Subscription { providers, provider: None, fed_at: None, since: 0, check_at: None })
            };
            Site {
                signing,
                key,
                starts_at: if me == 0 { 0 } else { rng.below(START_WINDOW / STEP) * STEP },
                known: others.clone().filter(|other| topology.lists(me, *other)).map(|other| keys[other]).collect(),
                book: AddressBook::new(key),
                claims: Advertisements::default(),
                invitations: Introductions::new(key),
                book_changes: 0,
                claim_changes: 0,
                advertised: BTreeMap::new(),
                subscriptions: others.filter(|author| topology.subscribes(me, *author)).map(subscription).collect(),
                redirects: Redirects::default(),
                readers: Vec::new(),
            }
        };
        let sites = signing.into_iter().enumerate().map(site).collect();
        let index = keys.into_iter().zip(0..).collect();
        Self { topology, detail, sites, index, connections: Connections::new(count), now: 0, rng }
    }

    pub(super) fn is_up(&self, site: usize) -> bool {
        self.sites[site].starts_at <= self.now
    }

    /// The listed peers that a site has an address for, in the order of their keys.
    pub(super) fn dialable(&self, me: usize) -> Vec<usize> {
        let (site, topology) = (&self.sites[me], self.topology);
        let learnt = if topology.has_discovery() { site.book.addresses(self.now) } else { BTreeMap::new() };
        let can_dial = |key, peer| topology.has_address(me, peer) || learnt.contains_key(key);
        let listed = self.index.iter().filter(|(_, peer)| topology.lists(me, **peer));
        listed.filter(|(key, peer)| can_dial(*key, **peer)).map(|(_, peer)| *peer).collect()
    }

    /// A subscriber dials its author even if the author has dialled it. Discovery uses a connection of either direction.
    pub(super) fn dial(&mut self, me: usize) {
        let topology = self.topology;
        let (mut authors, others): (Vec<_>, Vec<_>) =
            self.dialable(me).into_iter().partition(|peer| topology.subscribes(me, *peer));
        // The daemon dials all at once, so any may be first.
        let first = self.rng.below(authors.len() as u64) as usize;
        authors.rotate_left(first);
        for author in authors {
            if self.is_up(author) {
                self.connections.dial(me, author, false);
            }
        }
        for peer in others.into_iter().take(if topology.has_discovery() { MAX_DISCOVERY_PEERS } else { 0 }) {
            if self.is_up(peer) {
                self.connections.reach(me, peer, false);
            }
        }
    }

    pub(super) fn advertise(&mut self, me: usize) {
        let now = self.now;
        let site = &mut self.sites[me];
        if now == site.starts_at && self.topology.has_discovery() {
            site.book.set_known(&site.known);
            let version = site.book.next_version(now);
            let known = AllowedPeers::Listed(site.known.clone());
            let salt = std::array::from_fn(|_| self.rng.bits() as u8);
            let record = PeerRecord::new(version, &known, salt, &[address(me)]);
            site.book.set_own(SignedPeerRecord::sign(&site.signing, record), now);
            site.book_changes += 1;
        }
        if !(now - site.starts_at).is_multiple_of(1_000) {
            return;
        }
        let replicated = site.subscriptions.iter().filter_map(|(author, of)| Some((*author, of.fed_at?)));
        let held: Vec<_> = replicated.chain(self.topology.publishes(me).then_some((me, now))).collect();
        for (author, fed_at) in held {
            let (author_key, site) = (self.sites[author].key, &mut self.sites[me]);
            if site.advertised.get(&author).is_some_and(|at| now < at + ADVERTISE_INTERVAL) {
                continue;
            }
            let total = total_at(fed_at);
            let head = Head { seq: OpSeq(total.items), hash: OpHash::from_bytes([0; 32]) };
            let claim = Advertisement { author: author_key, log: log_of(&author_key), version: now, head, total };
            site.advertised.insert(author, now);
            site.claim_changes +=
                u64::from(site.claims.receive(site.key, SignedAdvertisement::sign(&site.signing, claim), now));
        }
    }

    /// Whether a site has the address of every peer that it lists, where discovery is on.
    pub(super) fn has_discovered(&self, me: usize) -> bool {
        let site = &self.sites[me];
        !self.topology.has_discovery() || site.book.known_records().count() == site.known.len()
    }
}
