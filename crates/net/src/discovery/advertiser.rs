//! Signs this node's availability advertisements and receives those of peers, by gossip.
//!
//! A node that publishes data (the author) writes it as a log of signed operations. A replica is a node that stores a
//! copy of that log and can forward it. An advertisement is a node's signed statement of how much of a log it holds, so
//! that subscribers can choose whom to pull from. The [`Advertisements`] table decides which are stored and forwarded.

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
use rhio_core::peers::limits::ADVERTISE_INTERVAL;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{decode_error, now};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often an unchanged log is advertised again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The durably stored part of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredLog {
    pub author: PublicKey,
    pub log: LogId,
    /// The last operation.
    pub head: Head,
    /// Items and bytes through `head`.
    pub total: Total,
}

/// This node's logs, and the peers that may learn of them.
pub trait AdvertisedLogs: Send + Sync {
    /// The stored logs. This node's own come last, because a peer keeps only a node's latest 64 advertisements.
    fn holds(&self) -> Vec<StoredLog>;
    /// Whether this node replicates from `author`, and so needs to know its replicas.
    fn follows(&self, author: &PublicKey) -> bool;
    /// Whether this node forwards the logs of `author`.
    fn serves(&self, author: &PublicKey) -> bool;
    /// Whether `peer` may know which nodes store `log`.
    fn may_know(&self, peer: &PublicKey, author: &PublicKey, log: LogId) -> bool;
    /// Whether `peer` pulls `log` from this node.
    fn feeds(&self, peer: &PublicKey, log: LogId) -> bool;
}

pub struct Advertiser {
    me: PublicKey,
    key: SigningKey,
    logs: Arc<dyn AdvertisedLogs>,
    table: watch::Sender<Advertisements>,
}

/// Tells the table which advertisements it may send to one peer.
struct PeerVisibility<'a> {
    peer: &'a PublicKey,
    logs: &'a dyn AdvertisedLogs,
}

impl Visibility for PeerVisibility<'_> {
    /// Whether the peer may learn which nodes store the advertised log. The log's author always may.
    fn may_know(&self, advertisement: &Advertisement) -> bool {
        advertisement.author == *self.peer || self.logs.may_know(self.peer, &advertisement.author, advertisement.log)
    }

    /// Whether the peer pulls the log from this node, and so has no other way to learn its length.
    fn is_fed(&self, advertisement: &Advertisement) -> bool {
        self.logs.feeds(self.peer, advertisement.log)
    }
}

impl Advertiser {
    pub fn new(key: SigningKey, logs: Arc<dyn AdvertisedLogs>) -> Self {
        Self { me: key.verifying_key().into(), key, logs, table: watch::Sender::default() }
    }

    /// Advertises the local logs until stopped. Also removes expired advertisements, without notifying subscribers.
    pub async fn run(&self, stop: CancellationToken) {
        let mut advertised: BTreeMap<LogId, (OpSeq, Instant)> = BTreeMap::new();
        while !stop.is_cancelled() {
            let stored = self.logs.holds();
            let ids: BTreeSet<_> = stored.iter().map(|stored| stored.log).collect();
            advertised.retain(|log, _| ids.contains(log));
            for stored in stored {
                let is_due = advertised.get(&stored.log).is_none_or(|(seq, at)| {
                    at.elapsed() >= REFRESH_INTERVAL || (*seq != stored.head.seq && at.elapsed() >= ADVERTISE_INTERVAL)
                });
                if is_due {
                    advertised.insert(stored.log, (stored.head.seq, Instant::now()));
                    self.advertise(stored);
                }
            }
            self.table.send_if_modified(|table| {
                table.forget(now());
                false
            });
            stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await;
        }
    }

    fn advertise(&self, stored: StoredLog) {
        let StoredLog { author, log, head, total } = stored;
        let now = now();
        self.table.send_if_modified(|table| {
            let before = table.get(log, &self.me).map_or(0, |advertisement| advertisement.version);
            let advertisement = Advertisement { author, log, version: now.max(before.saturating_add(1)), head, total };
            table.receive(self.me, SignedAdvertisement::sign(&self.key, advertisement), now)
        });
    }

    /// Verifies and returns an advertisement that the peer `from` sent. Stores it only if this node is or follows the
    /// author. Fails if its encoding or signature is invalid.
    pub fn receive(&self, from: PublicKey, raw: Bytes) -> Result<SignedAdvertisement, DecodeError> {
        let is_verified =
            |by: &PublicKey, advertisement: &Advertisement| self.table.borrow().has(by, advertisement.log, &raw);
        let signed = SignedAdvertisement::read_cached(raw.clone(), is_verified)
            .map_err(|error| decode_error(error, "availability advertisement signature"))?;
        let author = signed.statement().author;
        if signed.by() != self.me && (author == self.me || self.logs.follows(&author)) {
            self.table.send_if_modified(|table| table.receive(from, signed.clone(), now()));
        }
        Ok(signed)
    }

    /// The advertisements that `peer` lacks and may receive.
    pub(crate) fn due(&self, peer: &PublicKey, versions: &mut PeerVersions) -> Vec<Arc<SignedAdvertisement>> {
        self.table.borrow().due(&self.me, peer, versions, &PeerVisibility { peer, logs: &*self.logs })
    }

    /// Subscribes to the table. Each new advertisement notifies the receiver.
    pub fn subscribe(&self) -> watch::Receiver<Advertisements> {
        self.table.subscribe()
    }

    /// The peers that advertise any log of `author`, except the author.
    pub fn replicas(&self, author: &PublicKey) -> BTreeSet<PublicKey> {
        let table = self.table.borrow();
        let of_author =
            table.all().filter(|(by, advertisement)| advertisement.author == *author && by != author && *by != self.me);
        of_author.map(|(by, _)| by).collect()
    }

    /// The peers that advertise `log`, except its author.
    pub fn replicas_of(&self, log: LogId) -> BTreeSet<PublicKey> {
        let table = self.table.borrow();
        let others = table.of(log).filter(|signed| signed.by() != signed.statement().author && signed.by() != self.me);
        others.map(|signed| signed.by()).collect()
    }

    /// The signed advertisements of the most complete replicas of `log` that satisfy `is_wanted`.
    pub fn best_replicas(
        &self,
        log: LogId,
        is_wanted: impl Fn(&PublicKey, &Advertisement) -> bool,
    ) -> Vec<Arc<SignedAdvertisement>> {
        let table = self.table.borrow();
        let others = table.of(log).filter(|signed| signed.by() != signed.statement().author && signed.by() != self.me);
        let wanted = others.filter(|signed| is_wanted(&signed.by(), signed.statement()));
        wanted.take(MAX_FORWARDED).cloned().collect()
    }

    /// The size of `log` according to its author, if that advertisement arrived no longer than `within` ago.
    pub fn author_total(&self, author: &PublicKey, log: LogId, within: Duration) -> Option<Total> {
        let since = now().saturating_sub(u64::try_from(within.as_millis()).unwrap_or(u64::MAX));
        self.table.borrow().end(author, log, since).map(|advertisement| advertisement.total)
    }
}
