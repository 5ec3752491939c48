//! With `ha.enabled`, several processes (instances) share one node's key and elect a leader through a lease in NATS. This runs
//! the router while the process leads. While it stands by, it forwards peers' UDP packets to the leader, and keeps its bucket
//! indexes current. A term is one uninterrupted period of holding the lease. Without `ha.enabled` the process always leads.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::OptionFuture;
use rhio_api::model::Role;
use rhio_config::Config;
use rhio_nats::lease::{Election, ElectionRole, Lease, Record};
use rhio_router::IndexFollower;
use tracing::warn;

use super::collections;
use super::port::Port;
use super::services::{Clients, Host, Services};
use crate::status::role::Leader;

/// How long a departing standby keeps forwarding, so that the leader's close reaches the peers behind it.
const FORWARD_GRACE: Duration = Duration::from_millis(300);

pub struct Instance {
    pub host: Host,
    port: Port,
    /// This process's lease record; `None` without `ha.enabled`.
    identity: Option<Record>,
    election: Option<Election>,
    services: Option<Services>,
    follower: Option<IndexFollower>,
    /// The term that the endpoint belongs to.
    term: Option<u64>,
}

impl Instance {
    pub fn new(host: Host, port: Port, identity: Option<Record>) -> Self {
        if let Some(me) = &identity {
            host.overview.role.update(Lease::default(), |state| {
                (state.enabled, state.role) = (true, Role::Standby);
                (state.replica, state.replica_id) = (me.replica.clone(), me.replica_id.clone());
            });
        }
        Self { host, port, identity, election: None, services: None, follower: None, term: None }
    }

    /// The id under which this process's NATS connections can be fenced.
    pub fn id(&self) -> Option<&str> {
        self.identity.as_ref().map(|me| me.replica_id.as_str())
    }

    pub fn is_leading(&self) -> bool {
        self.services.is_some()
    }

    /// Waits until [`Self::sync`] has something to do. Cancel-safe.
    pub async fn changed(&mut self) {
        let Some(election) = &mut self.election else { return std::future::pending().await };
        loop {
            tokio::select! {
                Ok(()) = election.role.changed() => return,
                Some(upstreams) = election.departures.recv() => self.port.close_from(&upstreams),
                else => std::future::pending().await,
            }
        }
    }

    /// Starts, updates or stops the router, as the election and the configuration require.
    pub async fn sync(&mut self, config: &Config, clients: &Clients) -> Result<()> {
        let role = match &self.identity {
            None => ElectionRole::Leader(Lease::default()),
            Some(me) => {
                let nats = &clients.nats;
                let key = self.host.key.as_bytes();
                let start = || Election::start(&nats.client, Arc::clone(&nats.state), key, me.clone());
                let election = self.election.get_or_insert_with(start);
                let digest = config_digest(config);
                let role = election.role.borrow_and_update().clone();
                let differing = match &role {
                    ElectionRole::Standby { leader: Some(leader), .. } if leader.differs_from(&digest) => Some(leader),
                    _ => None,
                };
                self.host.overview.reload.differs_from(differing.map(|leader| leader.replica.as_str()));
                election.config_digest.send_replace(digest);
                role
            }
        };
        let outcome = match role {
            ElectionRole::Leader(lease) => self.lead(lease, config, clients).await,
            ElectionRole::Standby { leader, term } => self.stand_by(leader, term, config, clients).await,
        };
        outcome.context("failed to change roles")
    }

    async fn lead(&mut self, lease: Lease, config: &Config, clients: &Clients) -> Result<()> {
        self.stop_follower();
        if self.term.is_some_and(|term| term != lease.term()) {
            self.end_term().await;
        }
        let running = self.services.as_ref().map(|services| &*services.collections);
        collections::create_streams(config, &clients.nats.client, &lease, running).await;
        if let Some(services) = &self.services {
            services.reconcile(config);
            return Ok(());
        }
        if !clients.nats.migrate(&lease, &self.host.key, self.host.outboards.dir(), &self.host.overview.checks).await {
            // The term has ended, so the election reports another role next.
            return Ok(());
        }
        let endpoint = self.port.endpoint().await?;
        let is_takeover = self.term.replace(lease.term()).is_none();
        if let Some(me) = &self.identity {
            self.host.overview.role.update(lease.clone(), |state| {
                (state.role, state.leader, state.term) = (Role::Active, Some(leader_of(me)), lease.term());
                state.takeovers += u64::from(is_takeover);
            });
        }
        let addresses = self.election.as_ref().map(|election| election.addresses.clone());
        self.services = Some(Services::start(&self.host, config, clients, endpoint, lease, addresses));
        self.host.overview.set_standby(None);
        Ok(())
    }

    async fn stand_by(&mut self, leader: Option<Record>, term: u64, config: &Config, clients: &Clients) -> Result<()> {
        self.host.overview.set_standby(Some((clients.nats.client.clone(), self.host.key.clone())));
        self.host.overview.role.update(Lease::default(), |state| {
            (state.role, state.leader) = (Role::Standby, leader.as_ref().map(leader_of));
            state.term = state.term.max(term);
        });
        if self.term.is_some() {
            self.end_term().await;
        }
        self.follow_catalogs(config, clients);
        Ok(self.port.forward_to(leader.map(|leader| leader.addresses).unwrap_or_default()).await?)
    }

    fn follow_catalogs(&mut self, config: &Config, clients: &Clients) {
        let buckets = clients.buckets.clone();
        if let Some(follower) = &self.follower {
            return follower.configure(config.desired(), buckets);
        }
        let host = &self.host;
        let state = Arc::clone(&clients.nats.state);
        let follower = IndexFollower::start(host.key.clone(), state, host.indexes.clone(), config.desired(), buckets);
        host.overview.indexes.attach(follower.report());
        self.follower = Some(follower);
    }

    /// Does not wait. A task that needs an index waits until the follower has closed it.
    fn stop_follower(&mut self) {
        self.follower = None;
        self.host.overview.indexes.detach();
    }

    /// Leaves the network at once, so that peers turn to the next leader.
    async fn end_term(&mut self) {
        tokio::join!(stop_router(&self.host, &mut self.services), self.port.close());
        self.term = None;
    }

    /// Waits for the NATS service, if this process leads. Only that keeps a standby from leading beside a process without
    /// a lease.
    pub async fn await_service(&self) {
        if let Some(services) = &self.services {
            services.await_service().await;
        }
    }

    /// Stops the router and keeps the lease. The next [`Self::sync`] starts a new router.
    pub async fn stop_router(&mut self) {
        stop_router(&self.host, &mut self.services).await;
    }

    /// Stops the router and leaves the election, before the NATS client is replaced. The next [`Self::sync`] joins it again.
    pub async fn leave(&mut self) {
        self.stop_follower();
        let drained = stop_router(&self.host, &mut self.services).await;
        if let Some(election) = self.election.take() {
            if self.term.take().is_some() {
                tokio::join!(election.leave(drained, Vec::new()), self.port.close());
            } else {
                election.leave(drained, Vec::new()).await;
            }
        }
    }

    /// Drains the router, hands the lease over and closes the port, because the process ends.
    pub async fn shut_down(&mut self) {
        let drained = match &self.services {
            Some(services) => services.drain().await,
            None => true,
        };
        if !drained {
            warn!(
                code = "shutdown_timeout",
                "tasks did not stop within the shutdown timeout; exiting anyway, no data is lost"
            );
        }
        let election = self.election.take();
        let upstreams = self.port.drain();
        let grace = if upstreams.is_empty() { Duration::ZERO } else { FORWARD_GRACE };
        let leave = OptionFuture::from(election.map(|election| election.leave(drained, upstreams)));
        let close = async {
            tokio::time::sleep(grace).await;
            self.port.close().await;
        };
        let follower = OptionFuture::from(self.follower.take().map(IndexFollower::shut_down));
        tokio::join!(leave, close, follower);
    }
}

/// Returns whether no task is left.
async fn stop_router(host: &Host, slot: &mut Option<Services>) -> bool {
    let Some(services) = slot else { return true };
    host.overview.set_running(None);
    let drained = services.drain().await;
    if !drained {
        warn!(
            code = "router_drain_timeout",
            "tasks did not stop within the drain timeout; continuing anyway, no data is lost"
        );
    }
    *slot = None;
    drained
}

fn leader_of(record: &Record) -> Leader {
    Leader { replica: record.replica.clone(), replica_id: record.replica_id.clone() }
}

/// The record that identifies this process in the lease, before its first term. `port` is the UDP port that it has bound.
pub fn lease_record(port: u16) -> Record {
    let replica_id = format!("{:032x}", fastrand::u128(..));
    let host = read_trimmed("/proc/sys/kernel/hostname").unwrap_or_else(|| replica_id[..8].to_owned());
    // Instances on one host differ by port.
    let replica = if port == Config::default().bind_port { host } else { format!("{host}:{port}") };
    Record { replica_id, replica, socket_id: socket_id(port).unwrap_or_default(), ..Record::default() }
}

/// Equal for instances of one build that have the same peers, publications, subscriptions, collections and send rates.
fn config_digest(config: &Config) -> String {
    let rates = (config.network.max_rate, &config.network.rate_schedule);
    let entries = (config.desired(), &config.collections, &config.validation, rates);
    blake3::hash(format!("{entries:?}").as_bytes()).to_hex()[..16].to_owned()
}

/// Equal only for processes that cannot have their port at the same time. It lets a restarted process skip its predecessor's
/// lease.
fn socket_id(port: u16) -> Option<String> {
    let boot = read_trimmed("/proc/sys/kernel/random/boot_id")?;
    let namespace = fs::read_link("/proc/self/ns/net").ok()?;
    // Clones of one virtual machine's snapshot share the boot id.
    let host = read_trimmed("/proc/sys/kernel/hostname")?;
    let hash = blake3::hash(format!("{boot} {host} {} {port}", namespace.display()).as_bytes());
    Some(hash.to_hex()[..32].to_owned())
}

fn read_trimmed(path: &str) -> Option<String> {
    fs::read_to_string(path).ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
}
