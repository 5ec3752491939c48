//! Two rhios between the S3 servers.

use std::collections::HashSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use async_nats::Subscriber;
use futures_util::StreamExt as _;
use serde_json::Value;
use testkit::wan::Wan;
use testkit::{LogEvent, NatsOptions, NatsServer, PublishBucket, Rhio, S3Section, SubscribeBucket};

use super::store::Store;
use crate::daemons;
use crate::report::Report;
use crate::usage::DAEMONS;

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
    /// Configures replication from A's bucket to B's, on loopback or at the first two sites of an emulated internet.
    /// `binary` is a daemon to run instead of the one under test.
    pub async fn new(
        wan: Option<&Wan>,
        binary: Option<&Path>,
        from: &Bucket<'_>,
        to: &Bucket<'_>,
    ) -> anyhow::Result<Self> {
        let nats = async |name: &str, site: usize| {
            let options = NatsOptions::new().name(name);
            NatsServer::try_start(wan.map_or(options.clone(), |wan| options.at(wan.site(site)))).await
        };
        let (a, b) = tokio::try_join!(nats("a", 0), nats("b", 1))?;
        let rhio = |name: &str, site: usize, nats: &NatsServer, bucket: &Bucket<'_>| {
            let builder = Rhio::builder(name).nats(nats).s3(bucket.section());
            daemons::place(builder, binary, wan.map(|wan| wan.site(site))).try_build()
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

    /// Starts and connects the daemons without replicating.
    pub async fn connect(&mut self) -> anyhow::Result<()> {
        let clients = [self.a.client().await, self.b.client().await];
        daemons::connect(&mut self.of_a, &mut self.of_b, clients.each_ref()).await
    }

    /// Starts replication after [`connect`](Self::connect).
    pub async fn link(&mut self) -> anyhow::Result<()> {
        daemons::activate(&mut self.of_a).await?;
        daemons::activate(&mut self.of_b).await
    }

    /// Publishes A's bucket, and waits until its catalog lists every object.
    pub async fn prepare(&mut self) -> anyhow::Result<()> {
        daemons::activate(&mut self.of_a).await?;
        self.of_a.wait_for_event(LogEvent::code("catalog_complete"), KNOWN_WITHIN).await;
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

    /// The processes of the NATS servers and of the daemons, which must run.
    pub fn processes(&self) -> Vec<(&'static str, u32)> {
        let rhios = DAEMONS.into_iter().zip([self.of_a.process_id(), self.of_b.process_id()]);
        [("nats A", self.a.process_id()), ("nats B", self.b.process_id())].into_iter().chain(rhios).collect()
    }

    /// Stops the daemons gracefully, and notes their warnings and errors. The servers are killed.
    pub async fn finish(mut self, report: &mut Report) -> anyhow::Result<()> {
        daemons::finish([&mut self.of_b, &mut self.of_a], report).await
    }
}
