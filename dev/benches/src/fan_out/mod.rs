//! An author's egress and the time until the last subscriber has everything, for growing numbers of subscribers, with
//! and without forwarding.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use testkit::Cluster;

use crate::load::{FILTER, Load, SIZE, Shape, stream_size, wait_for};
use crate::options::{Options, Part};
use crate::report::Report;
use crate::report::fan_out::{COMPARED, Row, served_by};
use crate::usage::settle;

const READERS: [usize; 4] = [1, 5, 10, 20];
const STREAM: &str = "BENCH";
const ALONE: &str = "network: { gossip: false }\nforwarding: { enabled: false }";
/// The rate that sets the timeout, in bytes per second and subscriber.
const SLOWEST: u64 = 1_000_000;

/// Runs the selected measurements.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    let most = if options.quick { 5 } else { usize::MAX };
    for readers in READERS {
        for together in [false, true] {
            let is_compared = options.wants(Part::NoForwarding) && !together && COMPARED.contains(&readers);
            if !(is_compared || (options.wants(Part::FanOut) && readers <= most)) {
                continue;
            }
            let what = format!("{readers} readers, {}", served_by(together));
            eprintln!("{what}");
            let result = measure(options, readers, together, report).await;
            crate::keep(failed, &what, result);
        }
    }
}

/// An author and its readers, which all know each other and have nothing yet.
async fn crowd(readers: usize, together: bool) -> anyhow::Result<Vec<Cluster>> {
    let mut all = Vec::new();
    for number in 0..=readers {
        let mut cluster = Cluster::with_folder(&format!("n{number}")).await;
        cluster.rhio.allow_text("");
        cluster.create_stream(STREAM, &[FILTER]).await;
        cluster.create_bucket("bucket").await;
        if !together {
            cluster.rhio.rewrite_config(|config| config.extra = ALONE.into());
        }
        for other in &mut all {
            testkit::link(other, &mut cluster);
        }
        all.push(cluster);
    }
    let (author, readers) = all.split_first_mut().context("an author")?;
    author.publish(FILTER, STREAM);
    author.publish_bucket("bucket");
    for reader in readers {
        reader.subscribe(FILTER, STREAM, author);
        reader.subscribe_bucket("bucket", "bucket", author);
    }
    Ok(all)
}

/// Bytes that a node has sent to others.
async fn sent(cluster: &Cluster) -> anyhow::Result<u64> {
    let peers = cluster.rhio.get("/api/v1/peers").await.json();
    let peers = peers.as_array().context("a list of peers")?;
    Ok(peers.iter().filter_map(|peer| peer["sent_bytes"].as_u64()).sum())
}

async fn measure(options: &Options, count: usize, together: bool, report: &mut Report) -> anyhow::Result<()> {
    let mut all = crowd(count, together).await?;
    let load = Load::new(all.first().context("an author")?.client().await, Shape::default());
    let messages = options.messages() / 10;
    // Subscribers join one after the other, and each catches up on the backlog.
    load.publish(messages).await?;
    for cluster in &mut all {
        cluster.rhio.try_start().await?;
        wait_for(&cluster.client().await, STREAM, 0, messages).await?;
    }
    settle().await;
    let (author, readers) = all.split_first().context("an author")?;
    let row = |what, payload| Row { what, readers: count, together, payload, sent: 0, seconds: 0.0 };

    let (before, begun) = (sent(author).await?, Instant::now());
    let clients = futures_util::future::join_all(readers.iter().map(Cluster::client)).await;
    let arrivals = try_join_all(clients.iter().map(|client| wait_for(client, STREAM, messages, messages)));
    let (arrivals, ()) = tokio::try_join!(arrivals, load.publish(messages))?;
    let last = arrivals.into_iter().max().context("a reader")?;
    let sent_messages = sent(author).await? - before;
    let seconds = (last - begun).as_secs_f64();
    report.fan_out.push(Row { sent: sent_messages, seconds, ..row("messages", messages * SIZE as u64) });
    ensure!(stream_size(&clients[0], STREAM).await?.0 == 2 * messages, "a reader has more than there is");

    let size = options.object_size() / 4;
    let (before, begun) = (sent(author).await?, Instant::now());
    put(author, size)?;
    let within = Duration::from_secs(60 + size * count as u64 / SLOWEST);
    let arrived = readers.iter().map(|reader| tokio::time::timeout(within, landed(reader, size)));
    try_join_all(arrived).await.context("an object does not arrive")?;
    let (sent, seconds) = (sent(author).await? - before, begun.elapsed().as_secs_f64());
    report.fan_out.push(Row { sent, seconds, ..row("one object", size) });
    for cluster in &mut all {
        cluster.rhio.terminate().await;
    }
    Ok(())
}

/// Puts an object into the author's bucket atomically.
fn put(author: &Cluster, size: u64) -> anyhow::Result<()> {
    let (beside, path) = (author.folder().join(".new"), author.folder().join("bucket/object"));
    let mut random = fastrand::Rng::with_seed(size);
    let content: Vec<u8> =
        std::iter::repeat_with(|| random.u64(..).to_le_bytes()).take(size as usize / 8).flatten().collect();
    std::fs::write(&beside, content)?;
    Ok(std::fs::rename(&beside, &path)?)
}

async fn landed(reader: &Cluster, size: u64) {
    let path = reader.folder().join("bucket/object");
    while std::fs::metadata(&path).map_or(0, |found| found.len()) != size {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
