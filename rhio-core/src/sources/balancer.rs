//! Balances a subscriber's content requests across the nodes that have the content. Each request goes to the peer that
//! is expected to complete it first, so fast peers get more requests and none gets all.
//!
//! The estimate depends on the size. A part of a large object is limited by bandwidth, so its cost follows from the
//! peer's throughput and bytes in flight. A small object takes one round trip at any concurrency, so its cost follows
//! from the peer's latency and requests in flight. Throughput would only reflect how many small requests a peer was
//! given, and the first one chosen would stay the fastest.
//!
//! Times are milliseconds of a monotonic clock.

use std::collections::{BTreeMap, BTreeSet};

use latency::Latency;
use throughput::Throughput;

use crate::backoff::Backoff;
use crate::id::{LogId, PublicKey};
use crate::log::catalog::progress::Progress;
use crate::object::sizes::MAX_SMALL_OBJECT_SIZE;

mod latency;
mod throughput;

/// Backoff after a failure. A peer in backoff is chosen only as a last resort.
const BACKOFF: Backoff<u64> = Backoff::new(500, 60_000);
/// How long a peer is banned after it sends invalid content.
const BAN_DURATION: u64 = 600_000;
/// An idle peer's estimates expire after this long, so that it is measured again. A first sample can mislead: a replica
/// has to read a large object before it first serves it.
const ESTIMATE_TTL: u64 = 3_000;
/// A request moves to another peer only if its estimated remaining time exceeds this.
const MIN_TAKEOVER_TIME: u64 = 3_000;
/// How many times faster another peer must be to take over a request.
const MIN_TAKEOVER_SPEEDUP: u64 = 4;

/// A catalog entry whose content is to be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedContent {
    /// The catalog.
    pub log: LogId,
    /// The entry's number.
    pub entry: u64,
    /// A replica lacked the content despite advertising it. The author is tried next, instead of each other replica.
    pub is_rare: bool,
    /// The author is at capacity. A replica that has the content is preferred, however fast the author is.
    pub spares_author: bool,
}

/// The content that a node advertises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Availability {
    /// All content: the node is the author.
    All,
    /// The content of these entries of this catalog.
    Of(LogId, Progress),
}

impl Availability {
    fn has(&self, wanted: WantedContent) -> bool {
        match self {
            Self::All => true,
            Self::Of(log, entries) => *log == wanted.log && entries.contains(wanted.entry) && !wanted.is_rare,
        }
    }
}

/// A content request to one peer.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The peer that serves it.
    pub peer: PublicKey,
    /// Requested bytes.
    len: u64,
    remaining: u64,
    started_at: u64,
    is_open: bool,
}

impl Request {
    fn is_small(&self) -> bool {
        self.len <= MAX_SMALL_OBJECT_SIZE
    }
}

/// One peer's estimates and failure state.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// For small content.
    latency: Latency,
    /// For large content.
    throughput: Throughput,
    /// The turn in which the peer was last chosen. Breaks ties round-robin.
    turn: u64,
    failures: u32,
    retry_at: u64,
    banned_until: u64,
}

/// How well a source suits a request. The lowest rank wins, and the fields are compared in their order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    lacks_content: bool,
    is_backing_off: bool,
    is_spared_author: bool,
    /// It has no room for another small request.
    is_full: bool,
    /// Costs within the same power of two are equal, so that similar peers alternate.
    cost_class: u32,
    in_flight: u64,
    last_turn: u64,
}

/// Chooses a peer for each content request, from the outcomes of earlier requests.
#[derive(Clone, Debug, Default)]
pub struct Balancer {
    peers: BTreeMap<PublicKey, Peer>,
    turns: u64,
}

/// The best estimates among all sources, which are assumed for unmeasured peers.
#[derive(Clone, Copy)]
struct Best {
    latency: u64,
    rate: u64,
}

impl Balancer {
    fn peer(&self, peer: &PublicKey) -> Peer {
        self.peers.get(peer).copied().unwrap_or_default()
    }

    fn best<'a>(&self, peers: impl Iterator<Item = &'a PublicKey>, now: u64) -> Best {
        let unknown = Best { latency: u64::MAX, rate: throughput::DEFAULT_RATE };
        let best = peers.map(|peer| self.peer(peer)).fold(unknown, |best, peer| Best {
            latency: best.latency.min(peer.latency.estimate(now).unwrap_or(u64::MAX)),
            rate: best.rate.max(peer.throughput.rate(now).unwrap_or_default()),
        });
        if best.latency == u64::MAX { Best { latency: latency::DEFAULT_LATENCY, ..best } } else { best }
    }

    /// Chooses one of `sources` for a request of `len` bytes, excluding those already `tried`.
    pub fn choose(
        &mut self,
        sources: &BTreeMap<PublicKey, Availability>,
        tried: &BTreeSet<PublicKey>,
        content: (WantedContent, u64),
        now: u64,
    ) -> Option<PublicKey> {
        let (wanted, len) = content;
        let best = self.best(sources.keys(), now);
        let rank = |(key, availability): &(&PublicKey, &Availability)| {
            let peer = self.peer(key);
            let (is_full, cost, in_flight) = match len <= MAX_SMALL_OBJECT_SIZE {
                true => (peer.latency.is_full(now), peer.latency.cost(best.latency, now), peer.latency.in_flight()),
                false => (false, peer.throughput.transfer_time(len, best.rate, now), peer.throughput.in_flight()),
            };
            Rank {
                lacks_content: !availability.has(wanted),
                is_backing_off: peer.retry_at > now,
                is_spared_author: wanted.spares_author && **availability == Availability::All,
                is_full,
                cost_class: cost.max(1).ilog2(),
                in_flight,
                last_turn: peer.turn,
            }
        };
        // A ban never excludes the author, which may be the only source of its next object.
        let is_eligible = |(key, availability): &(&PublicKey, &Availability)| {
            !tried.contains(*key) && (**availability == Availability::All || !self.is_banned(key, now))
        };
        let (&chosen, _) = sources.iter().filter(is_eligible).min_by_key(rank)?;
        self.turns += 1;
        self.peers.entry(chosen).or_default().turn = self.turns;
        Some(chosen)
    }

    /// Whether another source would complete `request` much sooner than its current peer.
    pub fn has_faster(
        &self,
        sources: &BTreeMap<PublicKey, Availability>,
        tried: &BTreeSet<PublicKey>,
        in_flight: (&Request, WantedContent),
        now: u64,
    ) -> bool {
        let (request, wanted) = in_flight;
        let best = self.best(sources.keys(), now);
        let current = match request.is_small() {
            // The cause of the delay is unknown, so assume that it lasts as long again.
            true => now.saturating_sub(request.started_at),
            // The bytes in flight already include the rest of this request.
            false => self.peer(&request.peer).throughput.transfer_time(0, best.rate, now),
        };
        let is_better = |(key, availability): (&PublicKey, &Availability)| {
            let peer = self.peer(key);
            let time = match request.is_small() {
                true => peer.latency.expected(best.latency, now) / latency::MICROS_PER_MS,
                false => peer.throughput.transfer_time(request.remaining, best.rate, now),
            };
            *key != request.peer
                && availability.has(wanted)
                && !tried.contains(key)
                && !self.is_banned(key, now)
                && peer.retry_at <= now
                && time.saturating_mul(MIN_TAKEOVER_SPEEDUP) < current
        };
        current > MIN_TAKEOVER_TIME && sources.iter().any(is_better)
    }

    /// Starts tracking a request to `peer` for `len` bytes.
    pub fn ask(&mut self, peer: PublicKey, len: u64, now: u64) -> Request {
        let request = Request { peer, len, remaining: len, started_at: now, is_open: true };
        let peer = self.peers.entry(peer).or_default();
        match request.is_small() {
            true => peer.latency.started(now),
            false => peer.throughput.started(len, now),
        }
        request
    }

    /// Records received bytes and resets the peer's backoff. Ends the request once it is complete.
    pub fn received(&mut self, request: &mut Request, bytes: u64, now: u64) {
        let peer = self.peers.entry(request.peer).or_default();
        request.remaining = request.remaining.saturating_sub(bytes);
        peer.failures = 0;
        peer.retry_at = 0;
        match request.is_small() {
            true => peer.latency.received(now),
            false => peer.throughput.received(bytes, now),
        }
        if request.remaining == 0 {
            self.end(request, now);
        }
    }

    /// Ends a request, complete or not. Idempotent.
    pub fn end(&mut self, request: &mut Request, now: u64) {
        let Some(peer) = self.peers.get_mut(&request.peer).filter(|_| std::mem::take(&mut request.is_open)) else {
            return;
        };
        let elapsed = (request.remaining == 0).then(|| now.saturating_sub(request.started_at));
        match request.is_small() {
            true => peer.latency.ended(elapsed, now),
            false => peer.throughput.ended(request.remaining, now),
        }
    }

    /// Records a failed request, and backs off from `peer` exponentially.
    pub fn failed(&mut self, peer: PublicKey, now: u64) {
        let peer = self.peers.entry(peer).or_default();
        let backoff = BACKOFF.delay(peer.failures);
        peer.failures = peer.failures.saturating_add(1);
        peer.retry_at = now.saturating_add(backoff);
    }

    /// Bans `peer` for sending content that failed verification.
    pub fn ban(&mut self, peer: PublicKey, now: u64) {
        self.peers.entry(peer).or_default().banned_until = now.saturating_add(BAN_DURATION);
    }

    /// Whether `peer` is banned at `now`.
    pub fn is_banned(&self, peer: &PublicKey, now: u64) -> bool {
        self.peer(peer).banned_until > now
    }

    /// Drops the state of peers that are not in `sources`, unless they are banned or have requests in flight.
    pub fn prune(&mut self, sources: &BTreeMap<PublicKey, Availability>, now: u64) {
        let is_idle = |peer: &Peer| peer.latency.in_flight() == 0 && peer.throughput.is_idle();
        self.peers.retain(|key, peer| sources.contains_key(key) || !is_idle(peer) || peer.banned_until > now);
    }
}

#[cfg(test)]
mod tests;
