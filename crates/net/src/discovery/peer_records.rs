//! Where nodes are: this one says it of itself, hears it of others, and dials by it. What is kept and who is told, the
//! [`AddressBook`] decides.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use p2panda_core::SigningKey;
use rhio_core::backoff::Backoff;
use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::peers::access::Readers;
use rhio_core::peers::address_book::{AddressBook, RecordOutcome};
use rhio_core::peers::record::{PeerRecord, SignedPeerRecord};
use rhio_core::statement::StatementError;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::now;
use super::own_addresses::Place;
use crate::links::Links;
use crate::links::discovered::Origin;

/// How often it is looked at whether this node is where it says.
const LOOK: Duration = Duration::from_secs(1);
/// It is said anew after this long, so that others know that it is still true.
const RENEW: Duration = Duration::from_secs(3600);
/// The longest pause between two changes of its addresses that a node tells of.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// What this node knows of where nodes are.
pub struct Discovery {
    me: PublicKey,
    key: SigningKey,
    links: Links,
    place: Arc<Place>,
    book: watch::Sender<AddressBook>,
}

/// What this node says of itself.
struct Own {
    known: Readers,
    /// The likeliest first.
    addresses: Vec<SocketAddr>,
}

/// What this node said last of itself.
struct Said {
    own: Own,
    at: Instant,
    /// How long it tells of no other addresses. What one says goes from everybody to everybody: while many nodes meet, each
    /// would say something else every second.
    pause: Duration,
}

impl Said {
    fn is_due(&self, own: &Own) -> bool {
        let since = self.at.elapsed();
        // Which address others see most often changes all the time while they come: the order is no news.
        let all = |own: &Own| own.addresses.iter().copied().collect::<BTreeSet<_>>();
        since > RENEW || own.known != self.own.known || (since >= self.pause && all(own) != all(&self.own))
    }

    /// The pause after saying something else now: twice as long as the last one, unless that was over long ago.
    fn next_pause(&self) -> Duration {
        if self.at.elapsed() > 2 * MAX_PAUSE { LOOK } else { Backoff::new(LOOK, MAX_PAUSE).after(self.pause) }
    }
}

impl Discovery {
    /// Nothing is known yet.
    pub fn new(key: SigningKey, links: Links, place: Arc<Place>) -> Self {
        let me = key.verifying_key().into();
        let book = watch::Sender::new(AddressBook::new(me));
        Self { me, key, links, place, book }
    }

    /// Says where this node is, whenever that changes, until stopped.
    pub async fn run(&self, stop: CancellationToken) {
        let mut said: Option<Said> = None;
        while !stop.is_cancelled() {
            self.place.look().await;
            let own = self.own();
            self.meet(&own.known);
            if said.as_ref().is_none_or(|said| said.is_due(&own)) || self.book.borrow().is_outdated() {
                self.say(&own);
                let pause = said.as_ref().map_or(LOOK, Said::next_pause);
                said = Some(Said { own, at: Instant::now(), pause });
            }
            // What was said long ago is no address any more.
            self.show();
            tokio::select! {
                () = stop.cancelled() => {}
                () = tokio::time::sleep(LOOK) => {}
            }
        }
    }

    fn own(&self) -> Own {
        Own { known: self.links.acquaintances(), addresses: self.place.addresses() }
    }

    /// Takes over whom this node knows.
    fn meet(&self, known: &Readers) {
        let all = match known {
            Readers::Listed(known) => known.clone(),
            Readers::Anyone => self.links.known(),
        };
        self.book.send_if_modified(|book| book.set_known(&all));
    }

    fn say(&self, own: &Own) {
        self.book.send_modify(|book| {
            let now = now();
            let version = book.next_version(now);
            let said = PeerRecord::new(version, &own.known, self.salt(version), &own.addresses);
            debug!(addresses = ?said.addresses, "advertising this node's addresses");
            book.set_own(SignedPeerRecord::sign(&self.key, said), now);
        });
    }

    /// Another one each time, which nobody can foresee.
    fn salt(&self, version: u64) -> [u8; 16] {
        let text = [&self.key.as_bytes()[..], &version.to_be_bytes()].concat();
        let mut salt = [0; 16];
        salt.copy_from_slice(&blake3::derive_key("rhio whereabouts salt 1", &text)[..16]);
        salt
    }

    /// Takes in what another node brought, and gives it back when it is in order.
    ///
    /// # Errors
    /// When nobody has signed it.
    pub fn hear(&self, from: PublicKey, raw: Bytes) -> Result<SignedPeerRecord, DecodeError> {
        let is_known = |by: &PublicKey, _: &_| self.book.borrow().has(by, &raw);
        let signed = SignedPeerRecord::read_cached(raw.clone(), is_known).map_err(|error| match error {
            StatementError::Decode(error) => error,
            StatementError::Signature(_) => DecodeError::Invalid("peer record signature"),
        })?;
        let mut heard = RecordOutcome::Known;
        self.book.send_if_modified(|book| {
            heard = book.receive(from, signed.clone(), now());
            heard == RecordOutcome::News
        });
        if heard == RecordOutcome::News {
            let (of, addresses) = (signed.by(), &signed.statement().addresses);
            debug!(peer = %of, from = %from, ?addresses, "received a peer record");
            self.show();
        }
        Ok(signed)
    }

    /// Takes in what this node knew before it was started anew. Returns whether it is of any use still.
    pub fn remember(&self, signed: SignedPeerRecord) -> bool {
        self.meet(&self.links.acquaintances());
        let (of, mut is_new) = (signed.by(), false);
        self.book.send_if_modified(|book| {
            is_new = book.receive(self.me, signed, now()) == RecordOutcome::News;
            is_new
        });
        self.show();
        // Something newer may have come meanwhile.
        is_new || self.book.borrow().known_records().any(|signed| signed.by() == of)
    }

    /// Has nodes dialled where they say that they are.
    fn show(&self) {
        let addresses = self.book.borrow().addresses(now());
        self.links.learn(Origin::PeerRecord, addresses);
    }

    /// What is known, now and whenever that changes.
    pub fn book(&self) -> watch::Receiver<AddressBook> {
        self.book.subscribe()
    }
}
