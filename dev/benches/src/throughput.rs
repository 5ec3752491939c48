//! Message throughput from A to B.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::load::{Arrival, Load, Shape, stream_size, time_for, wait_for, wait_until_quiet};
use crate::options::{Options, Part, Side};
use crate::pair::{Pair, STATE, STREAM, Topology, WriteMode};
use crate::report::{Report, Target};
use crate::usage::{Meter, Usage, settle};

const MIB: f64 = 1024.0 * 1024.0;

/// What one turn publishes, and in which phases.
#[derive(Clone, Copy)]
struct Work {
    topology: Topology,
    shape: Shape,
    count: u64,
    catch_up: bool,
    live: bool,
}

/// One round of one side: a backlog, then live messages.
pub async fn run(options: &Options, side: Side, report: &mut Report) -> anyhow::Result<()> {
    let (catch_up, live) = (options.wants(Part::CatchUp), options.wants(Part::Live));
    let work = Work { topology: Topology::Single, shape: options.shape(), count: options.messages(), catch_up, live };
    turn(work, side, report).await
}

/// Adds the ratios of what [`run`] measured, and measures the other workloads that have a target.
pub async fn targets(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    let baseline = Side::Source.name();
    for (key, name, target) in [("catch_up", "backlog", 1.1), ("live", "live messages", 1.0)] {
        for ratio in report.ratios(key) {
            report.ratio(name, baseline, ratio, Target::AtLeast(target));
        }
    }
    memory_target("one server", options.shape(), peak_memory(report), report);

    let (shape, count) = (Shape::default(), options.messages());
    let live = Work { topology: Topology::Single, shape, count, catch_up: false, live: true };
    let many = Work { shape: Shape { publications: 100, ..shape }, ..live };
    let large = Work { shape: Shape { size: 1_000_000, ..shape }, count: count.div_ceil(1_000), ..live };
    let replicated = Work { topology: Topology::Clustered(WriteMode::AllowBatched), catch_up: true, ..live };
    for (part, name, work, target) in [
        (Part::Publications, "100 publications", many, 0.8),
        (Part::LargeMessages, "1 MB messages", large, 0.85),
        (Part::Replicas, "three replicas", replicated, 1.0),
    ] {
        if !options.wants(part) {
            continue;
        }
        let mut details = Report::default();
        for number in 0..options.repetitions() {
            details.turn = number;
            for side in options.sides(number) {
                let who = format!("{name}, turn {} of {}, {}", number + 1, options.repetitions(), side.name());
                eprintln!("{who}");
                crate::keep(failed, &who, turn(work, side, &mut details).await);
            }
        }
        println!("\n{name}\n{}", details.table());
        for ratio in details.ratios("catch_up") {
            report.ratio(format!("{name}, backlog"), baseline, ratio, Target::AtLeast(target));
        }
        for ratio in details.ratios("live") {
            let name = if work.catch_up { format!("{name}, live") } else { name.to_owned() };
            report.ratio(name, baseline, ratio, Target::AtLeast(target));
        }
        memory_target(name, work.shape, peak_memory(&details), report);
    }
}

/// The highest peak of either node in any turn, in MiB.
fn peak_memory(report: &Report) -> Option<f64> {
    ["peak_a", "peak_b"].into_iter().flat_map(|key| report.samples(key, Side::Rhio)).reduce(f64::max)
}

fn memory_target(name: &str, shape: Shape, peak: Option<f64>, report: &mut Report) {
    let Some(peak) = peak else { return };
    let limit = if shape.publications == 1 { 64.0 } else { 128.0 };
    report.ratio(format!("{name}, peak memory"), format!("{limit} MiB"), peak / limit, Target::AtMost(1.0));
}

async fn turn(work: Work, side: Side, report: &mut Report) -> anyhow::Result<()> {
    let Work { shape, count, .. } = work;
    let mut pair = Pair::with(side, None, shape.publications, work.topology).await?;
    let load = Load::new(pair.client_a.clone(), shape);
    let mut held = 0;
    if work.catch_up {
        load.publish(count).await?;
        held = count;
        settle().await;
        let meter = Meter::start(&pair.servers());
        let begun = Instant::now();
        let arrival = link(&mut pair, held).await?;
        let usage = meter.read(&pair.helpers());
        report.add("catch_up", side, per_second(held, begun, arrival.last));
        report.add("catch_up_flow", side, arrival.flow());
        note_usage(report, "catch-up", side, &usage, held);
    } else {
        pair.link().await?;
    }
    if work.live {
        // One message through each publication shows that the link runs.
        let ahead = shape.publications as u64;
        load.publish(ahead).await?;
        wait_for(&pair.client_b, STREAM, held, ahead).await?;
        live(count, side, &pair, &load, held + ahead, report).await?;
        held += ahead + count;
    }
    if let Some([a, b]) = &pair.rhios {
        report.add("peak_a", side, a.rss_peak_bytes() as f64 / MIB);
        report.add("peak_b", side, b.rss_peak_bytes() as f64 / MIB);
        wait_until_quiet(&pair.client_a, STATE, time_for(0)).await?;
        for (key, client) in [("state_full_a", &pair.client_a), ("state_full_b", &pair.client_b)] {
            report.add(key, side, stream_size(client, STATE).await?.1 as f64 / held as f64);
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        report.add("after_a", side, a.rss_bytes() as f64 / MIB);
        report.add("after_b", side, b.rss_bytes() as f64 / MIB);
    }
    finish(pair, report).await
}

/// The same backlog, but signed by A before B connects.
pub async fn run_sealed(options: &Options, side: Side, report: &mut Report) -> anyhow::Result<()> {
    let shape = options.shape();
    let mut pair = Pair::at(side, None, shape.publications).await?;
    pair.prepare().await?;
    Load::new(pair.client_a.clone(), shape).publish(options.messages()).await?;
    if side == Side::Rhio {
        wait_until_quiet(&pair.client_a, STATE, time_for(options.messages())).await?;
    }
    settle().await;
    let begun = Instant::now();
    let arrival = link(&mut pair, options.messages()).await?;
    report.add("catch_up_sealed", side, per_second(options.messages(), begun, arrival.last));
    report.add("catch_up_sealed_flow", side, arrival.flow());
    finish(pair, report).await
}

/// Starts the link, and waits for what A holds.
pub async fn link(pair: &mut Pair, held: u64) -> anyhow::Result<Arrival> {
    let client = pair.client_b.clone();
    let ((), arrival) = tokio::try_join!(pair.link(), wait_for(&client, STREAM, 0, held))?;
    Ok(arrival)
}

async fn live(count: u64, side: Side, pair: &Pair, load: &Load, held: u64, report: &mut Report) -> anyhow::Result<()> {
    settle().await;
    let meter = Meter::start(&pair.processes());
    let begun = Instant::now();
    let publish = async {
        load.publish(count).await?;
        let published = Instant::now();
        let arrived = stream_size(&pair.client_b, STREAM).await?.0;
        anyhow::Ok((published, (held + count).saturating_sub(arrived)))
    };
    let ((published, behind), arrival) = tokio::try_join!(publish, wait_for(&pair.client_b, STREAM, held, count))?;
    report.add("live", side, per_second(count, begun, arrival.last));
    report.add("live_published", side, per_second(count, begun, published));
    report.add("live_behind", side, behind as f64);
    let usage = meter.read(&[]);
    report.add("live_cpu_publisher", side, usage.own * 1e6 / count as f64);
    note_usage(report, "live", side, &usage, count);
    Ok(())
}

fn note_usage(report: &mut Report, phase: &str, side: Side, usage: &Usage, count: u64) {
    // The servers of a cluster are summed.
    let mut seconds = BTreeMap::<&'static str, f64>::new();
    for used in &usage.processes {
        let key = match (phase, used.who) {
            ("catch-up", "nats A") => "catch_up_cpu_nats_a",
            ("catch-up", "nats B") => "catch_up_cpu_nats_b",
            ("catch-up", "rhio A") => "catch_up_cpu_rhio_a",
            ("catch-up", "rhio B") => "catch_up_cpu_rhio_b",
            (_, "nats A") => "live_cpu_nats_a",
            (_, "nats B") => "live_cpu_nats_b",
            (_, "rhio A") => "live_cpu_rhio_a",
            (..) => "live_cpu_rhio_b",
        };
        *seconds.entry(key).or_default() += used.seconds;
        report.threads(phase, &format!("{}, {}", side.name(), used.who), &used.threads.0);
    }
    for (key, seconds) in seconds {
        report.add(key, side, seconds * 1e6 / count as f64);
    }
    report.add("others", side, usage.others);
}

fn per_second(count: u64, from: Instant, to: Instant) -> f64 {
    count as f64 / (to - from).as_secs_f64()
}

/// Stops a pair, and records its rhios' warnings and errors.
pub async fn finish(pair: Pair, report: &mut Report) -> anyhow::Result<()> {
    let warnings = pair.warnings();
    if let Some(first) = warnings.first() {
        report.note(format!("{} warnings and errors in rhio's logs, such as {first}", warnings.len()));
    }
    pair.finish().await
}
