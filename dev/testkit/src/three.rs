//! Clusters with three NATS servers.

use std::time::Duration;

use async_nats::Client;

use crate::cluster::Cluster;
use crate::eventually;
use crate::nats::{NatsOptions, NatsServer, three};
use crate::rhio::{Rhio, RhioBuilder};

/// How long streams may be without a leader, or their replicas behind it. An election alone takes up to 9 s.
const SETTLED: Duration = Duration::from_secs(60);

impl Cluster {
    /// A cluster with three NATS servers. Its rhio and its clients know all of them.
    pub async fn of_three(name: &str, nats: NatsOptions, rhio: impl FnOnce(RhioBuilder) -> RhioBuilder) -> Self {
        Self::joined(name, nats, rhio, false).await.unwrap_or_else(|e| panic!("{e:#}"))
    }

    /// Like `of_three`, with routes that can be [cut](Cluster::isolate).
    pub async fn of_three_with_gates(
        name: &str,
        nats: NatsOptions,
        rhio: impl FnOnce(RhioBuilder) -> RhioBuilder,
    ) -> Self {
        Self::joined(name, nats, rhio, true).await.unwrap_or_else(|e| panic!("{e:#}"))
    }

    /// A gated cluster with a fourth server that holds no stream, and that rhio and all clients use. It reaches both
    /// sides of a [partition](Cluster::isolate), the isolated server first.
    pub async fn of_three_with_frontend(name: &str, rhio: impl FnOnce(RhioBuilder) -> RhioBuilder) -> Self {
        let mut cluster = Self::of_three_with_gates(name, NatsOptions::new().config(three::SYSTEM_ACCOUNT), rhio).await;
        let servers = std::iter::once(&mut cluster.nats).chain(&mut cluster.others).collect();
        cluster.ways.as_mut().expect("a cluster with gates").add_frontend(servers).await;
        let endpoint = cluster.nats.endpoint();
        cluster.rhio.rewrite_config(|config| config.nats_endpoint = endpoint);
        cluster
    }

    async fn joined(
        name: &str,
        nats: NatsOptions,
        rhio: impl FnOnce(RhioBuilder) -> RhioBuilder,
        with_gates: bool,
    ) -> anyhow::Result<Self> {
        let (mut servers, ways) = three::start(name, &nats, with_gates).await?;
        let rhio = rhio(Rhio::builder(name).nats(&servers[0])).try_build()?;
        let nats = servers.remove(0);
        Ok(Self { rhio, nats, others: servers, ways, weed: None, objects: None, folders: None })
    }

    /// How many NATS servers it has.
    pub fn servers(&self) -> usize {
        1 + self.others.len()
    }

    /// One of its NATS servers.
    pub fn server(&mut self, index: usize) -> &mut NatsServer {
        match index.checked_sub(1) {
            None => &mut self.nats,
            Some(index) => &mut self.others[index],
        }
    }

    /// A client of its NATS, if any server takes one at this moment.
    pub async fn try_client(&self) -> Option<Client> {
        let servers: Vec<_> = self.nats.endpoint().split(',').map(|address| format!("nats://{address}")).collect();
        async_nats::ConnectOptions::new().name("testkit").connect(servers).await.ok()
    }

    /// Which server leads a stream; `None` while none does.
    pub async fn leader(&self, client: &Client, stream: &str) -> Option<usize> {
        let info = three::api(client, &format!("STREAM.INFO.{stream}")).await?;
        info["cluster"]["leader"].as_str()?.rsplit('-').next()?.parse().ok()
    }

    /// Makes a stream's leader step down. Returns whether it did: an election may be in progress.
    pub async fn step_down(&self, client: &Client, stream: &str) -> bool {
        three::api(client, &format!("STREAM.LEADER.STEPDOWN.{stream}")).await.is_some()
    }

    /// Makes one server the leader of these streams.
    pub async fn elect(&self, client: &Client, streams: &[&str], server: usize) {
        for stream in streams {
            eventually!(SETTLED, format!("server {server} to lead {stream}"), {
                self.until_replicated(client, &[stream]).await;
                let leader = self.leader(client, stream).await;
                if leader.is_some_and(|leader| leader != server) {
                    self.step_down(client, stream).await;
                }
                leader == Some(server)
            });
        }
    }

    /// Waits until an [isolated](Cluster::isolate) server has noticed that it no longer leads these streams.
    pub async fn until_deposed(&self, streams: &[&str], server: usize) {
        let log = server.checked_sub(1).map_or(&self.nats, |index| &self.others[index]).log_path();
        for stream in streams {
            eventually!(SETTLED, format!("server {server} to give up {stream}"), {
                std::fs::read_to_string(&log).is_ok_and(|log| log.contains(&format!("> {stream}' has NO quorum")))
            });
        }
    }

    /// Moves the replica of a stream's leader to a server that has none. Returns whether the move started.
    pub async fn move_leader(&self, client: &Client, stream: &str) -> bool {
        let info = three::api(client, &format!("STREAM.INFO.{stream}")).await.unwrap_or_default();
        let body = serde_json::json!({"peer": info["cluster"]["leader"]}).to_string();
        three::ask(client, &format!("STREAM.PEER.REMOVE.{stream}"), body).await.is_some()
    }

    /// How many messages a stream holds; `None` while its cluster does not respond.
    pub async fn try_len(&self, stream: &str) -> Option<u64> {
        let info = three::api(&self.try_client().await?, &format!("STREAM.INFO.{stream}")).await?;
        info["state"]["messages"].as_u64()
    }

    /// Waits until these streams have a leader and current replicas. Only then is it safe to stop the next server.
    pub async fn until_replicated(&self, client: &Client, streams: &[&str]) {
        for stream in streams {
            eventually!(SETTLED, format!("every replica of {stream} to be current"), {
                let info = three::api(client, &format!("STREAM.INFO.{stream}")).await.unwrap_or_default();
                let replicas = info["cluster"]["replicas"].as_array().cloned().unwrap_or_default();
                let current = |replica: &serde_json::Value| replica["current"] == true && replica["offline"] != true;
                let wanted = info["config"]["num_replicas"].as_u64().unwrap_or(u64::MAX);
                let led = info["cluster"]["leader"].is_string();
                let all = led && replicas.len() as u64 + 1 == wanted && replicas.iter().all(current);
                if all { Ok(()) } else { Err(info["cluster"].to_string()) }
            });
        }
    }

    /// Makes the leader of a stream snapshot its Raft log, without changing the stream. A replica that is behind then catches
    /// up from the snapshot.
    ///
    /// Call it when a leader was cut off under load. nats-server 2.15 truncates that server's uncommitted entries one at a
    /// time, and waits 2 s for a stalled catch-up after each. Only the next snapshot, up to 3 minutes later, ends that.
    pub async fn snapshot_raft_log(&self, client: &Client, stream: &str) {
        // The leader snapshots after 8 MiB of entries. These are 10 MiB of purges that match no subject.
        let purge = serde_json::json!({"filter": "x".repeat(512 * 1024)}).to_string();
        for _ in 0..20 {
            eventually!(SETTLED, format!("{stream} to commit a request"), {
                three::ask(client, &format!("STREAM.PURGE.{stream}"), purge.clone()).await.is_some()
            });
        }
    }

    /// Cuts one server off from the others, of a cluster [with gates](Cluster::of_three_with_gates). Its clients stay.
    pub fn isolate(&self, server: usize) {
        let ways = self.ways.as_ref().expect("a cluster with gates");
        ways.delay(|other| other != server, Duration::from_millis(10));
        ways.of(server).for_each(crate::gate::Gate::shut);
    }

    /// Like [`isolate`](Self::isolate), but a frontend gets that server's responses last, so requests still succeed.
    pub fn isolate_far(&self, server: usize) {
        self.isolate(server);
        self.ways.as_ref().expect("a cluster with gates").delay(|other| other == server, Duration::from_millis(100));
    }

    /// Ends either kind of isolation.
    pub fn rejoin(&self, server: usize) {
        let ways = self.ways.as_ref().expect("a cluster with gates");
        ways.delay(|_| false, Duration::ZERO);
        ways.of(server).for_each(crate::gate::Gate::open);
    }
}
