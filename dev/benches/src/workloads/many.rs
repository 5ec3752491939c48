//! The first replication of many small objects, between two [stand-in buckets](crate::memory_s3).

use super::Contender;
use crate::blobs::{Rclone, SMALL};
use crate::daemons;
use crate::memory_s3::{BUCKET, Sites};
use crate::report::Report;
use crate::report::workloads::Run;
use crate::usage::{DAEMONS, Meter, settle};

/// Copies `count` objects into an empty bucket, and compares every object's content.
pub async fn measure(count: u64, contender: Contender<'_>, report: &mut Report) -> anyhow::Result<Run> {
    let mut sites = Sites::new(contender.binary()).await?;
    sites.author.s3.bucket().fill(count, SMALL);
    settle().await;
    let run = match contender {
        Contender::Rclone(rclone, _) => copy(rclone, count, &sites).await?,
        _ => replicate(count, &mut sites).await?,
    };
    sites.check()?;
    daemons::finish([&mut sites.subscriber.rhio, &mut sites.author.rhio], report).await?;
    Ok(run)
}

async fn copy(rclone: &Rclone, count: u64, sites: &Sites) -> anyhow::Result<Run> {
    let meter = Meter::start(&[]);
    let endpoints = [sites.author.s3.endpoint(), sites.subscriber.s3.endpoint()];
    let took = rclone.copy_at(None, "Minio", endpoints, BUCKET, BUCKET).await?;
    let mut usage = meter.read();
    usage.add_process("rclone", took.cpu, took.time);
    let mut run = Run::new(count, took.time, usage);
    run.add_peaks([took.peak]);
    Ok(run)
}

async fn replicate(count: u64, sites: &mut Sites) -> anyhow::Result<Run> {
    let servers = [("nats A", sites.author.nats.process_id()), ("nats B", sites.subscriber.nats.process_id())];
    let meter = Meter::start(&servers);
    let time = sites.replicate().await?;
    let mut usage = meter.read();
    let rhios = [&sites.author.rhio, &sites.subscriber.rhio];
    for (who, rhio) in DAEMONS.into_iter().zip(rhios) {
        usage.add_process(who, rhio.cpu_time().as_secs_f64(), time);
    }
    let mut run = Run::new(count, time, usage);
    run.add_peaks(rhios.map(testkit::Rhio::rss_peak_bytes));
    Ok(run)
}
