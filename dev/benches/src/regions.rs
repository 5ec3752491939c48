//! Five sites on four continents: how long each takes to get a data set, and how long a new site takes to catch up.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures_util::future::{join_all, try_join_all};
use testkit::Cluster;
use testkit::wan::{Line, Wan};

use crate::options::{Options, Part};
use crate::report::Report;
use crate::report::regions::{Phase, Row};
use crate::usage::{Meter, settle};

/// The first is the author. The last is replaced by a new site for the catch-up.
const SITES: [&str; 5] = ["Frankfurt", "Virginia", "São Paulo", "Singapore", "Sydney"];
const LAST: usize = SITES.len() - 1;
/// Round trips in milliseconds, typical of public clouds.
const ROUND_TRIPS: [[u64; 5]; 5] = [
    [0, 90, 200, 160, 280],
    [90, 0, 116, 220, 200],
    [200, 116, 0, 326, 310],
    [160, 220, 326, 0, 92],
    [280, 200, 310, 92, 0],
];
/// Pairs with a shorter round trip have the faster link.
const NEAR: u64 = 120;
/// Bits per second of each pair's link. They are low enough for two cores to fill all links at once.
const NEAR_RATE: u64 = 50_000_000;
const FAR_RATE: u64 = 20_000_000;
const BUCKET: &str = "bucket";
const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Who serves the subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    AuthorOnly,
    /// The defaults: the author serves everyone, and so do the replicas.
    Forwarding,
    /// The author redirects all but its first subscriber.
    OneDirect,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Self::AuthorOnly => "no forwarding",
            Self::Forwarding => "forwarding (default)",
            Self::OneDirect => "forwarding, max_direct: 1",
        }
    }
}

/// An object's key and content.
type Object = (String, Vec<u8>);

/// Incompressible objects: two thirds of the bytes in large ones, the rest in small ones.
fn data_set(options: &Options) -> Vec<Object> {
    let (large, small) = if options.quick { (2 << 20, 16) } else { (16 << 20, 128) };
    let sizes = std::iter::repeat_n(large, 2).chain(std::iter::repeat_n(128 << 10, small));
    let mut random = fastrand::Rng::with_seed(1);
    let object = |(number, size)| {
        let mut content = vec![0; size];
        random.fill(&mut content);
        (format!("data/{number}"), content)
    };
    sizes.enumerate().map(object).collect()
}

/// Runs the selected measurements.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if !options.wants(Part::Regions) {
        return;
    }
    let objects = data_set(options);
    for mode in [Mode::AuthorOnly, Mode::Forwarding, Mode::OneDirect] {
        let what = format!("five regions, {}", mode.name());
        eprintln!("{what}");
        let result = measure(mode, &objects).await.map(|row| report.regions.push(row));
        crate::keep(failed, &what, result);
    }
}

fn wan() -> anyhow::Result<Wan> {
    let wan = Wan::try_new(SITES.len())?;
    for (from, row) in ROUND_TRIPS.iter().enumerate() {
        for (to, round_trip) in row.iter().enumerate().skip(from + 1) {
            wan.set(from, to, Line::new(round_trip / 2, if *round_trip < NEAR { NEAR_RATE } else { FAR_RATE }));
        }
    }
    Ok(wan)
}

/// One node per site and a second one at the last site. All list each other, and subscribe to the first.
async fn nodes(wan: &Wan, mode: Mode) -> Vec<Cluster> {
    let mut all: Vec<Cluster> = Vec::new();
    for number in 0..=SITES.len() {
        let mut node = Cluster::with_folder_at(&format!("n{number}"), wan.site(number.min(LAST))).await;
        node.rhio.allow_text("");
        node.create_bucket(BUCKET).await;
        match all.first() {
            Some(author) => node.subscribe_bucket(BUCKET, BUCKET, author),
            None => node.publish_bucket(BUCKET),
        }
        node.rhio.rewrite_config(|config| match mode {
            Mode::AuthorOnly => config.extra = "forwarding: { enabled: false }".into(),
            Mode::OneDirect if number == 0 => config.publish_bucket_options.push((0, "max_direct: 1".into())),
            _ => {}
        });
        all.iter_mut().for_each(|other| testkit::link(other, &mut node));
        all.push(node);
    }
    all
}

async fn measure(mode: Mode, objects: &[Object]) -> anyhow::Result<Row> {
    let wan = wan()?;
    let mut all = nodes(&wan, mode).await;
    let (running, [newcomer]) = all.split_at_mut(SITES.len()) else { unreachable!("one node more than sites") };
    // The sites start in order, and each replicates a first object, so that links are up before the clock starts.
    let first = [("first/0".to_owned(), vec![1])];
    stage(&running[0], &first)?;
    release(&running[0], "first")?;
    for node in &mut *running {
        node.rhio.try_start().await?;
        arrival(node, &first, Instant::now()).await?;
    }
    stage(&running[0], objects)?;
    settle().await;

    let processes: Vec<_> = running.iter().map(|node| ("rhio", node.rhio.process_id())).collect();
    let (meter, before, begun) = (Meter::start(&processes), egress(&wan), Instant::now());
    release(&running[0], "data")?;
    let seconds = try_join_all(running[1..].iter().map(|node| arrival(node, objects, begun))).await?;
    let usage = meter.read();
    let cpu_seconds = usage.own + usage.processes.iter().map(|used| used.seconds).sum::<f64>();
    let cores = cpu_seconds / begun.elapsed().as_secs_f64();
    let spread = phase(&wan, before, SITES[1..].iter().copied().zip(seconds).collect());
    running[1..].iter().try_for_each(|node| verify(node, objects))?;

    running[LAST].rhio.terminate().await;
    let (before, begun) = (egress(&wan), Instant::now());
    newcomer.rhio.try_start().await?;
    let seconds = arrival(newcomer, objects, begun).await?;
    let catch_up = phase(&wan, before, vec![(SITES[LAST], seconds)]);
    verify(newcomer, objects)?;
    join_all(running[..LAST].iter_mut().chain([newcomer]).map(|node| node.rhio.terminate())).await;
    let payload = objects.iter().map(|(_, content)| content.len() as u64).sum();
    Ok(Row { mode: mode.name(), payload, spread, catch_up, cores })
}

/// IP bytes that the author has sent, and that all sites have.
fn egress(wan: &Wan) -> (u64, u64) {
    let of = |from| (0..SITES.len()).map(|to| wan.carried(from, to).bytes).sum::<u64>();
    (of(0), (0..SITES.len()).map(of).sum())
}

fn phase(wan: &Wan, before: (u64, u64), seconds: Vec<(&'static str, f64)>) -> Phase {
    let (author, all) = egress(wan);
    Phase { seconds, author_bytes: author - before.0, all_bytes: all - before.1 }
}

fn bucket(node: &Cluster) -> PathBuf {
    node.folder().join(BUCKET)
}

/// Writes objects beside the bucket.
fn stage(author: &Cluster, objects: &[Object]) -> anyhow::Result<()> {
    for (key, content) in objects {
        let path = author.folder().join(".staged").join(key);
        std::fs::create_dir_all(path.parent().context("a folder")?)?;
        std::fs::write(path, content)?;
    }
    Ok(())
}

/// Moves a staged folder into the bucket, so that its objects appear at once.
fn release(author: &Cluster, folder: &str) -> anyhow::Result<()> {
    Ok(std::fs::rename(author.folder().join(".staged").join(folder), bucket(author).join(folder))?)
}

/// Seconds from `begun` until a node has all objects.
async fn arrival(node: &Cluster, objects: &[Object], begun: Instant) -> anyhow::Result<f64> {
    let has = |path: &Path, len: usize| std::fs::metadata(path).is_ok_and(|found| found.len() == len as u64);
    for (key, content) in objects {
        while !has(&bucket(node).join(key), content.len()) {
            ensure!(begun.elapsed() < TIMEOUT, "'{key}' did not arrive at {}", node.rhio.name());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(begun.elapsed().as_secs_f64())
}

fn verify(node: &Cluster, objects: &[Object]) -> anyhow::Result<()> {
    for (key, content) in objects {
        ensure!(std::fs::read(bucket(node).join(key))? == *content, "'{key}' differs at {}", node.rhio.name());
    }
    Ok(())
}
