//! What an edge site pays for while it has nothing to replicate: on an idle link, and while its peer is silent.
//!
//! The edge is behind a NAT and dials a hub. They replicate a stream in each direction, and a bucket to the edge. All
//! cases run at once, each on its own link, since counts do not depend on the load.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use async_nats::Client;
use futures_util::future::join_all;
use tempfile::TempDir;
use testkit::login::Certificates;
use testkit::wan::{Line, Nat, Site, Wan};
use testkit::{Cluster, NatsOptions, Rhio, S3Section};
use tokio::time::{sleep, timeout};

use crate::daemons;
use crate::load::stream_size;
use crate::options::{Options, Part, Side};
use crate::pair::{Pair, STREAM, Setup};
use crate::report::monthly::Row;
use crate::report::{Report, Target};

const HUB: usize = 0;
const EDGE: usize = 1;
const RELAY: usize = 2;
const RELAY_PORT: u16 = 9443;
const NAT_TIMEOUT: Duration = Duration::from_secs(30);
/// A stream and a subject of it.
const TO_EDGE: (&str, &str) = (STREAM, "bench.x");
const TO_HUB: (&str, &str) = ("UP", "up.x");
const BUCKET: &str = "files";

/// The receipts and path probes that follow the last message are not counted.
const IDLE_AFTER: Duration = Duration::from_secs(60);
/// Until then, a node dials as it does in a short outage.
const SILENT_AFTER: Duration = Duration::from_secs(300);
const COUNTED: Duration = Duration::from_secs(600);
const COUNTED_QUICKLY: Duration = Duration::from_secs(60);
/// A metered node with a relayed link discovers its address once in this time. A shorter count would extrapolate either no
/// discovery, or too many.
const DISCOVERY_PERIOD: Duration = Duration::from_secs(50 * 60);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(900);
const POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Idle,
    /// Nothing gets through.
    Silent,
    /// Idle, and both nodes are behind symmetric NATs.
    Relayed,
    /// The same, and the edge's firewall drops UDP.
    RelayedWithoutUdp,
}

impl Link {
    fn is_relayed(self) -> bool {
        matches!(self, Self::Relayed | Self::RelayedWithoutUdp)
    }
}

#[derive(Clone, Copy, Debug)]
struct Case {
    name: &'static str,
    side: Side,
    link: Link,
    /// Whether the edge has `network.metered`. The hub never has.
    is_metered: bool,
}

impl Case {
    fn counted(self, options: &Options) -> Duration {
        if options.quick {
            COUNTED_QUICKLY
        } else if self.is_metered && self.link.is_relayed() {
            DISCOVERY_PERIOD
        } else {
            COUNTED
        }
    }
}

const IDLE: Case = Case { name: "idle link", side: Side::Rhio, link: Link::Idle, is_metered: false };
const IDLE_METERED: Case = Case { name: "idle link, metered", is_metered: true, ..IDLE };
const IDLE_NATS: Case = Case { name: "idle NATS source", side: Side::Source, ..IDLE };
const SILENT: Case = Case { name: "silent peer", link: Link::Silent, ..IDLE };
const SILENT_METERED: Case = Case { name: "silent peer, metered", is_metered: true, ..SILENT };
const RELAYED: Case = Case { name: "idle relayed link", link: Link::Relayed, ..IDLE };
const RELAYED_METERED: Case = Case { name: "idle relayed link, metered", is_metered: true, ..RELAYED };
const NO_UDP: Case = Case { name: "idle relayed link without UDP", link: Link::RelayedWithoutUdp, ..IDLE };
const NO_UDP_METERED: Case = Case { name: "idle relayed link without UDP, metered", is_metered: true, ..NO_UDP };
const CASES: [Case; 9] =
    [IDLE, IDLE_METERED, IDLE_NATS, SILENT, SILENT_METERED, RELAYED, RELAYED_METERED, NO_UDP, NO_UDP_METERED];

/// The running sites of one case.
struct Sites {
    case: Case,
    hub: Client,
    edge: Client,
    processes: Processes,
    wan: Wan,
}

enum Processes {
    Nats(Box<Pair>),
    Rhio(Box<Nodes>),
}

struct Nodes {
    hub: Cluster,
    edge: Cluster,
    relay: Option<(Rhio, Certificates)>,
    _buckets: TempDir,
}

/// Measures it, if it is wanted.
pub async fn run(options: &Options, report: &mut Report, failed: &mut Vec<String>) {
    if !options.wants(Part::Monthly) {
        return;
    }
    let mut all = Vec::new();
    for case in CASES.into_iter().filter(|case| options.wants_side(case.side)) {
        crate::keep(failed, case.name, Sites::start(case).await.map(|sites| all.push(sites)));
    }
    let longest = all.iter().map(|sites| sites.case.counted(options)).max().unwrap_or_default();
    eprintln!("monthly traffic, which takes {} minutes or more", longest.max(SILENT_AFTER).as_secs() / 60);
    let results = join_all(all.iter().map(|sites| sites.measure(sites.case.counted(options)))).await;
    for (sites, result) in all.into_iter().zip(results) {
        let name = sites.case.name;
        crate::keep(failed, name, result.map(|row| report.monthly.push(row)));
        crate::keep(failed, name, sites.finish(report).await);
    }
    add_ratios(report);
}

fn add_ratios(report: &mut Report) {
    let rows = report.monthly.clone();
    let month = |case: Case| rows.iter().find(|row| row.case == case.name).map_or(f64::NAN, Row::megabytes_per_month);
    for (case, baseline, megabytes) in [
        (IDLE, Side::Source.name(), month(IDLE_NATS)),
        (SILENT, IDLE.name, month(IDLE)),
        (IDLE_METERED, "50 MB a month", 50.0),
        (SILENT_METERED, "20 MB a month", 20.0),
        (RELAYED_METERED, "250 MB a month", 250.0),
        (NO_UDP_METERED, "250 MB a month", 250.0),
    ] {
        report.ratio(format!("wire bytes, {}", case.name), baseline, month(case) / megabytes, Target::AtMost(1.0));
    }
}

impl Sites {
    /// Starts the sites, and waits until they have replicated something.
    async fn start(case: Case) -> anyhow::Result<Self> {
        let wan = Wan::try_new(3)?;
        wan.set_all(Line::new(25, 100_000_000));
        let is_relayed = case.link.is_relayed();
        wan.site(EDGE).set_udp(case.link != Link::RelayedWithoutUdp);
        wan.site(EDGE).set_nat(Some(if is_relayed { Nat::Symmetric } else { Nat::Steady }));
        wan.site(EDGE).set_nat_timeout(NAT_TIMEOUT);
        if is_relayed {
            wan.site(HUB).set_nat(Some(Nat::Symmetric));
        }
        let sites = if case.side == Side::Source {
            let mut pair = Pair::with(Setup { wan: Some(&wan), ..Setup::plain(Side::Source) }).await?;
            pair.link().await?;
            let hub = pair.client_a.clone();
            let edge = pair.client_b.clone();
            Self { case, hub, edge, processes: Processes::Nats(Box::new(pair)), wan }
        } else {
            let nodes = Nodes::start(case, &wan).await?;
            let hub = nodes.hub.client().await;
            let edge = nodes.edge.client().await;
            Self { case, hub, edge, processes: Processes::Rhio(Box::new(nodes)), wan }
        };
        sites.exchange().await?;
        Ok(sites)
    }

    async fn measure(&self, counted: Duration) -> anyhow::Result<Row> {
        let is_silent = self.case.link == Link::Silent;
        self.wan.cut(HUB, EDGE, is_silent);
        sleep(if is_silent { SILENT_AFTER } else { IDLE_AFTER }).await;
        let sent_before = self.sent();
        let received_before = self.received();
        sleep(counted).await;
        let sent = self.sent() - sent_before;
        let received = self.received() - received_before;
        eprintln!("{}: {sent} bytes sent and {received} received in {} s", self.case.name, counted.as_secs());
        self.wan.cut(HUB, EDGE, false);
        let delivery_seconds = self.exchange().await?.as_secs_f64();
        Ok(Row { case: self.case.name, seconds: counted.as_secs_f64(), sent, received, delivery_seconds })
    }

    fn sent(&self) -> u64 {
        [HUB, RELAY].map(|site| self.wan.carried(EDGE, site).sent_bytes).iter().sum()
    }

    fn received(&self) -> u64 {
        [HUB, RELAY].map(|site| self.wan.carried(site, EDGE).bytes).iter().sum()
    }

    /// Replicates a message in each direction. Returns the time of the hub's, which goes first because the edge's would
    /// open the NAT for it.
    async fn exchange(&self) -> anyhow::Result<Duration> {
        let took = deliver(&self.hub, &self.edge, TO_EDGE).await?;
        if self.case.side == Side::Rhio {
            deliver(&self.edge, &self.hub, TO_HUB).await?;
        }
        Ok(took)
    }

    async fn finish(self, report: &mut Report) -> anyhow::Result<()> {
        match self.processes {
            Processes::Nats(pair) => pair.finish(report).await,
            Processes::Rhio(mut nodes) => {
                let Nodes { hub, edge, relay, .. } = &mut *nodes;
                let relay = relay.iter_mut().map(|(relay, _)| relay);
                daemons::finish([&mut edge.rhio, &mut hub.rhio].into_iter().chain(relay), report).await
            }
        }
    }
}

/// Publishes a message at one site. Returns the time until the other site's stream has it.
async fn deliver(from: &Client, to: &Client, route: (&str, &'static str)) -> anyhow::Result<Duration> {
    let (stream, subject) = route;
    let before = stream_size(to, stream).await?.0;
    let begun = Instant::now();
    from.request(subject, "reading".into()).await.context("the server does not acknowledge")?;
    while stream_size(to, stream).await?.0 == before {
        ensure!(begun.elapsed() < DELIVERY_TIMEOUT, "a message on {subject} does not arrive");
        sleep(POLL).await;
    }
    Ok(begun.elapsed())
}

impl Nodes {
    /// Starts the daemons, and waits until the edge has the bucket.
    async fn start(case: Case, wan: &Wan) -> anyhow::Result<Self> {
        let buckets = TempDir::with_prefix("rhio-bench-").context("cannot create a temporary folder")?;
        let mut hub = cluster("hub", wan.site(HUB), buckets.path()).await?;
        let mut edge = cluster("edge", wan.site(EDGE), buckets.path()).await?;
        let object = |site: &str| buckets.path().join(site).join(BUCKET).join("object");
        std::fs::write(object("hub"), "content")?;
        testkit::link(&mut hub, &mut edge);
        hub.rhio.config.nodes[0].endpoints.clear();
        hub.publish(TO_EDGE.1, TO_EDGE.0);
        edge.subscribe(TO_EDGE.1, TO_EDGE.0, &hub);
        edge.publish(TO_HUB.1, TO_HUB.0);
        hub.subscribe(TO_HUB.1, TO_HUB.0, &edge);
        hub.publish_bucket(BUCKET);
        edge.subscribe_bucket(BUCKET, BUCKET, &hub);

        let mut network = Vec::new();
        let mut relay = None;
        if case.link.is_relayed() {
            let address = wan.site(RELAY).address();
            let certificates = Certificates::of(&[&address.to_string()]);
            network.push(format!("relays: [\"https://{address}:{RELAY_PORT}\"]"));
            network.push(format!("relay_ca: {:?}", certificates.file("ca.pem")));
            hub.rhio.config.extra = format!("network: {{ {} }}", network.join(", "));
            edge.rhio.config.nodes[0].endpoints.clear();
            relay = Some((start_relay(wan.site(RELAY), &certificates, [&hub.rhio, &edge.rhio]).await?, certificates));
        }
        network.extend(case.is_metered.then(|| "metered: true".to_owned()));
        edge.rhio.config.extra = format!("network: {{ {} }}", network.join(", "));
        hub.rhio.try_start().await?;
        edge.rhio.try_start().await?;
        let arrival = async {
            while !object("edge").exists() {
                sleep(POLL).await;
            }
        };
        timeout(DELIVERY_TIMEOUT, arrival).await.context("the object does not arrive")?;
        Ok(Self { hub, edge, relay, _buckets: buckets })
    }
}

/// A site with both streams, and the bucket as a folder below `buckets`.
async fn cluster(name: &str, site: &Site, buckets: &Path) -> anyhow::Result<Cluster> {
    let root = buckets.join(name);
    std::fs::create_dir_all(root.join(BUCKET))?;
    // The default interval.
    let s3 = S3Section { poll_interval: String::new(), ..S3Section::folder(&root) };
    let nats = NatsOptions::new().at(site);
    let cluster = Cluster::try_with(name, nats, |rhio| daemons::place(rhio.s3(s3), None, Some(site))).await?;
    for (stream, subject) in [TO_EDGE, TO_HUB] {
        cluster.create_stream(stream, &[subject]).await;
    }
    Ok(cluster)
}

async fn start_relay(site: &Site, certificates: &Certificates, nodes: [&Rhio; 2]) -> anyhow::Result<Rhio> {
    let builder = Rhio::builder("relay").argument("relay").ready_log("relay_running");
    let mut relay = daemons::place(builder, None, Some(site)).try_build()?;
    let config = serde_json::json!({
        "log_format": "json",
        "http_bind_address": "127.0.0.1",
        "http_bind_port": relay.port(),
        "nodes": nodes.map(|node| serde_json::json!({"public_key": node.public_key()})),
        "relay": {
            "bind_port": RELAY_PORT,
            "tls": {"cert": certificates.file("server.pem"), "key": certificates.file("server-key.pem")},
        },
    });
    relay.write_config_text(&config.to_string());
    relay.try_start().await?;
    Ok(relay)
}
