//! Seeded runs of a mirror's feed.

use rhio_sim::mirror::{Broken, Violation, run};

#[test]
fn a_mirror_reaches_its_source_and_skips_no_message() {
    for seed in 0..500 {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn each_broken_rule_skips_a_sequence() {
    for broken in [Broken::IgnoreRewind, Broken::SkipFromAnywhere] {
        assert!((0..500).any(|seed| matches!(run(seed, Some(broken)), Err(Violation::Skipped(_)))), "{broken:?}");
    }
}
