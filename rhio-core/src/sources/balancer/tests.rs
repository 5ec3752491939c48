use proptest::prelude::*;

use super::*;

const LOG: LogId = LogId::from_bytes([5; 32]);
const MIB: u64 = 1 << 20;

fn key(fill: u8) -> PublicKey {
    p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
}

fn wanted(entry: u64) -> WantedContent {
    WantedContent { log: LOG, entry, is_rare: false, spares_author: false }
}

/// A replica with the first hundred entries, except entry 50.
fn replica() -> Availability {
    let mut stored = Progress::default();
    (0..100).filter(|entry| *entry != 50).for_each(|entry| stored.insert(entry));
    Availability::Of(LOG, stored)
}

/// The author and two replicas.
fn sources() -> BTreeMap<PublicKey, Availability> {
    BTreeMap::from([(key(1), Availability::All), (key(2), replica()), (key(3), replica())])
}

/// Fetches parts of 8 MiB, four at a time, from nodes with these rates in MiB/s. Returns how many each node sent.
fn fetch_parts(parts: usize, rates: &[(u8, u64)]) -> BTreeMap<u8, usize> {
    let (mut balancer, sources, tried) = (Balancer::default(), sources(), BTreeSet::new());
    let sources: BTreeMap<_, _> =
        sources.into_iter().filter(|(k, _)| rates.iter().any(|(node, _)| key(*node) == *k)).collect();
    let (mut sent, mut running, mut started) = (BTreeMap::new(), Vec::<(u8, Request)>::new(), 0);
    for now in (0..).step_by(10) {
        while running.len() < 4 && started < parts {
            let chosen = balancer.choose(&sources, &tried, (wanted(0), 8 * MIB), now).unwrap();
            let by = rates.iter().find(|(node, _)| key(*node) == chosen).unwrap().0;
            running.push((by, balancer.ask(chosen, 8 * MIB, now)));
            started += 1;
        }
        if running.is_empty() {
            return sent;
        }
        for (node, rate) in rates {
            // Concurrent requests to a node share its bandwidth.
            let Some((_, request)) = running.iter_mut().find(|(by, _)| by == node) else { continue };
            let bytes = (rate * MIB / 100).min(request.remaining);
            balancer.received(request, bytes, now);
            *sent.entry(*node).or_default() += usize::from(request.remaining == 0);
        }
        running.retain(|(_, request)| request.remaining > 0);
    }
    unreachable!()
}

#[test]
fn large_requests_are_shared_by_throughput() {
    let equal = fetch_parts(40, &[(1, 10), (2, 10)]);
    assert!(equal.values().all(|sent| (16..=24).contains(sent)), "{equal:?}");
    let unequal = fetch_parts(80, &[(1, 10), (2, 40)]);
    assert!(unequal[&2] > 2 * unequal[&1] && unequal[&1] > 0, "{unequal:?}");
}

/// The simulated path to a node that serves small objects.
#[derive(Clone, Copy, Debug)]
struct Path {
    node: u8,
    /// In milliseconds.
    rtt: u64,
    /// Maximum objects per millisecond.
    rate: u64,
    /// When the node becomes available.
    joins: u64,
}

/// Fetches small objects at the daemon's concurrency. Returns how many each node sent, and the elapsed time.
fn fetch_small(objects: usize, paths: &[Path]) -> (BTreeMap<u8, usize>, u64) {
    const CONCURRENCY: usize = 64;
    let (mut balancer, mut sources, tried) = (Balancer::default(), BTreeMap::new(), BTreeSet::new());
    let paths: BTreeMap<_, _> = paths.iter().map(|path| (key(path.node), path)).collect();
    let (mut sent, mut running, mut started) = (BTreeMap::new(), Vec::<(u64, u8, Request)>::new(), 0);
    // When each node sends its last queued response, in microseconds.
    let mut busy: BTreeMap<u8, u64> = BTreeMap::new();
    for now in 0.. {
        let joining = paths.iter().filter(|(_, path)| path.joins == now);
        sources.extend(joining.map(|(key, path)| (*key, if path.node == 1 { Availability::All } else { replica() })));
        while running.len() < CONCURRENCY && started < objects {
            let chosen = balancer.choose(&sources, &tried, (wanted(1), 10_000), now).unwrap();
            let path = paths[&chosen];
            let sends = busy.entry(path.node).or_default();
            *sends = (*sends).max(now * 1_000) + 1_000 / path.rate;
            running.push((*sends / 1_000 + path.rtt, path.node, balancer.ask(chosen, 10_000, now)));
            started += 1;
        }
        for (_, node, request) in running.iter_mut().filter(|(due, _, _)| *due <= now) {
            balancer.received(request, 10_000, now);
            *sent.entry(*node).or_default() += 1;
        }
        running.retain(|(_, _, request)| request.remaining > 0);
        if running.is_empty() && started == objects {
            return (sent, now);
        }
    }
    unreachable!()
}

const fn path(node: u8, rtt: u64) -> Path {
    Path { node, rtt, rate: 100, joins: 0 }
}

#[test]
fn small_requests_are_shared_at_equal_rtt_even_with_a_late_peer() {
    for rtt in [1, 30, 150] {
        let late = Path { joins: 3 * rtt, ..path(2, rtt) };
        let (sent, _) = fetch_small(2_000, &[path(1, rtt), late]);
        assert!(sent[&2] > 700, "{sent:?} with {rtt} ms");
    }
}

#[test]
fn small_requests_are_shared_by_peer_capacity() {
    let slow = Path { rate: 1, ..path(1, 5) };
    let (sent, took) = fetch_small(5_000, &[slow, Path { rate: 4, ..path(2, 5) }]);
    assert!((500..1_700).contains(&sent[&1]), "{sent:?}");
    assert!(took < 1_300, "{took} ms with both, 1000 at best");
}

#[test]
fn a_high_rtt_peer_does_not_slow_the_transfer() {
    let (_, alone) = fetch_small(5_000, &[path(1, 10)]);
    let (sent, both) = fetch_small(5_000, &[path(1, 10), path(2, 200)]);
    assert!(both < alone + 250, "{both} ms instead of {alone}");
    assert!(sent[&1] > 4_000 && sent[&2] > 0, "{sent:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// With any set of nodes, all objects arrive, and not much later than from the first node alone.
    #[test]
    fn more_nodes_are_never_much_worse_than_one(
        nodes in prop::collection::vec((1u64..300, 1u64..20, 0u64..500), 1..4),
    ) {
        let path = |(node, (rtt, rate, joins)): (u8, &(u64, u64, u64))| {
            Path { node, rtt: *rtt, rate: *rate, joins: if node == 1 { 0 } else { *joins } }
        };
        let paths: Vec<_> = (1..).zip(&nodes).map(path).collect();
        let (sent, took) = fetch_small(1_000, &paths);
        prop_assert_eq!(sent.values().sum::<usize>(), 1_000);
        let (_, alone) = fetch_small(1_000, &paths[..1]);
        let slowest = paths.iter().map(|path| path.rtt).max().unwrap();
        prop_assert!(took <= alone + alone / 4 + 2 * slowest, "{} ms instead of {}: {:?}", took, alone, sent);
    }
}

#[test]
fn peers_that_advertise_the_content_are_tried_first() {
    let (mut balancer, sources, mut tried) = (Balancer::default(), sources(), BTreeSet::new());
    for entry in [50, 100] {
        for now in 0..10 {
            assert_eq!(balancer.choose(&sources, &tried, (wanted(entry), 1), now), Some(key(1)), "replicas lack it");
        }
    }
    tried.insert(key(1));
    let second = balancer.choose(&sources, &tried, (wanted(100), 1), 10).unwrap();
    tried.insert(second);
    assert!(balancer.choose(&sources, &tried, (wanted(100), 1), 10).is_some_and(|third| third != second));
    assert_eq!(balancer.choose(&sources, &[1, 2, 3].map(key).into(), (wanted(100), 1), 10), None);
    let other = WantedContent { log: LogId::from_bytes([6; 32]), ..wanted(0) };
    assert_eq!(balancer.choose(&sources, &BTreeSet::new(), (other, 1), 10), Some(key(1)), "of another catalog");
}

#[test]
fn an_author_at_capacity_is_the_last_resort() {
    let (mut balancer, sources, tried) = (Balancer::default(), sources(), BTreeSet::new());
    let redirected = |entry| (WantedContent { spares_author: true, ..wanted(entry) }, 1);
    for _ in 0..50 {
        let chosen = balancer.choose(&sources, &tried, redirected(1), 0).unwrap();
        assert_ne!(chosen, key(1));
        balancer.ask(chosen, 1, 0);
    }
    assert_eq!(balancer.choose(&sources, &tried, redirected(50), 0), Some(key(1)), "replicas lack it");
    balancer.failed(key(2), 0);
    balancer.ban(key(3), 0);
    assert_eq!(balancer.choose(&sources, &tried, redirected(1), 0), Some(key(1)));
}

#[test]
fn a_replica_miss_falls_back_to_the_author_and_starts_backoff() {
    let (mut balancer, sources) = (Balancer::default(), sources());
    let asked = std::iter::from_fn(|| balancer.choose(&sources, &BTreeSet::new(), (wanted(1), 1), 0));
    let replica = asked.take(9).find(|peer| *peer != key(1)).expect("peers alternate");
    balancer.failed(replica, 0);
    let (rare, tried) = (WantedContent { is_rare: true, ..wanted(1) }, BTreeSet::from([replica]));
    for now in 0..BACKOFF.min {
        assert_eq!(balancer.choose(&sources, &tried, (rare, 1), now), Some(key(1)));
        assert_ne!(balancer.choose(&sources, &BTreeSet::new(), (wanted(2), 1), now), Some(replica));
    }
    let later = std::iter::from_fn(|| balancer.choose(&sources, &BTreeSet::new(), (wanted(2), 1), BACKOFF.min));
    assert!(later.take(9).any(|peer| peer == replica));
}

#[test]
fn a_ban_excludes_replicas_but_not_the_author() {
    let (mut balancer, sources) = (Balancer::default(), sources());
    (1..=3).for_each(|node| balancer.ban(key(node), 0));
    balancer.prune(&BTreeMap::new(), 1);
    for now in [1, BAN_DURATION - 1] {
        assert_eq!(balancer.choose(&sources, &BTreeSet::new(), (wanted(1), 1), now), Some(key(1)));
    }
    assert_eq!(balancer.choose(&sources, &BTreeSet::from([key(1)]), (wanted(1), 1), BAN_DURATION - 1), None);
    assert!(balancer.choose(&sources, &BTreeSet::from([key(1)]), (wanted(1), 1), BAN_DURATION).is_some());
}

#[test]
fn a_peer_in_backoff_is_the_last_resort() {
    let (mut balancer, sources) = (Balancer::default(), sources());
    balancer.failed(key(1), 0);
    for now in 0..10 {
        assert_ne!(balancer.choose(&sources, &BTreeSet::new(), (wanted(1), 1), now), Some(key(1)));
    }
    assert_eq!(balancer.choose(&sources, &[2, 3].map(key).into(), (wanted(1), 1), 10), Some(key(1)));
}

#[test]
fn a_faster_peer_takes_over_a_slow_request() {
    let (mut balancer, sources, tried) = (Balancer::default(), sources(), BTreeSet::new());
    let (mut slow, mut fast) = (balancer.ask(key(1), 8 * MIB, 0), balancer.ask(key(2), 8 * MIB, 0));
    for now in (0..1_000).step_by(100) {
        balancer.received(&mut slow, 10_000, now);
        balancer.received(&mut fast, 8 * MIB / 10, now);
    }
    balancer.end(&mut fast, 1_000);
    let has_faster = |request: &Request, entry| balancer.has_faster(&sources, &tried, (request, wanted(entry)), 1_000);
    assert!(has_faster(&slow, 1) && !has_faster(&fast, 1));
    assert!(!has_faster(&slow, 100), "no other peer advertises it");
    // A stalled peer counts as slow, regardless of its earlier rate.
    let silent = balancer.ask(key(2), 8 * MIB, 2_000);
    assert!(balancer.has_faster(&sources, &tried, (&silent, wanted(1)), 6_000));
}

#[test]
fn a_small_request_moves_away_from_a_stalled_peer() {
    let (mut balancer, sources, tried) = (Balancer::default(), sources(), BTreeSet::new());
    let silent = balancer.ask(key(2), 1_000, 0);
    for now in 0..5_000 {
        let mut other = balancer.ask(key(1), 1_000, now);
        balancer.received(&mut other, 1_000, now + 1);
        assert_eq!(balancer.has_faster(&sources, &tried, (&silent, wanted(1)), now), now > MIN_TAKEOVER_TIME);
    }
    for _ in 0..100 {
        assert_ne!(balancer.choose(&sources, &tried, (wanted(1), 1_000), 5_000), Some(key(2)));
    }
}
