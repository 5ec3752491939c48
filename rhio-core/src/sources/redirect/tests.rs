use std::collections::{BTreeMap, BTreeSet};

use super::author::{FALLBACK_TTL, IDLE_TIMEOUT, MAX_CONTENT_TIMEOUT, MAX_ENTRIES, SLOW_REPLICA_TTL};
use super::subscriber::{BACKLOG_TIMEOUT, STALL_TIMEOUT};
use super::*;
use crate::id::{BlobHash, LogId, PublicKey};
use crate::log::catalog::progress::Progress;
use crate::log::total::Total;
use crate::object::sizes::LARGE_CONTENT;
use crate::sources::balancer::{Availability, WantedContent};

const LOG: LogId = LogId::from_bytes([5; 32]);
const LARGE: (BlobHash, u64) = (BlobHash::from_bytes([1; 32]), LARGE_CONTENT);
const IDLE: ReplicaCoverage = ReplicaCoverage::Behind { session_age: IDLE_TIMEOUT };

fn keys(count: usize) -> Vec<PublicKey> {
    (1..=255).filter_map(|fill| PublicKey::from_bytes([fill; 32]).ok()).take(count).collect()
}

fn request(subscriber: PublicKey, max_direct: u32) -> RedirectRequest<'static> {
    RedirectRequest { subscriber, scope: "", is_granted: true, max_direct }
}

fn replica(peer: PublicKey, coverage: ReplicaCoverage) -> ReplicaCandidate {
    ReplicaCandidate { peer, forwards: true, coverage }
}

/// Runs `check` on random subscribers, of which none, some or all are usable, and a random `max_direct`.
fn for_random_subscribers(check: impl Fn(u64, &[ReplicaCandidate], u32)) {
    let keys = keys(30);
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut peers = keys[..random.usize(1..=keys.len())].to_vec();
        random.shuffle(&mut peers);
        let (forwarding, current) = (random.u8(0..=4), random.u8(0..=4));
        let unusable = [IDLE, ReplicaCoverage::Lacking];
        let candidate = |peer| ReplicaCandidate {
            peer,
            forwards: random.u8(0..4) < forwarding,
            coverage: if random.u8(0..4) < current { ReplicaCoverage::Enough } else { unusable[random.usize(0..2)] },
        };
        let subscribers: Vec<_> = peers.into_iter().map(candidate).collect();
        check(seed, &subscribers, random.u32(1..=10));
    }
}

#[test]
fn a_subscriber_is_redirected_exactly_when_it_is_beyond_the_limit_and_an_earlier_subscriber_is_usable() {
    for_random_subscribers(|seed, subscribers, max| {
        let mut redirects = Redirects::default();
        for (place, subscriber) in subscribers.iter().enumerate() {
            let usable =
                subscribers[..place].iter().filter(|other| other.forwards && other.coverage == ReplicaCoverage::Enough);
            let usable: BTreeSet<_> = usable.map(|other| other.peer).collect();
            let request = request(subscriber.peer, max);
            let named = redirects.replicas(request, subscribers.iter().copied(), 0);
            let expected = if place < max as usize { 0 } else { usable.len().min(max as usize) };
            assert_eq!(named.len(), expected, "seed {seed}");
            assert!(named.iter().all(|peer| usable.contains(peer)), "seed {seed}");
            let answer = redirects.content(request, LARGE, subscribers.iter().copied(), 0);
            assert_eq!(
                answer == ContentDecision::Redirect,
                expected > 0,
                "large objects follow the same rule; seed {seed}"
            );
            let denied = RedirectRequest { is_granted: false, ..request };
            assert!(redirects.replicas(denied, subscribers.iter().copied(), 0).is_empty(), "seed {seed}");
        }
    });
}

#[test]
fn a_subscriber_that_falls_back_is_served_immediately_and_any_other_within_the_timeout() {
    for_random_subscribers(|seed, subscribers, max| {
        let (mut redirects, mut random) = (Redirects::default(), fastrand::Rng::with_seed(seed));
        let request = request(subscribers[subscribers.len() - 1].peer, max);
        let object = (LARGE.0, random.u64(LARGE_CONTENT..1 << 32));
        let falls_back_at = random.u64(0..2 * MAX_CONTENT_TIMEOUT);
        let mut now = 0;
        while redirects.content(request, object, subscribers.iter().copied(), now) == ContentDecision::Redirect {
            assert!(now < MAX_CONTENT_TIMEOUT && (now == 0 || now < falls_back_at), "seed {seed}");
            now += random.u64(2_000..20_000);
            if now >= falls_back_at {
                redirects.fall_back(request.subscriber, "", now);
            }
        }
        assert_eq!(
            redirects.content(request, object, subscribers.iter().copied(), now),
            ContentDecision::Serve,
            "seed {seed}"
        );
    });
}

#[test]
fn subscribers_are_spread_over_the_replicas() {
    let mut subscribers: Vec<_> = keys(60).into_iter().map(|peer| replica(peer, ReplicaCoverage::Enough)).collect();
    fastrand::Rng::with_seed(1).shuffle(&mut subscribers);
    let first = |subscriber: &ReplicaCandidate| {
        Redirects::default().replicas(request(subscriber.peer, 8), subscribers.clone(), 0)[0]
    };
    assert!(subscribers[8..].iter().map(first).collect::<BTreeSet<_>>().len() > 4);
}

#[test]
fn a_replica_that_is_behind_is_named_only_while_it_fetches() {
    let [first, second] = keys(2)[..] else { panic!("two keys") };
    let mut redirects = Redirects::default();
    let is_named = |redirects: &mut Redirects, coverage, now| {
        !redirects.replicas(request(second, 1), [replica(first, coverage)], now).is_empty()
    };
    assert!(is_named(&mut redirects, ReplicaCoverage::Behind { session_age: 0 }, 0), "it has just arrived");
    assert!(is_named(&mut redirects, ReplicaCoverage::Enough, 0) && is_named(&mut redirects, IDLE, IDLE_TIMEOUT - 1));
    assert!(!is_named(&mut redirects, IDLE, IDLE_TIMEOUT), "it is paused");
    redirects.transfer_started(first, IDLE_TIMEOUT);
    assert!(is_named(&mut redirects, IDLE, 9 * IDLE_TIMEOUT));
    redirects.transfer_ended(first, 9 * IDLE_TIMEOUT);
    assert!(
        is_named(&mut redirects, IDLE, 10 * IDLE_TIMEOUT - 1) && !is_named(&mut redirects, IDLE, 10 * IDLE_TIMEOUT)
    );
}

#[test]
fn a_transfer_falls_back_when_its_replica_leaves_and_is_not_redirected_again() {
    let [first, second] = keys(2)[..] else { panic!("two keys") };
    let (mut redirects, request, subscribers) =
        (Redirects::default(), request(second, 1), [replica(first, ReplicaCoverage::Enough)]);
    assert_eq!(redirects.content(request, (LARGE.0, LARGE.1 - 1), subscribers, 0), ContentDecision::Serve);
    assert_eq!(redirects.content(request, LARGE, subscribers, 0), ContentDecision::Redirect);
    assert_eq!(redirects.content(request, LARGE, [], 1), ContentDecision::Serve);
    assert_eq!(redirects.content(request, LARGE, subscribers, 2), ContentDecision::Serve);
    assert_eq!(
        redirects.content(request, (BlobHash::from_bytes([2; 32]), LARGE.1), subscribers, 2),
        ContentDecision::Redirect
    );
}

#[test]
fn a_fallback_covers_one_scope_and_expires() {
    let [first, second] = keys(2)[..] else { panic!("two keys") };
    let (mut redirects, request, subscribers) =
        (Redirects::default(), request(second, 1), [replica(first, ReplicaCoverage::Enough)]);
    redirects.fall_back(second, "", 0);
    assert_eq!(redirects.replicas(RedirectRequest { scope: "a.b", ..request }, subscribers, 0), [first]);
    assert!(redirects.replicas(request, subscribers, FALLBACK_TTL - 1).is_empty());
    assert_eq!(redirects.content(request, LARGE, subscribers, FALLBACK_TTL), ContentDecision::Redirect);
    let late = FALLBACK_TTL + 30_000;
    assert_eq!(redirects.content(request, LARGE, subscribers, late), ContentDecision::TimedOut);
    assert!(redirects.replicas(request, subscribers, late + SLOW_REPLICA_TTL - 1).is_empty());
    assert_eq!(redirects.replicas(request, subscribers, late + SLOW_REPLICA_TTL), [first]);
}

#[test]
fn an_author_that_cannot_track_another_fallback_serves_everyone() {
    let [first, second] = keys(2)[..] else { panic!("two keys") };
    let mut redirects = Redirects::default();
    (0..=MAX_ENTRIES).for_each(|scope| redirects.fall_back(first, &scope.to_string(), 0));
    assert!(!redirects.is_direct(first, &MAX_ENTRIES.to_string(), 0));
    assert!(redirects.replicas(request(second, 1), [replica(first, ReplicaCoverage::Enough)], 0).is_empty());
}

#[test]
fn a_stream_replica_needs_most_of_the_log() {
    let total = |items| Total { items, bytes: 0 };
    let is_enough =
        |stored, whole| ReplicaCoverage::of_stream(Some(total(stored)), total(whole)) == ReplicaCoverage::Enough;
    assert!(is_enough(0, 10_000) && is_enough(90_000_000, 100_000_000));
    assert!(!is_enough(0, 10_001) && !is_enough(89_000_000, 100_000_000));
    assert_eq!(ReplicaCoverage::of_stream(None, total(0)), ReplicaCoverage::Lacking);
}

/// One connected replica that has the first `count` entries.
fn connected(peer: PublicKey, count: u64) -> BTreeMap<PublicKey, Availability> {
    let mut entries = Progress::default();
    (0..count).for_each(|entry| entries.insert(entry));
    BTreeMap::from([(peer, Availability::Of(LOG, entries))])
}

fn wanted(entry: u64) -> WantedContent {
    WantedContent { log: LOG, entry, is_rare: false, spares_author: true }
}

fn referral(replicas: &[PublicKey]) -> Referral {
    let mut referral = Referral::default();
    referral.set(replicas, 0);
    referral
}

#[test]
fn a_subscriber_falls_back_once_when_no_named_replica_can_serve_it() {
    let [first, second, other] = keys(3)[..] else { panic!("three keys") };
    let (unnamed, none, both) = (connected(other, 1), BTreeSet::new(), BTreeSet::from([first, second]));
    assert!(!Referral::default().falls_back(&unnamed, &none, DIAL_TIMEOUT));

    let mut refused = referral(&[first, second]);
    assert!(!refused.falls_back(&unnamed, &[second].into(), 0));
    assert!(refused.falls_back(&unnamed, &none, 0) && !refused.falls_back(&unnamed, &none, 1));

    let mut silent = referral(&[first]);
    assert!(!silent.falls_back(&unnamed, &both, DIAL_TIMEOUT - 1));
    assert!(!silent.falls_back(&connected(first, 0), &both, DIAL_TIMEOUT));
    assert!(!silent.set(&[first], DIAL_TIMEOUT) && silent.falls_back(&unnamed, &both, DIAL_TIMEOUT));

    assert!(silent.set(&[second], DIAL_TIMEOUT) && !silent.falls_back(&connected(second, 1), &both, DIAL_TIMEOUT));
    silent.undelivered();
    assert!(silent.falls_back(&connected(second, 1), &both, DIAL_TIMEOUT));
}

#[test]
fn a_subscriber_defers_only_to_a_named_replica_that_is_connected_and_makes_progress() {
    let [first, other] = keys(2)[..] else { panic!("two keys") };
    assert!(!referral(&[first]).defers(&connected(other, 5), wanted(5), 1, 0));
    assert!(!referral(&[first]).defers(&connected(first, 6), wanted(5), 1, 0), "it has the object");
    let elsewhere = WantedContent { log: LogId::from_bytes([6; 32]), ..wanted(5) };
    assert!(!referral(&[first]).defers(&connected(first, 5), elsewhere, 1, 0));

    let mut referral = referral(&[first]);
    let mut defers = |count, entry, now| referral.defers(&connected(first, count), wanted(entry), 1, now);
    assert!(defers(5, 5, 0) && defers(5, 5, STALL_TIMEOUT - 1));
    assert!(!defers(5, 5, STALL_TIMEOUT) && !defers(5, 6, 9 * STALL_TIMEOUT), "a stall costs one wait");
    assert!(defers(6, 7, 9 * STALL_TIMEOUT));
}

#[test]
fn waits_for_a_slow_replica_do_not_add_up() {
    assert_eq!(Referral::default().deadline(0, 100, 0), None);
    let mut referral = referral(&keys(1));
    assert_eq!(referral.deadline(0, 100, 0), Some(BACKLOG_TIMEOUT));
    assert_eq!(referral.deadline(50, 200, BACKLOG_TIMEOUT - 1), Some(BACKLOG_TIMEOUT));
    assert_eq!(referral.deadline(99, 200, BACKLOG_TIMEOUT), None);
    assert_eq!(referral.deadline(100, 200, BACKLOG_TIMEOUT), Some(2 * BACKLOG_TIMEOUT), "it arrived later");
}
