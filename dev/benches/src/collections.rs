//! Collection writes beside plain KV puts, and memory and restart time as a collection grows.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use async_nats::jetstream::{self, kv};
use p2panda_core::SigningKey;
use serde_json::{Value, json};
use testkit::Cluster;
use tokio::task::JoinSet;

use crate::daemons;
use crate::load::stream_info;
use crate::options::{Options, Part, Side};
use crate::report::Report;
use crate::report::collections::{Import, Size};
use crate::report::workloads::Run;
use crate::usage::{DAEMONS, Meter, settle};

const TOKEN: &str = "benchmark-token-0123456789";
/// How many entities the updates go to.
const HOT_ENTITIES: u64 = 100;
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The lines of one batch request, and the requests in flight.
const BATCH_LINES: u64 = 1000;
const BATCHES_IN_FLIGHT: usize = 2;

/// How a collection is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    Nats,
    Http,
    /// Many records in each HTTP request.
    Batch,
}

/// A workload of writes.
#[derive(Clone, Copy, Debug)]
pub struct Writes {
    pub api: Api,
    /// Whether they update a few entities, or each creates one.
    pub are_updates: bool,
    /// Concurrent requests. With batches, it applies only to the baseline.
    pub in_flight: usize,
    pub count: u64,
}

/// One way to store a record.
#[derive(Clone)]
enum Writer {
    Kv(Box<kv::Store>),
    Nats(async_nats::Client),
    Http(reqwest::Client, String),
    Batch(reqwest::Client, String),
}

fn record(id: &str, number: u64) -> String {
    let properties = json!({"name": format!("meter {number}"), "site": "hamburg", "reading": number});
    json!({"id": id, "properties": properties}).to_string()
}

fn json_lines(numbers: Range<u64>, id: fn(u64) -> String) -> String {
    numbers.map(|number| record(&id(number), number) + "\n").collect()
}

impl Writer {
    /// Sends one request. Only a batch takes more than the first number.
    async fn put(&self, numbers: Range<u64>, id: fn(u64) -> String) -> anyhow::Result<()> {
        let first = id(numbers.start);
        let body = || record(&first, numbers.start);
        match self {
            Self::Kv(bucket) => drop(bucket.put(&first, body().into()).await?),
            Self::Nats(client) => {
                let reply = client.request("rhio.collections.meters.put", body().into()).await?;
                let error = reply.headers.as_ref().and_then(|headers| headers.get("Nats-Service-Error"));
                ensure!(error.is_none(), "a write failed: {error:?}");
            }
            Self::Http(client, url) => {
                let request = client.put(format!("{url}/entities/{first}")).bearer_auth(TOKEN).body(body());
                request.send().await?.error_for_status()?.bytes().await?;
            }
            Self::Batch(client, url) => {
                let request =
                    client.post(format!("{url}/batch")).bearer_auth(TOKEN).body(json_lines(numbers.clone(), id));
                let result: Value = serde_json::from_slice(&request.send().await?.error_for_status()?.bytes().await?)?;
                ensure!(result["written"] == numbers.end - numbers.start, "a batch failed: {result}");
            }
        }
        Ok(())
    }

    /// Writes each number to the entity `id(number)`.
    async fn put_all(&self, numbers: Range<u64>, in_flight: usize, id: fn(u64) -> String) -> anyhow::Result<()> {
        let next = Arc::new(AtomicU64::new(numbers.start));
        let mut tasks = JoinSet::new();
        let (step, in_flight) =
            if matches!(self, Self::Batch(..)) { (BATCH_LINES, BATCHES_IN_FLIGHT) } else { (1, in_flight) };
        for _ in 0..in_flight {
            let (writer, next) = (self.clone(), Arc::clone(&next));
            tasks.spawn(async move {
                loop {
                    let number = next.fetch_add(step, Ordering::Relaxed);
                    if number >= numbers.end {
                        return anyhow::Ok(());
                    }
                    writer.put(number..numbers.end.min(number + step), id).await?;
                }
            });
        }
        while let Some(result) = tasks.join_next().await {
            result??;
        }
        Ok(())
    }
}

fn new_entity(number: u64) -> String {
    format!("meter-{number}")
}

fn hot_entity(number: u64) -> String {
    format!("hot-{}", number % HOT_ENTITIES)
}

/// Measures sizes and the import, if this part is wanted.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if options.wants(Part::Collections) {
        eprintln!("collections");
        crate::keep(failed, "collection sizes", sizes(options, report).await);
        crate::keep(failed, "collection import", import(options, report).await);
    }
}

/// A site that has never run. Its only fellow member is offline, so that no second site competes for the processors.
async fn site(binary: Option<&Path>) -> anyhow::Result<Cluster> {
    let mut site = Cluster::with_folder("a").await;
    site.rhio = daemons::place(site.rhio.replica("a"), binary, None).try_build()?;
    let reading = json!({"type": "integer", "minimum": 0});
    let schema = json!({"type": "object", "properties": {"name": {"type": "string"}, "reading": reading}});
    let nodes = json!([{"name": "b", "public_key": SigningKey::generate().verifying_key().to_hex()}]);
    let collections = json!([{"name": "meters", "members": ["b"], "schema": schema}]);
    let extra = format!("api: {{token: {TOKEN}}}\nnodes: {nodes}\ncollections: {collections}");
    site.rhio.rewrite_config(|config| config.extra = extra);
    Ok(site)
}

/// Starts the daemon. Returns the time until it has acknowledged a write.
async fn start(site: &mut Cluster) -> anyhow::Result<Duration> {
    let (writer, started) = (Writer::Nats(site.client().await), Instant::now());
    site.rhio.spawn()?;
    let number = fastrand::u64(..1 << 50);
    while let Err(error) = writer.put(number..number + 1, |_| "probe".to_owned()).await {
        if started.elapsed() > START_TIMEOUT {
            bail!("the collection has not started: {error:#}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(started.elapsed())
}

/// Writes to a new collection, or for the baseline to a new KV bucket. `binary` is a daemon to run instead of the one
/// under test.
pub async fn measure(writes: Writes, side: Side, binary: Option<&Path>) -> anyhow::Result<Run> {
    let Writes { api, are_updates, in_flight, count } = writes;
    let mut site = site(binary).await?;
    let client = site.client().await;
    let mut processes = vec![("nats A", site.nats.process_id())];
    if side == Side::Rhio {
        start(&mut site).await?;
        processes.push((DAEMONS[0], site.rhio.process_id()));
    }
    rhio_tls::install_provider();
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(START_TIMEOUT).build()?;
    let url = format!("{}/api/v1/collections/meters", site.rhio.http_url());
    let writer = match (side, api) {
        (Side::Source, _) => {
            let plain = kv::Config { bucket: "plain".into(), history: 1, ..Default::default() };
            Writer::Kv(Box::new(jetstream::new(client.clone()).create_key_value(plain).await?))
        }
        (Side::Rhio, Api::Nats) => Writer::Nats(client.clone()),
        (Side::Rhio, Api::Http) => Writer::Http(http, url),
        (Side::Rhio, Api::Batch) => Writer::Batch(http, url),
    };
    settle().await;
    let meter = Meter::start(&processes);
    let started = Instant::now();
    writer.put_all(0..count, in_flight, if are_updates { hot_entity } else { new_entity }).await?;
    let mut run = Run::new(count, started.elapsed(), meter.read());
    let stored = match side {
        Side::Source => stream_info(&client, "KV_plain").await?["state"]["last_seq"].as_u64().unwrap_or(0),
        Side::Rhio => {
            run.add_peaks([site.rhio.rss_peak_bytes()]);
            // One delta is from the write that `start` waited for.
            count_deltas(&site).await?.saturating_sub(1)
        }
    };
    ensure!(stored == count, "{stored} writes are stored instead of {count}");
    Ok(run)
}

async fn count_deltas(site: &Cluster) -> anyhow::Result<u64> {
    let response = site.rhio.request("GET", "/api/v1/collections/meters/deltas/count", Some(TOKEN), "").await;
    serde_json::from_str::<Value>(&response.body)?["count"].as_u64().context("no count")
}

async fn sizes(options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let mut site = site(None).await?;
    start(&mut site).await?;
    let (writer, mut written) = (Writer::Nats(site.client().await), 0);
    for entities in if options.quick { [1_000, 10_000] } else { [10_000, 100_000] } {
        writer.put_all(written..entities, 256, new_entity).await?;
        written = entities;
        let writing_peak = site.rhio.rss_peak_bytes();
        site.rhio.kill();
        let after_kill = start(&mut site).await?;
        let deltas = count_deltas(&site).await?;
        ensure!(deltas >= entities, "{deltas} deltas are left of {entities}");
        site.rhio.terminate().await;
        let restart = start(&mut site).await?;
        let restarted = site.rhio.rss_bytes();
        report.collections.sizes.push(Size { entities, writing_peak, restarted, restart, after_kill });
    }
    Ok(())
}

/// `rhio collection import` of a file.
async fn import(options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let mut site = site(None).await?;
    start(&mut site).await?;
    let (entities, file) = (if options.quick { 10_000 } else { 100_000 }, site.rhio.folder().join("meters.jsonl"));
    std::fs::write(&file, json_lines(0..entities, new_entity))?;
    let started = Instant::now();
    let output = site.rhio.cli(&["collection", "import", "meters", &file.to_string_lossy()]).await;
    ensure!(output.status.success(), "the import failed: {}", String::from_utf8_lossy(&output.stderr));
    report.collections.import = Some(Import { entities, time: started.elapsed(), peak: site.rhio.rss_peak_bytes() });
    Ok(())
}
