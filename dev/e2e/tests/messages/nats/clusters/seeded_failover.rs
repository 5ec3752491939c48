//! The script and oracle of [`testkit::failover`] against two real sites, with the runbook's configuration.
//!
//! `RHIO_CRASH_SECONDS` sets the length of the run, and `RHIO_CRASH_SEED` repeats the script.

mod release {
    use std::time::{Duration, Instant};

    use common::dice::{fresh, number};
    use testkit::failover::Run;

    use super::Clusters;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs NATS clusters and network namespaces: make test-release"]
    async fn no_operator_mistake_skips_or_replays_a_message_unannounced() {
        let seed = number("RHIO_CRASH_SEED").unwrap_or_else(fresh);
        let seconds = number("RHIO_CRASH_SECONDS").unwrap_or(140);
        println!("RHIO_CRASH_SEED={seed} RHIO_CRASH_SECONDS={seconds}");
        let mut run = Run::new(seed, |line| println!("{line}"));
        let mut clusters = Box::pin(Clusters::set_up(run.declared())).await;
        let end = Instant::now() + Duration::from_secs(seconds);
        let played = async {
            while Instant::now() < end {
                run.episode(&mut clusters).await?;
            }
            run.finish(&mut clusters).await
        };
        Box::pin(played).await.unwrap_or_else(|error| panic!("RHIO_CRASH_SEED={seed}: {error}"));
        println!("{:#?}", run.tally());
        assert!(run.tally()["move with nothing excused"] >= 2);
        let [a, b] = clusters.sites;
        common::finish(a, b).await;
    }
}

use std::time::Duration;

use async_nats::Subject;
use async_nats::jetstream::consumer::PullConsumer;
use common::failover::runbook;
use common::{SOON, admin};
use futures_util::StreamExt;
use serde_json::{Value, json};
use testkit::failover::{
    Active, CONSUMERS, Command, Consumer, Hold, Id, Moved, Problem, Site, Sites, Status, Verb, subject,
};
use testkit::wan::{self, Wan};
use testkit::{Cluster, NatsOptions, eventually};

use super::support::{SETTLED, STREAMS};

/// A little more than the interval at which rhio updates consumers.
const TICK: Duration = Duration::from_millis(2200);
/// Longer than the test, so that NATS itself redelivers nothing.
const ACK_WAIT: Duration = Duration::from_secs(24 * 3600);

struct Clusters {
    sites: [Cluster; 2],
    wan: Wan,
    /// The ack subjects of the messages that each application holds, by site and consumer.
    held: [[Vec<Subject>; 2]; 2],
}

impl Clusters {
    async fn set_up(declared: &[Consumer]) -> Self {
        let wan = Wan::new(2);
        let (mut a, mut b) = tokio::join!(three("a", wan.site(0)), three("b", wan.site(1)));
        runbook::set_up(&mut a, &mut b).await;
        for consumer in 0..CONSUMERS.len() {
            declare(&a, consumer).await;
        }
        if !declared.is_empty() {
            b.create_stream_with("S", &["s.>"], json!({"num_replicas": b.servers()})).await;
        }
        for consumer in declared {
            declare(&b, *consumer).await;
        }
        common::start(&mut a, &mut b).await;
        eventually!(SETTLED, "the standby's stream", b.try_len("S").await);
        Self { sites: [a, b], wan, held: Default::default() }
    }

    async fn consumer_info(&self, site: Site, consumer: Consumer) -> Value {
        let client = self.sites[site].client().await;
        admin::api(&client, &format!("CONSUMER.INFO.S.{}", CONSUMERS[consumer].0), Value::Null).await
    }
}

async fn three(name: &str, site: &wan::Site) -> Cluster {
    let replicated = |config: &mut testkit::RhioConfig| config.nats_lines.push_str("  state: { replicas: 3 }\n");
    let nats = NatsOptions::new().at(site);
    let mut cluster = Cluster::of_three(name, nats, |rhio| rhio.at(site).configure(replicated)).await;
    common::expect_takeovers(&mut cluster);
    // A site or the link stays down for many steps.
    common::expect_stalls(&mut cluster);
    cluster.rhio.allow_events([
        "consumer-backlog-missing",
        "consumers-behind",
        "consumers-both-active",
        "consumers-diverged",
        "consumers-not-active",
    ]);
    // The script evicts messages, also before they are replicated.
    cluster.rhio.allow_events(["messages-lost", "stream-not-created"]);
    cluster
}

async fn declare(site: &Cluster, consumer: Consumer) {
    let (name, filter) = CONSUMERS[consumer];
    let ack_wait = u64::try_from(ACK_WAIT.as_nanos()).unwrap();
    let config =
        json!({"durable_name": name, "filter_subject": filter, "ack_policy": "explicit", "ack_wait": ack_wait});
    let request = json!({"stream_name": "S", "config": config});
    admin::api(&site.client().await, &format!("CONSUMER.CREATE.S.{name}"), request).await;
}

fn id_of(payload: &[u8]) -> Id {
    String::from_utf8_lossy(payload).parse().expect("an id")
}

/// Whether a text is about this consumer. One that names no consumer is about all.
fn concerns(text: &str, consumer: Consumer) -> bool {
    let names = |(name, _): (&str, &str)| text.contains(&format!("'{name}'"));
    names(CONSUMERS[consumer]) || !CONSUMERS.into_iter().any(names)
}

/// Reads one consumer's part of a job's move.
fn moved(report: &Value, consumer: Consumer) -> Option<Moved> {
    let row = report["consumers"].as_array()?.iter().find(|row| row["name"] == CONSUMERS[consumer].0)?;
    let notes = report["notes"].as_array()?;
    let says =
        |words| notes.iter().filter_map(Value::as_str).any(|note| note.contains(words) && concerns(note, consumer));
    Some(Moved {
        consumer,
        replayed: row["replayed"].as_u64(),
        skipped: row["skipped"].as_u64(),
        is_source_active: says("still active"),
        is_source_unknown: says("last known positions"),
        is_lagging: says("when they arrive"),
        keeps_position: says("keeps this site's position"),
        gives_up_position: says("gives up its position"),
    })
}

impl Sites for Clusters {
    async fn publish(&mut self, site: Site, id: Id) {
        common::publish(&self.sites[site], subject(id), &[], id.to_string()).await;
    }

    async fn receive(&mut self, site: Site, consumer: Consumer, count: usize, hold: Hold) -> Vec<Id> {
        let mut ids = Vec::new();
        let context = async_nats::jetstream::new(self.sites[site].client().await);
        let name = CONSUMERS[consumer].0;
        let pull: PullConsumer =
            eventually!(SETTLED, "the consumer", context.get_consumer_from_stream(name, "S").await);
        eventually!(SETTLED, "the pending messages", {
            let batch = pull.batch().max_messages((count - ids.len()).min(100)).expires(Duration::from_millis(200));
            let mut batch = batch.messages().await.expect("a pull request");
            while let Some(Ok(message)) = batch.next().await {
                if hold.includes(ids.len()) {
                    self.held[site][consumer].push(message.reply.clone().expect("an ack subject"));
                } else {
                    eventually!(SOON, "the acknowledgement to be confirmed", message.double_ack().await.is_ok());
                }
                ids.push(id_of(&message.payload));
            }
            let info = self.consumer_info(site, consumer).await;
            ids.len() == count || info["paused"] == true || info["num_pending"] == 0
        });
        ids
    }

    async fn acknowledge(&mut self, site: Site, consumer: Consumer) {
        let held = std::mem::take(&mut self.held[site][consumer]);
        if held.is_empty() {
            return;
        }
        let client = self.sites[site].client().await;
        // NATS does not confirm an ack for a consumer that rhio has reset since.
        eventually!(SETTLED, "no ack to be pending", {
            for subject in &held {
                client.publish(subject.clone(), "+ACK".into()).await.expect("an ack");
            }
            self.consumer_info(site, consumer).await["num_ack_pending"] == 0
        });
    }

    async fn stored(&mut self, site: Site) -> Vec<Id> {
        let client = self.sites[site].client().await;
        let records = eventually!(SETTLED, "the stream", testkit::checker::read_stream(&client, "S", ">").await);
        records.iter().map(|record| id_of(&record.payload)).collect()
    }

    async fn evict(&mut self, site: Site, count: usize) {
        let first = admin::info(&self.sites[site], "S").await["state"]["first_seq"].as_u64().expect("a sequence");
        // A purge up to sequence 0 or 1 would remove everything.
        if count > 0 {
            admin::api(&self.sites[site].client().await, "STREAM.PURGE.S", json!({"seq": first + count as u64})).await;
        }
    }

    async fn set_link(&mut self, is_up: bool) {
        self.wan.cut(0, 1, !is_up);
    }

    async fn stop(&mut self, site: Site) {
        let site = &mut self.sites[site];
        site.rhio.kill();
        (0..site.servers()).for_each(|index| site.server(index).kill());
    }

    async fn start(&mut self, site: Site) {
        let site = &mut self.sites[site];
        for index in 0..site.servers() {
            site.server(index).restart().await;
        }
        site.until_replicated(&site.client().await, &STREAMS).await;
        site.start().await;
    }

    async fn restart(&mut self, site: Site) {
        self.sites[site].rhio.kill();
        self.sites[site].start().await;
    }

    async fn tick(&mut self) {
        // The elapsed time is the step: the caller checks what has come of it.
        tokio::time::sleep(TICK).await;
    }

    async fn command(&mut self, command: Command) -> Result<Vec<Moved>, String> {
        let mut arguments = match command.verb {
            Verb::Demote => vec!["demote"],
            Verb::Promote => vec!["promote", "--timeout", "8"],
            Verb::Force => vec!["promote", "--force"],
        };
        arguments.extend(["orders", "--json"]);
        arguments.extend(command.only.into_iter().flat_map(|consumer| ["--consumer", CONSUMERS[consumer].0]));
        let output = self.sites[command.site].rhio.cli(&arguments).await;
        let job: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("no job: {output:?}"));
        if !output.status.success() {
            return Err(job["message"].to_string());
        }
        println!("  {}", job["message"]);
        Ok((0..CONSUMERS.len()).filter_map(|consumer| moved(&job["moves"][0], consumer)).collect())
    }

    async fn status(&mut self, site: Site, consumer: Consumer) -> Status {
        let rhio = &self.sites[site].rhio;
        let status = rhio.get("/api/v1/status").await.json();
        let mut rows = status["subscriptions"][0]["consumers"].as_array().into_iter().flatten();
        let row = rows.find(|row| row["name"] == CONSUMERS[consumer].0).unwrap_or(&Value::Null);
        let active = match row["active"].as_str() {
            Some("here") => Active::Here,
            Some("source") => Active::Source,
            Some("both") => Active::Both,
            Some("neither") => Active::Neither,
            _ => Active::Unknown,
        };
        let health = rhio.get("/health").await.json();
        let problems = health["problems"].as_array().expect("a list of problems");
        let reports = |code| problems.iter().any(|problem| problem["code"] == code);
        // Health shows only a subscription's most urgent problem, and each row has its own.
        let is_diverged = row["reason"].as_str().is_some_and(|reason| reason.contains("neither site follows"));
        let problem = match active {
            Active::Both => reports("consumers-both-active").then_some(Problem::BothActive),
            _ => is_diverged.then_some(Problem::Diverged),
        };
        Status { active, ready: row["ready"].as_bool(), problem }
    }
}
