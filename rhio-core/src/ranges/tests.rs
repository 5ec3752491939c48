use std::collections::BTreeSet;

use super::*;

#[test]
fn operations_agree_with_a_bit_set() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut random = || {
        let mut set = Ranges::default();
        let mut bits = 0_u64;
        for _ in 0..rng.usize(..8) {
            let start = rng.u64(..56);
            let range = start..start + rng.u64(..8);
            range.clone().for_each(|number| bits |= 1 << number);
            set.insert(range);
        }
        (set, bits)
    };
    let of = |bits: u64| (0..64).filter(|number| bits >> number & 1 == 1).map(|n| n..n + 1).collect::<Ranges>();
    for _ in 0..2_000 {
        let (a, a_bits) = random();
        let (b, b_bits) = random();
        assert_eq!(a.union(&b), of(a_bits | b_bits));
        assert_eq!(a.intersection(&b), of(a_bits & b_bits));
        assert_eq!(a.minus(&b), of(a_bits & !b_bits));
        assert_eq!(a.count(), u64::from(a_bits.count_ones()));
        assert!((0..64).all(|number| a.contains(number) == (a_bits >> number & 1 == 1)));
        assert_eq!(Ranges::from(Vec::from(a.clone())), a);
        assert_eq!(a.within(8..16), of(a_bits & 0xff00));
        let mut rest = a;
        assert_eq!(rest.remove_one(20), a_bits >> 20 & 1 == 1);
        assert_eq!(rest, of(a_bits & !(1 << 20)));
    }
}

#[test]
fn inclusive_ranges_reach_the_highest_number() {
    let mut all = Ranges::default();
    all.insert_inclusive(u64::MAX..=u64::MAX);
    all.insert(0..u64::MAX);
    assert_eq!(all.count(), u64::MAX);
    assert!(all.minus(&all).is_empty());
    let mut ends = all.minus(&(1..u64::MAX).into());
    assert!(ends.iter_inclusive().eq([0..=0, u64::MAX..=u64::MAX]));
    ends.keep_lowest(1);
    assert_eq!(ends.bounds(), Some((0, 0)));
}

/// Four chunks.
const SPAN: u64 = 4 * (LAST + 1);

#[derive(Serialize, Deserialize)]
struct Compact(#[serde(with = "compact")] Ranges);

fn ranges_of(numbers: impl Iterator<Item = u64>) -> Vec<(u64, u64)> {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for number in numbers {
        match ranges.last_mut().filter(|(_, last)| *last + 1 == number) {
            Some((_, last)) => *last = number,
            None => ranges.push((number, number)),
        }
    }
    ranges
}

#[track_caller]
fn assert_matches(set: &Ranges, numbers: impl Iterator<Item = u64>) {
    let expected = ranges_of(numbers);
    assert_eq!(set.pairs().len(), expected.len());
    assert_eq!(set.pairs().collect::<Vec<_>>(), expected);
    assert!(set.pairs().rev().eq(expected.iter().rev().copied()));
    assert_eq!(set.count(), expected.iter().map(|(first, last)| last - first + 1).sum::<u64>());
    assert_eq!(set.bounds(), expected.first().zip(expected.last()).map(|(lowest, highest)| (lowest.0, highest.1)));
}

/// A set with bitmaps in `min..min + SPAN`, and its model.
fn random_set(rng: &mut fastrand::Rng, min: u64) -> (Ranges, BTreeSet<u64>) {
    let mut set = Ranges::default();
    let mut model = BTreeSet::new();
    for _ in 0..rng.usize(..1500) {
        // Half of the changes are at the edge of a chunk.
        let edge = (rng.u64(..=4) * (LAST + 1) + rng.u64(..4)).saturating_sub(2).min(SPAN - 1);
        let offset = if rng.bool() { edge } else { rng.u64(..SPAN) };
        let extra = if rng.u16(..400) == 0 { rng.u64(..SPAN / 2) } else { rng.u64(..3) };
        let first = min + offset;
        let last = min + (offset + extra).min(SPAN - 1);
        match rng.u8(..100) {
            0..2 => set.pack(),
            2..60 => {
                set.insert_inclusive(first..=last);
                model.extend(first..=last);
            }
            60..80 => assert_eq!(set.remove_one(first), model.remove(&first)),
            _ => assert_eq!(set.remove(first, last), (first..=last).filter(|number| model.remove(number)).count() > 0),
        }
        assert_eq!(set.len(), set.clipped(0, u64::MAX).count());
    }
    (set, model)
}

#[test]
fn a_set_with_bitmaps_matches_its_model() {
    let mut packed = 0;
    for seed in 0..120 {
        println!("seed {seed}");
        let rng = &mut fastrand::Rng::with_seed(seed);
        let min = [0, 1000, u64::MAX - (SPAN - 1)][seed as usize % 3];
        let (set, model) = random_set(rng, min);
        let (other, other_model) = random_set(rng, min);
        packed += u32::from(set.is_packed());
        assert!((min..=min + (SPAN - 1)).all(|number| set.contains(number) == model.contains(&number)));
        assert_matches(&set.union(&other), model.union(&other_model).copied());
        assert_matches(&set.intersection(&other), model.intersection(&other_model).copied());
        assert_matches(&set.minus(&other), model.difference(&other_model).copied());
        let start = min + rng.u64(..SPAN);
        let window = start..start.saturating_add(rng.u64(..SPAN));
        assert_matches(&set.within(window.clone()), model.range(window.clone()).copied());
        assert_eq!(set.bounds_within(window.clone()), set.within(window).bounds());

        let ranges = ranges_of(model.iter().copied());
        let sparse = Ranges::from_ascending(ranges.iter().copied());
        assert_eq!(set, sparse);
        assert_matches(&sparse.minus(&other), model.difference(&other_model).copied());
        assert_eq!(postcard::to_vec(&set), postcard::to_vec(&sparse));
        let stored = postcard::to_vec(&Compact(set.clone())).unwrap();
        assert_matches(&postcard::from_bytes::<Compact>(&stored).unwrap().0, model.iter().copied());

        let max = rng.usize(..=ranges.len());
        let numbers = |ranges: &[(u64, u64)]| ranges.iter().flat_map(|range| range.0..=range.1).collect::<Vec<_>>();
        let mut lowest = set.clone();
        lowest.keep_lowest(max);
        assert_matches(&lowest, numbers(&ranges[..max]).into_iter());
        let mut highest = set.clone();
        highest.keep_highest(max);
        assert_matches(&highest, numbers(&ranges[ranges.len() - max..]).into_iter());
        // No change to a clone has reached the bitmaps that it shared.
        assert_matches(&set, model.iter().copied());
    }
    assert!(packed > 60, "{packed}");
}

#[test]
fn a_scattered_set_takes_about_a_bit_for_each_number() {
    const NUMBERS: u64 = 1_000_000;
    let mut rng = fastrand::Rng::with_seed(1);
    let numbers: Vec<_> = (0..NUMBERS).filter(|_| rng.bool()).collect();
    let mut set: Ranges = numbers.iter().map(|&number| number..number + 1).collect();
    assert_matches(&set, numbers.iter().copied());
    assert!(set.runs.len() <= MAX_UNPACKED_RUNS);
    assert!(postcard::to_vec(&Compact(set.clone())).unwrap().len() as u64 <= NUMBERS / 7);
    set.insert(0..2 * NUMBERS);
    assert!(!set.is_packed() && set.runs.len() == 1);

    let sparse: Ranges = (0..100_000).map(|number| (number << 20)..(number << 20) + 1).collect();
    assert!(!sparse.is_packed() && sparse.count() == 100_000);
}
