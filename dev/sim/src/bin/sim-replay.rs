//! Prints the event log of one simulated run: `sim-replay <scenario> <seed>`. Exits with 1 when the run fails.

use std::process::ExitCode;

use rhio_sim::run::{Scenario, run};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let parsed = match arguments.as_slice() {
        [name, seed] => Scenario::ALL.into_iter().find(|scenario| scenario.name() == name).zip(seed.parse().ok()),
        _ => None,
    };
    let Some((scenario, seed)) = parsed else {
        eprintln!("usage: sim-replay <{}> <seed>", Scenario::ALL.map(Scenario::name).join("|"));
        return ExitCode::from(2);
    };
    let verdict = run(scenario, seed, None, true);
    verdict.trace.iter().for_each(|line| println!("{line}"));
    print!("excuses:\n{}", verdict.excuses);
    verdict.problems.iter().for_each(|problem| eprintln!("seed {seed} fails: {problem}"));
    if verdict.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
