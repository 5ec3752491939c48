//! Chooses the provider of an author's logs: the author if possible, else a replica.
//!
//! When a replica reports a gap at the next operation, the subscriber tries the other replicas in turn. Only if all
//! report it does the subscriber skip what the author has declared gone (see [`crate::peers::grant::RetainedRange`]), and
//! only to the end of the shortest gap. If that replica also lacks what follows, its gap is extended and the others are
//! tried again. If the author has not declared the data gone, the subscriber waits and then retries all replicas.
//!
//! A replica can itself be stalled, as are subscribers that pull from each other. One that delivered nothing new is
//! therefore retried only after the other replicas and then the author, even if the author was at capacity.

use std::collections::{BTreeMap, BTreeSet};

use crate::backoff::Backoff;
use crate::id::{LogId, OpSeq, PublicKey};

/// Backoff after a failure, in milliseconds.
const BACKOFF: Backoff<u64> = Backoff::new(500, 60_000);
/// How long a peer is banned after it sends invalid data, in milliseconds.
const BAN_DURATION: u64 = 600_000;
/// How long an author is avoided after it redirects the subscriber, in milliseconds.
const REDIRECT_TTL: u64 = 3_600_000;
/// Exhausted replicas after which a redirected subscriber falls back to the author, which serves it if it returns soon.
const MAX_EXHAUSTED: usize = 3;
/// Delay before a gap that no replica can fill is retried, in milliseconds.
const GAP_RETRY_DELAY: u64 = 5_000;

/// The operations `from..until` of a log, which a replica lacks entirely or in part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The log.
    pub log: LogId,
    /// The first missing operation, which is the subscriber's next.
    pub from: OpSeq,
    /// The first operation after the gap.
    pub until: OpSeq,
}

/// The provider to pull from next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The chosen replica.
    pub peer: PublicKey,
    /// The gap that all available replicas share. Within it, the subscriber may skip what the author has declared gone.
    pub agreed: Option<Gap>,
}

/// One provider's retry state.
#[derive(Clone, Copy, Debug, Default)]
struct PeerState {
    /// The end of its backoff or ban.
    retry_at: u64,
    failures: u32,
    /// When it was last chosen, for round-robin.
    chosen_at: u64,
    /// Where its data resumes after the blocking gap, if it has reported that gap.
    gap_end: Option<OpSeq>,
    /// It delivered nothing new in the current round.
    is_exhausted: bool,
}

#[derive(Clone, Copy, Debug)]
struct BlockingGap {
    log: LogId,
    from: OpSeq,
    /// Once all replicas have reported the gap, the end of the range that they all lack.
    agreed: Option<OpSeq>,
    /// No replica is chosen before this time.
    retry_at: u64,
}

/// The provider selection state for one author. Times are milliseconds of a monotonic clock.
#[derive(Clone, Debug)]
pub struct Providers {
    author: PublicKey,
    me: PublicKey,
    peers: BTreeMap<PublicKey, PeerState>,
    blocking: Option<BlockingGap>,
    /// The most recently chosen replica.
    last: Option<PublicKey>,
    /// When the author's redirect expires.
    redirected_until: u64,
}

impl Providers {
    /// Creates the initial state for the subscriber `me`.
    pub fn new(author: PublicKey, me: PublicKey) -> Self {
        Self { author, me, peers: BTreeMap::new(), blocking: None, last: None, redirected_until: 0 }
    }

    fn state(&self, peer: &PublicKey) -> PeerState {
        self.peers.get(peer).copied().unwrap_or_default()
    }

    fn is_available(&self, peer: &PublicKey, now: u64) -> bool {
        self.state(peer).retry_at <= now
    }

    /// Whether to pull from the author if it is reachable.
    pub fn prefers_author(&self, now: u64) -> bool {
        self.is_available(&self.author, now)
    }

    /// The time until the author may be tried again, in milliseconds.
    pub fn author_backoff(&self, now: u64) -> u64 {
        self.state(&self.author).retry_at.saturating_sub(now)
    }

    /// Whether the subscriber is waiting to retry a gap that no replica could fill.
    pub fn is_stuck(&self, now: u64) -> bool {
        self.blocking.is_some_and(|blocking| blocking.retry_at > now)
    }

    /// Chooses the next of `replicas`, never the author. Returns `None` if none can help now.
    ///
    /// `advertisers` have priority, but none has it twice in a row, because an advertisement may be false. Each
    /// subscriber breaks ties in a different order.
    pub fn choose(
        &mut self,
        replicas: &BTreeSet<PublicKey>,
        advertisers: &BTreeSet<PublicKey>,
        now: u64,
    ) -> Option<Choice> {
        // Drop the state of departed replicas, unless they are banned or in backoff.
        self.peers.retain(|peer, state| *peer == self.author || replicas.contains(peer) || state.retry_at > now);
        if self.is_stuck(now) {
            return None;
        }
        let available: Vec<_> =
            replicas.iter().filter(|peer| **peer != self.author && self.is_available(peer, now)).collect();
        let all_exhausted = !available.is_empty() && available.iter().all(|peer| self.state(peer).is_exhausted);
        let exhausted_count = self.peers.values().filter(|state| state.is_exhausted).count();
        if all_exhausted || (self.is_crowded(now) && exhausted_count >= MAX_EXHAUSTED) {
            self.peers.values_mut().for_each(|state| state.is_exhausted = false);
            if self.fall_back_to_author(now) {
                return None;
            }
        }
        let has_priority = |peer: &PublicKey| advertisers.contains(peer) && self.last != Some(*peer);
        let rank = |peer: &&&PublicKey| {
            let state = self.state(peer);
            (state.is_exhausted, !has_priority(peer), state.chosen_at, distance(&self.me, peer))
        };
        if let Some(peer) = available.iter().filter(|peer| self.state(peer).gap_end.is_none()).min_by_key(rank) {
            return Some(self.select(**peer, None, now));
        }
        let gap_end = |peer: &&PublicKey| self.state(peer).gap_end.map(|until| (until, **peer));
        let (until, peer) = available.iter().filter_map(gap_end).min()?;
        // A gap is not agreed until a redirecting author has been tried too.
        if self.fall_back_to_author(now) {
            return None;
        }
        let blocking = self.blocking.as_mut()?;
        blocking.agreed = Some(until);
        let gap = Gap { log: blocking.log, from: blocking.from, until };
        Some(self.select(peer, Some(gap), now))
    }

    /// Cancels the author's redirect, so that the author is tried next. Returns whether there was one.
    fn fall_back_to_author(&mut self, now: u64) -> bool {
        let was_redirected = std::mem::take(&mut self.redirected_until) > now;
        if was_redirected {
            self.peers.entry(self.author).or_default().retry_at = 0;
        }
        was_redirected
    }

    fn select(&mut self, peer: PublicKey, agreed: Option<Gap>, now: u64) -> Choice {
        self.peers.entry(peer).or_default().chosen_at = now;
        self.last = Some(peer);
        Choice { peer, agreed }
    }

    /// Records that `peer` delivered data, which resets its backoff.
    pub fn served(&mut self, peer: PublicKey) {
        let state = self.peers.entry(peer).or_default();
        state.failures = 0;
        state.retry_at = 0;
    }

    /// Records a failed connection or request, and backs off from `peer` exponentially.
    pub fn failed(&mut self, peer: PublicKey, now: u64) {
        let state = self.peers.entry(peer).or_default();
        let backoff = BACKOFF.delay(state.failures);
        state.failures = state.failures.saturating_add(1);
        state.retry_at = now.saturating_add(backoff);
    }

    /// Records that `peer` delivered nothing new for a while, so that the others are tried first.
    pub fn exhausted(&mut self, peer: PublicKey, now: u64) {
        self.failed(peer, now);
        self.peers.entry(peer).or_default().is_exhausted = true;
    }

    /// Records that the author is at capacity and has redirected this subscriber to replicas.
    pub fn crowded(&mut self, now: u64) {
        self.peers.values_mut().for_each(|state| state.is_exhausted = false);
        self.redirected_until = now.saturating_add(REDIRECT_TTL);
        self.peers.entry(self.author).or_default().retry_at = self.redirected_until;
    }

    /// Whether the author's redirect is in effect.
    pub fn is_crowded(&self, now: u64) -> bool {
        now < self.redirected_until
    }

    /// Bans `peer` for sending data that failed verification.
    pub fn ban(&mut self, peer: PublicKey, now: u64) {
        self.peers.entry(peer).or_default().retry_at = now.saturating_add(BAN_DURATION);
    }

    /// Records that `peer` lacks the next operations. Returns whether another replica may have them. If not, selection
    /// pauses for a while.
    pub fn lacks(&mut self, peer: PublicKey, gap: Gap, now: u64) -> bool {
        let Gap { log, from, until } = gap;
        // Skipping an agreed gap is not progress until an operation after it arrives.
        let continues =
            |blocking: &BlockingGap| blocking.from == from || blocking.agreed.is_some_and(|agreed| from <= agreed);
        let blocking = match &mut self.blocking {
            Some(blocking) if blocking.log == log && blocking.from <= from && continues(blocking) => blocking,
            _ => {
                self.clear_gaps();
                self.blocking.insert(BlockingGap { log, from, agreed: None, retry_at: 0 })
            }
        };
        if blocking.agreed.take().is_some_and(|agreed| from < agreed) {
            // The author has not declared the range gone.
            blocking.retry_at = now.saturating_add(GAP_RETRY_DELAY);
            self.clear_gaps();
            return false;
        }
        self.peers.entry(peer).or_default().gap_end = Some(until);
        true
    }

    fn clear_gaps(&mut self) {
        self.peers.values_mut().for_each(|state| state.gap_end = None);
    }
}

/// The XOR distance between two keys. Sorting by it gives each node a different order of peers.
pub fn distance(one: &PublicKey, other: &PublicKey) -> [u8; 32] {
    let mut distance = *one.as_bytes();
    let other = other.as_bytes();
    distance.iter_mut().zip(other).for_each(|(byte, other)| *byte ^= other);
    distance
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: LogId = LogId::from_bytes([5; 32]);

    /// No advertisers.
    const NONE: BTreeSet<PublicKey> = BTreeSet::new();

    fn key(fill: u8) -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    fn keys(fills: &[u8]) -> BTreeSet<PublicKey> {
        fills.iter().map(|fill| key(*fill)).collect()
    }

    fn gap(from: u64, until: u64) -> Gap {
        Gap { log: LOG, from: OpSeq(from), until: OpSeq(until) }
    }

    fn providers() -> Providers {
        Providers::new(key(1), key(9))
    }

    #[test]
    fn replicas_alternate_and_back_off_after_failures() {
        let (mut providers, replicas) = (providers(), keys(&[1, 2, 3]));
        let first = providers.choose(&replicas, &NONE, 10).unwrap().peer;
        let second = providers.choose(&replicas, &NONE, 11).unwrap().peer;
        assert_eq!(BTreeSet::from([first, second]), keys(&[2, 3]), "the author is not a replica");
        assert_eq!(providers.choose(&replicas, &NONE, 12).unwrap().peer, first);
        providers.failed(first, 13);
        assert_eq!([14, 15, 400].map(|now| providers.choose(&replicas, &NONE, now).unwrap().peer), [second; 3]);
        providers.failed(second, 500);
        assert_eq!(providers.choose(&replicas, &NONE, 505), None);
        assert_eq!(providers.choose(&replicas, &NONE, 513).unwrap().peer, first, "half a second later");
        providers.failed(first, 513);
        providers.failed(second, 1_000);
        assert_eq!(providers.choose(&replicas, &NONE, 1_500), None, "the backoff grows");
    }

    #[test]
    fn advertisers_have_priority_without_starving_other_replicas() {
        let (mut providers, replicas, advertisers) = (providers(), keys(&[2, 3, 4, 5]), keys(&[4]));
        let chosen: Vec<_> = (1..=6).map(|now| providers.choose(&replicas, &advertisers, now).unwrap().peer).collect();
        assert_eq!([chosen[0], chosen[2], chosen[4]], [key(4); 3]);
        let others: BTreeSet<_> = [chosen[1], chosen[3], chosen[5]].into();
        assert_eq!(others, keys(&[2, 3, 5]), "a false advertisement starves no replica");
    }

    #[test]
    fn an_exhausted_replica_is_retried_after_the_others_and_the_author() {
        let (mut providers, replicas, advertisers) = (providers(), keys(&[2, 3, 4]), keys(&[2, 3]));
        providers.crowded(0);
        // Two replicas pull from each other, and the third advertises nothing.
        let mut chosen = Vec::new();
        for now in [10_000, 20_000, 30_000] {
            let peer = providers.choose(&replicas, &advertisers, now).unwrap().peer;
            providers.served(peer);
            providers.exhausted(peer, now);
            chosen.push(peer);
        }
        assert_eq!((chosen[2], chosen.iter().copied().collect()), (key(4), replicas.clone()));
        assert!(!providers.prefers_author(39_999));
        assert_eq!(providers.choose(&replicas, &advertisers, 40_000), None);
        assert!(providers.prefers_author(40_000) && !providers.is_crowded(40_000));
        assert!(providers.choose(&replicas, &advertisers, 40_001).is_some(), "replicas are retried after the author");
    }

    #[test]
    fn falls_back_to_the_author_after_a_few_exhausted_replicas() {
        let (mut providers, replicas) = (providers(), keys(&[2, 3, 4, 5, 6, 7, 8]));
        for start in [0, 1_000_000] {
            providers.crowded(start);
            // Each replica advertises more data, and delivers none until it times out.
            let chosen = (1..).map_while(|n| {
                let now = start + n * 20_000;
                let peer = providers.choose(&replicas, &replicas, now)?.peer;
                providers.served(peer);
                providers.exhausted(peer, now);
                Some(peer)
            });
            assert_eq!(chosen.collect::<BTreeSet<_>>().len(), MAX_EXHAUSTED);
            assert!(providers.prefers_author(start + 80_000));
        }
    }

    #[test]
    fn subscribers_start_with_different_replicas() {
        let replicas = keys(&[2, 3, 4, 5, 6, 7, 8]);
        let first = |me| Providers::new(key(1), key(me)).choose(&replicas, &NONE, 1).unwrap().peer;
        let chosen: BTreeSet<_> = (10..50).map(first).collect();
        assert!(chosen.len() > 3, "{} of 7 replicas serve 40 subscribers", chosen.len());
    }

    #[test]
    fn a_ban_survives_a_disconnect() {
        let mut providers = providers();
        providers.ban(key(2), 0);
        assert_eq!(providers.choose(&keys(&[]), &NONE, 1), None);
        assert_eq!(providers.choose(&keys(&[2]), &NONE, BAN_DURATION - 1), None);
        assert!(providers.choose(&keys(&[2]), &NONE, BAN_DURATION).is_some());
    }

    #[test]
    fn a_gap_is_agreed_only_after_all_replicas_report_it() {
        let (mut providers, replicas) = (providers(), keys(&[2, 3, 4]));
        for until in [90, 50, 70] {
            let choice = providers.choose(&replicas, &NONE, 1).unwrap();
            assert_eq!(choice.agreed, None);
            assert!(providers.lacks(choice.peer, gap(10, until), 1));
        }
        let last = providers.choose(&replicas, &NONE, 2).unwrap();
        assert_eq!(last.agreed, Some(gap(10, 50)), "only the shortest gap");
        assert!(!providers.lacks(last.peer, gap(10, 50), 2), "the author has not declared it gone");
        assert_eq!(
            (providers.choose(&replicas, &NONE, GAP_RETRY_DELAY), providers.is_stuck(GAP_RETRY_DELAY)),
            (None, true)
        );
        assert_eq!(
            providers.choose(&replicas, &NONE, 2 + GAP_RETRY_DELAY).unwrap().agreed,
            None,
            "all replicas are retried"
        );
    }

    #[test]
    fn adjacent_gaps_merge_and_separate_gaps_do_not() {
        let (mut providers, replicas) = (providers(), keys(&[2]));
        let select = |providers: &mut Providers| providers.choose(&replicas, &NONE, 1).unwrap().agreed;
        assert_eq!(select(&mut providers), None);
        assert!(providers.lacks(key(2), gap(0, 10), 1));
        assert_eq!(select(&mut providers), Some(gap(0, 10)));
        assert!(providers.lacks(key(2), gap(10, 11), 1), "an adjacent gap");
        assert_eq!(select(&mut providers), Some(gap(0, 11)));
        assert!(providers.lacks(key(2), gap(12, 13), 1), "operation 11 was delivered");
        assert_eq!(select(&mut providers), Some(gap(12, 13)));
        assert!(!providers.lacks(key(2), gap(12, 13), 1));
    }

    #[test]
    fn replicas_with_consecutive_gaps_eventually_agree() {
        let (mut providers, replicas) = (providers(), keys(&[2, 3]));
        // Both lack operation 0 and records of 1 and 2. Each reports the next gap once the previous one is skipped.
        let mut skipped = 0;
        for _ in 0..12 {
            let Choice { peer, agreed } = providers.choose(&replicas, &NONE, 1).unwrap();
            skipped = agreed.map_or(0, |gap| gap.until.0);
            if skipped == 3 {
                break;
            }
            assert!(providers.lacks(peer, gap(skipped, skipped + 1), 1));
        }
        assert_eq!(skipped, 3);
    }

    #[test]
    fn the_author_is_avoided_until_its_redirect_expires() {
        let mut providers = providers();
        providers.crowded(10);
        assert!(!providers.prefers_author(11) && providers.is_crowded(11));
        assert_eq!(providers.author_backoff(10), REDIRECT_TTL);
        assert!(providers.prefers_author(10 + REDIRECT_TTL) && !providers.is_crowded(10 + REDIRECT_TTL));
    }

    #[test]
    fn a_redirecting_author_is_tried_before_a_gap_is_agreed() {
        let mut providers = providers();
        providers.crowded(0);
        assert!(providers.lacks(key(2), gap(3, 5), 1));
        assert_eq!((providers.choose(&keys(&[2]), &NONE, 2), providers.prefers_author(2)), (None, true));
        let agreed = providers.choose(&keys(&[2]), &NONE, 3).and_then(|choice| choice.agreed);
        assert_eq!(agreed, Some(gap(3, 5)), "the author did not respond");
    }

    #[test]
    fn the_author_is_not_preferred_during_backoff() {
        let mut providers = providers();
        assert!(providers.prefers_author(0));
        providers.failed(key(1), 0);
        assert!(!providers.prefers_author(1) && providers.prefers_author(500));
        providers.failed(key(1), 500);
        providers.served(key(1));
        assert!(providers.prefers_author(501));
    }
}
