//! Random failovers under load, between sites with three NATS servers and an S3 server each.
//!
//! `RHIO_FAILOVERS` sets the number of leader changes and `RHIO_FAILOVER_RATE` the load. `RHIO_CRASH_SEED` repeats the random choices.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use common::admin::{api, info};
use common::buckets::{ALWAYS_MULTIPART, content};
use common::dice::{Dice, fresh, number};
use common::ha::{FAILOVER, Fault, Site, flows, sites};
use futures_util::future::join_all;
use serde_json::{Value, json};
use testkit::checker::{Publisher, Record, Running};
use testkit::{Bucket, Cluster, NatsOptions, ObjectServer, eventually};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, sleep_until};
use tokio_util::sync::CancellationToken;

/// Name, subject and the source's retention.
const STREAMS: [(&str, &str, &str); 2] = [("S", "s.x", "limits"), ("Q", "q.x", "workqueue")];
const FAULTS: [Fault; 4] = [Fault::Kill, Fault::Terminate, Fault::Freeze, Fault::Cut];

/// Messages per second in each stream. Objects change at a sixth of this rate.
fn rate() -> u32 {
    number("RHIO_FAILOVER_RATE").unwrap_or(36) as u32
}

/// A fault of one site's leader.
#[derive(Clone, Copy, Debug)]
struct Outage {
    fault: Fault,
    /// The time until the restart, thaw or reconnection.
    length: Duration,
}

impl Outage {
    fn draw(dice: &mut Dice) -> Self {
        let fault = FAULTS[dice.draw(4) as usize];
        let length = match (fault, dice.draw(2)) {
            (Fault::Terminate, _) => dice.millis(0, 3_000),
            // A process that restarts before the lease expires takes it back.
            (Fault::Kill, _) => dice.millis(6_000, 12_000),
            // Around the expiry of the lease and the takeover.
            (_, 0) => dice.millis(6_000, 10_000),
            // While the successor fences, and after it has started to write.
            _ => dice.millis(10_000, 18_000),
        };
        Self { fault, length }
    }
}

/// The time from a fault until newer data has arrived.
struct Gap {
    faults: String,
    messages: Duration,
    objects: Duration,
}

async fn cluster(name: &str, is_author: bool) -> Cluster {
    let mut cluster = Cluster::of_three(name, NatsOptions::new().no_advertise(), |rhio| rhio).await;
    // An outage lasts up to 18 s, and the fencing follows.
    common::expect_stalls(&mut cluster);
    // A request of a former leader may arrive late, and an object may change while it is read.
    cluster.rhio.allow_events([
        "object_repaired",
        "object_hash_mismatch",
        "object-changing",
        "object-missed",
        "object-unread",
        "bucket-unavailable",
        "object-content-failed",
    ]);
    cluster.keep_in(ObjectServer::versity(&[]).await);
    cluster.create_bucket("files").await;
    cluster.rhio.config.nats_lines.push_str("  state: { replicas: 3 }\n");
    cluster.rhio.config.s3.as_mut().unwrap().poll_interval = "500ms".into();
    for (stream, subject, retention) in STREAMS {
        let retention = if is_author { retention } else { "limits" };
        let config = json!({ "name": stream, "subjects": [subject], "retention": retention, "num_replicas": 3 });
        api(&cluster.client().await, &format!("STREAM.CREATE.{stream}"), config).await;
    }
    cluster
}

async fn author_and_subscriber(name: &str) -> (Site, Site) {
    let names = [format!("{name}-author"), format!("{name}-subscriber")];
    let (mut a, mut b) = tokio::join!(cluster(&names[0], true), cluster(&names[1], false));
    for (stream, subject, _) in STREAMS {
        a.publish(subject, stream);
        b.subscribe(subject, stream, &a);
    }
    a.publish_bucket("files");
    b.subscribe_bucket_with("files", "files", &a, Some("follow"));
    sites((a, b), 2).await
}

/// Writes, overwrites and deletes objects, and returns the number of requests. Each key is left alone after a few seconds, so that
/// no later write hides a stale one.
fn write_objects(bucket: Bucket, mut dice: Dice, stop: CancellationToken) -> JoinHandle<u64> {
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval(Duration::from_secs(6) / rate());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut writes = 0;
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            let key = format!("object-{:05}", writes / 8 + dice.draw(6));
            match dice.draw(400) {
                0 => bucket.put(&key, content(writes, ALWAYS_MULTIPART)).await,
                1..20 => bucket.put(&key, content(writes, 300_000)).await,
                20..100 => bucket.delete(&key).await,
                _ => bucket.put(&key, content(writes, 16 + dice.draw(4_000) as usize)).await,
            }
            writes += 1;
        }
        writes
    })
}

/// Applies a fault to the leader. Returns that replica.
async fn inject(site: &mut Site, outage: Option<Outage>) -> usize {
    let leader = site.leader().await;
    if let Some(outage) = outage {
        site.replicas[leader].inject(outage.fault).await;
    }
    leader
}

/// The load of one pair of sites, and clients to watch it arrive.
struct Load {
    publishers: Vec<Running>,
    source: Bucket,
    destination: Bucket,
}

impl Load {
    async fn messages_flow(&self, subscriber: &Cluster) {
        for (publisher, (stream, ..)) in self.publishers.iter().zip(STREAMS) {
            flows(publisher, subscriber, stream).await;
        }
    }

    async fn object_arrives(&self, key: &str) {
        self.source.put(key, key.to_owned()).await;
        eventually!(FAILOVER, format!("object {key}"), self.destination.head(key).await.is_some());
    }
}

/// Fails over the author, the subscriber or both. Returns the number of leader changes, and the gap.
async fn round(a: &mut Site, b: &mut Site, load: &Load, outages: [Option<Outage>; 2], name: &str) -> (u64, Gap) {
    let started = Instant::now();
    let old = <[usize; 2]>::from(tokio::join!(inject(a, outages[0]), inject(b, outages[1])));
    let recover =
        [&mut a.replicas[old[0]], &mut b.replicas[old[1]]].into_iter().zip(outages).map(async |(replica, outage)| {
            if let Some(outage) = outage {
                sleep_until((started + outage.length).into()).await;
                replica.recover().await;
            }
        });
    let messages = async {
        let streams = load.publishers.iter().zip(STREAMS);
        join_all(streams.map(|(publisher, (stream, ..))| flows(publisher, &b.cluster, stream))).await;
        started.elapsed()
    };
    let objects = async {
        load.object_arrives(name).await;
        started.elapsed()
    };
    let (messages, objects, _) = tokio::join!(messages, objects, join_all(recover));

    load.messages_flow(b).await;
    let mut changes = 0;
    let mut faults = Vec::new();
    for (index, (site, role)) in [(a, "author"), (b, "subscriber")].into_iter().enumerate() {
        // Each site has two replicas.
        let has_changed = site.standby().await == old[index];
        if let Some(outage) = outages[index] {
            changes += u64::from(has_changed);
            faults.push(format!("{role} {:?}", outage.fault));
        }
    }
    let faults = match &faults[..] {
        _ if changes == 0 => "no leader change".to_owned(),
        [one] => one.clone(),
        _ => "both sites".to_owned(),
    };
    (changes, Gap { faults, messages, objects })
}

/// What the source stream stored: the acknowledged messages, and those unacknowledged ones that have arrived.
fn stored(publisher: Publisher, arrived: &[Record]) -> Vec<Record> {
    let arrived: HashSet<_> = arrived.iter().map(|record| &record.payload).collect();
    let mut records = publisher.acknowledged;
    records.extend(publisher.uncertain.into_iter().filter(|record| arrived.contains(&record.payload)));
    let number = |record: &Record| String::from_utf8_lossy(&record.payload).split('/').nth(1)?.parse::<u64>().ok();
    records.sort_by_cached_key(|record| number(record).unwrap());
    records
}

async fn assert_messages_equal(a: &Site, b: &Site, publisher: Publisher, stream: &str) -> usize {
    let state = async |site: &Site| -> Value { info(site, stream).await["state"].clone() };
    let total = state(a).await["last_seq"].as_u64().unwrap();
    eventually!(FAILOVER, format!("{total} messages in {stream}"), b.try_len(stream).await >= Some(total));
    let expected = stored(publisher, &common::records(b, stream).await);
    let report = a.check(stream, ">", b, stream).await.until_clean_against(&expected, FAILOVER).await;
    assert_eq!(report.arrived as u64, total);
    assert_eq!(state(b).await["last_seq"], total, "no message of {stream} was written and then removed");
    report.arrived
}

async fn assert_objects_equal(source: &Bucket, destination: &Bucket) -> usize {
    let keys = source.keys().await;
    // A stale write of a former leader may still be under repair.
    eventually!(FAILOVER, "both buckets to be equal", {
        let mut different = destination.keys().await;
        different.retain(|key| !keys.contains(key));
        for key in &keys {
            if source.get(key).await != destination.get(key).await {
                different.push(key.clone());
            }
        }
        if different.is_empty() { Ok(()) } else { Err(different) }
    });
    keys.len()
}

/// Runs one pair of sites through at least this many leader changes.
async fn run_pair(name: String, mut dice: Dice, failovers: u64) -> Vec<Gap> {
    let (mut a, mut b) = author_and_subscriber(&name).await;
    tokio::join!(a.start(), b.start());
    let bucket = |site: &Site| site.bucket("files").unwrap();
    let mut load = Load { publishers: Vec::new(), source: bucket(&a), destination: bucket(&b) };
    for (_, subject, _) in STREAMS {
        load.publishers.push(a.publisher(&[subject]).await.sizes(20..=2_000).run(rate()));
    }
    // Five times the deletes of a minute, so that they are no mass delete.
    for number in 0..10 * rate() {
        load.source.put(&format!("static-{number}"), number.to_string()).await;
    }
    let stop = CancellationToken::new();
    let writer = write_objects(bucket(&a), Dice(dice.draw(u64::MAX)), stop.clone());
    tokio::join!(load.messages_flow(&b), load.object_arrives("first"));

    let (mut changes, mut gaps) = (0, Vec::new());
    while changes < failovers {
        assert!((gaps.len() as u64) < 10 + 3 * failovers, "the faults do not change the leader");
        // Half of the rounds spare neither site.
        let spared = dice.draw(4);
        let outages = [0, 1].map(|site| (site != spared).then(|| Outage::draw(&mut dice)));
        let label = format!("{name}-round-{}", gaps.len());
        println!("{label}: [author, subscriber] = {outages:?}");
        let (changed, gap) = round(&mut a, &mut b, &load, outages, &label).await;
        println!("{label}: {changed} changes, messages after {:.1?}, objects after {:.1?}", gap.messages, gap.objects);
        changes += changed;
        gaps.push(gap);
    }

    stop.cancel();
    let writes = writer.await.unwrap();
    let mut messages = 0;
    for (publisher, (stream, ..)) in
        join_all(load.publishers.into_iter().map(Running::stop)).await.into_iter().zip(STREAMS)
    {
        messages += assert_messages_equal(&a, &b, publisher, stream).await;
    }
    eventually!(FAILOVER, "the work queue to be empty", a.try_len("Q").await == Some(0));
    let objects = assert_objects_equal(&load.source, &load.destination).await;
    println!(
        "{name}: {changes} failovers; {messages} messages once and in order; {objects} objects equal after {writes} writes"
    );
    tokio::join!(a.finish(), b.finish());
    gaps
}

fn print_gaps(gaps: &[Gap]) {
    let mut by_faults = BTreeMap::<&str, Vec<&Gap>>::new();
    gaps.iter().for_each(|gap| by_faults.entry(&gap.faults).or_default().push(gap));
    println!("{:<22} rounds  messages: median, max (s)  objects: median, max (s)", "fault");
    for (faults, gaps) in by_faults {
        let summary = |time: fn(&Gap) -> Duration| {
            let mut times: Vec<_> = gaps.iter().map(|gap| time(gap).as_secs_f64()).collect();
            times.sort_by(f64::total_cmp);
            format!("{:>16.1} {:>5.1}", times[times.len() / 2], times[times.len() - 1])
        };
        println!("{faults:<22} {:>6}  {}    {}", gaps.len(), summary(|gap| gap.messages), summary(|gap| gap.objects));
    }
}

async fn run(pairs: u64, default_failovers: u64) {
    let failovers = number("RHIO_FAILOVERS").unwrap_or(default_failovers);
    let seed = number("RHIO_CRASH_SEED").unwrap_or_else(fresh);
    println!("RHIO_CRASH_SEED={seed} RHIO_FAILOVERS={failovers}");
    let mut dice = Dice(seed);
    let runs =
        (0..pairs).map(|pair| run_pair(format!("pair{pair}"), Dice(dice.draw(u64::MAX)), failovers.div_ceil(pairs)));
    print_gaps(&join_all(runs).await.into_iter().flatten().collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs NATS clusters: make test-extra"]
async fn a_few_random_failovers_lose_and_duplicate_nothing() {
    run(1, 3).await;
}

mod release {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "ten minutes: make test-release"]
    async fn soak_of_100_random_failovers() {
        run(2, 100).await;
    }
}
