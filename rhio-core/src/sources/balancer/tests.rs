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

/// A holder of the first hundred entries, but for one.
fn holder() -> Availability {
    let mut settled = Progress::default();
    (0..100).filter(|entry| *entry != 50).for_each(|entry| settled.insert(entry));
    Availability::Of(LOG, settled)
}

/// The author and two holders.
fn open() -> BTreeMap<PublicKey, Availability> {
    BTreeMap::from([(key(1), Availability::All), (key(2), holder()), (key(3), holder())])
}

/// Lets nodes send with these rates, in MiB a second, until parts of 8 MiB have come, four at a time. Returns how many
/// each one sent.
fn bring(parts: usize, rates: &[(u8, u64)]) -> BTreeMap<u8, usize> {
    let (mut spread, open, tried) = (Balancer::default(), open(), BTreeSet::new());
    let open: BTreeMap<_, _> = open.into_iter().filter(|(k, _)| rates.iter().any(|(of, _)| key(*of) == *k)).collect();
    let (mut sent, mut running, mut begun) = (BTreeMap::new(), Vec::<(u8, Request)>::new(), 0);
    for now in (0..).step_by(10) {
        while running.len() < 4 && begun < parts {
            let chosen = spread.choose(&open, &tried, (wanted(0), 8 * MIB), now).unwrap();
            let by = rates.iter().find(|(of, _)| key(*of) == chosen).unwrap().0;
            running.push((by, spread.ask(chosen, 8 * MIB, now)));
            begun += 1;
        }
        if running.is_empty() {
            return sent;
        }
        for (of, rate) in rates {
            // Who sends several at once shares its way among them.
            let Some((_, request)) = running.iter_mut().find(|(by, _)| by == of) else { continue };
            let bytes = (rate * MIB / 100).min(request.left);
            spread.came(request, bytes, now);
            *sent.entry(*of).or_default() += usize::from(request.left == 0);
        }
        running.retain(|(_, request)| request.left > 0);
    }
    unreachable!()
}

#[test]
fn nodes_that_are_equally_fast_send_equally_much_and_fast_ones_more() {
    let equal = bring(40, &[(1, 10), (2, 10)]);
    assert!(equal.values().all(|sent| (16..=24).contains(sent)), "{equal:?}");
    let unequal = bring(80, &[(1, 10), (2, 40)]);
    assert!(unequal[&2] > 2 * unequal[&1] && unequal[&1] > 0, "{unequal:?}");
}

/// A node on the way to which small objects are.
#[derive(Clone, Copy, Debug)]
struct Way {
    of: u8,
    /// Milliseconds there and back.
    delay: u64,
    /// Objects that it sends in a millisecond at most.
    rate: u64,
    /// When it can be asked for the first time.
    joins: u64,
}

/// Brings small objects, as many at once as rhio does. Returns how many each node sent, and how long it took.
fn bring_small(objects: usize, ways: &[Way]) -> (BTreeMap<u8, usize>, u64) {
    const AT_ONCE: usize = 64;
    let (mut spread, mut open, tried) = (Balancer::default(), BTreeMap::new(), BTreeSet::new());
    let ways: BTreeMap<_, _> = ways.iter().map(|way| (key(way.of), way)).collect();
    let (mut sent, mut running, mut begun) = (BTreeMap::new(), Vec::<(u64, u8, Request)>::new(), 0);
    // When each one's last answer is on its way, in parts of a millisecond.
    let mut busy: BTreeMap<u8, u64> = BTreeMap::new();
    for now in 0.. {
        let joining = ways.iter().filter(|(_, way)| way.joins == now);
        open.extend(joining.map(|(key, way)| (*key, if way.of == 1 { Availability::All } else { holder() })));
        while running.len() < AT_ONCE && begun < objects {
            let chosen = spread.choose(&open, &tried, (wanted(1), 10_000), now).unwrap();
            let way = ways[&chosen];
            let sends = busy.entry(way.of).or_default();
            *sends = (*sends).max(now * 1_000) + 1_000 / way.rate;
            running.push((*sends / 1_000 + way.delay, way.of, spread.ask(chosen, 10_000, now)));
            begun += 1;
        }
        for (_, of, request) in running.iter_mut().filter(|(due, _, _)| *due <= now) {
            spread.came(request, 10_000, now);
            *sent.entry(*of).or_default() += 1;
        }
        running.retain(|(_, _, request)| request.left > 0);
        if running.is_empty() && begun == objects {
            return (sent, now);
        }
    }
    unreachable!()
}

const fn way(of: u8, delay: u64) -> Way {
    Way { of, delay, rate: 100, joins: 0 }
}

#[test]
fn small_objects_come_equally_from_nodes_that_are_equally_near_also_from_one_that_joins_late() {
    for delay in [1, 30, 150] {
        let late = Way { joins: 3 * delay, ..way(2, delay) };
        let (sent, _) = bring_small(2_000, &[way(1, delay), late]);
        assert!(sent[&2] > 700, "{sent:?} with {delay} ms");
    }
}

#[test]
fn small_objects_come_from_nodes_as_fast_as_these_are() {
    let slow = Way { rate: 1, ..way(1, 5) };
    let (sent, took) = bring_small(5_000, &[slow, Way { rate: 4, ..way(2, 5) }]);
    assert!((500..1_700).contains(&sent[&1]), "{sent:?}");
    assert!(took < 1_300, "{took} ms with both, 1000 at best");
}

#[test]
fn a_node_far_away_slows_nobody_down() {
    let (_, alone) = bring_small(5_000, &[way(1, 10)]);
    let (sent, both) = bring_small(5_000, &[way(1, 10), way(2, 200)]);
    assert!(both < alone + 250, "{both} ms instead of {alone}");
    assert!(sent[&1] > 4_000 && sent[&2] > 0, "{sent:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// However the nodes are, everything comes, and hardly later than from the first of them alone.
    #[test]
    fn more_nodes_are_never_much_worse_than_one(
        nodes in prop::collection::vec((1u64..300, 1u64..20, 0u64..500), 1..4),
    ) {
        let way = |(of, (delay, rate, joins)): (u8, &(u64, u64, u64))| {
            Way { of, delay: *delay, rate: *rate, joins: if of == 1 { 0 } else { *joins } }
        };
        let ways: Vec<_> = (1..).zip(&nodes).map(way).collect();
        let (sent, took) = bring_small(1_000, &ways);
        prop_assert_eq!(sent.values().sum::<usize>(), 1_000);
        let (_, alone) = bring_small(1_000, &ways[..1]);
        let slowest = ways.iter().map(|way| way.delay).max().unwrap();
        prop_assert!(took <= alone + alone / 4 + 2 * slowest, "{} ms instead of {}: {:?}", took, alone, sent);
    }
}

#[test]
fn who_has_it_for_certain_is_asked_first_and_the_others_when_that_fails() {
    let (mut spread, open, mut tried) = (Balancer::default(), open(), BTreeSet::new());
    for entry in [50, 100] {
        for now in 0..10 {
            assert_eq!(spread.choose(&open, &tried, (wanted(entry), 1), now), Some(key(1)), "holders lack it");
        }
    }
    tried.insert(key(1));
    let second = spread.choose(&open, &tried, (wanted(100), 1), 10).unwrap();
    tried.insert(second);
    assert!(spread.choose(&open, &tried, (wanted(100), 1), 10).is_some_and(|third| third != second));
    assert_eq!(spread.choose(&open, &[1, 2, 3].map(key).into(), (wanted(100), 1), 10), None);
    let other = WantedContent { log: LogId::from_bytes([6; 32]), ..wanted(0) };
    assert_eq!(spread.choose(&open, &BTreeSet::new(), (other, 1), 10), Some(key(1)), "of another catalog");
}

#[test]
fn an_author_that_is_spared_is_asked_only_for_what_no_holder_gives() {
    let (mut spread, open, tried) = (Balancer::default(), open(), BTreeSet::new());
    let sparing = |entry| (WantedContent { spares_author: true, ..wanted(entry) }, 1);
    for _ in 0..50 {
        let chosen = spread.choose(&open, &tried, sparing(1), 0).unwrap();
        assert_ne!(chosen, key(1));
        spread.ask(chosen, 1, 0);
    }
    assert_eq!(spread.choose(&open, &tried, sparing(50), 0), Some(key(1)), "they lack it");
    spread.failed(key(2), 0);
    spread.lied(key(3), 0);
    assert_eq!(spread.choose(&open, &tried, sparing(1), 0), Some(key(1)));
}

#[test]
fn what_a_holder_lacks_after_all_comes_from_the_author_next_and_the_holder_rests() {
    let (mut spread, open) = (Balancer::default(), open());
    let asked = std::iter::from_fn(|| spread.choose(&open, &BTreeSet::new(), (wanted(1), 1), 0));
    let holder = asked.take(9).find(|peer| *peer != key(1)).expect("they take turns");
    spread.failed(holder, 0);
    let (rare, tried) = (WantedContent { is_rare: true, ..wanted(1) }, BTreeSet::from([holder]));
    for now in 0..REST.0 {
        assert_eq!(spread.choose(&open, &tried, (rare, 1), now), Some(key(1)));
        assert_ne!(spread.choose(&open, &BTreeSet::new(), (wanted(2), 1), now), Some(holder));
    }
    let later = std::iter::from_fn(|| spread.choose(&open, &BTreeSet::new(), (wanted(2), 1), REST.0));
    assert!(later.take(9).any(|peer| peer == holder));
}

#[test]
fn who_lies_is_not_asked_again_unless_it_is_the_author() {
    let (mut spread, open) = (Balancer::default(), open());
    (1..=3).for_each(|of| spread.lied(key(of), 0));
    spread.tidy(&BTreeMap::new(), 1);
    for now in [1, BAN - 1] {
        assert_eq!(spread.choose(&open, &BTreeSet::new(), (wanted(1), 1), now), Some(key(1)));
    }
    assert_eq!(spread.choose(&open, &BTreeSet::from([key(1)]), (wanted(1), 1), BAN - 1), None);
    assert!(spread.choose(&open, &BTreeSet::from([key(1)]), (wanted(1), 1), BAN).is_some());
}

#[test]
fn who_fails_is_asked_only_when_nobody_else_is_there() {
    let (mut spread, open) = (Balancer::default(), open());
    spread.failed(key(1), 0);
    for now in 0..10 {
        assert_ne!(spread.choose(&open, &BTreeSet::new(), (wanted(1), 1), now), Some(key(1)));
    }
    assert_eq!(spread.choose(&open, &[2, 3].map(key).into(), (wanted(1), 1), 10), Some(key(1)));
}

#[test]
fn what_one_sends_slowly_another_takes_over() {
    let (mut spread, open, tried) = (Balancer::default(), open(), BTreeSet::new());
    let (mut slow, mut fast) = (spread.ask(key(1), 8 * MIB, 0), spread.ask(key(2), 8 * MIB, 0));
    for now in (0..1_000).step_by(100) {
        spread.came(&mut slow, 10_000, now);
        spread.came(&mut fast, 8 * MIB / 10, now);
    }
    spread.end(&mut fast, 1_000);
    let has_faster = |request: &Request, entry| spread.has_faster(&open, &tried, (request, wanted(entry)), 1_000);
    assert!(has_faster(&slow, 1) && !has_faster(&fast, 1));
    assert!(!has_faster(&slow, 100), "nobody else has it for certain");
    // Who sends nothing at all is slow, however fast it was.
    let silent = spread.ask(key(2), 8 * MIB, 2_000);
    assert!(spread.has_faster(&open, &tried, (&silent, wanted(1)), 6_000));
}

#[test]
fn a_small_object_does_not_wait_for_whoever_has_gone_silent() {
    let (mut spread, open, tried) = (Balancer::default(), open(), BTreeSet::new());
    let silent = spread.ask(key(2), 1_000, 0);
    for now in 0..5_000 {
        let mut other = spread.ask(key(1), 1_000, now);
        spread.came(&mut other, 1_000, now + 1);
        assert_eq!(spread.has_faster(&open, &tried, (&silent, wanted(1)), now), now > WORTH);
    }
    for _ in 0..100 {
        assert_ne!(spread.choose(&open, &tried, (wanted(1), 1_000), 5_000), Some(key(2)));
    }
}
