//! The benchmark: `make bench`.
//!
//! Two sites run on this machine, connected by loopback or by an emulated link. Data goes from site A to site B, in
//! turns over rhio and over a baseline: a NATS stream that sources over a leaf node connection, or `rclone copy`.
//! [`workloads`] measures throughput, and the other modules one property each. Nothing is asserted about time; what was
//! measured is printed and written to `target/bench.json`, and plotted with `--plots`.

#![forbid(unsafe_code)]

mod blobs;
mod collections;
mod daemons;
mod fan_out;
mod footprint;
mod forwarder;
mod idle_streams;
mod latency;
mod links;
mod load;
mod memory_s3;
mod moves;
mod options;
mod pair;
mod plot;
mod reconnect;
mod regions;
mod report;
mod scale;
mod signing;
mod sites;
mod stats;
mod usage;
mod workloads;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::bail;
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use options::{Options, Part, Side};
use report::Report;

#[tokio::main]
async fn main() -> ExitCode {
    let options = Options::parse();
    let result = if options.from.is_empty() { run(&options).await } else { plots(&options, &options.from) };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("bench: {e:#}");
            ExitCode::FAILURE
        }
    }
}

/// Measures, and reports whatever has succeeded.
async fn run(options: &Options) -> anyhow::Result<()> {
    let mut report = Report::default();
    let noise = usage::noise().await;
    report.noise = noise;
    if noise > usage::QUIET {
        report.note(format!("{noise:.2} processors were busy before this began: the numbers are worth little"));
        eprintln!("this machine is not quiet: {noise:.2} processors are busy");
    }
    let begun = Instant::now();
    let result = watched(options, &mut report).await;
    if !report.is_empty() {
        println!("\n{}", report.table());
        let path = report.write(options)?;
        println!("{} s; written to {}", begun.elapsed().as_secs(), path.display());
        plots(options, &[path])?;
    }
    result
}

/// Draws the plots of these JSON files, if they are wanted.
fn plots(options: &Options, files: &[PathBuf]) -> anyhow::Result<()> {
    let Some(folder) = &options.plots else { return Ok(()) };
    let paths = plot::write(files, folder)?;
    if paths.is_empty() {
        println!("nothing that was measured has a plot");
    }
    paths.iter().for_each(|path| println!("plotted {}", path.display()));
    Ok(())
}

/// Measures until the end or a signal. Servers and rhios are always stopped on drop.
async fn watched(options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = measure(options, report) => result,
        _ = interrupt.recv() => bail!("interrupted"),
        _ = terminate.recv() => bail!("interrupted"),
    }
}

async fn measure(options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let mut failed = Vec::new();
    workloads::run(options, report, &mut failed).await;
    if options.compare.is_none() {
        measure_others(options, report, &mut failed).await;
    } else if report.is_empty() && failed.is_empty() {
        bail!("--compare measures only throughput, and --only and --over select no such workload");
    }
    if failed.is_empty() { Ok(()) } else { bail!("{}", failed.join("; ")) }
}

/// Measures everything but the throughput of the [`workloads`].
async fn measure_others(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    let rhio = options.wants_side(Side::Rhio);
    for turn in (0..options.repetitions()).filter(|_| options.wants(Part::Latency)) {
        report.turn = turn;
        for side in options.sides(turn) {
            let what = format!("latency, turn {} of {}, {}", turn + 1, options.repetitions(), side.name());
            eprintln!("{what}");
            keep(failed, &what, latency::run(options, side, report).await);
        }
    }
    if rhio && options.wants(Part::Footprint) {
        eprintln!("memory and state");
        keep(failed, "footprint", footprint::run(options, report).await);
    }
    if rhio && options.wants(Part::IdleStreams) {
        eprintln!("idle streams");
        keep(failed, "idle streams", idle_streams::run(options, report).await);
    }
    if rhio && options.wants(Part::Moves) {
        eprintln!("moves");
        keep(failed, "moves", moves::run(report).await);
    }
    if rhio && options.wants(Part::Reconnect) {
        eprintln!("reconnect");
        keep(failed, "reconnect", reconnect::run(options, report).await);
    }
    if rhio && options.wants(Part::Signing) {
        eprintln!("signed messages");
        keep(failed, "signing", signing::run(report).await);
    }
    collections::run(options, report, failed).await;
    blobs::run(options, report, failed).await;
    links::run(options, report, failed).await;
    fan_out::run(options, report, failed).await;
    scale::run(options, report, failed).await;
    regions::run(options, report, failed).await;
    keep(failed, "sites", sites::run(options, report).await);
}

/// Records a failed measurement, so that the others still run.
pub fn keep(failed: &mut Vec<String>, what: &str, result: anyhow::Result<()>) {
    if let Err(e) = result {
        eprintln!("{what}: {e:#}");
        failed.push(format!("{what}: {e:#}"));
    }
}
