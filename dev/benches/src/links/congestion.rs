//! Congestion control: rhio's controller beside the QUIC library's, alone on lossy links and against one kernel TCP flow.

mod flows;

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use testkit::wan::{Line, Wan};

use self::flows::{Bulk, Tcp};
use super::providers::Place;
use super::{line, points};
use crate::options::{Options, Part, Sender};
use crate::report::congestion::{Alone, Shared};
use crate::report::links::Point;
use crate::report::{Report, Target};

/// The shared link: milliseconds one way, and bits per second.
const DELAY: u64 = 25;
const RATE: u64 = 20_000_000;
/// How long the first flow has the link to itself.
const HEAD_START: Duration = Duration::from_secs(6);
/// The default points of the loss grid: milliseconds one way, and percent.
const SUBSET: [(u64, f64); 4] = [(25, 0.0), (25, 1.0), (50, 0.1), (100, 2.0)];

/// Runs the selected measurements.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if !options.wants(Part::Congestion) {
        return;
    }
    let mut grid = points(options);
    grid.dedup_by_key(|point| (point.delay, point.loss, point.rate));
    if !options.quick && options.delay.is_empty() && options.loss.is_empty() && options.rate.is_empty() {
        grid.retain(|point| point.rate == 100 && SUBSET.contains(&(point.delay, point.loss)));
    }
    let senders = options.senders();
    let (alone_for, shared_for) = options.congestion_times();
    for point in grid {
        eprintln!("congestion control, {point:?}");
        let controllers = senders.iter().filter(|sender| **sender != Sender::Daemon);
        for result in join_all(controllers.map(|sender| alone(*sender, point, alone_for))).await {
            crate::keep(failed, "congestion control", result.map(|row| report.congestion.alone.push(row)));
        }
    }
    for sender in senders.into_iter().filter(|_| !shared_for.is_zero()) {
        eprintln!("{} against TCP", sender.name());
        let result = against_tcp(options, sender, shared_for, report).await;
        crate::keep(failed, sender.name(), result);
    }
    if let Some(ratio) = report.congestion.against_library() {
        report.ratio("congestion control, lossiest link", "best library controller", ratio, Target::AtLeast(1.1));
    }
}

async fn alone(sender: Sender, point: Point, time: Duration) -> anyhow::Result<Alone> {
    let wan = Wan::try_new(2)?;
    wan.set_all(line(&point));
    let bulk = Bulk::start(&wan, sender).await?;
    let begun = Instant::now();
    tokio::time::sleep(time).await;
    let mbits = bulk.received() as f64 * 8.0 / 1e6 / begun.elapsed().as_secs_f64();
    let carried = wan.carried(0, 1);
    let dropped = carried.dropped as f64 / (carried.packets + carried.dropped) as f64;
    Ok(Alone { sender, point, mbits, dropped, latency: bulk.finish()? })
}

/// All cases at once, each on its own link.
async fn against_tcp(options: &Options, sender: Sender, time: Duration, report: &mut Report) -> anyhow::Result<()> {
    // It outlasts the measurement. The daemons share it by hard links.
    let object = tempfile::NamedTempFile::with_prefix("rhio-bench-")?;
    if sender == Sender::Daemon {
        let mut content = vec![0; ((HEAD_START + time).as_secs() * RATE / 8) as usize];
        fastrand::fill(&mut content);
        std::fs::write(object.path(), content)?;
    }
    let mut cases = Vec::new();
    for tcp in &options.tcp {
        for &queue in &options.queue {
            for tcp_first in [true, false] {
                let wan = Wan::try_new(2)?;
                wan.set_all(Line { queue: Duration::from_millis(queue), ..Line::new(DELAY, RATE) });
                let daemons = if sender == Sender::Daemon { Some(daemons(&wan, object.path()).await?) } else { None };
                let row = Shared { sender, tcp: tcp.clone(), queue, tcp_first, shares: [0.0; 2], latency: None };
                cases.push(shared(wan, daemons, row, time));
            }
        }
    }
    let rows = join_all(cases).await.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    if matches!(sender, Sender::Own | Sender::Daemon) {
        let least = rows.iter().flat_map(|row| row.shares).fold(1.0, f64::min);
        let name = format!("smallest share beside TCP, {}", sender.name());
        report.ratio(name, "the link's rate", least, Target::AtLeast(0.25));
    }
    report.congestion.shared.extend(rows);
    Ok(())
}

/// A running author of the object, and a reader that is not started.
async fn daemons(wan: &Wan, object: &std::path::Path) -> anyhow::Result<[Place; 2]> {
    let (mut author, mut reader) = tokio::try_join!(Place::new(wan, 0), Place::new(wan, 1))?;
    std::fs::hard_link(object, author.path().join("object"))?;
    author.cluster.publish_bucket("bucket");
    testkit::link(&mut reader.cluster, &mut author.cluster);
    reader.cluster.subscribe_bucket("bucket", "bucket", &author.cluster);
    author.cluster.rhio.try_start().await?;
    Ok([author, reader])
}

/// Shares are of the link's rate, in IP bytes, after the first quarter of the time in which both flows run.
async fn shared(wan: Wan, mut daemons: Option<[Place; 2]>, mut row: Shared, time: Duration) -> anyhow::Result<Shared> {
    let (mut tcp, mut bulk) = (None, None);
    for (is_tcp, wait) in [(row.tcp_first, HEAD_START), (!row.tcp_first, time / 4)] {
        match &mut daemons {
            _ if is_tcp => tcp = Some(Tcp::start(&wan, &row.tcp).await?),
            Some([_, reader]) => reader.cluster.rhio.try_start().await?,
            None => bulk = Some(Bulk::start(&wan, row.sender).await?),
        }
        tokio::time::sleep(wait).await;
    }
    let (begun, before) = (Instant::now(), wan.carried(0, 1));
    bulk.iter().for_each(Bulk::reset_latency);
    tokio::time::sleep(time * 3 / 4).await;
    let (capacity, after) = (begun.elapsed().as_secs_f64() * RATE as f64 / 8.0, wan.carried(0, 1));
    let udp = after.udp_bytes - before.udp_bytes;
    row.shares = [udp, after.bytes - before.bytes - udp].map(|bytes| bytes as f64 / capacity);
    drop(tcp);
    row.latency = bulk.map(Bulk::finish).transpose()?.flatten();
    Ok(row)
}
