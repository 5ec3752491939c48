//! Objects from the author alone, and from the author and a replica. Each provider has its own link to the subscriber,
//! so two should take half as long as one.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tempfile::TempDir;
use testkit::wan::{Line, Wan};
use testkit::{Cluster, LogEvent, NatsOptions, S3Section};

use crate::options::{Options, Part};
use crate::report::Report;
use crate::report::providers::Row;
use crate::usage::settle;

/// Each link: milliseconds one way, and bits per second.
const LINK: (u64, u64) = (25, 100_000_000);
/// Objects, and bytes of each.
const LARGE: (u64, u64) = (1, 256 << 20);
const SMALL: (u64, u64) = (4_000, 10 << 10);
/// The rate that sets the timeout, in bytes per second.
const SLOWEST: u64 = 500_000;
/// Timeout for a replica to have everything.
const KNOWN_WITHIN: Duration = Duration::from_secs(300);
const LOOK: Duration = Duration::from_millis(50);

/// Runs the selected measurements.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if !options.wants(Part::Providers) {
        return;
    }
    let part = if options.quick { 16 } else { 1 };
    for (what, count, size) in [("one object", LARGE.0, LARGE.1 / part), ("small objects", SMALL.0 / part, SMALL.1)] {
        for providers in [1, 2] {
            let words = format!("{what} from {providers} over a link each");
            eprintln!("{words}");
            let result = measure(what, count, size, providers, report).await;
            crate::keep(failed, &words, result);
        }
    }
}

/// A cluster at a site, with its bucket.
pub struct Place {
    pub cluster: Cluster,
    bucket: TempDir,
}

impl Place {
    pub async fn new(wan: &Wan, number: usize) -> anyhow::Result<Self> {
        let (site, bucket) = (wan.site(number), TempDir::with_prefix("rhio-bench-")?);
        std::fs::create_dir(bucket.path().join("bucket"))?;
        let s3 = S3Section::folder(bucket.path());
        let nats = NatsOptions::new().at(site);
        let cluster =
            Cluster::try_with(&format!("n{number}"), nats, |rhio| rhio.at(site).s3(s3).allow_any_log()).await?;
        Ok(Self { cluster, bucket })
    }

    pub fn path(&self) -> std::path::PathBuf {
        self.bucket.path().join("bucket")
    }

    /// Waits until everything is there.
    async fn filled(&self, bytes: u64, within: Duration) -> anyhow::Result<()> {
        let filling = async {
            while size(&self.path())? < bytes {
                tokio::time::sleep(LOOK).await;
            }
            Ok(())
        };
        tokio::time::timeout(within, filling).await.context("not everything arrives")?
    }
}

/// Bytes of all objects.
fn size(bucket: &Path) -> anyhow::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(bucket)? {
        bytes += entry?.metadata()?.len();
    }
    Ok(bytes)
}

/// Puts random objects into a bucket.
fn fill(bucket: &Path, count: u64, size: u64) -> anyhow::Result<()> {
    for number in 0..count {
        let mut random = fastrand::Rng::with_seed(number);
        let content: Vec<u8> =
            std::iter::repeat_with(|| random.u64(..).to_le_bytes()).take(size as usize / 8).flatten().collect();
        std::fs::write(bucket.join(number.to_string()), content)?;
    }
    Ok(())
}

async fn measure(
    what: &'static str,
    count: u64,
    size: u64,
    providers: usize,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (wan, bytes) = (Wan::try_new(providers + 1)?, count * size);
    let (mut reader, mut author) = (Place::new(&wan, 0).await?, Place::new(&wan, 1).await?);
    fill(&author.path(), count, size)?;
    author.cluster.publish_bucket("bucket");
    testkit::link(&mut reader.cluster, &mut author.cluster);
    reader.cluster.subscribe_bucket("bucket", "bucket", &author.cluster);
    let mut replicas = Vec::new();
    for number in 2..=providers {
        let mut replica = Place::new(&wan, number).await?;
        testkit::link(&mut author.cluster, &mut replica.cluster);
        testkit::link(&mut reader.cluster, &mut replica.cluster);
        replica.cluster.subscribe_bucket("bucket", "bucket", &author.cluster);
        replicas.push(replica);
    }
    author.cluster.rhio.try_start().await?;
    author.cluster.rhio.wait_for_event(LogEvent::code("catalog_complete"), KNOWN_WITHIN).await;
    for replica in &mut replicas {
        replica.cluster.rhio.try_start().await?;
        replica.filled(bytes, KNOWN_WITHIN).await?;
    }
    for number in 1..=providers {
        wan.set(0, number, Line::new(LINK.0, LINK.1));
    }
    settle().await;
    let begun = Instant::now();
    reader.cluster.rhio.try_start().await?;
    reader.filled(bytes, Duration::from_secs(60 + bytes / SLOWEST)).await?;
    let seconds = begun.elapsed().as_secs_f64();
    let carried = (1..=providers).map(|number| wan.carried(number, 0).bytes).collect();
    report.providers.push(Row { what, payload: bytes, seconds, carried });
    for place in replicas.iter_mut().chain([&mut reader, &mut author]) {
        place.cluster.rhio.terminate().await;
    }
    Ok(())
}
