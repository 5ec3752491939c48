//! Seeded runs of an author with `move`.

use rhio_sim::moves::{Broken, run};

const SEEDS: u64 = 1000;

#[test]
fn the_last_copy_of_a_version_is_never_deleted() {
    let moved: u64 = (0..SEEDS).map(|seed| run(seed, None).unwrap_or_else(|it| panic!("seed {seed}: {it:?}"))).sum();
    assert!(moved > SEEDS, "only {moved} objects have moved");
}

#[test]
fn the_checker_notices_each_broken_rule_of_a_move() {
    use Broken::*;
    for broken in [SkipAudit, DeleteAnyVersion, TrustVanished, PlainScope, DiscardAnyVersion] {
        assert!((0..SEEDS).any(|seed| run(seed, Some(broken)).is_err()), "{broken:?}");
    }
}
