//! Two clusters, linked by rhio, or by a stream that sources or mirrors over a leaf node connection with TLS.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use async_nats::Client;
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use testkit::login::Certificates;
use testkit::wan::{Site, Wan};
use testkit::{NatsOptions, NatsServer, Publish, Rhio, Subscribe, create_stream};

use crate::daemons;
use crate::load::{FILTER, publication, stream_info, wait_for};
use crate::options::Side;
use crate::report::Report;
use crate::usage::DAEMONS;

/// The stream that is replicated, in both clusters.
pub const STREAM: &str = "BENCH";
/// A stream that only B has, and its subjects. They differ from those of A's stream, which the leaf node would deliver.
pub const PLAIN: (&str, &str) = ("PLAIN", "plain.>");
/// A stream with few messages that is replicated as well, to measure latency beside bulk traffic.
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

/// What B's streams are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// They have their own sequences. The baseline is a NATS source.
    Copy,
    /// They have A's sequences. The baseline is a NATS mirror.
    Mirror,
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

/// What a [`Pair`] consists of.
#[derive(Clone, Copy, Debug)]
pub struct Setup<'a> {
    pub side: Side,
    /// A daemon to run instead of the one under test.
    pub binary: Option<&'a Path>,
    /// The emulated internet whose first two sites are used; `None` is loopback.
    pub wan: Option<&'a Wan>,
    pub topology: Topology,
    pub destination: Destination,
    /// The publications that share the subjects of [`STREAM`]. A NATS source gets one filter for each.
    pub publications: usize,
    /// Whether [`FEW`] is replicated too.
    pub has_few: bool,
    /// Further lines for the configuration of every NATS server.
    pub nats_config: &'a str,
}

impl Setup<'_> {
    /// One publication between single servers on loopback.
    pub fn plain(side: Side) -> Self {
        Self {
            side,
            binary: None,
            wan: None,
            topology: Topology::Single,
            destination: Destination::Copy,
            publications: 1,
            has_few: false,
            nats_config: "",
        }
    }

    fn site(&self, number: usize) -> Option<&Site> {
        self.wan.map(|wan| wan.site(number))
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
    pub client_a: Client,
    pub client_b: Client,
    /// What is replicated: each stream, and the filters of its publications.
    streams: Vec<(&'static str, Vec<String>)>,
    topology: Topology,
    destination: Destination,
    _leaf_certificates: Certificates,
}

impl Pair {
    /// Single servers on loopback.
    pub async fn new(side: Side) -> anyhow::Result<Self> {
        Self::with(Setup::plain(side)).await
    }

    /// Single servers at the first two sites of an emulated internet, which also replicate [`FEW`].
    pub async fn at(side: Side, wan: &Wan) -> anyhow::Result<Self> {
        Self::with(Setup { wan: Some(wan), has_few: true, ..Setup::plain(side) }).await
    }

    /// Starts the servers, joins the leaf node and creates the streams. No daemon runs, and nothing is replicated yet.
    pub async fn with(setup: Setup<'_>) -> anyhow::Result<Self> {
        let Setup { side, topology, destination, publications, .. } = setup;
        let address_a = setup.site(0).map_or(Ipv4Addr::LOCALHOST, Site::address);
        let certificates = Certificates::of(&[&address_a.to_string()]);
        let options =
            |number| setup.site(number).into_iter().fold(NatsOptions::new().config(setup.nats_config), NatsOptions::at);
        let ((a, others_a), (b, others_b)) = match side {
            Side::Source => {
                let a = topology.start("a", options(0).domain("a").leaf_listener().leaf_tls(&certificates)).await?;
                let b = options(1).domain("b").leaf_remote(&a.0.leaf_url()).leaf_tls(&certificates);
                (a, topology.start("b", b).await?)
            }
            Side::Rhio => {
                let b = if destination == Destination::Mirror { options(1).leaf_listener() } else { options(1) };
                tokio::try_join!(topology.start("a", options(0)), topology.start("b", b))?
            }
        };
        let client_a = client(&a, setup.site(0)).await;
        let client_b = client(&b, setup.site(1)).await;
        let captured = std::iter::once((STREAM, FILTER)).chain(setup.has_few.then_some(FEW));
        for (stream, filter) in captured {
            create_stream(&client_a, stream, &[filter], topology.stream_settings()).await?;
            // A stream that sources must not capture the subjects too, or the leaf node would deliver them twice.
            let subjects: &[&str] = if side == Side::Rhio { &[filter] } else { &[] };
            if destination == Destination::Copy {
                create_stream(&client_b, stream, subjects, topology.stream_settings()).await?;
            }
        }
        create_stream(&client_b, PLAIN.0, &[PLAIN.1], json!({})).await?;
        let mut streams = vec![(STREAM, (0..publications).map(|number| publication(number, publications)).collect())];
        streams.extend(setup.has_few.then(|| (FEW.0, vec![FEW.1.to_owned()])));
        let rhios = match side {
            Side::Source => wait_for_leaf(&client_b).await.map(|()| None)?,
            Side::Rhio => Some(rhios(&a, &b, &others_b, setup, &streams)?),
        };
        let others = [others_a, others_b];
        Ok(Self {
            rhios,
            a,
            b,
            others,
            client_a,
            client_b,
            streams,
            topology,
            destination,
            _leaf_certificates: certificates,
        })
    }

    /// Starts and connects the daemons without replicating, so that they are as ready as a leaf node that has joined.
    pub async fn connect(&mut self) -> anyhow::Result<()> {
        match &mut self.rhios {
            Some([of_a, of_b]) => daemons::connect(of_a, of_b, [&self.client_a, &self.client_b]).await,
            None => Ok(()),
        }
    }

    /// Starts replication from A's streams to B. Returns when that work began.
    pub async fn link(&mut self) -> anyhow::Result<Instant> {
        let started = Instant::now();
        let origin = match (&self.rhios, self.destination) {
            (Some(_), Destination::Copy) => return self.start_replication().await.map(|()| started),
            (Some(_), Destination::Mirror) => "$RHIO_MIRROR.>",
            (None, _) => "$JS.a.API.CONSUMER.CREATE.>",
        };
        // NATS sleeps before it asks for the consumer of a new source or mirror. That is not work.
        let mut requests = self.client_b.subscribe(origin).await?;
        let first_request = async {
            let request = tokio::time::timeout(JOINED_WITHIN, requests.next()).await.ok().flatten();
            request.map(|_| Instant::now()).context("the stream does not ask for a consumer")
        };
        Ok(tokio::try_join!(self.start_replication(), first_request)?.1)
    }

    async fn start_replication(&mut self) -> anyhow::Result<()> {
        if let Some([of_a, of_b]) = &mut self.rhios {
            daemons::activate(of_a).await?;
            return daemons::activate(of_b).await;
        }
        for (stream, filters) in &self.streams {
            match self.destination {
                Destination::Copy => add_source(&self.client_b, stream, filters).await?,
                Destination::Mirror => create_mirror(&self.client_b, stream, self.topology).await?,
            }
        }
        Ok(())
    }

    /// Starts replication. Returns how long it takes until B has the `held` messages that A holds.
    pub async fn catch_up(&mut self, held: u64) -> anyhow::Result<Duration> {
        let client = self.client_b.clone();
        let (started, arrived) = tokio::try_join!(self.link(), wait_for(&client, STREAM, 0, held))?;
        Ok(arrived - started)
    }

    /// The servers' processes. Those of one site share a name.
    pub fn servers(&self) -> Vec<(&'static str, u32)> {
        let a = self.others[0].iter().chain([&self.a]).map(|server| ("nats A", server.process_id()));
        let b = self.others[1].iter().chain([&self.b]).map(|server| ("nats B", server.process_id()));
        a.chain(b).collect()
    }

    /// The processes of the servers and of the daemons, which must run.
    pub fn processes(&self) -> Vec<(&'static str, u32)> {
        let rhios = DAEMONS.into_iter().zip(self.rhios.iter().flatten().map(Rhio::process_id));
        self.servers().into_iter().chain(rhios).collect()
    }

    /// Stops the daemons gracefully, and notes their warnings and errors. The servers are killed.
    pub async fn finish(mut self, report: &mut Report) -> anyhow::Result<()> {
        daemons::finish(self.rhios.iter_mut().flatten(), report).await
    }
}

/// Connects from within the server's site, since a forwarded port would cost CPU time for every message.
async fn client(server: &NatsServer, site: Option<&Site>) -> Client {
    let runtime = tokio::runtime::Handle::current();
    match site {
        Some(site) => site.inside(|| runtime.block_on(server.client())),
        None => server.client().await,
    }
}

/// A stream of A, as B names it.
fn origin(stream: &str) -> Value {
    json!({"name": stream, "external": {"api": "$JS.a.API"}})
}

async fn create_mirror(client: &Client, stream: &str, topology: Topology) -> anyhow::Result<()> {
    let mut settings = topology.stream_settings();
    settings["mirror"] = origin(stream);
    create_stream(client, stream, &[], settings).await
}

/// Makes a stream of B source from the one of the same name in A.
async fn add_source(client: &Client, stream: &str, filters: &[String]) -> anyhow::Result<()> {
    let mut source = origin(stream);
    // A single filter matches the whole stream.
    if filters.len() > 1 {
        source["subject_transforms"] = filters.iter().map(|filter| json!({"src": filter, "dest": ""})).collect();
    }
    let mut config = stream_info(client, stream).await?["config"].clone();
    config["sources"] = json!([source]);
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
    others_b: &[NatsServer],
    setup: Setup<'_>,
    streams: &[(&str, Vec<String>)],
) -> anyhow::Result<[Rhio; 2]> {
    let rhio = |name: &str, server: &NatsServer, site: usize| {
        let mut builder = daemons::place(Rhio::builder(name).nats(server), setup.binary, setup.site(site));
        if setup.topology != Topology::Single {
            builder = builder.configure(|config| config.nats_lines.push_str("  state: { replicas: 3 }\n"));
        }
        builder.try_build()
    };
    let mut of_a = rhio("a", a, 0)?;
    let mut of_b = rhio("b", b, 1)?;
    of_b.config.nodes.push(of_a.as_node());
    if setup.destination == Destination::Mirror {
        let urls: Vec<_> = others_b.iter().chain([b]).map(NatsServer::leaf_url).collect();
        let leaf_endpoint = urls.join(",").replace("nats-leaf://", "");
        of_b.config.nats_lines.push_str(&format!("  leaf_endpoint: '{leaf_endpoint}'\n"));
        for (stream, _) in streams {
            of_a.config.publish_streams.push(json!({"match": stream, "mirror": true, "allow": [of_b.public_key()]}));
            of_b.config
                .subscribe_streams
                .push(json!({"match": stream, "mirror": true, "public_key": of_a.public_key()}));
        }
        return Ok([of_a, of_b]);
    }
    for (stream, filters) in streams {
        for filter in filters {
            let allow = Some(vec![of_b.public_key()]);
            of_a.config.publish.push(Publish { subject: filter.clone(), stream: (*stream).to_owned(), allow });
            of_b.config.subscribe.push(setup.topology.subscription(Subscribe::new(filter, *stream, of_a.public_key())));
        }
    }
    Ok([of_a, of_b])
}
