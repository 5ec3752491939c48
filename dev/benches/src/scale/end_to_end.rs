//! Replicates every object of a large bucket, and then single new ones that notifications announce.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::recorder::Recorder;
use crate::daemons;
use crate::memory_s3::{Site, Sites};
use crate::report::scale::Quantity;

const OBJECT_SIZE: usize = 256;
const PUTS: usize = 5;
/// How long after an arrival requests still count. The author checks a new object again after 2 s.
const REQUEST_WINDOW: Duration = Duration::from_secs(3);

pub async fn measure(objects: u64, recorder: &mut Recorder<'_>) -> anyhow::Result<()> {
    let mut sites = Sites::new(None).await?;
    sites.author.s3.bucket().fill(objects, OBJECT_SIZE);
    recorder.add("first replication", Quantity::Time(sites.replicate().await?));
    sites.check()?;
    for site in [&sites.author, &sites.subscriber] {
        recorder.peak(site, "in the first replication");
        recorder
            .add(&format!("{}: requests of the first replication", site.role.name()), Quantity::Text(requests(site)));
        recorder.disk(site);
    }
    single_puts(&mut sites, recorder).await?;
    restart(&mut sites, recorder).await?;
    sites.check()?;
    daemons::finish([&mut sites.subscriber.rhio, &mut sites.author.rhio], recorder.report).await
}

/// The requests to a site's bucket since they were last reset.
fn requests(site: &Site) -> String {
    let counts: Vec<_> = site.s3.requests().into_iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    counts.join(", ")
}

/// Counts every request in the seconds after a PUT, whatever has caused it.
async fn single_puts(sites: &mut Sites, recorder: &mut Recorder<'_>) -> anyhow::Result<()> {
    // Lets the requests that follow the first listing end.
    tokio::time::sleep(REQUEST_WINDOW).await;
    let mut times = Vec::new();
    let mut counts = [Vec::new(), Vec::new()];
    for _ in 0..PUTS {
        sites.author.s3.reset_requests();
        sites.subscriber.s3.reset_requests();
        times.push(sites.put().await?);
        tokio::time::sleep(REQUEST_WINDOW).await;
        counts[0].push(requests(&sites.author));
        counts[1].push(requests(&sites.subscriber));
    }
    times.sort();
    recorder.add("one PUT: median time to arrival", Quantity::Time(times[PUTS / 2]));
    recorder.add("one PUT: longest time to arrival", Quantity::Time(times[PUTS - 1]));
    for (site, mut counts) in ["source", "destination"].into_iter().zip(counts) {
        counts.dedup();
        recorder.add(&format!("one PUT: requests to the {site}"), Quantity::Text(counts.join("; then ")));
    }
    Ok(())
}

/// Kills and restarts both daemons. They must not read or write any object again.
async fn restart(sites: &mut Sites, recorder: &mut Recorder<'_>) -> anyhow::Result<()> {
    for site in [&mut sites.subscriber, &mut sites.author] {
        site.rhio.kill();
        site.s3.reset_requests();
    }
    let started = Instant::now();
    sites.author.rhio.try_start().await?;
    sites.subscriber.rhio.try_start().await?;
    sites.subscriber.wait_for_no_lag("restart").await?;
    recorder.add("restart of both, until the bucket is listed", Quantity::Time(started.elapsed()));
    for site in [&sites.author, &sites.subscriber] {
        let is_repeated = site.s3.requests().keys().any(|kind| ["GET", "PUT"].contains(kind));
        ensure!(!is_repeated, "the {} has sent {} after its restart", site.role.name(), requests(site));
        recorder.peak(site, "after the restart");
    }
    Ok(())
}
