use std::collections::{BTreeMap, BTreeSet};

use super::*;

/// Distinct valid keys.
pub(super) fn nodes(rng: &mut fastrand::Rng, count: usize) -> Vec<PublicKey> {
    let candidates = std::iter::repeat_with(|| std::array::from_fn(|_| rng.u8(..)));
    candidates.filter_map(|bytes| PublicKey::from_bytes(bytes).ok()).take(count).collect()
}

/// The keys are the first four of RFC 8032's tests. The results are from the `blake3` package for Python.
#[test]
fn the_function_is_frozen() {
    let members: [PublicKey; 4] = [
        "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
        "3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c",
        "fc51cd8e6218a1a38da47ed00230f0580816ed13ba3303ac5deb911548908025",
        "278117fc144c72340f67d0f2316e8386ceffbf2b2428c9c51fef7c597f1d426e",
    ]
    .map(|key| key.parse().unwrap());
    let hex = blake3::Hash::from(score(&members[0], "a")).to_hex();
    assert_eq!(hex.as_str(), "f4d67d251cd2bfd6545fe7a58947f6188ecfbc6b9b351c14008c1b43fb83787f");
    let shard = Shard::new(members, 2);
    for (key, order) in [
        ("a", [0, 3, 1, 2]),
        ("b", [0, 3, 2, 1]),
        ("data/2026/part-0001.parquet", [3, 0, 2, 1]),
        ("folder/", [1, 0, 2, 3]),
        ("größe/数据", [3, 2, 1, 0]),
    ] {
        let ranked = order.map(|index| members[index]);
        assert_eq!((shard.ranked(key), shard.owners(key)), (ranked.to_vec(), ranked[..2].to_vec()), "{key}");
    }
}

#[test]
fn order_duplicates_and_excess_copies_have_no_effect() {
    let [a, b, outsider] = nodes(&mut fastrand::Rng::with_seed(1), 3)[..] else { panic!() };
    assert_eq!(Shard::new([b, a, b], 9), Shard::new([a, b], 2));
    assert_eq!(Shard::new([a, b], 0).copies(), 1);
    assert!(!Shard::new([a, b], 2).owns(&outsider, "key"));
    assert!(Shard::new([], 1).owners("key").is_empty());
}

#[test]
fn members_own_equal_shares() {
    const KEYS: usize = 4_000;
    for seed in 0..8 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let size = rng.usize(3..9);
        let shard = Shard::new(nodes(rng, size), rng.usize(1..size));
        let mut shares: BTreeMap<PublicKey, usize> = BTreeMap::new();
        for key in (0..KEYS).map(|number| format!("part-{number:05}")) {
            let owners = shard.owners(&key);
            assert_eq!(owners.len(), shard.copies());
            for member in shard.members() {
                assert_eq!(shard.owns(member, &key), owners.contains(member), "seed {seed}, {key}");
                *shares.entry(*member).or_default() += usize::from(owners.contains(member));
            }
        }
        let expected = KEYS * shard.copies() / size;
        // Five standard deviations of the widest of these binomial distributions.
        assert!(shares.values().all(|share| share.abs_diff(expected) < 160), "seed {seed}: {shares:?}");
    }
}

#[test]
fn a_change_moves_only_what_it_must() {
    for seed in 0..20 {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let size = rng.usize(3..9);
        let (all, copies) = (nodes(rng, size), rng.usize(1..size));
        let (extra, others) = all.split_first().unwrap();
        let without = Shard::new(others.to_vec(), copies);
        let (with, more_copies) = (Shard::new(all.clone(), copies), Shard::new(all.clone(), copies + 1));
        for key in (0..300).map(|_| format!("{:x}", rng.u64(..))) {
            let [without, with, more_copies] =
                [&without, &with, &more_copies].map(|shard| BTreeSet::from_iter(shard.owners(&key)));
            // The member that joins or leaves takes the place of exactly one other, and nothing moves between the others.
            let moved: Vec<_> = with.difference(&without).collect();
            assert!(moved.is_empty() || moved == [extra], "seed {seed}, {key}");
            assert!(with.len() == without.len() && with.is_subset(&more_copies), "seed {seed}, {key}");
        }
    }
}
