//! Two rhios between the S3 servers.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use async_nats::Subscriber;
use futures_util::StreamExt as _;
use serde_json::Value;
use testkit::wan::Wan;
use testkit::{LogEvent, LogLine, NatsOptions, NatsServer, PublishBucket, Rhio, S3Section, SubscribeBucket};

use super::store::Store;

/// The configuration's default. The benchmark waits only for the first listing.
const POLL: &str = "5s";
const KNOWN_WITHIN: Duration = Duration::from_secs(300);

/// Both nodes with a NATS server each; nothing of rhio runs yet.
pub struct Nodes {
    pub of_a: Rhio,
    pub of_b: Rhio,
    pub a: NatsServer,
    pub b: NatsServer,
    arrivals: Subscriber,
}

/// A bucket on a server, which may be reached through a proxy.
pub struct Bucket<'a> {
    pub server: &'a Store,
    pub endpoint: Option<String>,
    pub name: &'a str,
}

impl<'a> Bucket<'a> {
    pub fn new(server: &'a Store, name: &'a str) -> Self {
        Self { server, endpoint: None, name }
    }

    fn section(&self) -> S3Section {
        let endpoint = self.endpoint.clone().unwrap_or_else(|| self.server.endpoint());
        S3Section { poll_interval: POLL.into(), ..S3Section::at(endpoint) }
    }
}

impl Nodes {
    /// Configures replication from A's bucket to B's.
    pub async fn new(from: &Bucket<'_>, to: &Bucket<'_>) -> anyhow::Result<Self> {
        Self::at(None, from, to).await
    }

    /// Like `new`, at the first two sites of an emulated internet.
    pub async fn at(wan: Option<&Wan>, from: &Bucket<'_>, to: &Bucket<'_>) -> anyhow::Result<Self> {
        let nats = async |name: &str, site: usize| {
            let options = NatsOptions::new().name(name);
            NatsServer::try_start(wan.map_or(options.clone(), |wan| options.at(wan.site(site)))).await
        };
        let (a, b) = tokio::try_join!(nats("a", 0), nats("b", 1))?;
        let rhio = |name: &str, site: usize, nats: &NatsServer, bucket: &Bucket<'_>| {
            let builder = Rhio::builder(name).nats(nats).s3(bucket.section()).allow_any_log();
            match wan {
                Some(wan) => builder.at(wan.site(site)).try_build(),
                None => builder.try_build(),
            }
        };
        let (mut of_a, mut of_b) = (rhio("a", 0, &a, from)?, rhio("b", 1, &b, to)?);
        let entry = PublishBucket { bucket: from.name.into(), allow: Some(vec![of_b.public_key()]) };
        of_a.rewrite_config(|config| config.publish_buckets.push(entry));
        let (node, public_key) = (of_a.as_node(), of_a.public_key());
        let entry = SubscribeBucket {
            remote_bucket: from.name.into(),
            local_bucket: to.name.into(),
            public_key,
            deletes: None,
        };
        of_b.rewrite_config(|config| {
            config.nodes.push(node);
            config.subscribe_buckets.push(entry);
        });
        let client = b.client().await;
        let arrivals = client.subscribe("rhio.events.object").await?;
        client.flush().await?;
        Ok(Self { of_a, of_b, a, b, arrivals })
    }

    /// Starts A's rhio, and waits until its catalog lists every object.
    pub async fn prepare(&mut self) -> anyhow::Result<()> {
        self.of_a.try_start().await?;
        self.of_a
            .wait_for_event(LogEvent::code("catalog_complete").or_released("the catalog is complete"), KNOWN_WITHIN)
            .await;
        Ok(())
    }

    /// Starts what does not run yet.
    pub async fn start(&mut self) -> anyhow::Result<()> {
        for rhio in [&mut self.of_a, &mut self.of_b] {
            if !rhio.is_running() {
                rhio.spawn()?;
            }
        }
        Ok(())
    }

    /// Waits for `count` arrival events. Returns the time of the last one.
    pub async fn arrived(&mut self, count: usize, within: Duration) -> anyhow::Result<Instant> {
        let deadline = Instant::now() + within;
        let mut keys = HashSet::new();
        while keys.len() < count {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok(message) = tokio::time::timeout(left, self.arrivals.next()).await else {
                bail!("{} of {count} objects arrived within {} s", keys.len(), within.as_secs());
            };
            let message = message.context("the connection to B is closed")?;
            let arrival: Value = serde_json::from_slice(&message.payload).context("an event in JSON")?;
            keys.insert(arrival["key"].as_str().context("an event names a key")?.to_owned());
        }
        Ok(Instant::now())
    }

    /// The processes of rhio that run.
    pub fn helpers(&mut self) -> Vec<(&'static str, u32)> {
        let both = [("rhio A", &mut self.of_a), ("rhio B", &mut self.of_b)];
        both.into_iter().filter_map(|(who, rhio)| rhio.is_running().then(|| (who, rhio.process_id()))).collect()
    }

    /// The NATS servers' processes.
    pub fn servers(&self) -> [(&'static str, u32); 2] {
        [("nats A", self.a.process_id()), ("nats B", self.b.process_id())]
    }

    /// Stops everything gracefully. Returns rhio's warnings and errors.
    pub async fn finish(mut self) -> anyhow::Result<Vec<String>> {
        let mut codes = Vec::new();
        let mut warnings = Vec::new();
        for rhio in [&mut self.of_b, &mut self.of_a] {
            if rhio.is_running() {
                codes.push(rhio.terminate().await.code());
            }
            let loud = rhio.logs().into_iter().filter(LogLine::is_loud);
            warnings.extend(loud.map(|line| format!("rhio {}: {}", rhio.name(), line.raw)));
        }
        self.a.stop().await;
        self.b.stop().await;
        ensure!(codes.iter().all(|code| *code == Some(0)), "a rhio ended with status {codes:?}");
        Ok(warnings)
    }
}
