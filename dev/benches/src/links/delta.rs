//! A large object of which 1 % changes in a few places, beside `rclone copy`: the time from the change at the source until
//! the destination has it, and the IP bytes in both directions.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use testkit::wan::{Line, Wan};

use super::objects::window;
use crate::blobs::{Bucket, Nodes, Place, Rclone, Servers};
use crate::options::{Options, Part};
use crate::report::{Report, Target};

const KEY: &str = "object";
const PLACES: u64 = 5;
const TIMEOUT: Duration = Duration::from_secs(900);

/// What one side took to deliver the change.
struct Cost {
    seconds: f64,
    bytes: f64,
}

/// Measures it, if it is wanted.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if !options.wants(Part::Delta) {
        return;
    }
    for turn in 0..options.link_repetitions() {
        let what = format!("turn {}, delta transfer", turn + 1);
        eprintln!("{what}");
        let result = measure(options, report).await;
        crate::keep(failed, &what, result);
    }
}

async fn measure(options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let (size, mut servers, wan) = (options.object_size(), Servers::start(options.server).await?, Wan::try_new(2)?);
    let (from, to) = (window(wan.site(0), &servers.a)?, window(wan.site(1), &servers.b)?);
    let (source, destination) = (servers.bucket(Place::A).await, servers.bucket(Place::B).await);
    let (path, _) = servers.file(KEY, size)?;
    servers.a.bucket(&source).put_file(KEY, &path).await;

    wan.set_all(Line::new(0, 10_000_000_000));
    let buckets = (Bucket::new(&servers.a, &source), Bucket::new(&servers.b, &destination));
    let mut nodes = Nodes::new(Some(&wan), None, &buckets.0, &buckets.1).await?;
    nodes.start().await?;
    nodes.arrived(1, TIMEOUT).await?;
    wan.set_all(Line::new(25, 100_000_000));
    // The connection has measured the fast link, and its congestion control would keep the window for that.
    nodes.of_b.restart().await;

    change(&path, size)?;
    let carried = || (wan.carried(0, 1).bytes + wan.carried(1, 0).bytes) as f64;
    servers.a.bucket(&source).put_file(KEY, &path).await;
    let (changed, before) = (Instant::now(), carried());
    let arrived = nodes.arrived(1, TIMEOUT).await?;
    let rhio = Cost { seconds: (arrived - changed).as_secs_f64(), bytes: carried() - before };
    let peak = nodes.of_b.rss_peak_bytes() >> 20;
    nodes.finish(report).await?;
    std::fs::remove_file(path)?;
    let hash = servers.hash_of(Place::A, &source, KEY).await?;
    ensure!(servers.hash_of(Place::B, &destination, KEY).await? == hash, "rhio stored other content");
    servers.remove(Place::B, &destination).await;
    let name = format!("1 % of {} MiB changed", size >> 20);
    let outcome = format!("{name}: rhio took {}; the subscriber's peak memory was {peak} MiB", rhio.describe());
    // Without a baseline there is no ratio, and so no report.
    eprintln!("{outcome}");
    report.note(outcome);

    let Some(rclone) = Rclone::find(options, report).await else { return Ok(()) };
    // rclone copies a changed object whole, so its bucket needs no earlier version.
    let (destination, before) = (servers.bucket(Place::B).await, carried());
    let endpoints = [format!("http://{}:{from}", wan.site(0).address()), format!("http://127.0.0.1:{to}")];
    let took = rclone.copy_at(Some(wan.site(1)), servers.a.provider(), endpoints, &source, &destination).await?;
    let baseline = Cost { seconds: took.time.as_secs_f64(), bytes: carried() - before };
    ensure!(servers.hash_of(Place::B, &destination, KEY).await? == hash, "rclone stored other content");
    report.note(format!("{name}: tuned rclone took {}", baseline.describe()));
    report.ratio(format!("{name}, time"), "tuned rclone", baseline.seconds / rhio.seconds, Target::AtLeast(5.0));
    report.ratio(format!("{name}, bytes"), "tuned rclone", baseline.bytes / rhio.bytes, Target::AtLeast(30.0));
    Ok(())
}

impl Cost {
    fn describe(&self) -> String {
        format!("{:.1} s and {:.1} MB", self.seconds, self.bytes / 1e6)
    }
}

/// Overwrites 1 % of the file with random bytes, at unaligned offsets.
fn change(path: &Path, size: u64) -> anyhow::Result<()> {
    let file = File::options().write(true).open(path)?;
    let mut bytes = vec![0; usize::try_from(size / 100 / PLACES)?];
    for place in 0..PLACES {
        fastrand::fill(&mut bytes);
        file.write_all_at(&bytes, size / PLACES * place + size / 17)?;
    }
    Ok(())
}
