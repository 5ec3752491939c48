//! Two clusters, and one of the two ways to link them.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_nats::Client;
use serde_json::json;
use testkit::wan::Wan;
use testkit::{LogLine, NatsOptions, NatsServer, Publish, Rhio, Subscribe, create_stream};

use crate::load::{FILTER, publication};
use crate::options::Side;

/// The stream that is replicated, in both clusters.
pub const STREAM: &str = "BENCH";
/// A stream of B alone, and what it captures: not what A's stream does, which the leaf node would bring there.
pub const PLAIN: (&str, &str) = ("PLAIN", "plain.>");
/// A stream with few messages that is replicated as well, at sites of an emulated internet.
pub const FEW: (&str, &str) = ("FEW", "few.>");
/// rhio's own stream.
pub const STATE: &str = "RHIO";
const JOINED_WITHIN: Duration = Duration::from_secs(20);

/// Two NATS servers with file storage, and what links them once it is started.
pub struct Pair {
    /// rhio beside A and B. First, so that they go before their servers.
    pub rhios: Option<[Rhio; 2]>,
    /// Where messages are published.
    pub a: NatsServer,
    /// Where they arrive.
    pub b: NatsServer,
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

    /// The same at the first two sites of an emulated internet, and with so many publications that share the stream's
    /// subjects. NATS has one source for all of them.
    pub async fn at(side: Side, wan: Option<&Wan>, publications: usize) -> anyhow::Result<Self> {
        let options = |name: &str, site: usize| {
            let options = NatsOptions::new().name(name);
            wan.map_or(options.clone(), |wan| options.at(wan.site(site)))
        };
        let (a, b) = match side {
            Side::Source => {
                let a = NatsServer::try_start(options("a", 0).domain("a").leaf_listener()).await?;
                let b = options("b", 1).domain("b").leaf_remote(&a.leaf_url());
                (a, NatsServer::try_start(b).await?)
            }
            Side::Rhio => {
                (NatsServer::try_start(options("a", 0)).await?, NatsServer::try_start(options("b", 1)).await?)
            }
        };
        let (client_a, client_b) = (a.client().await, b.client().await);
        let streams: Vec<_> = std::iter::once((STREAM, FILTER)).chain(wan.map(|_| FEW)).collect();
        for (stream, filter) in &streams {
            create_stream(&client_a, stream, &[filter], json!({})).await?;
        }
        create_stream(&client_b, PLAIN.0, &[PLAIN.1], json!({})).await?;
        let rhios = match side {
            Side::Source => {
                wait_for_leaf(&client_b).await?;
                None
            }
            Side::Rhio => {
                for (stream, filter) in &streams {
                    create_stream(&client_b, stream, &[filter], json!({})).await?;
                }
                let whole = (0..publications).map(|number| (STREAM, publication(number, publications)));
                let others = streams.iter().skip(1).map(|(stream, filter)| (*stream, (*filter).to_owned()));
                Some(rhios(&a, &b, wan, whole.chain(others))?)
            }
        };
        Ok(Self { rhios, a, b, client_a, client_b, streams })
    }

    /// Links the two: from now on B gets what A's stream holds and what comes into it.
    pub async fn link(&mut self) -> anyhow::Result<()> {
        let Some([of_a, of_b]) = &mut self.rhios else {
            for (stream, _) in &self.streams {
                let source = json!({"sources": [{"name": stream, "external": {"api": "$JS.a.API"}}]});
                create_stream(&self.client_b, stream, &[], source).await?;
            }
            return Ok(());
        };
        let (a, b) = tokio::join!(start(of_a), start(of_b));
        a.and(b)
    }

    /// Starts A's half of rhio alone; NATS needs nothing of the kind.
    pub async fn prepare(&mut self) -> anyhow::Result<()> {
        match &mut self.rhios {
            Some([of_a, _]) => start(of_a).await,
            None => Ok(()),
        }
    }

    /// The servers' processes.
    pub fn servers(&self) -> Vec<(&'static str, u32)> {
        vec![("nats A", self.a.process_id()), ("nats B", self.b.process_id())]
    }

    /// The processes of rhio, which must run.
    pub fn helpers(&self) -> Vec<(&'static str, u32)> {
        ["rhio A", "rhio B"].into_iter().zip(self.rhios.iter().flatten().map(Rhio::process_id)).collect()
    }

    /// All of them.
    pub fn processes(&self) -> Vec<(&'static str, u32)> {
        [self.servers(), self.helpers()].concat()
    }

    /// Warnings and errors that rhio logged.
    pub fn complaints(&self) -> Vec<String> {
        let rhios = self.rhios.iter().flatten();
        let loud = |rhio: &Rhio| rhio.logs().into_iter().filter(LogLine::is_loud).collect::<Vec<_>>();
        rhios
            .flat_map(|rhio| loud(rhio).into_iter().map(|line| format!("rhio {}: {}", rhio.name(), line.raw)))
            .collect()
    }

    /// Ends everything in order.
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

/// Waits until A's JetStream answers through B.
async fn wait_for_leaf(client: &Client) -> anyhow::Result<()> {
    let ask = async {
        while client.request("$JS.a.API.INFO", "".into()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(JOINED_WITHIN, ask).await.context("the leaf node does not join")
}

/// Two configured rhios. Only B knows where to find the other, so that whatever is said goes the way that B was told.
fn rhios(
    a: &NatsServer,
    b: &NatsServer,
    wan: Option<&Wan>,
    publications: impl Iterator<Item = (&'static str, String)>,
) -> anyhow::Result<[Rhio; 2]> {
    let rhio = |name: &str, server: &NatsServer, site: usize| {
        let builder = Rhio::builder(name).nats(server).allow_any_log();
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
        of_b.rewrite_config(|config| config.subscribe.push(Subscribe { subject, stream, public_key }));
    }
    Ok([of_a, of_b])
}
