//! Authors' readers find each other: this node lets authors tell their readers where it is, hands on what its own readers let
//! it tell, and dials whom authors name. What is kept and who is told what, [`Introductions`] decides.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use p2panda_core::SigningKey;
use parking_lot::{Mutex, MutexGuard};
use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::peers::access::Readers;
use rhio_core::peers::introduction::{Introduction, Introductions, SignedIntroduction};
use rhio_core::statement::StatementError;
use tokio_util::sync::CancellationToken;

use super::advertiser::AdvertisedLogs;
use super::discovered::Origin;
use super::discovery::now;
use super::links::Links;
use super::place::Place;

/// How often it is looked at where this node is, and which invitations are over.
const LOOK: Duration = Duration::from_secs(10);

/// The invitations that this node gives and has.
pub struct Introducer {
    me: PublicKey,
    key: SigningKey,
    links: Links,
    place: Arc<Place>,
    shelf: Arc<dyn AdvertisedLogs>,
    known: Mutex<Introductions>,
    /// How many conversations there are with each node.
    here: Mutex<HashMap<PublicKey, usize>>,
}

/// A conversation with another node. What that lets this one tell its readers is over with the last one: it may have been
/// started anew, and want to be named no more.
pub(crate) struct Stay<'a> {
    inviting: &'a Introducer,
    peer: PublicKey,
}

impl Drop for Stay<'_> {
    fn drop(&mut self) {
        let mut here = self.inviting.here();
        let count = here.get(&self.peer).map_or(0, |count| count.saturating_sub(1));
        if count > 0 {
            here.insert(self.peer, count);
        } else {
            here.remove(&self.peer);
            self.inviting.known().leave(&self.peer);
        }
    }
}

impl Introducer {
    /// Nobody is invited yet.
    pub fn new(key: SigningKey, links: Links, place: Arc<Place>, shelf: Arc<dyn AdvertisedLogs>) -> Self {
        let me = key.verifying_key().into();
        Self { me, key, links, place, shelf, known: Mutex::new(Introductions::new(me)), here: Mutex::default() }
    }

    fn here(&self) -> MutexGuard<'_, HashMap<PublicKey, usize>> {
        self.here.lock()
    }

    /// A conversation begins. It ends when what is returned goes.
    pub(crate) fn meet(&self, peer: PublicKey) -> Stay<'_> {
        *self.here().entry(peer).or_default() += 1;
        Stay { inviting: self, peer }
    }

    fn known(&self) -> MutexGuard<'_, Introductions> {
        self.known.lock()
    }

    /// Keeps up with where this node is, and forgets what is over, until stopped.
    pub async fn run(&self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            self.place.look().await;
            self.show();
            tokio::select! {
                () = stop.cancelled() => {}
                () = tokio::time::sleep(LOOK) => {}
            }
        }
    }

    /// What an author is to be told whose logs this node hands on, if it was `told` something else.
    pub(crate) fn due(&self, author: &PublicKey, told: Option<&SignedIntroduction>) -> Option<SignedIntroduction> {
        if !self.shelf.serves(author) {
            return None;
        }
        // Whoever lets anybody know where it is does so here as well.
        let to_anyone = self.links.acquaintances() == Readers::Anyone;
        let said = Introduction::new(*author, now(), to_anyone, &self.place.addresses());
        let is_news = told.is_none_or(|told| said.is_news_after(told.said()));
        is_news.then(|| SignedIntroduction::sign(&self.key, said))
    }

    /// Takes in what another node brought.
    ///
    /// # Errors
    /// When nobody has signed it.
    pub fn hear(&self, from: PublicKey, raw: Bytes) -> Result<(), DecodeError> {
        let signed = SignedIntroduction::read(raw).map_err(|error| match error {
            StatementError::Decode(error) => error,
            StatementError::Signature(_) => DecodeError::Invalid("peer introduction signature"),
        })?;
        let author = signed.said().author;
        // Anybody can be an author, and name whom it likes.
        let is_of_interest = author == self.me || self.shelf.follows(&author);
        if is_of_interest && self.known().hear(from, signed, now()) {
            self.show();
        }
        Ok(())
    }

    /// Has nodes dialled where authors say that they are.
    fn show(&self) {
        let named = self.known().named(now());
        self.links.learn(Origin::Invited, named);
    }

    /// Nodes that an author has named because they serve what they hold of its logs.
    pub fn holders(&self, author: &PublicKey) -> BTreeSet<PublicKey> {
        self.known().holders(author, now()).map(|(holder, _)| holder).collect()
    }

    /// What a reader of this node's is given to find one that serves it instead. `is_listed`: it may read because this node
    /// lists it.
    pub fn to_hand_on(&self, holder: &PublicKey, is_listed: bool) -> Option<Bytes> {
        self.known().to_hand_on(holder, is_listed, now())
    }
}
