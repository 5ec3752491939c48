//! Signs this node's peer record, and passes the addresses in other nodes' records to the dialler.
//!
//! A peer record is a node's signed list of its addresses, and of the nodes that may receive that list. Records travel
//! by gossip, and the [`AddressBook`] decides which are stored and forwarded.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use p2panda_core::SigningKey;
use rhio_core::backoff::Backoff;
use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::peers::address_book::{AddressBook, RecordOutcome};
use rhio_core::peers::record::{PeerRecord, SignedPeerRecord};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::own_addresses::OwnAddresses;
use super::{decode_error, now};
use crate::links::Links;
use crate::links::discovered::Origin;

/// How often this node's addresses are compared with its record.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An unchanged record is signed again after this long, so that it does not expire.
const RENEW_INTERVAL: Duration = Duration::from_secs(3600);
/// The longest delay between two records with changed addresses.
const MAX_HOLD_DOWN: Duration = Duration::from_secs(30);

pub struct PeerRecordTable {
    me: PublicKey,
    key: SigningKey,
    links: Links,
    own_addresses: Arc<OwnAddresses>,
    book: watch::Sender<AddressBook>,
}

struct OwnRecord {
    /// The nodes that may receive the record.
    known: AllowedPeers,
    /// Best first.
    addresses: Vec<SocketAddr>,
}

/// The last record that this node signed.
struct Announced {
    own: OwnRecord,
    at: Instant,
    /// How long a change of addresses is held back. Every record is gossiped to every node, and while many nodes
    /// connect, each one's observed addresses change every second.
    hold_down: Duration,
}

impl Announced {
    fn is_due(&self, own: &OwnRecord) -> bool {
        let since = self.at.elapsed();
        // The order changes constantly while peers connect, so it is ignored.
        let all = |own: &OwnRecord| own.addresses.iter().copied().collect::<BTreeSet<_>>();
        since > RENEW_INTERVAL || own.known != self.own.known || (since >= self.hold_down && all(own) != all(&self.own))
    }

    /// The hold-down for a record that is signed now. It doubles, and resets after a quiet period.
    fn next_hold_down(&self) -> Duration {
        if self.at.elapsed() > 2 * MAX_HOLD_DOWN {
            POLL_INTERVAL
        } else {
            Backoff::new(POLL_INTERVAL, MAX_HOLD_DOWN).after(self.hold_down)
        }
    }
}

impl PeerRecordTable {
    pub fn new(key: SigningKey, links: Links, own_addresses: Arc<OwnAddresses>) -> Self {
        let me = key.verifying_key().into();
        let book = watch::Sender::new(AddressBook::new(me));
        Self { me, key, links, own_addresses, book }
    }

    /// Signs a new record whenever one is due, until stopped.
    pub async fn run(&self, stop: CancellationToken) {
        let mut announced: Option<Announced> = None;
        while !stop.is_cancelled() {
            self.own_addresses.resolve_configured().await;
            let own = OwnRecord { known: self.links.audience(), addresses: self.own_addresses.addresses() };
            self.set_known(&own.known);
            // Outdated: peers hold a higher version of this node's record, so they would ignore the current one.
            if announced.as_ref().is_none_or(|announced| announced.is_due(&own)) || self.book.borrow().is_outdated() {
                self.announce(&own);
                let hold_down = announced.as_ref().map_or(POLL_INTERVAL, Announced::next_hold_down);
                announced = Some(Announced { own, at: Instant::now(), hold_down });
            }
            // Removes the addresses of expired records.
            self.update_links();
            stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await;
        }
    }

    fn set_known(&self, known: &AllowedPeers) {
        let all = match known {
            AllowedPeers::Listed(known) => known.clone(),
            AllowedPeers::Anyone => self.links.configured_peers(),
        };
        self.book.send_if_modified(|book| book.set_known(&all));
    }

    fn announce(&self, own: &OwnRecord) {
        self.book.send_modify(|book| {
            let now = now();
            let version = book.next_version(now);
            let record = PeerRecord::new(version, &own.known, self.salt(version), &own.addresses);
            debug!(addresses = ?record.addresses, "advertising this node's addresses");
            book.set_own(SignedPeerRecord::sign(&self.key, record), now);
        });
    }

    /// The salt with which a record hashes the keys of its readers. It is unpredictable and unique to the version.
    fn salt(&self, version: u64) -> [u8; 16] {
        let text = [&self.key.as_bytes()[..], &version.to_be_bytes()].concat();
        let mut salt = [0; 16];
        salt.copy_from_slice(&blake3::derive_key("rhio whereabouts salt 1", &text)[..16]);
        salt
    }

    /// Verifies, stores and returns a record that the peer `from` sent. Fails if its encoding or signature is invalid.
    pub fn receive(&self, from: PublicKey, raw: Bytes) -> Result<SignedPeerRecord, DecodeError> {
        let is_known = |by: &PublicKey, _: &_| self.book.borrow().has(by, &raw);
        let signed = SignedPeerRecord::read_cached(raw.clone(), is_known)
            .map_err(|error| decode_error(error, "peer record signature"))?;
        if self.book.send_if_modified(|book| book.receive(from, signed.clone(), now()) == RecordOutcome::News) {
            let of = signed.by();
            let addresses = &signed.statement().addresses;
            debug!(peer = %of, from = %from, ?addresses, "received a peer record");
            self.update_links();
        }
        Ok(signed)
    }

    /// Loads a record that was stored before a restart. Returns whether its peer still has a usable record.
    pub fn restore(&self, signed: SignedPeerRecord) -> bool {
        self.set_known(&self.links.audience());
        let of = signed.by();
        let is_new = self.book.send_if_modified(|book| book.receive(self.me, signed, now()) == RecordOutcome::News);
        self.update_links();
        // A newer record may have arrived in the meantime.
        is_new || self.book.borrow().known_records().any(|signed| signed.by() == of)
    }

    /// Makes the addresses of unexpired records available for dialling.
    fn update_links(&self) {
        let addresses = self.book.borrow().addresses(now());
        self.links.set_discovered(Origin::PeerRecord, addresses);
    }

    pub fn book(&self) -> watch::Receiver<AddressBook> {
        self.book.subscribe()
    }
}
