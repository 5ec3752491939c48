//! What idle streams cost: CPU and NATS connections of both rhios and both servers, for 30 streams and for 300, and
//! each daemon's CPU and memory for 300. One `streams` entry at each site replicates them with their consumers.
//! Then further streams are created, and their arrival is timed.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use async_nats::{Client, jetstream};
use serde_json::json;
use testkit::{Cluster, create_stream, eventually, link};

use crate::load::wait_for;
use crate::options::{Options, Side};
use crate::report::{Report, Target};

/// The stream counts, and the keys of their CPU and connections.
const CASES: [(usize, &str, &str); 2] =
    [(30, "idle_30_cpu", "idle_30_connections"), (300, "idle_300_cpu", "idle_300_connections")];
/// The keys of each daemon's CPU and memory.
const DAEMONS: [(&str, &str); 2] =
    [("idle_author_cpu", "idle_author_memory"), ("idle_subscriber_cpu", "idle_subscriber_memory")];
const NEW_STREAMS: usize = 5;

/// Both cases run at the same time, on servers of their own.
pub async fn run(options: &Options, report: &mut Report) -> anyhow::Result<()> {
    // The first time lets the backoff reach its limit; the second is a multiple of the slower periodic work.
    let settle = if options.quick { 5 } else { 40 };
    let window = if options.quick { 10 } else { 60 };
    let few = start(CASES[0].0).await?;
    let many = start(CASES[1].0).await?;
    tokio::time::sleep(Duration::from_secs(settle)).await;
    let started = Instant::now();
    let before = [cpu_seconds(&few), cpu_seconds(&many)];
    let daemons_before = many.each_ref().map(|site| process_seconds(site.rhio.process_id()));
    tokio::time::sleep(Duration::from_secs(window)).await;
    let used = [cpu_seconds(&few) - before[0], cpu_seconds(&many) - before[1]];
    let elapsed = started.elapsed().as_secs_f64();
    report.ratio("CPU of 300 idle streams", "30 idle streams", used[1] / used[0], Target::AtMost(3.0));
    for ((site, before), (cpu, memory)) in many.iter().zip(daemons_before).zip(DAEMONS) {
        report.add(cpu, Side::Rhio, 100.0 * (process_seconds(site.rhio.process_id()) - before) / elapsed);
        report.add(memory, Side::Rhio, site.rhio.rss_bytes() as f64 / f64::from(1 << 20));
    }

    for ((mut sites, seconds), (streams, cpu, connections)) in [few, many].into_iter().zip(used).zip(CASES) {
        report.add(cpu, Side::Rhio, 100.0 * seconds / elapsed);
        let open = sites.iter().map(|site| tcp_connections(site.nats.port())).sum::<anyhow::Result<usize>>()?;
        report.add(connections, Side::Rhio, open as f64);
        if streams == CASES[1].0 {
            for number in streams..streams + NEW_STREAMS {
                report.add("idle_new_stream", Side::Rhio, time_new_stream(&sites, number).await?.as_secs_f64());
            }
        }
        for site in &mut sites {
            ensure!(site.rhio.terminate().await.code() == Some(0), "rhio {} failed", site.rhio.name());
        }
    }
    Ok(())
}

/// Two sites that have replicated one message of each stream.
async fn start(streams: usize) -> anyhow::Result<[Cluster; 2]> {
    let site = |name| Cluster::try_with(name, testkit::NatsOptions::new(), |rhio| rhio.allow_any_log());
    let mut a = site("a").await?;
    let mut b = site("b").await?;
    link(&mut a, &mut b);
    let client_a = a.client().await;
    let client_b = b.client().await;
    for number in 0..streams {
        add_stream(&client_a, number).await?;
    }
    let entry = json!({"match": "*", "consumers": ["*"]});
    a.rhio.set_env("RHIO_PUBLISH__STREAMS", &json!([entry]).to_string());
    let entry = json!({"match": "*", "consumers": ["*"], "public_key": a.rhio.public_key()});
    b.rhio.set_env("RHIO_SUBSCRIBE__STREAMS", &json!([entry]).to_string());
    a.rhio.try_start().await?;
    b.rhio.try_start().await?;
    let copies = jetstream::new(client_b.clone());
    for stream in (0..streams).map(|number| format!("S{number}")) {
        eventually!(Duration::from_secs(120), format!("a copy of {stream}"), copies.get_stream(&stream).await.is_ok());
        wait_for(&client_b, &stream, 0, 1).await?;
    }
    Ok([a, b])
}

/// Creates a stream with a consumer and one message.
async fn add_stream(client: &Client, number: usize) -> anyhow::Result<()> {
    let stream = format!("S{number}");
    let subject = format!("s.{number}");
    create_stream(client, &stream, &[&subject], json!({})).await?;
    let context = jetstream::new(client.clone());
    let consumer = jetstream::consumer::pull::Config { durable_name: Some("app".to_owned()), ..Default::default() };
    context.create_consumer_on_stream(consumer, &stream).await?;
    context.publish(subject, "x".into()).await?.await?;
    Ok(())
}

/// The time from creating a stream until its message is at the subscriber.
async fn time_new_stream([author, subscriber]: &[Cluster; 2], number: usize) -> anyhow::Result<Duration> {
    let source = author.client().await;
    let destination = subscriber.client().await;
    let started = Instant::now();
    add_stream(&source, number).await?;
    Ok(wait_for(&destination, &format!("S{number}"), 0, 1).await? - started)
}

fn cpu_seconds(sites: &[Cluster]) -> f64 {
    sites.iter().flat_map(|site| [site.nats.process_id(), site.rhio.process_id()]).map(process_seconds).sum()
}

/// From the scheduler's nanoseconds: the 10 ms ticks of `stat` are too coarse for an idle process.
fn process_seconds(pid: u32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("schedstat")).ok());
    stats.filter_map(|stat| stat.split(' ').next()?.parse::<f64>().ok()).sum::<f64>() / 1e9
}

/// The established IPv4 connections to a local port.
fn tcp_connections(port: u16) -> anyhow::Result<usize> {
    let table = fs::read_to_string("/proc/net/tcp").context("cannot list TCP connections")?;
    let port = format!(":{port:04X}");
    let is_match = |line: &&str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        matches!(fields[..], [_, _, remote, "01", ..] if remote.ends_with(&port))
    };
    Ok(table.lines().filter(is_match).count())
}
