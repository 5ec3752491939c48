//! The charters that this node knows: its own, and those of the authors whose logs it reads. The newest about each
//! publication counts. They are kept in the state stream, so that a node can hand on what it holds while the author is
//! away, also after a restart.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use rhio_core::charter::{Offer, SignedCharter, governing};
use rhio_core::id::{LogId, PublicKey};
use rhio_core::statement::StatementError;
use rhio_core::wire::Interest;
use rhio_nats::state::{StateError, StateStore};
use rhio_net::links::Guests;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::runtime::clock::now_millis;
use crate::runtime::supervisor::{MAX_BACKOFF, retry};

/// Publications of one author that charters are kept of.
const MAX_OFFERS: usize = 256;
/// Own charters that are remembered because they admitted somebody who may not read any more.
const MAX_FORMER: usize = 64;

/// Charters by author and publication.
pub type KnownGrants = BTreeMap<(PublicKey, String), Arc<SignedCharter>>;

/// All of them.
#[derive(Debug)]
pub struct Grants {
    me: PublicKey,
    state: Arc<StateStore>,
    known: watch::Sender<KnownGrants>,
    loaded: watch::Sender<bool>,
    /// Own ones that were replaced by some that admit fewer, oldest first. Others may still go by them.
    former: Mutex<VecDeque<Arc<SignedCharter>>>,
    /// Authors that turn this node away. It does not hear what they have said since, so what it knows admits nobody else.
    outdated: Mutex<BTreeSet<PublicKey>>,
}

impl Grants {
    /// None is known until they are [kept](Self::keep).
    pub fn new(me: PublicKey, state: Arc<StateStore>) -> Self {
        let (known, former, outdated) = Default::default();
        Self { me, state, known, loaded: watch::Sender::new(false), former, outdated }
    }

    /// Reads what the state stream has, and stores there what is learnt, until stopped.
    pub async fn keep(&self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.store_all() => {}
        }
    }

    async fn store_all(&self) {
        let mut stored = retry("failed to load forwarding grants", MAX_BACKOFF, || self.load()).await;
        self.loaded.send_replace(true);
        let mut known = self.known.subscribe();
        loop {
            let new: Vec<_> = {
                let known = known.borrow_and_update();
                let is_new =
                    |(name, charter): &(&_, &Arc<SignedCharter>)| stored.get(*name) != Some(&charter.said().version);
                known.iter().filter(is_new).map(|(name, charter)| (name.clone(), Arc::clone(charter))).collect()
            };
            let mut failed = false;
            for (name, charter) in new {
                match self.state.put_charter(&charter).await {
                    Ok(()) => drop(stored.insert(name, charter.said().version)),
                    Err(error) => {
                        debug!(%error, "failed to store a forwarding grant; retrying");
                        failed = true;
                    }
                }
            }
            if failed {
                tokio::time::sleep(MAX_BACKOFF).await;
            } else if known.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns which versions the state stream has.
    async fn load(&self) -> Result<BTreeMap<(PublicKey, String), u64>, StateError> {
        let mut stored = BTreeMap::new();
        for raw in self.state.charters().await? {
            // What another version of rhio wrote is replaced by the next one.
            let Ok(charter) = SignedCharter::read(raw) else { continue };
            stored.insert((charter.by(), charter.said().offer.name()), charter.said().version);
            self.insert(charter);
        }
        Ok(stored)
    }

    /// Waits until it is known what the state stream has.
    pub async fn loaded(&self) {
        // The sender is in here.
        let _ = self.loaded.subscribe().wait_for(|loaded| *loaded).await;
    }

    /// Learns a charter that somebody brought, unless a newer one is known.
    ///
    /// # Errors
    /// When it is none of this author's.
    pub fn learn(&self, author: PublicKey, raw: Bytes) -> Result<(), StatementError> {
        let charter = SignedCharter::read(raw)?;
        if charter.by() != author {
            return Err(StatementError::Signature(author));
        }
        self.insert(charter);
        Ok(())
    }

    /// Takes a charter in, unless a newer one is known.
    pub fn insert(&self, charter: SignedCharter) {
        let name = (charter.by(), charter.said().offer.name());
        self.known.send_if_modified(|known| {
            let version = charter.said().version;
            let has_room = || known.keys().filter(|(author, _)| *author == name.0).count() < MAX_OFFERS;
            let is_new = known.get(&name).map_or_else(has_room, |before| before.said().version < version);
            if is_new {
                self.outdated().remove(&name.0);
                known.insert(name, Arc::new(charter));
            }
            is_new
        });
    }

    fn outdated(&self) -> std::sync::MutexGuard<'_, BTreeSet<PublicKey>> {
        self.outdated.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes whether an author turns this node away. Nothing of it is handed on until it does not, or a newer charter comes.
    pub fn set_refused(&self, author: PublicKey, refused: bool) {
        self.known.send_if_modified(|_| match refused {
            true => self.outdated().insert(author),
            false => self.outdated().remove(&author),
        });
    }

    /// Those that say what this node may hand on.
    fn counting<'a>(&'a self, known: &'a KnownGrants) -> impl Iterator<Item = &'a Arc<SignedCharter>> {
        known.values().filter(move |charter| !self.outdated().contains(&charter.by()))
    }

    /// The charter of one publication.
    pub fn get(&self, author: PublicKey, offer: String) -> Option<Arc<SignedCharter>> {
        self.known.borrow().get(&(author, offer)).cloned()
    }

    /// All charters of one author.
    pub fn of(&self, author: PublicKey) -> Vec<Arc<SignedCharter>> {
        self.known.borrow().values().filter(|charter| charter.by() == author).cloned().collect()
    }

    /// Remembers whom an own charter admitted that does not count any more, for as long as others may go by it.
    pub fn remember(&self, charter: Arc<SignedCharter>) {
        let mut former = self.former.lock().unwrap_or_else(PoisonError::into_inner);
        let now = now_millis();
        former.retain(|charter| charter.said().until > now);
        if former.len() == MAX_FORMER {
            former.pop_front();
        }
        former.push_back(charter);
    }

    /// Those of this node's own that meet an interest and take something from a reader that once had it: nobody may forward it
    /// any more, or not to that reader.
    pub fn ended(&self, interest: &Interest, reader: &PublicKey) -> Vec<Arc<SignedCharter>> {
        let former = self.former.lock().unwrap_or_else(PoisonError::into_inner);
        let had = |offer: &Offer| {
            former.iter().any(|charter| charter.said().offer == *offer && charter.said().admission.admits(reader))
        };
        let mut own = self.of(self.me);
        own.retain(|charter| {
            let said = charter.said();
            said.offer.meets(interest) && if said.admission.admits(reader) { said.until == 0 } else { had(&said.offer) }
        });
        own
    }

    /// Until when something of an author's may be forwarded, in milliseconds since the Unix epoch; `None` when it may not.
    pub fn until(&self, author: PublicKey, interest: &Interest) -> Option<u64> {
        let (known, now) = (self.known.borrow(), now_millis());
        let said = self.counting(&known).filter(|charter| charter.by() == author).map(|charter| charter.said());
        said.filter(|said| said.offer.meets(interest)).map(|said| said.until).filter(|until| *until > now).max()
    }

    /// Whether somebody else may have a log of an author's from here, at this time in milliseconds since the Unix epoch.
    pub fn admits_to(&self, reader: &PublicKey, author: &PublicKey, log: LogId, now: u64) -> bool {
        let known = self.known.borrow();
        let mut of_author =
            self.counting(&known).filter(|charter| charter.by() == *author).map(|charter| charter.said());
        of_author.any(|said| said.admits(reader, now) && said.terms(*author, log).is_some())
    }

    /// The subject filter or bucket that a log is about, when a charter tells of it.
    pub fn name_of(&self, author: &PublicKey, log: LogId) -> Option<String> {
        let known = self.known.borrow();
        let mut of_author = known.values().filter(|charter| charter.by() == *author).map(|charter| charter.said());
        of_author.find(|said| said.terms(*author, log).is_some()).map(|said| match &said.offer {
            Offer::Messages { filter, .. } => filter.to_string(),
            Offer::Bucket(bucket) => bucket.clone(),
        })
    }

    /// All of them, now and whenever one is learnt.
    pub fn watch(&self) -> watch::Receiver<KnownGrants> {
        self.known.subscribe()
    }

    /// Those under which a node may have at present what it asks for of an author.
    pub fn governing(&self, author: PublicKey, interest: &Interest, reader: &PublicKey) -> Vec<Arc<SignedCharter>> {
        let known = self.known.borrow();
        let of_author = || known.iter().filter(|((by, _), _)| *by == author).map(|(_, charter)| charter);
        let found = governing(of_author().map(|charter| &**charter), interest, reader, now_millis());
        let is_found = |charter: &&Arc<SignedCharter>| found.iter().any(|one| std::ptr::eq(*one, &***charter));
        match *reader == self.me {
            true => of_author().filter(is_found).cloned().collect(),
            false => self.counting(&known).filter(is_found).cloned().collect(),
        }
    }
}

/// Whoever may read something of another author's that this node may forward finds an open door here. Who may read what is
/// its own, the directory says, and that takes effect at once.
impl Guests for Grants {
    fn admits(&self, peer: &PublicKey) -> bool {
        let now = now_millis();
        let known = self.known.borrow();
        self.counting(&known).any(|charter| charter.by() != self.me && charter.said().admits(peer, now))
    }
}
