//! The script and oracle of [`testkit::failover`] against the core's decisions, between two modelled sites.
//!
//! `SIM_FIRST` and `SIM_SEEDS` choose the seeds. The steps of the first that fails are printed.

mod commands;
mod jetstream;
mod node;
mod pair;

use std::fmt::Arguments;
use std::task::{Context, Poll, Waker};

use testkit::failover::{Run, Tally};

use self::pair::Pair;

const SEEDS: u64 = 10_000;
const EPISODES: usize = 3;

/// How often each outcome must occur in a hundred seeds, so that a run cannot pass by doing nothing.
const MINIMUMS: [(&str, u64); 10] = [
    ("move with nothing excused", 250),
    ("refusal", 50),
    ("drill", 50),
    ("delivered in a drill", 50),
    ("forced with the source", 50),
    ("forced without the source", 50),
    ("announced replay", 50),
    ("announced skip", 10),
    ("both active reported", 50),
    ("divergence reported", 10),
];

fn from_env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

fn play(seed: u64, log: fn(Arguments<'_>)) -> Result<Tally, String> {
    let played = std::pin::pin!(async {
        let mut run = Run::new(seed, log);
        let mut pair = Pair::new(seed, run.declared());
        for _ in 0..EPISODES {
            run.episode(&mut pair).await?;
        }
        run.finish(&mut pair).await?;
        Ok(run.tally().clone())
    });
    let Poll::Ready(result) = played.poll(&mut Context::from_waker(Waker::noop())) else { panic!("the model waits") };
    result
}

#[test]
fn no_operator_mistake_skips_or_replays_a_message_unannounced() {
    let first = from_env("SIM_FIRST").unwrap_or(0);
    let seeds = from_env("SIM_SEEDS").unwrap_or(SEEDS);
    let mut total = Tally::new();
    for seed in first..first + seeds {
        let Ok(tally) = play(seed, |_| {}) else {
            panic!("SIM_FIRST={seed}: {}", play(seed, |line| println!("{line}")).unwrap_err());
        };
        tally.into_iter().for_each(|(outcome, count)| *total.entry(outcome).or_default() += count);
    }
    println!("{total:#?}");
    for (outcome, minimum) in MINIMUMS {
        let count = total.get(outcome).copied().unwrap_or(0);
        assert!(count >= minimum * (seeds / 100), "'{outcome}' occurs only {count} times in {seeds} seeds");
    }
}
