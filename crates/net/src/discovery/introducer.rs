//! Lets subscribers dial a replica that they have no configuration for.
//!
//! A replica holds the data of a publishing node (the author) and can forward it. An introduction is the replica's
//! signed list of its addresses, for one author's subscribers. A node signs introductions as a replica, forwards them
//! as an author, and dials their addresses as a subscriber. The [`Introductions`] table decides which are stored and
//! forwarded.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use p2panda_core::SigningKey;
use parking_lot::Mutex;
use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::peers::introduction::{Introduction, Introductions, SignedIntroduction};
use tokio_util::sync::CancellationToken;

use super::advertiser::AdvertisedLogs;
use super::own_addresses::OwnAddresses;
use super::{decode_error, now};
use crate::links::Links;
use crate::links::discovered::Origin;

/// How often this node's addresses are refreshed and those of expired introductions are removed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

pub struct Introducer {
    me: PublicKey,
    key: SigningKey,
    links: Links,
    own_addresses: Arc<OwnAddresses>,
    logs: Arc<dyn AdvertisedLogs>,
    table: Mutex<Introductions>,
    /// The number of open gossip sessions with each peer.
    sessions: Mutex<HashMap<PublicKey, usize>>,
}

/// An open gossip session. Dropping a peer's last one discards its introduction, because the peer may restart with
/// forwarding disabled.
pub(crate) struct SessionGuard<'a> {
    introducer: &'a Introducer,
    peer: PublicKey,
}

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        let mut sessions = self.introducer.sessions.lock();
        let count = sessions.get(&self.peer).map_or(0, |count| count.saturating_sub(1));
        if count > 0 {
            sessions.insert(self.peer, count);
        } else {
            sessions.remove(&self.peer);
            self.introducer.table.lock().leave(&self.peer);
        }
    }
}

impl Introducer {
    pub fn new(key: SigningKey, links: Links, own_addresses: Arc<OwnAddresses>, logs: Arc<dyn AdvertisedLogs>) -> Self {
        let me = key.verifying_key().into();
        let table = Mutex::new(Introductions::new(me));
        Self { me, key, links, own_addresses, logs, table, sessions: Mutex::default() }
    }

    /// Registers a gossip session with `peer` until the guard is dropped.
    pub(crate) fn open_session(&self, peer: PublicKey) -> SessionGuard<'_> {
        *self.sessions.lock().entry(peer).or_default() += 1;
        SessionGuard { introducer: self, peer }
    }

    /// Refreshes this node's addresses and the introduced ones, until stopped.
    pub async fn run(&self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            self.own_addresses.resolve_configured().await;
            self.update_links();
            stop.run_until_cancelled(tokio::time::sleep(REFRESH_INTERVAL)).await;
        }
    }

    /// A new introduction for `author`, if this node forwards its logs and `last_sent` is missing or outdated.
    pub(crate) fn due(&self, author: &PublicKey, last_sent: Option<&SignedIntroduction>) -> Option<SignedIntroduction> {
        if !self.logs.serves(author) {
            return None;
        }
        // If any node may receive this node's addresses by gossip, the same applies to its introduction.
        let to_anyone = self.links.audience() == AllowedPeers::Anyone;
        let introduction = Introduction::new(*author, now(), to_anyone, &self.own_addresses.addresses());
        let is_due = last_sent.is_none_or(|last_sent| introduction.should_replace(last_sent.statement()));
        is_due.then(|| SignedIntroduction::sign(&self.key, introduction))
    }

    /// Verifies and handles an introduction that the peer `from` sent. Fails if its encoding or signature is invalid.
    pub fn receive(&self, from: PublicKey, raw: Bytes) -> Result<(), DecodeError> {
        let signed =
            SignedIntroduction::read(raw).map_err(|error| decode_error(error, "peer introduction signature"))?;
        let author = signed.statement().author;
        // Ignore authors that this node does not subscribe to: any node can be one, and introduce arbitrary peers.
        let is_of_interest = author == self.me || self.logs.follows(&author);
        if is_of_interest && self.table.lock().receive(from, signed, now()) {
            self.update_links();
        }
        Ok(())
    }

    /// Makes the unexpired introduced addresses available for dialling.
    fn update_links(&self) {
        let addresses = self.table.lock().named(now());
        self.links.set_discovered(Origin::Introduction, addresses);
    }

    /// The replicas that `author` has introduced.
    pub fn replicas(&self, author: &PublicKey) -> BTreeSet<PublicKey> {
        self.table.lock().holders(author, now()).map(|(replica, _)| replica).collect()
    }

    /// The signed introduction of `replica`, if a subscriber that this node redirects there may receive it. `is_listed`
    /// means that the configuration names that subscriber.
    pub fn to_forward(&self, replica: &PublicKey, is_listed: bool) -> Option<Bytes> {
        self.table.lock().to_forward(replica, is_listed, now())
    }
}
