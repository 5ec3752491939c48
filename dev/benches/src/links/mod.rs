//! Messages and [`objects`] over slow, lossy, high-latency links. rhio is compared with NATS's leaf-node source and
//! with rclone, on the same emulated link in the same run. Also objects from [several providers](providers).

mod compressed;
mod congestion;
mod delta;
mod gateway;
mod monthly;
mod objects;
mod on_demand;
mod outages;
mod providers;
mod wire_bytes;

use std::time::{Duration, Instant};

use testkit::wan::{Line, Wan};

use crate::latency::{self, Pace};
use crate::load::{Load, Payload, SIZE, Shape, wait_for};
use crate::options::{Options, Part, Side};
use crate::pair::{FEW, Pair, STREAM};
use crate::report::Report;
use crate::report::links::Point;
use crate::stats::quantile;
use crate::usage::{Meter, settle};

/// The backlog for a link of 100 Mbit/s: 1.2 s at line rate. NATS takes several times that.
const CATCH_UP: u64 = 60_000;
/// A hundred messages a second, alongside bulk traffic that saturates the link.
const LIVE: Pace = Pace { every: Duration::from_millis(10), warm_up: 20, count: 300 };

/// How the link is emulated.
fn line(point: &Point) -> Line {
    Line::new(point.delay, point.rate * 1_000_000).losing(point.loss / 100.0)
}

/// The backlog, scaled to the link's rate.
fn count(point: &Point) -> u64 {
    CATCH_UP * point.rate / 100
}

/// The selected grid points.
fn points(options: &Options) -> Vec<Point> {
    let (delays, losses): (&[u64], &[f64]) =
        if options.quick { (&[50], &[0.0, 1.0]) } else { (&[1, 25, 50, 100], &[0.0, 0.1, 1.0, 2.0]) };
    let mut links: Vec<_> = delays.iter().flat_map(|delay| losses.iter().map(|loss| (*delay, *loss, 100))).collect();
    if !options.quick {
        links.extend([(1, 0.0, 1000), (25, 0.0, 1000)]);
    }
    let wanted = |(delay, loss, rate): &(u64, f64, u64)| {
        (options.delay.is_empty() || options.delay.contains(delay))
            && (options.loss.is_empty() || options.loss.contains(loss))
            && (options.rate.is_empty() || options.rate.contains(rate))
    };
    let payloads =
        [Payload::Random, Payload::Json].into_iter().filter(|kind| options.payload.is_none_or(|p| p == *kind));
    let payloads: Vec<_> = payloads.collect();
    let links = links.into_iter().filter(wanted);
    links
        .flat_map(|(delay, loss, rate)| {
            payloads.iter().map(move |payload| Point { delay, loss, rate, payload: *payload })
        })
        .collect()
}

/// Runs the selected measurements.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if options.wants(Part::LinkMessages) {
        messages(options, report, failed).await;
    }
    objects::run(options, report, failed).await;
    compressed::run(options, report, failed).await;
    delta::run(options, report, failed).await;
    providers::run(options, report, failed).await;
    on_demand::run(options, report, failed).await;
    gateway::run(options, report, failed).await;
    wire_bytes::run(options, report, failed).await;
    outages::run(options, report, failed).await;
    monthly::run(options, report, failed).await;
    congestion::run(options, report, failed).await;
}

async fn messages(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    report.links.control = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control").unwrap_or_default();
    for turn in 0..options.link_repetitions() {
        for point in points(options) {
            for side in options.sides(turn) {
                let what = format!("turn {}, {point:?}, {}", turn + 1, side.name());
                eprintln!("{what}");
                let result = measure(point, side, report).await;
                crate::keep(failed, &what, result);
            }
        }
    }
}

async fn measure(point: Point, side: Side, report: &mut Report) -> anyhow::Result<()> {
    let (wan, count) = (Wan::try_new(2)?, count(&point));
    wan.set_all(line(&point));
    let mut pair = Pair::at(side, &wan).await?;
    let load = Load::of(pair.client_a.clone(), Shape::default(), point.payload, count);
    load.publish(count).await?;
    pair.connect().await?;
    settle().await;
    let meter = Meter::start(&pair.processes());
    let before = wan.carried(0, 1);
    let seconds = pair.catch_up(count).await?.as_secs_f64();
    let usage = meter.read();
    let megabits = (count * SIZE as u64) as f64 * 8.0 / 1e6;
    report.links.add("catch_up", point, side, megabits / seconds);
    let carried = (wan.carried(0, 1).bytes - before.bytes) as f64 * 8.0 / 1e6;
    report.links.add("used", point, side, carried / seconds / point.rate as f64);
    report.links.add("others", point, side, usage.others);

    // The same volume again, while measuring the latency of a second, light stream.
    let first = Instant::now();
    let bulk = async {
        load.publish(count).await?;
        wait_for(&pair.client_b, STREAM, count, count).await
    };
    let live = latency::measure(&pair.client_a, "few.x", &pair.client_b, FEW.0, LIVE);
    let (arrived, live) = tokio::try_join!(bulk, live)?;
    report.links.add("live", point, side, megabits / (arrived - first).as_secs_f64());
    report.links.add("p50", point, side, quantile(&live, 0.5));
    report.links.add("p99", point, side, quantile(&live, 0.99));
    pair.finish(report).await
}
