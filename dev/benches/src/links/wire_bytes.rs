//! IP bytes per small message, in both directions: as a backlog and live.

use std::time::Duration;

use anyhow::Context as _;
use async_nats::Client;
use futures_util::future::join_all;
use testkit::wan::{Line, Wan};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::load::wait_for;
use crate::options::{Options, Part, Side};
use crate::pair::{FEW, Pair, STREAM};
use crate::report::{Report, Target};

const BACKLOG: u64 = 100_000;
const METERS: usize = 200;
/// Messages of the backlog that one acknowledgement stands for.
const CHUNK: u64 = 1000;
/// Time for the reports that follow a phase, which the next phase must not count.
const SETTLE: Duration = Duration::from_secs(6);

/// Each metric with its name among the ratios, and its target.
const TARGETS: [(&str, &str, f64); 3] = [
    ("wire_backlog", "wire bytes, backlog", 0.6),
    ("wire_100", "wire bytes, 100 messages a second", 1.25),
    ("wire_2", "wire bytes, 2 messages a second", 1.5),
];

type Samples = Vec<(&'static str, f64)>;

/// Both sides run at once, each on its own link: counts do not depend on the load.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if !options.wants(Part::WireBytes) {
        return;
    }
    eprintln!("wire bytes of small messages");
    let sides = options.sides(0);
    let results = join_all(sides.iter().map(|side| measure(*side, options.quick))).await;
    for (side, result) in sides.into_iter().zip(results) {
        let result = async {
            let (samples, pair, _wan) = result?;
            samples.into_iter().for_each(|(key, value)| report.add(key, side, value));
            pair.finish(report).await
        };
        crate::keep(failed, &format!("wire bytes, {}", side.name()), result.await);
    }
    for (key, name, target) in TARGETS {
        if let (Some(rhio), Some(source)) =
            (report.samples(key, Side::Rhio).pop(), report.samples(key, Side::Source).pop())
        {
            report.ratio(name, Side::Source.name(), rhio / source, Target::AtMost(target));
        }
    }
}

async fn measure(side: Side, quick: bool) -> anyhow::Result<(Samples, Pair, Wan)> {
    let wan = Wan::try_new(2)?;
    wan.set_all(Line::new(25, 100_000_000));
    let mut pair = Pair::at(side, &wan).await?;
    let mut meters = Meters::new(pair.client_a.clone());
    for number in 1..=BACKLOG {
        meters.publish(number.is_multiple_of(CHUNK)).await?;
    }
    let counter = Counter::start(&wan);
    pair.catch_up(BACKLOG).await?;
    let mut samples = vec![("wire_backlog", counter.read().0 / BACKLOG as f64)];
    if side == Side::Source {
        // The heartbeats of a second source would count against NATS.
        let request = pair.client_b.request(format!("$JS.API.STREAM.DELETE.{}", FEW.0), "".into());
        request.await.context("cannot delete the unused source")?;
    }

    // Advertisements and path probes recur every minute. A shorter phase with few messages would count them twice or not at all.
    let (short, long) = if quick { (10, 20) } else { (20, 60) };
    let phases = [(100, short, "wire_100", "wire_100_packets"), (2, long, "wire_2", "wire_2_packets")];
    for (rate, seconds, bytes_key, packets_key) in phases {
        sleep(SETTLE).await;
        let (counter, before, count) = (Counter::start(&wan), meters.sent, rate * seconds);
        let mut ticks = interval(Duration::from_millis(1000 / rate));
        // A burst after a stall would share packets.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        for _ in 0..count {
            meters.publish(false).await?;
            ticks.tick().await;
        }
        wait_for(&pair.client_b, STREAM, before, count).await?;
        let (bytes, packets) = counter.read();
        samples.extend([(bytes_key, bytes / count as f64), (packets_key, packets / count as f64)]);
    }
    Ok((samples, pair, wan))
}

/// Counts the traffic of both directions.
struct Counter<'a> {
    wan: &'a Wan,
    start: (u64, u64),
}

impl<'a> Counter<'a> {
    fn start(wan: &'a Wan) -> Self {
        Self { wan, start: Self::totals(wan) }
    }

    fn totals(wan: &Wan) -> (u64, u64) {
        let (there, back) = (wan.carried(0, 1), wan.carried(1, 0));
        (there.bytes + back.bytes, there.packets + back.packets)
    }

    /// Bytes and packets since the start.
    fn read(&self) -> (f64, f64) {
        let (bytes, packets) = Self::totals(self.wan);
        ((bytes - self.start.0) as f64, (packets - self.start.1) as f64)
    }
}

/// Electricity meters that report in random order, each on its own subject.
struct Meters {
    client: Client,
    random: fastrand::Rng,
    watt_hours: Vec<u32>,
    sent: u64,
}

impl Meters {
    fn new(client: Client) -> Self {
        let mut random = fastrand::Rng::with_seed(7);
        let watt_hours = (0..METERS).map(|_| random.u32(1_000_000..90_000_000)).collect();
        Self { client, random, watt_hours, sent: 0 }
    }

    /// Publishes a reading of about 90 bytes.
    async fn publish(&mut self, acknowledged: bool) -> anyhow::Result<()> {
        let meter = self.random.usize(..METERS);
        self.watt_hours[meter] += self.random.u32(..500);
        let reading = format!(
            r#"{{"meter":"m-{meter:04}","ts":{},"kwh":{:.3},"volts":{:.1},"amps":{:.2},"ok":true}}"#,
            1_790_000_000_000 + self.sent * 10 + self.random.u64(..10),
            f64::from(self.watt_hours[meter]) / 1000.0,
            f64::from(self.random.u32(2250..2350)) / 10.0,
            f64::from(self.random.u32(..3200)) / 100.0,
        );
        let subject = format!("bench.meters.m-{meter:04}");
        self.sent += 1;
        if acknowledged {
            self.client.request(subject, reading.into()).await.context("the server does not acknowledge")?;
        } else {
            self.client.publish(subject, reading.into()).await.context("cannot publish")?;
        }
        Ok(())
    }
}
