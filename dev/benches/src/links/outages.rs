//! A stream and a bucket over a slow link that is down most of the time, beside a NATS source and rclone.
//!
//! The runs mostly wait, so all run at once. Each has a link of its own, and all links go down and come back together.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use testkit::wan::{Line, Wan};
use tokio::time::{sleep, sleep_until, timeout};

use crate::blobs::{Bucket, Nodes, Place, Rclone, RcloneSettings, Servers, Source};
use crate::load::{Load, SIZE, Shape, stream_size};
use crate::options::{Make, Options, Part, Side};
use crate::pair::{Pair, STREAM, Setup};
use crate::report::outages::Row;
use crate::report::{Report, Target};
use crate::usage::settle;

/// Bits per second.
const RATE: u64 = 2_000_000;
/// Milliseconds one way.
const DELAY: u64 = 300;
/// One window carries at most 2.5 MB.
const UP: Duration = Duration::from_secs(10);
const DOWN: Duration = Duration::from_secs(20);

const MESSAGES: u64 = 20_000;
/// The bucket has one object that needs several windows, and some that do not.
const LARGE_LEN: usize = 4 << 20;
const SMALL_LEN: usize = 64 << 10;
const SMALL_COUNT: u64 = 16;

/// Lets a leaf node give up a dead connection within an outage. The default takes minutes.
const SHORT_PINGS: &str = "ping_interval: \"5s\"\nping_max: 2";
/// Lets its connection outlast an outage. By default, a write that blocks for 10 s closes it.
const LONG_WRITE_DEADLINE: &str = "write_deadline: \"10m\"";
const POLL: Duration = Duration::from_millis(100);

/// One side with its link, ready to start.
struct Run {
    name: &'static str,
    side: Side,
    work: Work,
    wan: Wan,
}

enum Work {
    Stream(Box<Pair>, Load),
    Bucket(Box<Buckets>, Copier),
}

enum Copier {
    Rhio(Box<Nodes>),
    Rclone(Rclone, RcloneSettings),
}

/// A full bucket at A and an empty one at B.
struct Buckets {
    servers: Servers,
    source: Source,
    destination: String,
}

/// Measures it, if it is wanted.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if options.wants(Part::Outages) {
        eprintln!("a link that is down for {} s of every {}", DOWN.as_secs(), (UP + DOWN).as_secs());
        let result = measure(options, report, failed).await;
        crate::keep(failed, "outages", result);
    }
}

async fn measure(options: &Options, report: &mut Report, failed: &mut Vec<String>) -> anyhow::Result<()> {
    let limit = Duration::from_secs(if options.quick { 180 } else { 480 });
    let mut runs = prepare(options, report).await?;
    settle().await;
    let begun = Instant::now();
    let mut wans = Vec::new();
    let mut transfers = Vec::new();
    for Run { name, side, work, wan } in &mut runs {
        let wan = &*wan;
        wans.push(wan);
        transfers.push(async move {
            let before = sent_bytes(wan);
            let finished = timeout(limit, work.transfer(wan)).await.ok().transpose()?.is_some();
            let seconds = begun.elapsed().as_secs_f64();
            eprintln!("{}, {name}: {} after {seconds:.0} s", work.name(), if finished { "done" } else { "stopped" });
            let wire_bytes = sent_bytes(wan) - before;
            anyhow::Ok(Row {
                work: work.name(),
                name,
                side: *side,
                payload: work.payload(),
                seconds,
                finished,
                wire_bytes,
            })
        });
    }
    let results = tokio::select! {
        results = join_all(transfers) => results,
        never = cycle(&wans, begun) => match never {},
    };
    for (run, result) in runs.into_iter().zip(results) {
        let what = format!("outages, {}, {}", run.work.name(), run.name);
        let result = async { run.work.finish(result?, report).await };
        crate::keep(failed, &what, result.await);
    }
    add_ratios(report);
    Ok(())
}

/// Starts all servers, and connects the daemons and leaf nodes.
async fn prepare(options: &Options, report: &mut Report) -> anyhow::Result<Vec<Run>> {
    let delay = options.delay.first().copied().unwrap_or(DELAY);
    // A queue of one round trip, which TCP needs to fill the link.
    let line = Line { queue: Duration::from_millis(2 * delay), ..Line::new(delay, RATE) };
    let link = || Wan::try_new(2).inspect(|wan| wan.set_all(line));
    let mut runs = Vec::new();
    for (name, side, nats_config) in [
        ("rhio", Side::Rhio, ""),
        ("NATS source", Side::Source, ""),
        ("NATS source, short pings", Side::Source, SHORT_PINGS),
        ("NATS source, long write deadline", Side::Source, LONG_WRITE_DEADLINE),
    ] {
        if options.wants_side(side) {
            let wan = link()?;
            let mut pair = Pair::with(Setup { wan: Some(&wan), nats_config, ..Setup::plain(side) }).await?;
            let load = Load::new(pair.client_a.clone(), Shape::default());
            load.publish(MESSAGES).await?;
            pair.connect().await?;
            runs.push(Run { name, side, work: Work::Stream(Box::new(pair), load), wan });
        }
    }
    if options.wants_side(Side::Rhio) {
        let wan = link()?;
        let buckets = Buckets::new(options.server, &wan).await?;
        let from = Bucket::new(&buckets.servers.a, &buckets.source.bucket);
        let to = Bucket::new(&buckets.servers.b, &buckets.destination);
        let mut nodes = Nodes::new(Some(&wan), None, &from, &to).await?;
        nodes.connect().await?;
        let work = Work::Bucket(Box::new(buckets), Copier::Rhio(Box::new(nodes)));
        runs.push(Run { name: "rhio", side: Side::Rhio, work, wan });
    }
    if let Some(rclone) = Rclone::find(options, report).await {
        for settings in RcloneSettings::RETRYING {
            let wan = link()?;
            let buckets = Buckets::new(options.server, &wan).await?;
            let work = Work::Bucket(Box::new(buckets), Copier::Rclone(rclone.clone(), settings));
            runs.push(Run { name: settings.name, side: Side::Source, work, wan });
        }
    }
    Ok(runs)
}

/// Cuts and restores the links for ever, beginning with a window.
async fn cycle(wans: &[&Wan], begun: Instant) -> ! {
    let mut next = tokio::time::Instant::from_std(begun);
    loop {
        for (after, is_cut) in [(UP, true), (DOWN, false)] {
            next += after;
            sleep_until(next).await;
            wans.iter().for_each(|wan| wan.cut(0, 1, is_cut));
        }
    }
}

/// IP bytes in both directions, including those that were lost.
fn sent_bytes(wan: &Wan) -> u64 {
    wan.carried(0, 1).sent_bytes + wan.carried(1, 0).sent_bytes
}

/// Compares rhio with the fastest baseline of each work. If none finished, the ratio is a lower bound.
fn add_ratios(report: &mut Report) {
    let rows = report.outages.clone();
    for rhio in rows.iter().filter(|row| row.side == Side::Rhio) {
        let baselines = rows.iter().filter(|row| row.side == Side::Source && row.work == rhio.work);
        if let Some(best) = baselines.min_by(|one, other| one.seconds.total_cmp(&other.seconds)) {
            let baseline = if best.finished { best.name.to_owned() } else { format!("{}, unfinished", best.name) };
            let ratio = if rhio.finished { best.seconds / rhio.seconds } else { 0.0 };
            report.ratio(format!("{} through outages", rhio.work), baseline, ratio, Target::AtLeast(1.0));
        }
    }
}

impl Buckets {
    async fn new(make: Make, wan: &Wan) -> anyhow::Result<Self> {
        let mut servers = Servers::start_at(make, Some(wan)).await?;
        let random = |number| {
            let mut content = vec![0; if number == 0 { LARGE_LEN } else { SMALL_LEN }];
            fastrand::fill(&mut content);
            content
        };
        let source = servers.generated("outages", 1 + SMALL_COUNT, random).await?;
        let destination = servers.bucket(Place::B).await;
        Ok(Self { servers, source, destination })
    }
}

impl Work {
    fn name(&self) -> &'static str {
        match self {
            Self::Stream(..) => "stream",
            Self::Bucket(..) => "bucket",
        }
    }

    fn payload(&self) -> u64 {
        match self {
            Self::Stream(..) => MESSAGES * SIZE as u64,
            Self::Bucket(buckets, _) => buckets.source.bytes,
        }
    }

    /// Returns when B has everything. The caller sets the timeout.
    async fn transfer(&mut self, wan: &Wan) -> anyhow::Result<()> {
        match self {
            Self::Stream(pair, _) => {
                pair.link().await?;
                while stream_size(&pair.client_b, STREAM).await?.0 < MESSAGES {
                    sleep(POLL).await;
                }
                Ok(())
            }
            Self::Bucket(buckets, Copier::Rhio(nodes)) => {
                nodes.link().await?;
                nodes.arrived(buckets.source.len(), Duration::from_secs(86_400)).await.map(drop)
            }
            Self::Bucket(buckets, Copier::Rclone(rclone, settings)) => {
                let Buckets { servers, source, destination } = &**buckets;
                rclone
                    .copy(*settings, Some(wan), (&servers.a, &source.bucket), (&servers.b, destination))
                    .await
                    .map(drop)
            }
        }
    }

    /// Checks the destination, reports the run, and stops its daemons.
    async fn finish(self, row: Row, report: &mut Report) -> anyhow::Result<()> {
        match &self {
            Self::Stream(pair, _) if !row.finished => {
                let arrived = stream_size(&pair.client_b, STREAM).await?.0;
                report.note(format!("{} was stopped with {arrived} of {MESSAGES} messages", row.name));
            }
            Self::Bucket(buckets, _) if !row.finished => {
                let arrived = buckets.servers.b.bucket(&buckets.destination).keys().await.len();
                report.note(format!("{} was stopped with {arrived} of {} objects", row.name, buckets.source.len()));
            }
            Self::Stream(pair, load) => load.verify(&pair.client_b, STREAM).await?,
            Self::Bucket(buckets, _) => buckets.servers.check(&buckets.source, &buckets.destination).await?,
        }
        report.outages.push(row);
        match self {
            Self::Stream(pair, _) => pair.finish(report).await,
            Self::Bucket(_buckets, Copier::Rhio(nodes)) => nodes.finish(report).await,
            Self::Bucket(_, Copier::Rclone(..)) => Ok(()),
        }
    }
}
