//! Who holds what: this node says it of itself and hears it of others. What is kept and who is told what,
//! [`Advertisements`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use p2panda_core::SigningKey;
use rhio_core::codec::DecodeError;
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::log::total::Total;
use rhio_core::peers::advertisement::{
    Advertisement, Advertisements, MAX_FORWARDED, PeerVersions, SignedAdvertisement, Visibility,
};
use rhio_core::statement::StatementError;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::discovery::now;

/// How often it is looked at what this node holds.
const LOOK: Duration = Duration::from_secs(1);
/// What it holds more of than before it says at most this often.
const APART: Duration = Duration::from_secs(5);
/// What has not changed it says again after this long.
const AGAIN: Duration = Duration::from_secs(60);

/// A log that is held, durably up to here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    /// Whose log it is.
    pub author: PublicKey,
    /// The log.
    pub log: LogId,
    /// The last operation.
    pub head: Head,
    /// How much it is up to there.
    pub total: Total,
}

/// What a node has, and who may know.
pub trait AdvertisedLogs: Send + Sync {
    /// The logs that it holds, its own last: of more than a node may speak of, the last ones are heard.
    fn holds(&self) -> Vec<Held>;
    /// Whether it wants to know who holds an author's logs.
    fn follows(&self, author: &PublicKey) -> bool;
    /// Whether it hands on what it holds of an author's logs.
    fn serves(&self, author: &PublicKey) -> bool;
    /// Whether another node may know who holds a log.
    fn may_know(&self, peer: &PublicKey, author: &PublicKey, log: LogId) -> bool;
    /// Whether another node gets a log from this one.
    fn feeds(&self, peer: &PublicKey, log: LogId) -> bool;
}

/// What this node knows of who holds what.
pub struct Advertiser {
    me: PublicKey,
    key: SigningKey,
    shelf: Arc<dyn AdvertisedLogs>,
    claims: watch::Sender<Advertisements>,
}

/// What one node may be told.
struct Listener<'a> {
    peer: &'a PublicKey,
    shelf: &'a dyn AdvertisedLogs,
}

impl Visibility for Listener<'_> {
    fn may_know(&self, claim: &Advertisement) -> bool {
        claim.author == *self.peer || self.shelf.may_know(self.peer, &claim.author, claim.log)
    }

    fn is_fed(&self, claim: &Advertisement) -> bool {
        self.shelf.feeds(self.peer, claim.log)
    }
}

impl Advertiser {
    /// Nothing is known yet.
    pub fn new(key: SigningKey, shelf: Arc<dyn AdvertisedLogs>) -> Self {
        Self { me: key.verifying_key().into(), key, shelf, claims: watch::Sender::default() }
    }

    /// Says what this node holds, until stopped.
    pub async fn run(&self, stop: CancellationToken) {
        let mut said: BTreeMap<LogId, (OpSeq, Instant)> = BTreeMap::new();
        while !stop.is_cancelled() {
            let held = self.shelf.holds();
            let logs: BTreeSet<_> = held.iter().map(|held| held.log).collect();
            said.retain(|log, _| logs.contains(log));
            for held in held {
                let is_due = said
                    .get(&held.log)
                    .is_none_or(|(seq, at)| at.elapsed() >= AGAIN || (*seq != held.head.seq && at.elapsed() >= APART));
                if is_due {
                    said.insert(held.log, (held.head.seq, Instant::now()));
                    self.say(held);
                }
            }
            self.claims.send_if_modified(|claims| {
                claims.forget(now());
                false
            });
            tokio::select! {
                () = stop.cancelled() => {}
                () = tokio::time::sleep(LOOK) => {}
            }
        }
    }

    fn say(&self, Held { author, log, head, total }: Held) {
        let now = now();
        self.claims.send_if_modified(|claims| {
            let before = claims.get(log, &self.me).map_or(0, |claim| claim.version);
            let claim = Advertisement { author, log, version: now.max(before.saturating_add(1)), head, total };
            claims.hear(self.me, SignedAdvertisement::sign(&self.key, claim), now)
        });
    }

    /// Takes in what another node brought, and gives it back when it is in order.
    ///
    /// # Errors
    /// When nobody has signed it.
    pub fn hear(&self, from: PublicKey, raw: Bytes) -> Result<SignedAdvertisement, DecodeError> {
        let is_known = |by: &PublicKey, claim: &Advertisement| self.claims.borrow().has(by, claim.log, &raw);
        let signed = SignedAdvertisement::read_again(raw.clone(), is_known).map_err(|error| match error {
            StatementError::Decode(error) => error,
            StatementError::Signature(_) => DecodeError::Invalid("availability advertisement signature"),
        })?;
        let author = signed.said().author;
        if signed.by() != self.me && (author == self.me || self.shelf.follows(&author)) {
            self.claims.send_if_modified(|claims| claims.hear(from, signed.clone(), now()));
        }
        Ok(signed)
    }

    /// What a node is to be told that it has not heard yet.
    pub(crate) fn due(&self, peer: &PublicKey, told: &mut PeerVersions) -> Vec<Arc<SignedAdvertisement>> {
        self.claims.borrow().due(&self.me, peer, told, &Listener { peer, shelf: &*self.shelf })
    }

    /// The claims, now and whenever there is a new one.
    pub fn claims(&self) -> watch::Receiver<Advertisements> {
        self.claims.subscribe()
    }

    /// Nodes that say to hold something of an author's.
    pub fn holders(&self, author: &PublicKey) -> BTreeSet<PublicKey> {
        let claims = self.claims.borrow();
        let of_author = claims.all().filter(|(by, claim)| claim.author == *author && by != author && *by != self.me);
        of_author.map(|(by, _)| by).collect()
    }

    /// Nodes that say to hold this log, but for its author.
    pub fn holders_of(&self, log: LogId) -> BTreeSet<PublicKey> {
        let claims = self.claims.borrow();
        let others = claims.of(log).filter(|signed| signed.by() != signed.said().author && signed.by() != self.me);
        others.map(|signed| signed.by()).collect()
    }

    /// What others than its author say of a log, signed: of those that are wanted the ones that have most.
    pub fn others(
        &self,
        log: LogId,
        is_wanted: impl Fn(&PublicKey, &Advertisement) -> bool,
    ) -> Vec<Arc<SignedAdvertisement>> {
        let claims = self.claims.borrow();
        let others = claims.of(log).filter(|signed| signed.by() != signed.said().author && signed.by() != self.me);
        let wanted = others.filter(|signed| is_wanted(&signed.by(), signed.said()));
        wanted.take(MAX_FORWARDED).cloned().collect()
    }

    /// How much there is of a log, as its author has said within this time.
    pub fn end(&self, author: &PublicKey, log: LogId, within: Duration) -> Option<Total> {
        let since = now().saturating_sub(u64::try_from(within.as_millis()).unwrap_or(u64::MAX));
        self.claims.borrow().end(author, log, since).map(|claim| claim.total)
    }
}
