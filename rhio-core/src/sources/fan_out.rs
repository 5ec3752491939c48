//! Limits the subscribers that an author serves directly, and redirects the others to replicas.
//!
//! A subscriber that returns soon after a redirect has found no replica, and is served. A redirect therefore costs a
//! request, but never loses a message.

#![allow(deprecated)]

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{BlobHash, PublicKey};
use crate::log::total::Total;
use crate::sources::providers::distance;
use crate::subject::Filter;
use crate::wire::frame::MAX_REFERRED;

/// The default number of subscribers that an author serves directly.
pub const DEFAULT_MAX_DIRECT: u32 = 8;
/// A subscriber that returns within this many milliseconds of a redirect has found no replica.
const REDIRECT_TTL: u64 = 120_000;
/// Maximum tracked redirects. At the limit, every subscriber is served.
const MAX_REDIRECTS: usize = 4096;
/// A replica can serve a log if it lacks at most this many items, or a tenth of them.
const MAX_LAG: u64 = 10_000;

/// The size in bytes from which the author serves content to a limited number of subscribers only. Subscribers that
/// lack this much search for replicas.
pub const LARGE_CONTENT: u64 = 16 << 20;
/// Maximum tracked blobs. Further blobs are served to every subscriber.
const MAX_CONTENTS: usize = 1_024;
/// How long a blob is tracked after its last request, in milliseconds.
const CONTENT_TTL: u64 = 600_000;
/// A redirected subscriber is served after this many milliseconds, plus the time that replicas need to fetch the
/// content at the minimum rate.
const BASE_CONTENT_TIMEOUT: u64 = 20_000;
const MIN_BYTES_PER_MS: u64 = 4_000;
const MAX_CONTENT_TIMEOUT: u64 = 300_000;
/// How long a subscriber is not redirected after such a timeout, in milliseconds. It probably cannot reach any replica.
const FALLBACK_TTL: u64 = 3_600_000;

/// The replicas from which `subscriber` should fetch small content; none if it is among the first `max` of
/// `subscribers`, which are in order of arrival. Only earlier `replicas` are named, so no two subscribers wait for each
/// other.
#[deprecated(note = "rhio no longer uses this; it redirects readers by one rule for messages and objects")]
pub fn referred(
    subscriber: &PublicKey,
    subscribers: &[PublicKey],
    replicas: &BTreeSet<PublicKey>,
    max: u32,
) -> Vec<PublicKey> {
    let index = subscribers.iter().position(|known| known == subscriber).filter(|index| *index >= max as usize);
    let earlier = subscribers.iter().take(index.unwrap_or(0)).copied();
    let mut named: Vec<_> = earlier.filter(|peer| replicas.contains(peer)).take(max as usize).collect();
    // Each subscriber has its own order, which spreads the load.
    named.sort_by_key(|peer| distance(subscriber, peer));
    named.truncate(MAX_REFERRED);
    named
}

/// Tracks which subscribers get large content from the author, and which are redirected. Times are as in [`FanOut`].
#[derive(Clone, Debug, Default)]
#[deprecated(note = "rhio no longer uses this; it redirects readers by one rule for messages and objects")]
pub struct Contents {
    contents: BTreeMap<BlobHash, ContentSubscribers>,
    /// The subscribers whose redirect timed out, and when.
    timed_out: BTreeMap<PublicKey, u64>,
}

#[derive(Clone, Debug, Default)]
struct ContentSubscribers {
    served: BTreeSet<PublicKey>,
    /// When each waiting subscriber was first redirected.
    redirected: BTreeMap<PublicKey, u64>,
    last_request: u64,
}

impl Contents {
    /// Whether the author, which serves `max` subscribers directly, sends this blob of `size` bytes to `subscriber`.
    pub fn serves(&mut self, subscriber: &PublicKey, content: (&BlobHash, u64), max: u32, now: u64) -> bool {
        let (hash, size) = content;
        if size < LARGE_CONTENT {
            return true;
        }
        self.contents.retain(|_, content| now < content.last_request.saturating_add(CONTENT_TTL));
        self.timed_out.retain(|_, since| now < since.saturating_add(FALLBACK_TTL));
        if !self.contents.contains_key(hash) && self.contents.len() >= MAX_CONTENTS {
            return true;
        }
        let content = self.contents.entry(*hash).or_default();
        content.last_request = now;
        let timeout = BASE_CONTENT_TIMEOUT.saturating_add(size / MIN_BYTES_PER_MS).min(MAX_CONTENT_TIMEOUT);
        let has_capacity = content.served.contains(subscriber) || content.served.len() < max as usize;
        let mut serves = has_capacity || self.timed_out.contains_key(subscriber);
        if !serves && now >= content.redirected.entry(*subscriber).or_insert(now).saturating_add(timeout) {
            serves = true;
            if self.timed_out.len() < MAX_REDIRECTS {
                self.timed_out.insert(*subscriber, now);
            }
        }
        if serves {
            content.redirected.remove(subscriber);
            content.served.insert(*subscriber);
        }
        serves
    }

    /// The nodes that were served the content for which `subscriber` is redirected.
    pub fn holders(&self, subscriber: &PublicKey) -> BTreeSet<PublicKey> {
        let redirected = self.contents.values().filter(|content| content.redirected.contains_key(subscriber));
        redirected.flat_map(|content| content.served.iter().copied()).collect()
    }
}

/// An author's recent redirects. Times are milliseconds of a monotonic clock.
#[derive(Clone, Debug, Default)]
#[deprecated(note = "rhio no longer uses this; it redirects readers by one rule for messages and objects")]
pub struct FanOut {
    redirected: BTreeMap<(PublicKey, String), u64>,
}

/// Whether a replica that has `held` of a log of size `whole` can serve it in place of the author.
#[deprecated(note = "rhio no longer uses this; it redirects readers by one rule for messages and objects")]
pub fn is_enough(held: Total, whole: Total) -> bool {
    let missing = whole.items.saturating_sub(held.items);
    missing <= MAX_LAG || missing <= whole.items / 10
}

impl FanOut {
    /// Whether this subscriber and filter were redirected recently.
    pub fn is_back(&self, subscriber: (&PublicKey, &Filter), now: u64) -> bool {
        self.redirected
            .get(&(*subscriber.0, subscriber.1.to_string()))
            .is_some_and(|at| now < at.saturating_add(REDIRECT_TTL))
    }

    /// Decides whether to redirect this subscriber and filter. `served` counts the other subscribers that the author
    /// currently serves, and `max` is its limit.
    pub fn sends_away(&mut self, subscriber: (&PublicKey, &Filter), load: (usize, u32), now: u64) -> bool {
        let (served, max) = load;
        self.redirected.retain(|_, at| now < at.saturating_add(REDIRECT_TTL));
        let request = (*subscriber.0, subscriber.1.to_string());
        if served < max as usize || self.redirected.remove(&request).is_some() || self.redirected.len() >= MAX_REDIRECTS
        {
            return false;
        }
        self.redirected.insert(request, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(fill: u8) -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    #[test]
    fn a_subscriber_beyond_the_limit_is_redirected_once_and_then_served() {
        let (mut fan_out, all) = (FanOut::default(), Filter::parse("a.>").unwrap());
        let subscriber = key(1);
        assert!(!fan_out.sends_away((&subscriber, &all), (7, 8), 0));
        assert!(fan_out.sends_away((&subscriber, &all), (8, 8), 0));
        assert!(fan_out.sends_away((&subscriber, &Filter::parse("a.b").unwrap()), (8, 8), 0), "another filter");
        assert!(
            fan_out.is_back((&subscriber, &all), REDIRECT_TTL - 1)
                && !fan_out.is_back((&subscriber, &all), REDIRECT_TTL)
        );
        assert!(!fan_out.sends_away((&subscriber, &all), (8, 8), REDIRECT_TTL - 1), "it found no replica");
        assert!(fan_out.sends_away((&subscriber, &all), (8, 8), REDIRECT_TTL), "the next request is redirected again");
        assert!(fan_out.sends_away((&subscriber, &all), (8, 8), 2 * REDIRECT_TTL), "the entry expired");
    }

    #[test]
    fn large_content_is_served_beyond_the_limit_after_a_timeout() {
        let (mut contents, hash, large) = (Contents::default(), BlobHash::from_bytes([1; 32]), LARGE_CONTENT);
        let mut serves = |n, size, now| contents.serves(&key(n), (&hash, size), 2, now);
        assert!(serves(1, large, 0) && serves(2, large, 0) && !serves(3, large, 0));
        assert!(serves(1, large, 10) && serves(3, large - 1, 10), "further parts and small content are served");
        let timeout = BASE_CONTENT_TIMEOUT + large / MIN_BYTES_PER_MS;
        assert!(!serves(3, large, timeout - 1) && serves(3, large, timeout) && serves(3, large, timeout + 1));
        assert!(!serves(4, large, timeout), "the timeout is per subscriber");
        assert!(serves(5, large, 2 * timeout + CONTENT_TTL), "the entry expired");
    }

    #[test]
    fn a_timed_out_subscriber_is_served_further_content_immediately() {
        let (mut contents, waited) = (Contents::default(), BASE_CONTENT_TIMEOUT + LARGE_CONTENT / MIN_BYTES_PER_MS);
        let mut serves =
            |n, hash, now| contents.serves(&key(n), (&BlobHash::from_bytes([hash; 32]), LARGE_CONTENT), 1, now);
        assert!(serves(1, 1, 0) && !serves(2, 1, 0) && serves(2, 1, waited));
        assert!(serves(1, 2, waited) && serves(2, 2, waited) && !serves(3, 2, waited));
        assert!(serves(1, 3, waited + FALLBACK_TTL) && !serves(2, 3, waited + FALLBACK_TTL), "the fallback expired");
    }

    #[test]
    fn redirects_name_the_nodes_that_were_served() {
        let mut contents = Contents::default();
        let mut asks = |n, hash, now| {
            contents.serves(&key(n), (&BlobHash::from_bytes([hash; 32]), LARGE_CONTENT), 1, now);
            contents.holders(&key(n))
        };
        assert!(asks(1, 1, 0).is_empty() && asks(2, 2, 0).is_empty(), "served directly");
        assert_eq!(asks(3, 1, 0), [key(1)].into());
        assert_eq!(asks(3, 2, 0), [key(1), key(2)].into());
        assert_eq!(asks(3, 1, MAX_CONTENT_TIMEOUT), [key(2)].into(), "the first blob timed out and is served");
    }

    #[test]
    fn referrals_name_a_few_of_the_earliest_replicas() {
        let subscribers: Vec<_> = (1..=20).map(key).collect();
        let all: BTreeSet<_> = subscribers.iter().copied().collect();
        assert!(
            referred(&key(8), &subscribers, &all, 8).is_empty() && referred(&key(21), &subscribers, &all, 8).is_empty()
        );
        for subscriber in &subscribers[8..] {
            let named = referred(subscriber, &subscribers, &all, 8);
            assert!(named.len() == MAX_REFERRED && named.iter().all(|peer| subscribers[..8].contains(peer)));
        }
        let some = BTreeSet::from([key(2), key(3)]);
        assert!(referred(&key(2), &subscribers, &some, 1).is_empty(), "the first subscriber does not forward");
        assert_eq!(referred(&key(4), &subscribers, &some, 1), [key(2)]);
    }

    #[test]
    fn a_replica_needs_most_of_the_log() {
        let total = |items| Total { items, bytes: 0 };
        assert!(is_enough(total(0), total(MAX_LAG)) && is_enough(total(90_000_000), total(100_000_000)));
        assert!(!is_enough(total(0), total(MAX_LAG + 1)) && !is_enough(total(89_000_000), total(100_000_000)));
    }
}
