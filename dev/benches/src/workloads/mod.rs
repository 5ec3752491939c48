//! Throughput of messages, objects and collection writes, beside a baseline or beside another build of the daemon.
//!
//! A workload is measured in rounds. Each round runs every contender once, and every other round reverses their order
//! (ABBA), so that a drift in the machine's speed favours none. A run's clock starts when both sites are ready and stops
//! when the destination has everything. The run then verifies what the destination holds.

mod list;
mod many;
mod messages;
mod objects;

use std::path::Path;

use testkit::wan::{Line, Wan};

use crate::blobs::{Rclone, RcloneSettings};
use crate::collections;
use crate::options::{Network, Options, Side};
use crate::report::workloads::{Row, Run, Series};
use crate::report::{Report, Target};
use crate::usage::quiet;

use list::{Work, Workload};
use objects::Buckets;

/// The emulated links. Their MTU is 1,500.
const LINK_DELAY_MS: u64 = 10;
const LINK_BITS_PER_SECOND: u64 = 1_000_000_000;
const SLOW_MESSAGE_BITS_PER_SECOND: u64 = 50_000_000;
const SLOW_OBJECT_BITS_PER_SECOND: u64 = 200_000_000;
/// Only this many of rclone's settings, the fastest, go on after the first round.
const MAX_BASELINES: usize = 2;

/// What does the work in a run.
#[derive(Clone, Copy, Debug)]
enum Contender<'a> {
    /// The daemon under test.
    Rhio,
    /// The daemon that `--compare` names.
    Other(&'a Path),
    /// A stream that sources over a leaf node connection.
    NatsSource,
    /// A stream that mirrors over one.
    NatsMirror,
    /// Puts into a KV bucket.
    PlainKv,
    Rclone(&'a Rclone, RcloneSettings),
}

impl<'a> Contender<'a> {
    fn name(self) -> &'static str {
        match self {
            Self::Rhio => Side::Rhio.name(),
            Self::Other(_) => "other daemon",
            Self::NatsSource => Side::Source.name(),
            Self::NatsMirror => "NATS mirror",
            Self::PlainKv => "plain KV",
            Self::Rclone(_, settings) => settings.name,
        }
    }

    fn side(self) -> Side {
        if matches!(self, Self::Rhio | Self::Other(_)) { Side::Rhio } else { Side::Source }
    }

    /// The daemon to run instead of the one under test.
    fn binary(self) -> Option<&'a Path> {
        if let Self::Other(binary) = self { Some(binary) } else { None }
    }
}

/// Measures the selected workloads.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    for network in Network::ALL {
        for workload in list::selected(options, network) {
            let what = format!("{}, {}", workload.name, network.name());
            let mut row = Row::new(workload.name.clone(), network, workload.work.unit());
            let result = measure(options, &workload, &mut row, report, failed).await;
            crate::keep(failed, &what, result);
            if options.compare.is_none() {
                add_targets(&what, &workload, &row, report);
            }
            if !row.is_empty() {
                eprintln!("{what}: {}", row.summary());
                report.workloads.push(row);
            }
        }
    }
}

/// Runs all rounds of a workload. A run that fails is recorded in `failed`, and its round has no ratio.
async fn measure(
    options: &Options,
    workload: &Workload,
    row: &mut Row,
    report: &mut Report,
    failed: &mut Vec<String>,
) -> anyhow::Result<()> {
    let wan = emulate(row.network, workload.work)?;
    let wan = wan.as_ref();
    let needs_rclone = matches!(workload.work, Work::Objects(_) | Work::Many(_)) && options.compare.is_none();
    let rclone = if needs_rclone { Rclone::find(options, report).await } else { None };
    let mut contenders = contenders(options, workload.work, rclone.as_ref());
    let mut buckets = None;
    for round in 0..workload.rounds {
        for contender in contenders.iter().copied() {
            let what = format!("{}, {}, round {}, {}", row.name, row.network.name(), round + 1, contender.name());
            quiet(options.wait()).await;
            let result = match workload.work {
                Work::Messages(messages) => messages::measure(messages, contender, wan, report).await,
                Work::Writes(writes) => collections::measure(writes, contender.side(), contender.binary()).await,
                Work::Many(count) => many::measure(count, contender, report).await,
                Work::Objects(objects) => {
                    let buckets = match &mut buckets {
                        Some(buckets) => buckets,
                        none => none.insert(Buckets::fill(options, objects, wan).await?),
                    };
                    buckets.measure(contender, report).await
                }
            };
            let result = result.map(|run: Run| {
                eprintln!("{what}: {:.2} s", run.time.as_secs_f64());
                row.add(contender.name(), round, run);
            });
            crate::keep(failed, &what, result);
        }
        let slow: Vec<_> = row.baselines().into_iter().skip(MAX_BASELINES).map(|series| series.name).collect();
        contenders.retain(|contender| !slow.contains(&contender.name()));
        contenders.reverse();
    }
    Ok(())
}

/// `None` for loopback.
fn emulate(network: Network, work: Work) -> anyhow::Result<Option<Wan>> {
    let (wan, rate) = match (network, work) {
        (Network::Loopback, _) => return Ok(None),
        (Network::Link, _) => (Wan::try_with_offload(2)?, LINK_BITS_PER_SECOND),
        // Without offload, the headers of every packet count.
        (Network::SlowLink, Work::Messages(_)) => (Wan::try_new(2)?, SLOW_MESSAGE_BITS_PER_SECOND),
        (Network::SlowLink, _) => (Wan::try_new(2)?, SLOW_OBJECT_BITS_PER_SECOND),
    };
    wan.set_all(Line::new(LINK_DELAY_MS, rate));
    Ok(Some(wan))
}

/// The contenders, in the order of the first round.
fn contenders<'a>(options: &'a Options, work: Work, rclone: Option<&'a Rclone>) -> Vec<Contender<'a>> {
    let mut contenders = match (&options.compare, work, rclone) {
        (Some(binary), ..) => vec![Contender::Other(binary)],
        (None, Work::Messages(messages), _) => vec![messages.baseline()],
        (None, Work::Writes(_), _) => vec![Contender::PlainKv],
        (None, Work::Objects(_), Some(rclone)) => {
            RcloneSettings::ALL.map(|each| Contender::Rclone(rclone, each)).into()
        }
        (None, Work::Many(_), Some(rclone)) => vec![Contender::Rclone(rclone, RcloneSettings::TUNED)],
        (None, Work::Objects(_) | Work::Many(_), None) => Vec::new(),
    };
    contenders.push(Contender::Rhio);
    contenders.retain(|contender| options.wants_side(contender.side()));
    contenders
}

/// Adds a workload's speed and memory to the ratios that have a target, which are also what is plotted.
fn add_targets(name: &str, workload: &Workload, row: &Row, report: &mut Report) {
    let Some(target) = workload.target(row.network) else { return };
    let baseline = match workload.work {
        Work::Messages(messages) => messages.baseline().name(),
        Work::Writes(_) => Contender::PlainKv.name(),
        Work::Objects(_) | Work::Many(_) => "the fastest of rclone's settings",
    };
    for ratio in row.ratios(Run::rate) {
        report.ratio(name, baseline, ratio, Target::AtLeast(target));
    }
    if let (Work::Messages(messages), Some(peak)) = (workload.work, row.rhio().map(Series::highest_peak_mib)) {
        let limit = if messages.shape.publications == 1 { 64.0 } else { 128.0 };
        report.ratio(format!("{name}, peak memory"), format!("{limit} MiB"), peak / limit, Target::AtMost(1.0));
    }
}
