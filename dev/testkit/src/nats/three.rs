//! A JetStream cluster of three servers.

use std::time::Duration;

use anyhow::bail;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::options::Member;
use super::{NatsOptions, NatsServer};
use crate::eventually::Poll;
use crate::gate::Gate;
use crate::ports::PortLease;
use crate::process::Ended;

/// How many servers a cluster has.
pub(crate) const COUNT: usize = 3;
/// Timeout for the meta leader election.
const AGREED_WITHIN: Duration = Duration::from_secs(30);
/// How many sets of servers are started before a test gives up.
const MAX_BOOTSTRAPS: usize = 4;
/// Timeout for a lame-duck shutdown, which closes connections one at a time.
const LAME_WITHIN: Duration = Duration::from_secs(60);

const FRONTEND: &str = "frontend";
/// Clients without a login stay in the global account.
pub(crate) const SYSTEM_ACCOUNT: &str = "accounts { $SYS { users: [{ user: system, password: system }] } }";

/// The gated routes between three servers.
#[derive(Debug)]
pub(crate) struct Ways {
    /// By dialling server and target server.
    gates: Vec<(usize, usize, Gate)>,
    /// The advertised route port. Nothing listens on it, so no route bypasses the gates.
    nowhere: PortLease,
    /// A fourth server that holds no stream, and its gate to each of the three.
    frontend: Option<(NatsServer, Vec<Gate>)>,
}

impl Ways {
    async fn between(ports: &[u16]) -> Self {
        let mut gates = Vec::new();
        for from in 0..ports.len() {
            for (to, port) in ports.iter().enumerate().filter(|(to, _)| *to != from) {
                gates.push((from, to, Gate::to(*port).await));
            }
        }
        Self { gates, nowhere: PortLease::take(), frontend: None }
    }

    fn from(&self, server: usize) -> Vec<u16> {
        self.gates.iter().filter(|(from, ..)| *from == server).map(|(.., gate)| gate.port()).collect()
    }

    /// The gates of one server, in both directions.
    pub(crate) fn of(&self, server: usize) -> impl Iterator<Item = &Gate> {
        self.gates.iter().filter(move |(from, to, _)| *from == server || *to == server).map(|(.., gate)| gate)
    }

    /// Starts a fourth server that holds no stream and reaches all `servers`, which need [`SYSTEM_ACCOUNT`]. Their clients use
    /// only that one from now on. It leads the cluster, so an isolated server still knows a meta leader and serves requests.
    pub(crate) async fn add_frontend(&mut self, mut servers: Vec<&mut NatsServer>) {
        let mut gates = Vec::new();
        for server in &servers {
            gates.push(Gate::to(server.route_port.as_ref().expect("a server of a cluster").port()).await);
        }
        let route_port = PortLease::take();
        let mut options = servers[0].options.clone().name(FRONTEND).config("server_tags: [\"!jetstream\"]");
        let member = options.member.as_mut().expect("a server of a cluster");
        member.port = route_port.port();
        member.routes = gates.iter().map(Gate::port).collect();
        let mut frontend = NatsServer::start(options).await;
        frontend.route_port = Some(route_port);
        let system = async_nats::ConnectOptions::with_user_and_password("system".into(), "system".into());
        let system = frontend.client_with(system).await;
        crate::eventually!(AGREED_WITHIN, "the frontend to lead the cluster", elect_frontend(&system).await);
        servers.iter_mut().for_each(|server| server.together = vec![frontend.address()]);
        self.frontend = Some((frontend, gates));
    }

    /// Delays the responses of some servers on their way to the frontend.
    pub(crate) fn delay(&self, is_delayed: impl Fn(usize) -> bool, delay: Duration) {
        for (index, gate) in self.frontend.iter().flat_map(|(_, gates)| gates).enumerate() {
            gate.delay_replies(if is_delayed(index) { delay } else { Duration::ZERO });
        }
    }
}

/// Asks any other meta leader to step down. Returns whether the frontend is the leader.
async fn elect_frontend(system: &async_nats::Client) -> bool {
    let filter = json!({"server_name": FRONTEND}).to_string();
    let Ok(response) = system.request("$SYS.REQ.SERVER.PING.JSZ", filter.into()).await else { return false };
    let response: Value = serde_json::from_slice(&response.payload).unwrap_or_default();
    let leader = response["data"]["meta_cluster"]["leader"].as_str();
    if leader.is_some_and(|leader| leader != FRONTEND) {
        ask(system, "META.LEADER.STEPDOWN", json!({"placement": {"preferred": FRONTEND}}).to_string()).await;
    }
    leader == Some(FRONTEND)
}

/// Starts three servers that form the cluster `name`, and waits until they take requests.
///
/// About one new cluster of nats-server 2.10 in twenty elects no leader, or its leader misses a peer. Such servers are
/// replaced. No rhio has connected yet.
pub(crate) async fn start(
    name: &str,
    options: &NatsOptions,
    with_gates: bool,
) -> anyhow::Result<(Vec<NatsServer>, Option<Ways>)> {
    for _ in 0..MAX_BOOTSTRAPS {
        let (servers, ways) = spawn(name, options, with_gates).await?;
        if has_formed(&servers[0]).await {
            return Ok((servers, ways));
        }
        eprintln!("the servers of cluster {name} did not form a cluster within {AGREED_WITHIN:?}");
    }
    bail!("the servers of cluster {name} found no leader, or not each other");
}

async fn spawn(name: &str, options: &NatsOptions, with_gates: bool) -> anyhow::Result<(Vec<NatsServer>, Option<Ways>)> {
    let leases: Vec<PortLease> = (0..COUNT).map(|_| PortLease::take()).collect();
    let ports: Vec<u16> = leases.iter().map(PortLease::port).collect();
    let ways = if with_gates { Some(Ways::between(&ports).await) } else { None };
    let starting = leases.into_iter().enumerate().map(|(index, lease)| {
        let member = Member {
            cluster: name.to_owned(),
            port: lease.port(),
            routes: ways.as_ref().map_or_else(|| ports.clone(), |ways| ways.from(index)),
            advertised: ways.as_ref().map(|ways| ways.nowhere.port()),
        };
        let mut options = options.clone().name(&format!("{name}-{index}"));
        options.member = Some(member);
        async move {
            let mut server = NatsServer::try_start(options).await?;
            server.route_port = Some(lease);
            anyhow::Ok(server)
        }
    });
    let mut servers = futures_util::future::try_join_all(starting).await?;
    let together: Vec<String> = servers.iter().map(NatsServer::address).collect();
    for (index, server) in servers.iter_mut().enumerate() {
        // Its own address comes first.
        server.together = together.clone();
        server.together.rotate_left(index);
    }
    Ok((servers, ways))
}

async fn has_formed(server: &NatsServer) -> bool {
    let client = server.client().await;
    let mut poll = Poll::new(AGREED_WITHIN);
    // The meta leader may not know all servers yet, and then refuses streams with three replicas.
    let probe = format!("{{\"name\":\"PROBE\",\"subjects\":[\"testkit.probe\"],\"num_replicas\":{COUNT}}}");
    while ask(&client, "STREAM.CREATE.PROBE", probe.clone()).await.is_none() {
        if poll.is_over() {
            return false;
        }
        poll.pause().await;
    }
    api(&client, "STREAM.DELETE.PROBE").await;
    true
}

/// A JetStream API response; `None` on a timeout or an error.
pub(crate) async fn api(client: &async_nats::Client, what: &str) -> Option<Value> {
    ask(client, what, String::new()).await
}

pub(crate) async fn ask(client: &async_nats::Client, what: &str, body: String) -> Option<Value> {
    let request = client.request(format!("$JS.API.{what}"), body.into());
    let answer = tokio::time::timeout(Duration::from_secs(2), request).await.ok()?.ok()?;
    serde_json::from_slice(&answer.payload).ok().filter(|answer: &Value| answer.get("error").is_none())
}

impl NatsServer {
    /// Starts three servers that form the cluster `name`, and waits until they accept streams with three replicas.
    pub async fn try_start_cluster(name: &str, options: &NatsOptions) -> anyhow::Result<Vec<Self>> {
        Ok(start(name, options, false).await?.0)
    }

    /// Stops it in lame-duck mode: it transfers its leaderships, refuses new clients, and closes connections one at a
    /// time.
    pub async fn retire(&mut self) -> Option<Ended> {
        let mut process = self.process.take()?;
        let asked = std::time::Instant::now();
        process.signal(Signal::USR2);
        let status = process.wait(LAME_WITHIN).await;
        assert!(status.is_some(), "a lame duck did not end within {LAME_WITHIN:?}");
        status.map(|status| Ended { status, took: asked.elapsed() })
    }
}
