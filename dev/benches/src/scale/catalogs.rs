//! Runs real daemons on a synthetic catalog, whose objects are listed but never read.
//!
//! Five indexes are built: the author's, the subscriber's with all entries pending and with all stored, and one at each
//! standby. A standby builds its index at the same time as its leader.

use std::time::Instant;

use anyhow::ensure;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::total::Total;
use serde_json::Value;
use testkit::Rhio;

use super::recorder::Recorder;
use super::state;
use crate::daemons;
use crate::memory_s3::{Role, Site, Sites, synthetic};

pub async fn measure(count: u64, has_standbys: bool, recorder: &mut Recorder<'_>) -> anyhow::Result<()> {
    let mut sites = Sites::new(None).await?;
    for site in [&mut sites.author, &mut sites.subscriber].into_iter().filter(|_| has_standbys) {
        site.rhio.config.extra.push_str("ha: { enabled: true }\n");
    }
    sites.author.s3.bucket().set_synthetic(count, synthetic::MODIFIED);
    let (log, total) = state::sign_catalog(&sites.author, count).await?;

    let author_standby = rebuild(&mut sites.author, total, has_standbys, recorder).await?;
    sites.subscriber.rhio.config.nodes[0].endpoints.extend(author_standby.iter().map(Rhio::endpoint));
    receive(&mut sites, total, recorder).await?;
    pretend_stored(&mut sites.subscriber, &log, total).await?;
    let subscriber_standby = rebuild(&mut sites.subscriber, total, has_standbys, recorder).await?;
    sites.subscriber.wait_for_no_lag("connecting").await?;

    // The author goes last, because it lists the whole bucket after each start.
    for (role, standby) in [(Role::Subscriber, subscriber_standby), (Role::Author, author_standby)] {
        if let Some(standby) = standby {
            let mut leader = std::mem::replace(&mut sites.site(role).rhio, standby);
            leader.kill();
            first_new_object(&mut sites, role, "a takeover", recorder).await?;
        }
        sites.site(role).rhio.kill();
        sites.site(role).rhio.spawn()?;
        first_new_object(&mut sites, role, "a restart", recorder).await?;
    }

    let entries = total.items + sites.new_objects;
    for site in [&mut sites.author, &mut sites.subscriber] {
        let entry = site.wait("new objects", |entry| position(entry) >= entries).await?;
        let is_continued = entry["position"]["log"] == log.id().to_string() && position(&entry) == entries;
        ensure!(is_continued, "the catalog should have {entries} entries: {entry}");
    }
    sites.check()?;
    daemons::finish([&mut sites.subscriber.rhio, &mut sites.author.rhio], recorder.report).await
}

/// The number of catalog entries in a status.
fn position(entry: &Value) -> u64 {
    entry["position"]["messages"].as_u64().unwrap_or(0)
}

/// Starts a daemon that has the catalog in its state stream, but no index. Returns its standby, once that has caught up.
async fn rebuild(
    site: &mut Site,
    total: Total,
    has_standby: bool,
    recorder: &mut Recorder<'_>,
) -> anyhow::Result<Option<Rhio>> {
    let started = Instant::now();
    site.rhio.spawn()?;
    let mut standby: Option<Rhio> = None;
    if has_standby {
        site.wait_for_status("election", |status| status["role"] == "active").await?;
        standby.insert(site.rhio.replica(&format!("{}-standby", site.role.name())).try_build()?).spawn()?;
    }
    site.wait("rebuild", |entry| position(entry) >= total.items).await?;
    recorder.time(site, "rebuild", started.elapsed());
    recorder.peak(site, "in the rebuild");
    recorder.disk(site);
    if let Some(standby) = &mut standby {
        std::mem::swap(&mut site.rhio, standby);
        site.wait_for_status("standby", |status| status["ha"]["indexes"]["current"] == 1).await?;
        recorder.peak(site, "of the standby");
        std::mem::swap(&mut site.rhio, standby);
    }
    Ok(standby)
}

/// A paused subscriber receives the whole catalog, while the author compares it with a listing.
async fn receive(sites: &mut Sites, total: Total, recorder: &mut Recorder<'_>) -> anyhow::Result<()> {
    let Sites { author, subscriber, .. } = sites;
    subscriber.rhio.config.subscribe_bucket_options.push((0, "paused: true".to_owned()));
    let started = Instant::now();
    subscriber.rhio.spawn()?;
    subscriber.wait("receiving the catalog", |entry| position(entry) >= total.items).await?;
    recorder.time(subscriber, "receiving the catalog", started.elapsed());

    let entry = author.wait_for_no_lag("listing").await?;
    ensure!(position(&entry) == total.items, "the author's listing differs from the catalog: {entry}");
    recorder.peak(author, "after listing the bucket and serving the catalog");

    // The last entry ends the snapshot, and is no object.
    let entry = subscriber.wait("lag", |entry| entry["lag"]["objects"] == total.items - 1).await?;
    ensure!(entry["lag"]["bytes"] == total.bytes, "{} bytes should be pending: {entry}", total.bytes);
    recorder.peak(subscriber, "with all entries pending");
    recorder.bytes(subscriber, "index with all entries pending", subscriber.index_bytes());
    Ok(())
}

/// Leaves the subscriber stopped, not paused and without an index, as if it had stored every object.
async fn pretend_stored(subscriber: &mut Site, log: &LogDescriptor, total: Total) -> anyhow::Result<()> {
    subscriber.rhio.kill();
    subscriber.rhio.config.subscribe_bucket_options.clear();
    std::fs::remove_dir_all(subscriber.blobs_dir())?;
    // A copy is younger than its source.
    subscriber.s3.bucket().set_synthetic(total.items - 1, synthetic::MODIFIED + 60);
    state::settle(subscriber, log, total.items).await
}

/// Writes an object right after a daemon was killed.
async fn first_new_object(
    sites: &mut Sites,
    role: Role,
    after: &str,
    recorder: &mut Recorder<'_>,
) -> anyhow::Result<()> {
    let time = sites.put().await?;
    let site = sites.site(role);
    recorder.time(site, &format!("first new object after {after}"), time);
    recorder.peak(site, &format!("after {after}"));
    Ok(())
}
