//! A randomized model test of `Inventory` and `TransferPlan`. The author's bucket changes during listings. The
//! subscriber's tasks fail, finish late, and are interrupted by crashes and power cuts.
//!
//! `RHIO_BUCKETS_SEED=<n>` runs one seed; `RHIO_BUCKETS_SEEDS=<count>` sets the number of seeds.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod author;
mod indexed;
mod random;
mod subscriber;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use author::Author;
use random::Random;
use rhio_core::object::deletes::Deletes;
use subscriber::Subscriber;

const SEEDS: u64 = 4000;
const STEPS: u64 = 120;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

fn run_seed(seed: u64) -> Count {
    let mut random = Random::new(seed);
    let deletes = if random.one_in(2) { Deletes::Keep } else { Deletes::Follow };
    let mut author = Author::new(&mut random);
    let mut subscriber = Subscriber::new(deletes);
    let steps = random.below(STEPS) + 10;
    for _ in 0..steps {
        if random.one_in(2) {
            author.step(&mut random);
        } else {
            subscriber.step(&mut random, &author);
        }
    }
    author.converge(&mut random);
    subscriber.finish(&mut random, &author);
    Count { tasks: subscriber.tasks, crashes: subscriber.crashes + author.crashes, epochs: author.logs.len() as u64 }
}

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    tasks: u64,
    crashes: u64,
    epochs: u64,
}

#[test]
fn random_histories_converge() {
    if let Some(seed) = number("RHIO_BUCKETS_SEED") {
        println!("{:?}", run_seed(seed));
        return;
    }
    let mut sum = Count::default();
    for seed in 0..number("RHIO_BUCKETS_SEEDS").unwrap_or(SEEDS) {
        match catch_unwind(AssertUnwindSafe(|| run_seed(seed))) {
            Ok(count) => {
                sum.tasks += count.tasks;
                sum.crashes += count.crashes;
                sum.epochs += count.epochs;
            }
            Err(panic) => {
                eprintln!("reproduce with RHIO_BUCKETS_SEED={seed}");
                resume_unwind(panic);
            }
        }
    }
    println!("{sum:?}");
    // Guard against a model that exercises nothing.
    assert!(sum.tasks > 10_000 && sum.crashes > 1_000 && sum.epochs > 5_000 || number("RHIO_BUCKETS_SEEDS").is_some());
}
