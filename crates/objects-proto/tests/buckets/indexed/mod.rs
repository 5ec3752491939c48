//! Differential tests of the index: a node that loads any saved index must end like one that replays every catalog, and a
//! store that fails must not change what a node does before it loads again.

mod author;
mod disk;
mod history;
mod scattered;
mod stream;
mod subscriber;

use std::panic::{AssertUnwindSafe, catch_unwind};

use disk::Disk;

use crate::number;

/// What a run did.
#[derive(Default)]
struct Trace {
    /// Every step, for a failure's report.
    steps: Vec<String>,
    /// What left the node, up to its first load after a store error.
    outputs: Vec<String>,
    is_diverged: bool,
    /// Loads that continued from a saved index.
    reused: u64,
}

impl Trace {
    fn output(&mut self, output: String) {
        if !self.is_diverged {
            self.outputs.push(output.clone());
        }
        self.steps.push(output);
    }
}

/// Seeds that have failed. In 2596 a resync forgot an outdated copy of an unselected key.
const REGRESSIONS: [u64; 1] = [2596];

/// A seeded scenario. It panics on a difference.
type Scenario = fn(u64, &Disk, &mut Trace);

/// Runs seeds, and reports the shortest run that fails. Returns how often an index was reused.
fn compare_with_replay(scenario: Scenario, count: u64) -> u64 {
    let all = 0..number("RHIO_BUCKETS_SEEDS").unwrap_or(count);
    let mut reused = 0;
    let mut failures = Vec::new();
    for seed in number("RHIO_BUCKETS_SEED").map_or_else(|| all.chain(REGRESSIONS).collect(), |seed| vec![seed]) {
        let mut trace = Trace::default();
        let disk = Disk::new(1 << (seed % 6), None);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| scenario(seed, &disk, &mut trace))) {
            trace.steps.extend(panic.downcast_ref::<String>().cloned());
            failures.push((trace.steps, seed));
        }
        reused += trace.reused;
    }
    if let Some((steps, seed)) = failures.iter().min_by_key(|(steps, _)| steps.len()) {
        panic!("{}\n{} seeds failed; reproduce with RHIO_BUCKETS_SEED={seed}", steps.join("\n"), failures.len());
    }
    reused
}

/// Repeats runs once for each of their store calls, and fails that call. The cost is quadratic, so it takes short runs
/// that reuse an index.
fn fail_each_call(scenario: Scenario, runs: usize) {
    let record = |seed| {
        let disk = Disk::new(1, None);
        let mut trace = Trace::default();
        scenario(seed, &disk, &mut trace);
        (trace.reused > 0 && (300..1000).contains(&disk.calls())).then(|| (seed, disk.calls(), trace.outputs))
    };
    let healthy: Vec<_> = (0..1000).filter_map(record).take(runs).collect();
    assert_eq!(healthy.len(), runs);
    for (seed, calls, outputs) in healthy {
        for call in 0..calls {
            let disk = Disk::new(1, Some(call));
            let mut trace = Trace::default();
            let is_finished = catch_unwind(AssertUnwindSafe(|| scenario(seed, &disk, &mut trace))).is_ok();
            assert!(
                is_finished && disk.has_failed() && outputs.starts_with(&trace.outputs),
                "{}\nseed {seed}, call {call}; the healthy run has {outputs:#?}",
                trace.steps.join("\n"),
            );
        }
    }
}

fn is_default_run() -> bool {
    number("RHIO_BUCKETS_SEED").or(number("RHIO_BUCKETS_SEEDS")).is_none()
}

#[test]
fn a_subscriber_ends_the_same_from_any_saved_index() {
    let reused = compare_with_replay(subscriber::compare, 500);
    assert!(reused > 250 || !is_default_run(), "only {reused} indexes were reused");
}

#[test]
fn an_author_resumes_the_same_from_any_saved_index() {
    let reused = compare_with_replay(author::run, 500);
    assert!(reused > 250 || !is_default_run(), "only {reused} indexes were reused");
}

#[test]
fn a_subscriber_does_nothing_wrong_wherever_its_store_fails() {
    fail_each_call(subscriber::run, 3);
}

#[test]
fn an_author_does_nothing_wrong_wherever_its_store_fails() {
    fail_each_call(author::run, 2);
}
