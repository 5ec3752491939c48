//! Holds the newest forwarding grant of each publication: this node's own, and those of the authors that it reads.
//!
//! A grant is an author's signed statement of who may read a publication's logs, and until when replicas (other nodes
//! that store them) may serve them. Its offer is what is published; a reader's selection is what it requests. Grants are
//! persisted in JetStream, so that a restarted replica can forward while the author is unreachable.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::peers::grant::{Offer, RetainedRange, SignedGrant, governing};
use rhio_core::statement::StatementError;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use rhio_net::links::GuestPolicy;
use tokio::sync::{broadcast, watch};
use tracing::debug;

use super::selection::Selection;
use crate::runtime::clock::now_millis;
use crate::runtime::supervisor::{MAX_BACKOFF, retry};

/// The maximum number and bytes of one author's grants. Beyond them the oldest are evicted: they are no longer renewed.
const MAX_OFFERS: usize = 4096;
const MAX_BYTES: usize = 32 << 20;
/// Removing one reader supersedes the grant of every publication.
const MAX_SUPERSEDED: usize = MAX_OFFERS;
/// The maximum number of queued refresh requests. A replica repeats one that is dropped.
const MAX_REFRESHES: usize = 64;

/// Grants by author and by the name of their offer.
pub type KnownGrants = BTreeMap<(PublicKey, String), Arc<SignedGrant>>;

#[derive(Debug)]
pub struct Grants {
    me: PublicKey,
    state: Arc<StateStore>,
    known: watch::Sender<KnownGrants>,
    /// The known grant that lists each log. A log's id is a hash, too slow to compute for every grant in a lookup.
    by_log: Mutex<HashMap<LogId, Arc<SignedGrant>>>,
    loaded: watch::Sender<bool>,
    /// Own grants that a narrower one has replaced, oldest first. Replicas may still apply them.
    superseded: Mutex<VecDeque<Arc<SignedGrant>>>,
    /// Authors that refuse this node. Their grants may be outdated, so they admit no other reader.
    refusing: Mutex<BTreeSet<PublicKey>>,
    refreshes: broadcast::Sender<LogId>,
}

impl Grants {
    pub fn new(me: PublicKey, state: Arc<StateStore>) -> Self {
        let (known, by_log, superseded, refusing) = Default::default();
        let refreshes = broadcast::Sender::new(MAX_REFRESHES);
        Self { me, state, known, by_log, loaded: watch::Sender::new(false), superseded, refusing, refreshes }
    }

    /// Loads the stored grants, and then stores each new one.
    pub fn persist(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut stored = retry("failed to load forwarding grants", MAX_BACKOFF, || self.load()).await;
            self.loaded.send_replace(true);
            let mut known = self.known.subscribe();
            loop {
                let new: Vec<_> = {
                    let known = known.borrow_and_update();
                    let is_new =
                        |(name, grant): &(&_, &Arc<SignedGrant>)| stored.get(*name) != Some(&grant.statement().version);
                    known.iter().filter(is_new).map(|(name, grant)| (name.clone(), Arc::clone(grant))).collect()
                };
                let mut failed = false;
                for (name, grant) in new {
                    match self.state.put_grant(&grant).await {
                        Ok(()) => drop(stored.insert(name, grant.statement().version)),
                        Err(error) => {
                            debug!(%error, "failed to store a forwarding grant; retrying");
                            failed = true;
                        }
                    }
                }
                let evicted: Vec<_> =
                    stored.keys().filter(|name| !known.borrow().contains_key(*name)).cloned().collect();
                for (author, offer) in evicted {
                    match self.state.drop_subject(&StateSubject::Grant { author, offer: offer.clone() }).await {
                        Ok(()) => drop(stored.remove(&(author, offer))),
                        Err(_) => failed = true,
                    }
                }
                if failed {
                    tokio::time::sleep(MAX_BACKOFF).await;
                } else if known.changed().await.is_err() {
                    return;
                }
            }
        })
    }

    /// Returns the stored versions.
    async fn load(&self) -> Result<BTreeMap<(PublicKey, String), u64>, StateError> {
        let mut stored = BTreeMap::new();
        for raw in self.state.grants().await? {
            // A grant in an unknown format is overwritten by the next one.
            let Ok(grant) = SignedGrant::read(raw) else { continue };
            stored.insert((grant.by(), grant.statement().offer.name()), grant.statement().version);
            self.insert(grant);
        }
        Ok(stored)
    }

    pub async fn loaded(&self) {
        // It cannot fail while `self` holds the sender.
        let _ = self.loaded.subscribe().wait_for(|loaded| *loaded).await;
    }

    /// Verifies and inserts a grant that a peer sent.
    pub fn receive(&self, author: PublicKey, raw: Bytes) -> Result<(), StatementError> {
        let grant = SignedGrant::read(raw)?;
        if grant.by() != author {
            return Err(StatementError::Signature(author));
        }
        self.insert(grant);
        Ok(())
    }

    /// Inserts a grant, unless a newer one is known.
    pub fn insert(&self, grant: SignedGrant) {
        let name = (grant.by(), grant.statement().offer.name());
        self.known.send_if_modified(|known| {
            let version = grant.statement().version;
            let is_new = known.get(&name).is_none_or(|before| before.statement().version < version);
            if is_new {
                self.refusing.lock().remove(&name.0);
                let grant = Arc::new(grant);
                let mut by_log = self.by_log.lock();
                if let Some(before) = known.insert(name, Arc::clone(&grant)) {
                    logs_of(&before).for_each(|log| drop(by_log.remove(&log)));
                }
                by_log.extend(logs_of(&grant).map(|log| (log, Arc::clone(&grant))));
                while let Some(evicted) = evict(known, grant.by()) {
                    logs_of(&evicted).for_each(|log| drop(by_log.remove(&log)));
                }
            }
            is_new
        });
    }

    fn listing(&self, author: &PublicKey, log: LogId) -> Option<Arc<SignedGrant>> {
        self.by_log.lock().get(&log).filter(|grant| grant.by() == *author).cloned()
    }

    /// What the author retains of a log, according to its grant.
    pub fn retained(&self, author: &PublicKey, log: LogId) -> Option<RetainedRange> {
        let grant = self.listing(author, log)?;
        grant.statement().terms(*author, log).map(|terms| terms.trimmed)
    }

    /// Asks the publication of an own log to update its grant's retained range now.
    pub fn request_refresh(&self, log: LogId) {
        // It fails only if nothing is published.
        let _ = self.refreshes.send(log);
    }

    pub fn refresh_requests(&self) -> broadcast::Receiver<LogId> {
        self.refreshes.subscribe()
    }

    /// Records whether an author refuses this node. Its data is not forwarded until that ends or a newer grant arrives.
    pub fn set_refused(&self, author: PublicKey, refused: bool) {
        self.known.send_if_modified(|_| match refused {
            true => self.refusing.lock().insert(author),
            false => self.refusing.lock().remove(&author),
        });
    }

    /// The grants that this node may forward under.
    fn current<'a>(&'a self, known: &'a KnownGrants) -> impl Iterator<Item = &'a Arc<SignedGrant>> {
        known.values().filter(move |grant| !self.refusing.lock().contains(&grant.by()))
    }

    pub fn get(&self, author: PublicKey, offer: String) -> Option<Arc<SignedGrant>> {
        self.known.borrow().get(&(author, offer)).cloned()
    }

    pub fn of(&self, author: PublicKey) -> Vec<Arc<SignedGrant>> {
        of_author(&self.known.borrow(), author).cloned().collect()
    }

    /// Remembers a superseded own grant until it expires.
    pub fn record_superseded(&self, grant: Arc<SignedGrant>) {
        let mut superseded = self.superseded.lock();
        let now = now_millis();
        superseded.retain(|grant| grant.statement().until > now);
        if superseded.len() == MAX_SUPERSEDED {
            superseded.pop_front();
        }
        superseded.push_back(grant);
    }

    /// Own grants that revoke something from this reader: all forwarding (`until` is 0), or the access that a
    /// superseded grant gave it.
    pub fn revocations(&self, selection: &Selection, reader: &PublicKey) -> Vec<Arc<SignedGrant>> {
        let superseded = self.superseded.lock();
        let was_admitted = |offer: &Offer| {
            let mut grants = superseded.iter().map(|grant| grant.statement());
            grants.any(|grant| grant.offer == *offer && grant.admission.admits(reader))
        };
        let revokes = |grant: &&Arc<SignedGrant>| {
            let body = grant.statement();
            // Nearly all grants fail the first test, which is the cheapest.
            (body.until == 0 || !superseded.is_empty())
                && selection.has_offer(&body.offer)
                && if body.admission.admits(reader) { body.until == 0 } else { was_admitted(&body.offer) }
        };
        of_author(&self.known.borrow(), self.me).filter(revokes).cloned().collect()
    }

    /// When forwarding of this selection expires, in Unix milliseconds; `None` if it is not allowed.
    pub fn until(&self, author: PublicKey, selection: &Selection) -> Option<u64> {
        let known = self.known.borrow();
        let now = now_millis();
        let selected =
            of_author(&known, author).map(|grant| grant.statement()).filter(|body| selection.has_offer(&body.offer));
        selected.map(|body| body.until).max().filter(|until| *until > now && !self.refusing.lock().contains(&author))
    }

    /// Whether a grant lets `reader` have this log at `now`, in Unix milliseconds.
    pub fn admits_to(&self, reader: &PublicKey, author: &PublicKey, log: LogId, now: u64) -> bool {
        let is_admitted = self.listing(author, log).is_some_and(|grant| grant.statement().admits(reader, now));
        is_admitted && !self.refusing.lock().contains(author)
    }

    /// A log's subject filter or bucket, if a grant lists the log.
    pub fn name_of(&self, author: &PublicKey, log: LogId) -> Option<String> {
        self.listing(author, log).map(|grant| match &grant.statement().offer {
            Offer::Messages { filter, .. } => filter.to_string(),
            Offer::Bucket(bucket) => bucket.clone(),
        })
    }

    pub fn watch(&self) -> watch::Receiver<KnownGrants> {
        self.known.subscribe()
    }

    /// The valid grants that overlap this selection and admit `reader`, except those that a wider one covers. The grants
    /// of an author that refuses this node count only if `reader` is this node.
    pub fn governing(&self, author: PublicKey, selection: &Selection, reader: &PublicKey) -> Vec<Arc<SignedGrant>> {
        let known = self.known.borrow();
        if *reader != self.me && self.refusing.lock().contains(&author) {
            return Vec::new();
        }
        let selected: Vec<_> =
            of_author(&known, author).filter(|grant| selection.has_offer(&grant.statement().offer)).collect();
        let found = governing(selected.iter().map(|grant| &***grant), &selection.interest, reader, now_millis());
        selected.into_iter().filter(|grant| found.iter().any(|one| std::ptr::eq(*one, &***grant))).cloned().collect()
    }
}

fn of_author(known: &KnownGrants, author: PublicKey) -> impl Iterator<Item = &Arc<SignedGrant>> {
    known.range((author, String::new())..).take_while(move |(name, _)| name.0 == author).map(|(_, grant)| grant)
}

/// Removes an author's oldest grant, if it has too many.
fn evict(known: &mut KnownGrants, author: PublicKey) -> Option<Arc<SignedGrant>> {
    let bytes: usize = of_author(known, author).map(|grant| grant.raw().len()).sum();
    if of_author(known, author).count() <= MAX_OFFERS && bytes <= MAX_BYTES {
        return None;
    }
    let oldest = of_author(known, author).min_by_key(|grant| grant.statement().version)?.statement().offer.name();
    known.remove(&(author, oldest))
}

/// The logs that a grant lists. Their ids cover the author and the offer, so no other known grant lists them.
fn logs_of(grant: &SignedGrant) -> impl Iterator<Item = LogId> {
    grant.statement().logs.iter().map(|terms| grant.statement().descriptor(grant.by(), terms).id())
}

/// Admits the readers of other authors' data that this node forwards. Its own readers come from the configuration.
impl GuestPolicy for Grants {
    fn admits(&self, peer: &PublicKey) -> bool {
        let now = now_millis();
        let known = self.known.borrow();
        self.current(&known).any(|grant| grant.by() != self.me && grant.statement().admits(peer, now))
    }
}
