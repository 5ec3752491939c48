//! Sites with several instances, and the faults that hit them.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use testkit::checker::Running;
use testkit::{Cluster, Gate, Node, Rhio, RhioConfig, eventually};

/// The timeout for a failover, far above its budget.
pub const FAILOVER: Duration = Duration::from_secs(90);

/// What happens to an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Terminate,
    /// SIGSTOP.
    Freeze,
    /// A silent partition from NATS. Peers and S3 stay reachable.
    Cut,
}

/// One process of a site, with its own route to NATS.
pub struct Instance {
    /// The process.
    pub rhio: Rhio,
    /// One for each NATS server.
    pub gates: Vec<Gate>,
    /// The fault in effect.
    fault: Option<Fault>,
}

impl Deref for Instance {
    type Target = Rhio;

    fn deref(&self) -> &Rhio {
        &self.rhio
    }
}

impl DerefMut for Instance {
    fn deref_mut(&mut self) -> &mut Rhio {
        &mut self.rhio
    }
}

impl Instance {
    /// Starts the process and waits until it has a role.
    pub async fn start(&mut self) {
        self.fault = None;
        self.rhio.spawn().expect("it starts");
        eventually!(FAILOVER, format!("{} to have a role", self.name()), {
            assert!(self.rhio.is_running(), "{} exited at startup", self.name());
            self.role_event().is_some()
        });
    }

    /// Applies a fault. For `Terminate`, waits for a clean exit.
    pub async fn inject(&mut self, fault: Fault) {
        self.fault = Some(fault);
        if matches!(fault, Fault::Freeze | Fault::Cut) {
            // Its timers run on, and the fault lasts until a successor has fenced it.
            self.rhio.allow_events(crate::STALLS);
        }
        match fault {
            Fault::Kill => self.rhio.kill(),
            Fault::Terminate => assert_eq!(self.rhio.terminate().await.code(), Some(0)),
            Fault::Freeze => self.rhio.pause(),
            Fault::Cut => self.gates.iter().for_each(Gate::stall),
        }
    }

    /// Ends the fault: restarts, thaws or reconnects.
    pub async fn recover(&mut self) {
        match self.fault.take() {
            Some(Fault::Kill | Fault::Terminate) => self.start().await,
            Some(Fault::Freeze) => self.rhio.resume(),
            Some(Fault::Cut) => self.gates.iter().for_each(Gate::open),
            None => {}
        }
    }

    /// Whether its log says that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.role_event().is_some_and(|code| code == "leader_elected")
    }

    /// Whether its log says that it is a standby.
    pub fn is_standby(&self) -> bool {
        self.role_event().is_some_and(|code| code != "leader_elected")
    }

    fn role_event(&self) -> Option<&'static str> {
        let codes = ["leader_elected", "leadership_lost", "leadership_released", "standby"];
        self.logs_since_start().iter().rev().find_map(|line| codes.into_iter().find(|code| *code == line.code()))
    }
}

/// A cluster whose node runs as instances. It dereferences to the cluster, whose own `rhio` is the template: it has the key and
/// the configuration without `ha`, and does not run.
pub struct Site {
    /// First, so that they are dropped before their servers.
    pub replicas: Vec<Instance>,
    /// The servers and the template.
    pub cluster: Cluster,
}

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Site {
    /// Copies a configured cluster's rhio. The warnings of takeovers are allowed.
    pub async fn new(mut cluster: Cluster, count: usize) -> Self {
        crate::expect_takeovers(&mut cluster);
        let mut replicas = Vec::new();
        for index in 0..count {
            let mut gates = Vec::new();
            for server in 0..cluster.servers() {
                gates.push(Gate::to(cluster.server(server).port()).await);
            }
            let addresses: Vec<_> = gates.iter().map(|gate| format!("127.0.0.1:{}", gate.port())).collect();
            let builder = cluster.rhio.replica(&format!("{}{index}", cluster.rhio.name())).configure(|config| {
                config.nats_endpoint = addresses.join(",");
                config.extra.push_str("\nha: { enabled: true }\n");
            });
            replicas.push(Instance { rhio: builder.build(), gates, fault: Some(Fault::Terminate) });
        }
        Self { replicas, cluster }
    }

    /// Makes a peer's configuration list the addresses of all instances for this site.
    pub fn list_in(&self, peer: &mut RhioConfig) {
        let public_key = self.rhio.public_key();
        peer.nodes.retain(|node| node.public_key != public_key);
        let endpoints = self.replicas.iter().map(|replica| replica.endpoint()).collect();
        peer.nodes.push(Node { public_key, endpoints });
    }

    /// Rewrites the configuration file of every instance.
    pub fn configure(&mut self, change: impl Fn(&mut RhioConfig)) {
        self.replicas.iter_mut().for_each(|replica| replica.rewrite_config(&change));
    }

    /// Starts all instances together. Returns the leader.
    pub async fn start(&mut self) -> usize {
        futures_util::future::join_all(self.replicas.iter_mut().map(Instance::start)).await;
        self.leader().await
    }

    /// Waits until exactly one of the instances without a fault is the leader.
    pub async fn leader(&self) -> usize {
        eventually!(FAILOVER, format!("one leader at {}", self.rhio.name()), {
            match self.healthy(Instance::is_leader)[..] {
                [leader] => Ok(leader),
                ref leaders => Err(format!("the leaders are {leaders:?}")),
            }
        })
    }

    /// Waits for a leader, and returns one of its standbys.
    pub async fn standby(&self) -> usize {
        self.leader().await;
        eventually!(FAILOVER, "a standby", self.healthy(Instance::is_standby).first().copied())
    }

    /// How many terms have started, over all instances and restarts.
    pub fn elections(&self) -> usize {
        self.replicas.iter().flat_map(|replica| replica.logs()).filter(|line| line.code() == "leader_elected").count()
    }

    fn healthy(&self, has_role: fn(&Instance) -> bool) -> Vec<usize> {
        let matches = |index: &usize| self.replicas[*index].fault.is_none() && has_role(&self.replicas[*index]);
        (0..self.replicas.len()).filter(matches).collect()
    }

    /// Applies a fault to the leader and waits for its successor. Returns both, the old one first.
    pub async fn fail_over(&mut self, fault: Fault) -> (usize, usize) {
        let old = self.leader().await;
        self.replicas[old].inject(fault).await;
        (old, self.leader().await)
    }

    /// Ends all faults and stops all instances. Fails the test on an unclean exit or an unexpected log line.
    pub async fn finish(self) {
        let Self { mut replicas, cluster } = self;
        for replica in &mut replicas {
            if matches!(replica.fault, Some(Fault::Freeze | Fault::Cut)) {
                replica.recover().await;
            }
        }
        let finish = |replica: Instance| async move {
            let Instance { rhio, gates: _gates, .. } = replica;
            rhio.finish().await;
        };
        futures_util::future::join_all(replicas.into_iter().map(finish)).await;
        cluster.rhio.finish().await;
    }
}

/// Turns one of two configured clusters into a site whose instances the other lists.
pub async fn site(cluster: Cluster, count: usize, peer: &mut Cluster) -> Site {
    let site = Site::new(cluster, count).await;
    peer.rhio.rewrite_config(|config| site.list_in(config));
    crate::expect_takeovers(peer);
    site
}

/// Turns two configured clusters into sites that list each other's instances.
pub async fn sites(pair: (Cluster, Cluster), count: usize) -> (Site, Site) {
    let (a, b) = pair;
    let (mut a, mut b) = tokio::join!(Site::new(a, count), Site::new(b, count));
    a.configure(|config| b.list_in(config));
    b.configure(|config| a.list_in(config));
    (a, b)
}

/// Waits until a message that is published after this call has arrived. The stream must hold only this load.
pub async fn flows(load: &Running, destination: &Cluster, stream: &str) {
    let sent = load.sent();
    let context = async_nats::jetstream::new(destination.client().await);
    eventually!(FAILOVER, format!("new messages in {stream} of {}", destination.rhio.name()), {
        context.get_stream(stream).await.is_ok_and(|stream| stream.cached_info().state.messages > sent)
    });
}

/// Stops the load, and asserts that stream `S` arrives with each message once and in order.
pub async fn assert_replicated(load: Running, source: &Cluster, destination: &Cluster) {
    load.stop().await;
    source.check("S", ">", destination, "S").await.until_clean(FAILOVER).await.assert_clean();
}

/// Runs an author and a subscriber without `ha`. Under load, starts an instance beside each, and asserts that it takes
/// over only when the old process has stopped.
pub async fn upgrade_to_replicas(pair: (Cluster, Cluster)) {
    let (mut a, mut b) = sites(pair, 1).await;
    let [mut old_a, mut old_b] = [&a, &b].map(|site| site.rhio.replica(&format!("old-{}", site.rhio.name())).build());
    let nodes = [(&a, &old_a), (&b, &old_b)].map(|(site, old)| Node {
        public_key: old.public_key(),
        endpoints: vec![old.endpoint(), site.replicas[0].endpoint()],
    });
    for (site, old, peer) in [(&mut a, &mut old_a, &nodes[1]), (&mut b, &mut old_b, &nodes[0])] {
        old.config.nodes = vec![peer.clone()];
        site.configure(|config| config.nodes = vec![peer.clone()]);
    }
    tokio::join!(old_a.start(), old_b.start());
    let load = a.publisher(&["s.x"]).await.run(50);
    flows(&load, &b, "S").await;

    tokio::join!(a.replicas[0].start(), b.replicas[0].start());
    let sent = load.sent();
    eventually!(FAILOVER, "the load to outlast a lease", load.sent() > sent + 50 * 11);
    flows(&load, &b, "S").await;
    assert_eq!((a.elections(), b.elections()), (0, 0));
    for site in [&a, &b] {
        // A rolling update stops the old process only when the new one is ready.
        assert_eq!(site.replicas[0].get("/readyz").await.status, 200);
    }

    old_a.finish().await;
    a.leader().await;
    flows(&load, &b, "S").await;
    assert_eq!(b.elections(), 0);
    old_b.finish().await;
    b.leader().await;
    flows(&load, &b, "S").await;
    assert_replicated(load, &a, &b).await;
    tokio::join!(a.finish(), b.finish());
}
