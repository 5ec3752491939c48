//! Time and memory for buckets with very many objects, and what a restart reads again.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use testkit::Cluster;

use crate::options::{Options, Part};
use crate::report::Report;
use crate::report::scale::Row;
use crate::usage::settle;

const BUCKET: &str = "bucket";
const OBJECT_SIZE: usize = 1024;
const OBJECTS_PER_DIRECTORY: u64 = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The measurement fails if the status does not change for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Measures each object count, if this part is wanted.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if !options.wants(Part::Scale) {
        return;
    }
    for &objects in &options.scale_objects {
        let what = format!("scale, {objects} objects");
        eprintln!("{what}");
        let result = measure(objects).await.map(|row| report.scale.push(row));
        crate::keep(failed, &what, result);
    }
}

async fn measure(objects: u64) -> anyhow::Result<Row> {
    let (mut a, mut b) = tokio::join!(node("a"), node("b"));
    testkit::link(&mut a, &mut b);
    a.publish_bucket(BUCKET);
    b.subscribe_bucket(BUCKET, BUCKET, &a);
    let (source, destination) = (a.folder().join(BUCKET), b.folder().join(BUCKET));
    tokio::task::spawn_blocking(move || (0..objects).try_for_each(|number| write(&source, number))).await??;
    settle().await;

    let replication = start(&mut a, &mut b, objects).await?;
    let peak = [&a, &b].map(|node| node.rhio.rss_peak_bytes());
    for node in [&mut b, &mut a] {
        let ended = node.rhio.terminate().await;
        ensure!(ended.code() == Some(0), "rhio {} ended with status {:?}", node.rhio.name(), ended.code());
    }
    tokio::task::spawn_blocking(move || (0..objects).try_for_each(|number| verify(&destination, number))).await??;

    let restart = start(&mut a, &mut b, 0).await?;
    let restart_peak = [&a, &b].map(|node| node.rhio.rss_peak_bytes());
    let file_bytes = file_bytes_read(&a)? + file_bytes_read(&b)?;
    let content_bytes = content_bytes_read(&a).await + content_bytes_read(&b).await;
    Ok(Row { objects, replication, peak, restart, restart_peak, content_bytes, file_bytes })
}

/// A node with an empty folder bucket and default polling.
async fn node(name: &str) -> Cluster {
    let mut node = Cluster::with_folder(name).await;
    node.rhio.allow_text("");
    node.rhio.rewrite_config(|config| config.s3.iter_mut().for_each(|s3| s3.poll_interval.clear()));
    node.create_bucket(BUCKET).await;
    node
}

/// The path and the content of an object. No two have the same content.
fn object(bucket: &Path, number: u64) -> (PathBuf, Vec<u8>) {
    let mut content = vec![0; OBJECT_SIZE];
    fastrand::Rng::with_seed(number).fill(&mut content);
    (bucket.join(format!("{:04}/object-{number:07}.bin", number / OBJECTS_PER_DIRECTORY)), content)
}

fn write(bucket: &Path, number: u64) -> anyhow::Result<()> {
    let (path, content) = object(bucket, number);
    if number.is_multiple_of(OBJECTS_PER_DIRECTORY) {
        fs::create_dir(path.parent().context("an object is in a directory")?)?;
    }
    fs::write(&path, content).with_context(|| format!("failed to write {}", path.display()))
}

fn verify(bucket: &Path, number: u64) -> anyhow::Result<()> {
    let (path, content) = object(bucket, number);
    let found = fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
    ensure!(found == content, "{} has the wrong content", path.display());
    Ok(())
}

/// Starts both nodes. Returns the time until the author has listed its bucket, and the subscriber has stored `objects` objects
/// and has no lag.
async fn start(a: &mut Cluster, b: &mut Cluster, objects: u64) -> anyhow::Result<Duration> {
    let started = Instant::now();
    a.rhio.spawn()?;
    b.rhio.spawn()?;
    let (mut last, mut changed, mut logged) = (None, started, started);
    loop {
        let now = [progress(a, "publications", "sealed").await, progress(b, "subscriptions", "applied").await];
        if matches!(now, [(Some(0), _), (Some(0), applied)] if applied >= objects) {
            return Ok(started.elapsed());
        }
        if last.replace(now) != Some(now) {
            changed = Instant::now();
        }
        ensure!(a.rhio.is_running() && b.rhio.is_running(), "a rhio has exited");
        ensure!(changed.elapsed() < STALL_TIMEOUT, "no progress; lag and count of A and B: {now:?}");
        if logged.elapsed() > LOG_INTERVAL {
            logged = Instant::now();
            let [a_mib, b_mib] = [&*a, &*b].map(|node| node.rhio.rss_peak_bytes() >> 20);
            eprintln!("  {} signed, {} stored; peak RSS {a_mib} and {b_mib} MiB", now[0].1, now[1].1);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The lag of a node's only entry, if it is known, and one of its counters.
async fn progress(node: &Cluster, list: &str, counter: &str) -> (Option<u64>, u64) {
    let answer = node.rhio.try_get("/api/v1/status").await.filter(|answer| answer.status == 200);
    let entry = answer.map(|answer| answer.json()[list][0].clone()).unwrap_or_default();
    (entry["lag"]["objects"].as_u64(), entry[counter]["messages"].as_u64().unwrap_or(0))
}

/// The content that the process has hashed, sent or received, by its own count.
async fn content_bytes_read(node: &Cluster) -> u64 {
    let metrics = node.rhio.get("/metrics").await.body;
    let samples = metrics.lines().filter(|line| line.starts_with("rhio_transfer_bytes_total{"));
    samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

/// What the process has read from any file, by the kernel's count. Sockets do not count, since they are read with `recv`.
fn file_bytes_read(node: &Cluster) -> anyhow::Result<u64> {
    let io = fs::read_to_string(format!("/proc/{}/io", node.rhio.process_id()))?;
    io.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok()).context("no rchar in /proc/PID/io")
}
