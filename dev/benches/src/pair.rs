//! Two clusters, linked by a leaf-node source or by rhio.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::Client;
use serde_json::{Value, json};
use testkit::wan::Wan;
use testkit::{LogLine, NatsOptions, NatsServer, Publish, Rhio, Subscribe, create_stream};

use crate::load::{FILTER, publication, stream_info};
use crate::options::Side;

/// The stream that is replicated, in both clusters.
pub const STREAM: &str = "BENCH";
/// A stream that only B has, and its subjects. They differ from those of A's stream, which the leaf node would deliver.
pub const PLAIN: (&str, &str) = ("PLAIN", "plain.>");
/// A stream with few messages that is replicated as well, at sites of an emulated internet.
pub const FEW: (&str, &str) = ("FEW", "few.>");
/// rhio's own stream.
pub const STATE: &str = "RHIO";
const JOINED_WITHIN: Duration = Duration::from_secs(20);

/// The NATS servers of each site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    Single,
    /// Three servers, and streams with three replicas.
    Clustered(WriteMode),
}

/// The setting that selects how rhio writes to the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    Default,
    AllowBatched,
    Exclusive,
    Deduplicate,
    StrictOrder,
}

impl Topology {
    /// Returns a site's first server, and the others.
    async fn start(self, name: &str, options: NatsOptions) -> anyhow::Result<(NatsServer, Vec<NatsServer>)> {
        let mut servers = match self {
            Self::Single => vec![NatsServer::try_start(options.name(name)).await?],
            Self::Clustered(_) => NatsServer::try_start_cluster(name, &options).await?,
        };
        Ok((servers.remove(0), servers))
    }

    fn stream_settings(self) -> Value {
        match self {
            Self::Single => json!({}),
            Self::Clustered(WriteMode::AllowBatched) => json!({"num_replicas": 3, "allow_batched": true}),
            Self::Clustered(_) => json!({"num_replicas": 3}),
        }
    }

    fn subscription(self, entry: Subscribe) -> Subscribe {
        match self {
            Self::Single | Self::Clustered(WriteMode::Default | WriteMode::AllowBatched) => entry,
            Self::Clustered(WriteMode::Exclusive) => entry.exclusive(),
            Self::Clustered(WriteMode::Deduplicate) => entry.deduplicate(),
            Self::Clustered(WriteMode::StrictOrder) => entry.strict_order(),
        }
    }
}

/// Two NATS sites with file storage, and what links them once it is started.
pub struct Pair {
    /// rhio beside A and B. First, so that they are dropped before their servers.
    pub rhios: Option<[Rhio; 2]>,
    /// Where messages are published.
    pub a: NatsServer,
    /// Where they arrive.
    pub b: NatsServer,
    /// The other servers of A and of B.
    others: [Vec<NatsServer>; 2],
    topology: Topology,
    pub client_a: Client,
    pub client_b: Client,
    /// What is replicated: streams and their subjects.
    streams: Vec<(&'static str, &'static str)>,
}

impl Pair {
    /// Both servers run, A has its stream, nothing is linked yet.
    pub async fn new(side: Side) -> anyhow::Result<Self> {
        Self::at(side, None, 1).await
    }

    /// Like `new`, at the first two sites of an emulated internet, and with several publications that share the
    /// stream's subjects. NATS has one source for all of them.
    pub async fn at(side: Side, wan: Option<&Wan>, publications: usize) -> anyhow::Result<Self> {
        Self::with(side, wan, publications, Topology::Single).await
    }

    /// Like `at`, with any topology. Clusters run only on loopback.
    pub async fn with(side: Side, wan: Option<&Wan>, publications: usize, topology: Topology) -> anyhow::Result<Self> {
        let options = |site: usize| wan.map_or_else(NatsOptions::new, |wan| NatsOptions::new().at(wan.site(site)));
        let ((a, others_a), (b, others_b)) = match side {
            Side::Source => {
                let a = topology.start("a", options(0).domain("a").leaf_listener()).await?;
                let b = options(1).domain("b").leaf_remote(&a.0.leaf_url());
                (a, topology.start("b", b).await?)
            }
            Side::Rhio => (topology.start("a", options(0)).await?, topology.start("b", options(1)).await?),
        };
        let (client_a, client_b) = (a.client().await, b.client().await);
        let streams: Vec<_> = std::iter::once((STREAM, FILTER)).chain(wan.map(|_| FEW)).collect();
        for (stream, filter) in &streams {
            create_stream(&client_a, stream, &[filter], topology.stream_settings()).await?;
        }
        create_stream(&client_b, PLAIN.0, &[PLAIN.1], json!({})).await?;
        let rhios = match side {
            Side::Source => {
                wait_for_leaf(&client_b).await?;
                if topology != Topology::Single {
                    // As for rhio, the destination elects its leader before the clock starts.
                    create_stream(&client_b, STREAM, &[], topology.stream_settings()).await?;
                }
                None
            }
            Side::Rhio => {
                for (stream, filter) in &streams {
                    create_stream(&client_b, stream, &[filter], topology.stream_settings()).await?;
                }
                let whole = (0..publications).map(|number| (STREAM, publication(number, publications)));
                let others = streams.iter().skip(1).map(|(stream, filter)| (*stream, (*filter).to_owned()));
                Some(rhios(&a, &b, wan, topology, whole.chain(others))?)
            }
        };
        Ok(Self { rhios, a, b, others: [others_a, others_b], topology, client_a, client_b, streams })
    }

    /// Starts replication from A's stream to B.
    pub async fn link(&mut self) -> anyhow::Result<()> {
        let Some([of_a, of_b]) = &mut self.rhios else {
            for (stream, _) in &self.streams {
                let sources = json!([{"name": stream, "external": {"api": "$JS.a.API"}}]);
                match self.topology {
                    Topology::Single => create_stream(&self.client_b, stream, &[], json!({"sources": sources})).await?,
                    Topology::Clustered(_) => set_sources(&self.client_b, stream, sources).await?,
                }
            }
            return Ok(());
        };
        let (a, b) = tokio::join!(start(of_a), start(of_b));
        a.and(b)
    }

    /// Starts only A's rhio. The NATS side needs no preparation.
    pub async fn prepare(&mut self) -> anyhow::Result<()> {
        match &mut self.rhios {
            Some([of_a, _]) => start(of_a).await,
            None => Ok(()),
        }
    }

    /// The servers' processes. Those of one site share a name.
    pub fn servers(&self) -> Vec<(&'static str, u32)> {
        let a = self.others[0].iter().chain([&self.a]).map(|server| ("nats A", server.process_id()));
        let b = self.others[1].iter().chain([&self.b]).map(|server| ("nats B", server.process_id()));
        a.chain(b).collect()
    }

    /// The processes of rhio, which must run.
    pub fn helpers(&self) -> Vec<(&'static str, u32)> {
        ["rhio A", "rhio B"].into_iter().zip(self.rhios.iter().flatten().map(Rhio::process_id)).collect()
    }

    /// The server and rhio processes.
    pub fn processes(&self) -> Vec<(&'static str, u32)> {
        [self.servers(), self.helpers()].concat()
    }

    /// Warnings and errors that rhio logged.
    pub fn warnings(&self) -> Vec<String> {
        let rhios = self.rhios.iter().flatten();
        let loud = |rhio: &Rhio| rhio.logs().into_iter().filter(LogLine::is_loud).collect::<Vec<_>>();
        rhios
            .flat_map(|rhio| loud(rhio).into_iter().map(|line| format!("rhio {}: {}", rhio.name(), line.raw)))
            .collect()
    }

    /// Stops everything gracefully.
    pub async fn finish(mut self) -> anyhow::Result<()> {
        let mut codes = Vec::new();
        for rhio in self.rhios.iter_mut().flatten() {
            if rhio.is_running() {
                codes.push(rhio.terminate().await.code());
            }
        }
        self.a.stop().await;
        self.b.stop().await;
        ensure!(codes.iter().all(|code| *code == Some(0)), "a rhio ended with status {codes:?}");
        Ok(())
    }
}

async fn start(rhio: &mut Rhio) -> anyhow::Result<()> {
    if rhio.is_running() { Ok(()) } else { rhio.try_start().await }
}

async fn set_sources(client: &Client, stream: &str, sources: Value) -> anyhow::Result<()> {
    let mut config = stream_info(client, stream).await?["config"].clone();
    config["sources"] = sources;
    let reply = client.request(format!("$JS.API.STREAM.UPDATE.{stream}"), config.to_string().into()).await?;
    let reply: Value = serde_json::from_slice(&reply.payload)?;
    ensure!(reply.get("error").is_none(), "failed to update stream {stream}: {reply}");
    Ok(())
}

/// Waits until A's JetStream answers through B.
async fn wait_for_leaf(client: &Client) -> anyhow::Result<()> {
    let ask = async {
        while client.request("$JS.a.API.INFO", "".into()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(JOINED_WITHIN, ask).await.context("the leaf node does not join")
}

/// Two configured rhios. Only B has the other's address, so all traffic uses the path that B was given.
fn rhios(
    a: &NatsServer,
    b: &NatsServer,
    wan: Option<&Wan>,
    topology: Topology,
    publications: impl Iterator<Item = (&'static str, String)>,
) -> anyhow::Result<[Rhio; 2]> {
    let rhio = |name: &str, server: &NatsServer, site: usize| {
        let mut builder = Rhio::builder(name).nats(server).allow_any_log();
        if topology != Topology::Single {
            builder = builder.configure(|config| config.nats_lines.push_str("  state: { replicas: 3 }\n"));
        }
        match wan {
            Some(wan) => builder.at(wan.site(site)),
            None => builder,
        }
        .try_build()
    };
    let (mut of_a, mut of_b) = (rhio("a", a, 0)?, rhio("b", b, 1)?);
    let (node, public_key, reader) = (of_a.as_node(), of_a.public_key(), of_b.public_key());
    of_b.rewrite_config(|config| config.nodes.push(node));
    for (stream, subject) in publications.map(|(stream, subject)| (stream.to_owned(), subject)) {
        let (allow, public_key) = (Some(vec![reader.clone()]), public_key.clone());
        let entry = Publish { subject: subject.clone(), stream: stream.clone(), allow };
        of_a.rewrite_config(|config| config.publish.push(entry));
        let entry = topology.subscription(Subscribe::new(subject, stream, public_key));
        of_b.rewrite_config(|config| config.subscribe.push(entry));
    }
    Ok([of_a, of_b])
}
