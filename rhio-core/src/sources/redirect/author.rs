//! The author's side: which subscribers it serves, and which replicas it names to the others.

use std::collections::BTreeMap;

use crate::id::{BlobHash, PublicKey};
use crate::log::total::Total;
use crate::object::sizes::LARGE_CONTENT;
use crate::sources::providers::distance;

/// How long the author serves a subscriber that has found no replica.
pub(super) const FALLBACK_TTL: u64 = 120_000;
/// The same for a subscriber whose replicas were too slow, because finding that out took a whole timeout.
pub(super) const SLOW_REPLICA_TTL: u64 = 600_000;
/// A bucket replica that is behind and requests nothing for this long is paused or stuck. It has to exceed the 6 s by
/// which advertisements lag.
pub(super) const IDLE_TIMEOUT: u64 = 10_000;
/// A subscriber waits for a large object this long, plus the time that the object takes at the minimum rate.
const BASE_CONTENT_TIMEOUT: u64 = 20_000;
const MIN_BYTES_PER_MS: u64 = 4_000;
pub(super) const MAX_CONTENT_TIMEOUT: u64 = 300_000;
/// A replica can serve a stream if it lacks at most this many messages, or a tenth of them.
const MAX_STREAM_LAG: u64 = 10_000;
/// Bounds each table. While one is full, the author serves every subscriber that it cannot track.
pub(super) const MAX_ENTRIES: usize = 4096;

/// How much of what a subscriber wants another subscriber has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaCoverage {
    /// Enough to serve it.
    Enough,
    /// Not all objects. It is usable while it keeps fetching.
    Behind {
        /// How long it has been reading.
        session_age: u64,
    },
    /// Too little.
    Lacking,
}

impl ReplicaCoverage {
    /// Of a stream with `whole` messages, by the replica's advertisement.
    pub fn of_stream(advertised: Option<Total>, whole: Total) -> Self {
        let lag = advertised.map(|stored| whole.items.saturating_sub(stored.items));
        if lag.is_some_and(|lag| lag <= MAX_STREAM_LAG.max(whole.items / 10)) { Self::Enough } else { Self::Lacking }
    }

    /// Of a bucket with `whole` catalog entries, by the replica's advertisement.
    pub fn of_bucket(advertised: Option<Total>, whole: Total, session_age: u64) -> Self {
        if advertised.is_some_and(|stored| stored.items >= whole.items) {
            Self::Enough
        } else {
            Self::Behind { session_age }
        }
    }
}

/// A peer that reads the log from the author now.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaCandidate {
    pub peer: PublicKey,
    /// It has offered, on its current connection, to forward the author's data.
    pub forwards: bool,
    pub coverage: ReplicaCoverage,
}

/// A subscriber that asks the author for data.
#[derive(Clone, Copy, Debug)]
pub struct RedirectRequest<'a> {
    pub subscriber: PublicKey,
    /// Its subject filter; empty for a bucket.
    pub scope: &'a str,
    /// The forwarding grant lets replicas serve it.
    pub is_granted: bool,
    /// How many subscribers the author serves regardless of replicas.
    pub max_direct: u32,
}

/// The answer to a request for an object's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentDecision {
    Serve,
    /// Send it, because the replicas have not delivered it in time.
    TimedOut,
    /// Refuse it, so that the subscriber fetches it from a replica.
    Redirect,
}

/// A replica's content requests.
#[derive(Clone, Copy, Debug, Default)]
struct Activity {
    in_flight: u32,
    /// When one last ended, or the replica was last seen up to date.
    last: u64,
}

impl Activity {
    fn is_recent(&self, now: u64) -> bool {
        self.in_flight > 0 || now < self.last.saturating_add(IDLE_TIMEOUT)
    }
}

/// A large object that a subscriber was redirected for.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// `None` once the author serves it: a transfer that has fallen back is not interrupted again.
    deadline: Option<u64>,
    last_request: u64,
}

/// What the author of one publication remembers of its subscribers.
#[derive(Clone, Debug, Default)]
pub struct Redirects {
    /// Until when a subscriber is served, by scope.
    direct: BTreeMap<(PublicKey, String), u64>,
    activity: BTreeMap<PublicKey, Activity>,
    waits: BTreeMap<(PublicKey, BlobHash), Wait>,
}

impl Redirects {
    /// The replicas that the subscriber is to use, best first. If there is none, the author serves it.
    ///
    /// `subscribers` are in order of arrival. Only earlier ones are named, so no two subscribers wait for each other. A
    /// subscriber that is not listed comes last.
    pub fn replicas(
        &mut self,
        request: RedirectRequest<'_>,
        subscribers: impl IntoIterator<Item = ReplicaCandidate>,
        now: u64,
    ) -> Vec<PublicKey> {
        self.direct.retain(|_, until| now < *until);
        self.activity.retain(|_, activity| activity.is_recent(now));
        if !request.is_granted
            || self.is_direct(request.subscriber, request.scope, now)
            || self.direct.len() >= MAX_ENTRIES
        {
            return Vec::new();
        }
        let max_direct = request.max_direct as usize;
        let mut earlier = 0;
        let mut replicas = Vec::new();
        for candidate in subscribers.into_iter().take_while(|candidate| candidate.peer != request.subscriber) {
            earlier += 1;
            if self.is_usable(candidate, now) {
                replicas.push(candidate.peer);
            }
            if replicas.len() >= max_direct {
                break;
            }
        }
        if earlier < max_direct {
            return Vec::new();
        }
        // Each subscriber has its own order, which spreads the load.
        replicas.sort_by_key(|peer| distance(&request.subscriber, peer));
        replicas
    }

    fn is_usable(&mut self, ReplicaCandidate { peer, forwards, coverage }: ReplicaCandidate, now: u64) -> bool {
        match coverage {
            _ if !forwards => false,
            ReplicaCoverage::Enough => {
                // It has the idle timeout to react to the next object.
                self.activity.entry(peer).or_default().last = now;
                true
            }
            ReplicaCoverage::Behind { session_age } => session_age < IDLE_TIMEOUT || self.activity.contains_key(&peer),
            ReplicaCoverage::Lacking => false,
        }
    }

    /// Serves this subscriber's next requests. A bucket subscriber asks for that when it finds no replica. A stream
    /// subscriber only subscribes again, so the author calls this as it redirects one.
    pub fn fall_back(&mut self, subscriber: PublicKey, scope: &str, now: u64) {
        self.serve_until((subscriber, scope.to_owned()), now.saturating_add(FALLBACK_TTL));
    }

    fn serve_until(&mut self, key: (PublicKey, String), until: u64) {
        if self.direct.len() < MAX_ENTRIES || self.direct.contains_key(&key) {
            let known = self.direct.entry(key).or_default();
            *known = until.max(*known);
        }
    }

    /// Whether the subscriber has [fallen back](Self::fall_back) lately.
    pub fn is_direct(&self, subscriber: PublicKey, scope: &str, now: u64) -> bool {
        self.direct.get(&(subscriber, scope.to_owned())).is_some_and(|until| now < *until)
    }

    /// Answers a request for content of `size` bytes. Small objects are never refused: a retry would cost more than the
    /// transfer, so the subscriber [defers](super::Referral) them itself.
    pub fn content(
        &mut self,
        request: RedirectRequest<'_>,
        object: (BlobHash, u64),
        subscribers: impl IntoIterator<Item = ReplicaCandidate>,
        now: u64,
    ) -> ContentDecision {
        let (hash, size) = object;
        if size < LARGE_CONTENT {
            return ContentDecision::Serve;
        }
        self.waits.retain(|_, wait| now < wait.last_request.saturating_add(FALLBACK_TTL));
        let key = (request.subscriber, hash);
        let has_replicas = !self.replicas(request, subscribers, now).is_empty();
        if !self.waits.contains_key(&key) && (!has_replicas || self.waits.len() >= MAX_ENTRIES) {
            return ContentDecision::Serve;
        }
        let timeout = BASE_CONTENT_TIMEOUT.saturating_add(size / MIN_BYTES_PER_MS).min(MAX_CONTENT_TIMEOUT);
        let new = Wait { deadline: Some(now.saturating_add(timeout)), last_request: now };
        let wait = self.waits.entry(key).or_insert(new);
        wait.last_request = now;
        if has_replicas && wait.deadline.is_some_and(|deadline| now < deadline) {
            return ContentDecision::Redirect;
        }
        if wait.deadline.take().is_none() || !has_replicas {
            return ContentDecision::Serve;
        }
        self.serve_until((request.subscriber, request.scope.to_owned()), now.saturating_add(SLOW_REPLICA_TTL));
        ContentDecision::TimedOut
    }

    /// A subscriber requests content, which shows that it is not paused.
    pub fn transfer_started(&mut self, subscriber: PublicKey, now: u64) {
        self.activity.retain(|_, activity| activity.is_recent(now));
        self.activity.entry(subscriber).or_default().in_flight += 1;
    }

    /// That request has ended, in any way.
    pub fn transfer_ended(&mut self, subscriber: PublicKey, now: u64) {
        if let Some(activity) = self.activity.get_mut(&subscriber) {
            *activity = Activity { in_flight: activity.in_flight.saturating_sub(1), last: now };
        }
    }
}
