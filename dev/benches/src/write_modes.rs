//! What each write mode costs on a stream with three replicas.

use crate::load::{Load, Shape};
use crate::options::{Options, Part, Side};
use crate::pair::{Pair, Topology, WriteMode};
use crate::report::Report;
use crate::throughput::{finish, link};
use crate::usage::settle;

/// Each mode with its metric, and the divisor of `--messages` that gives its backlog.
const MODES: [(WriteMode, &str, u64); 5] = [
    (WriteMode::Default, "write_default", 5),
    (WriteMode::AllowBatched, "write_allow_batched", 5),
    (WriteMode::Exclusive, "write_exclusive", 5),
    (WriteMode::Deduplicate, "write_deduplicate", 5),
    (WriteMode::StrictOrder, "write_strict_order", 100),
];

/// Measures each mode, if this part is wanted.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if !options.wants(Part::WriteModes) || !options.wants_side(Side::Rhio) {
        return;
    }
    for turn in 0..options.repetitions() {
        report.turn = turn;
        for (mode, key, divisor) in MODES {
            let what = format!("write mode {mode:?}, turn {} of {}", turn + 1, options.repetitions());
            eprintln!("{what}");
            crate::keep(failed, &what, measure(mode, key, options.messages().div_ceil(divisor), report).await);
        }
    }
}

async fn measure(mode: WriteMode, key: &'static str, count: u64, report: &mut Report) -> anyhow::Result<()> {
    let mut pair = Pair::with(Side::Rhio, None, 1, Topology::Clustered(mode)).await?;
    Load::new(pair.client_a.clone(), Shape::default()).publish(count).await?;
    settle().await;
    // From the first arrival, since startup would dominate so short a run.
    report.add(key, Side::Rhio, link(&mut pair, count).await?.flow());
    finish(pair, report).await
}
