//! The table of peer connections, which the daemon runs as long as its endpoint is open. A link is one QUIC connection.
//!
//! The table admits an inbound connection if the peer's key is in the configured [`Directory`], or if [`GuestPolicy`]
//! allows it. It keeps dialling the peers that this node needs, and passes every stream that a peer opens to the
//! router, which serves requests. An author is a node whose data this one subscribes to. An introduction is the address
//! of a node that forwards an author's data, passed on by that author.

mod dial_policy;
mod dialling;
mod directory;
pub mod discovered;
mod failover;
mod guests;
mod incoming;
mod joining;
mod metered;
mod negotiation;
mod outages;
mod outdated;
mod paths;
pub mod report;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use parking_lot::{Mutex, RwLock};
use rhio_core::id::PublicKey;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::peers::limits::{MAX_DISCOVERY_PEERS, MAX_LINKS};
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::throttle::Throttle;
use rhio_core::wire::CloseCode;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use crate::connection::{CloseReason, Connection};
use crate::endpoint::Network;
use crate::stream::{FrameReader, FrameWriter};
use discovered::{DiscoveredAddresses, Origin};
use report::{ConnectionFailure, ConnectionStats, PeerReport, StatsTable};

pub use directory::Directory;
pub use incoming::Incoming;
pub use joining::{Inviter, JoinError};

/// Connections with one peer. A restarted node briefly leaves old ones behind.
const MAX_PER_PEER: usize = 4;
/// How often the admission of connected peers is checked again.
const ADMISSION_INTERVAL: Duration = Duration::from_secs(2);
/// A dialled peer that neither sends data nor closes the connection for this long has admitted this node.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a new outbound connection is polled for its first data.
const ADMISSION_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often a repeated refusal or dial failure is logged, and how long a refusal counts as recent.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Repeated refusals with one peer and cause.
#[derive(Debug)]
struct RecentRefusal {
    last: Instant,
    log: Throttle<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConnectionRefusal {
    ByUs,
    ByPeer,
}

/// Admits nodes that are not configured here, such as the subscribers to which an author allows this node to forward
/// its data.
pub trait GuestPolicy: Send + Sync {
    fn admits(&self, peer: &PublicKey) -> bool;
}

pub trait ConnectionMetrics: Send + Sync {
    fn refused(&self, by: ConnectionRefusal);
}

/// Why a connection is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DialReason {
    /// The peer is the author of a subscription.
    Author,
    /// The peer has a local name. It may have invited this node, and then knows no address to dial.
    Named,
    /// The nodes only exchange their signed lists of addresses by gossip.
    Discovery,
}

/// The running dial tasks, each with the token that stops it.
type Dials = BTreeMap<(PublicKey, DialReason), CancellationToken>;

/// Whether this node has dialled a connection or accepted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Outbound,
    Inbound,
}

struct Link {
    connection: Connection,
    dialled: bool,
    /// It was dialled only because of an introduction. It stays open after the introduction expires.
    is_introduced: bool,
    /// The peer was outdated, so the connection is not used before its capabilities arrive.
    is_on_probation: bool,
    since: SystemTime,
    /// The receive window that `resize_windows` has last set, in bytes; 0 before that.
    window: u32,
}

impl Link {
    fn is_usable(&self) -> bool {
        let is_trusted = self.connection.capabilities().map_or(!self.is_on_probation, |all| !all.is_outdated());
        is_trusted && self.connection.close_reason().is_none()
    }
}

/// The open connection that requests use: an outbound one if there is any.
fn preferred(links: &[Link]) -> Option<&Link> {
    links.iter().rev().filter(|link| link.is_usable()).max_by_key(|link| link.dialled)
}

/// Waits until the peer has admitted an outbound connection. There is no explicit confirmation: a peer that refuses
/// closes the connection at once, and one that admits it sends data or keeps it open.
async fn until_admitted(connection: &Connection, dialled: bool) {
    let started = Instant::now();
    while dialled && connection.quic.stats().frame_rx.stream == 0 && started.elapsed() < ADMISSION_TIMEOUT {
        tokio::time::sleep(ADMISSION_POLL_INTERVAL).await;
    }
}

/// The table of connections. Cheap to clone.
#[derive(Clone)]
pub struct Links {
    inner: Arc<Inner>,
}

struct Inner {
    me: PublicKey,
    network: Network,
    directory: RwLock<Directory>,
    discovered: RwLock<DiscoveredAddresses>,
    guests: OnceLock<Arc<dyn GuestPolicy>>,
    inviter: OnceLock<Weak<dyn Inviter>>,
    /// Limits the unknown nodes that are given time to present an invite token.
    join_slots: Arc<Semaphore>,
    live: Mutex<HashMap<PublicKey, Vec<Link>>>,
    /// Lock order: `live` first.
    stats: Mutex<StatsTable>,
    counters: Arc<dyn ConnectionMetrics>,
    /// Recent refusals in either direction.
    refusals: Mutex<HashMap<(PublicKey, ConnectionRefusal), RecentRefusal>>,
    losses: Mutex<HashMap<PublicKey, failover::ConnectionLoss>>,
    outages: Mutex<HashMap<PublicKey, outages::Unanswered>>,
    /// The peers whose last capabilities said that they are metered.
    metered: Mutex<HashSet<PublicKey>>,
    /// When each outdated peer was last refused.
    outdated: Mutex<HashMap<PublicKey, Instant>>,
    changed: watch::Sender<u64>,
    streams: mpsc::Sender<Incoming>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Links {
    /// Streams that peers open are sent to `streams`.
    pub fn new(
        me: PublicKey,
        network: Network,
        counters: Arc<dyn ConnectionMetrics>,
        streams: mpsc::Sender<Incoming>,
        stop: CancellationToken,
    ) -> Self {
        let inner = Inner {
            me,
            network,
            directory: RwLock::default(),
            discovered: RwLock::default(),
            guests: OnceLock::new(),
            inviter: OnceLock::new(),
            join_slots: Arc::new(Semaphore::new(joining::MAX_PENDING_JOINS)),
            live: Mutex::default(),
            stats: Mutex::new(StatsTable::new(MAX_LINKS)),
            counters,
            refusals: Mutex::default(),
            losses: Mutex::default(),
            outages: Mutex::default(),
            metered: Mutex::default(),
            outdated: Mutex::default(),
            changed: watch::Sender::new(0),
            streams,
            tasks: TaskTracker::new(),
            stop,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Accepts and dials connections until it is stopped or the endpoint closes.
    pub async fn run(&self, mut incoming: mpsc::Receiver<Connection>) {
        let mut dials = Dials::new();
        let mut changed = self.inner.changed.subscribe();
        let mut admission_checks = tokio::time::interval(ADMISSION_INTERVAL);
        loop {
            self.reconcile(&mut dials);
            tokio::select! {
                () = self.inner.stop.cancelled() => break,
                connection = incoming.recv() => match connection {
                    Some(connection) => self.accept(connection),
                    None => break,
                },
                _ = changed.changed() => {}
                _ = admission_checks.tick() => self.close_unadmitted(),
            }
        }
        for link in self.inner.live.lock().values().flatten() {
            link.connection.close(CloseCode::Shutdown);
        }
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
    }

    /// Also admits the nodes that `guests` admits. Only the first call counts.
    pub fn set_guests(&self, guests: Arc<dyn GuestPolicy>) {
        let _ = self.inner.guests.set(guests);
    }

    fn admits(&self, directory: &Directory, peer: &PublicKey) -> bool {
        directory.admits(peer) || self.inner.guests.get().is_some_and(|guests| guests.admits(peer))
    }

    /// Replaces the directory, closes connections that it no longer admits, and dials the peers that it needs.
    pub fn set_directory(&self, directory: Directory) {
        // Update the directory before closing connections, because a closed peer may redial at once.
        *self.inner.directory.write() = directory.clone();
        for (peer, links) in self.inner.live.lock().iter() {
            let rate = directory.max_rates.get(peer).copied();
            links.iter().for_each(|link| link.connection.send_state.set_max_rate(rate));
        }
        self.close_unadmitted();
        self.inner.changed.send_modify(|version| *version += 1);
    }

    /// Replaces all discovered addresses of one origin.
    pub fn set_discovered(&self, origin: Origin, addresses: BTreeMap<PublicKey, Vec<SocketAddr>>) {
        let is_new = self.inner.discovered.write().replace(origin, addresses);
        if is_new {
            self.inner.changed.send_modify(|version| *version += 1);
        }
    }

    /// A peer's configured endpoints, followed by its discovered ones.
    fn endpoints(&self, peer: &PublicKey) -> Vec<NodeEndpoint> {
        let mut endpoints = self.inner.directory.read().nodes.get(peer).cloned().unwrap_or_default();
        let discovered = self.inner.discovered.read().of(peer);
        let discovered = discovered.into_iter().map(|(address, _)| NodeEndpoint::from(address));
        let new: Vec<_> = discovered.filter(|endpoint| !endpoints.contains(endpoint)).collect();
        endpoints.extend(new);
        endpoints
    }

    /// Whether this node has an address of the peer, or a relay.
    pub fn can_dial(&self, peer: &PublicKey) -> bool {
        self.is_dialable(&self.endpoints(peer))
    }

    /// Whether a node with these addresses can be dialled. A relay needs none.
    fn is_dialable(&self, endpoints: &[NodeEndpoint]) -> bool {
        !endpoints.is_empty() || self.inner.network.has_relays()
    }

    /// Every node whose key is configured.
    pub fn configured_peers(&self) -> BTreeSet<PublicKey> {
        self.inner.directory.read().known()
    }

    pub fn name(&self, peer: &PublicKey) -> Option<String> {
        self.inner.directory.read().names.get(peer).cloned()
    }

    /// The nodes that may learn this node's addresses by gossip.
    pub fn audience(&self) -> AllowedPeers {
        let directory = self.inner.directory.read();
        if directory.admits_any_node { AllowedPeers::Anyone } else { AllowedPeers::Listed(directory.known()) }
    }

    /// Notifies when a connection opens or closes, or when the directory or a discovered address changes.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }

    /// All live connections. A peer can have several.
    pub fn connections(&self) -> Vec<(PublicKey, Connection)> {
        let live = self.inner.live.lock();
        let links = live.iter().flat_map(|(peer, links)| links.iter().map(move |link| (*peer, link)));
        links.filter(|(_, link)| link.is_usable()).map(|(peer, link)| (peer, link.connection.clone())).collect()
    }

    pub fn outbound_connections(&self) -> Vec<(PublicKey, Connection)> {
        let live = self.inner.live.lock();
        let links = live.iter().flat_map(|(peer, links)| links.iter().map(move |link| (*peer, link)));
        let dialled = links.filter(|(_, link)| link.dialled && link.is_usable());
        dialled.map(|(peer, link)| (peer, link.connection.clone())).collect()
    }

    /// The addresses at which the endpoint listens, with wildcards expanded.
    pub fn own_addresses(&self) -> Vec<SocketAddr> {
        self.inner.network.own_addresses()
    }

    /// The state of every configured or connected peer.
    pub fn report(&self) -> Vec<PeerReport> {
        let directory = self.inner.directory.read().clone();
        let known = self.configured_peers();
        let dialled: BTreeSet<_> = self.dialled_peers().into_iter().map(|(peer, _)| peer).collect();
        let live = self.inner.live.lock();
        let connected = live.iter().filter(|(_, links)| preferred(links).is_some()).map(|(peer, _)| *peer);
        let peers: BTreeSet<PublicKey> =
            known.iter().copied().chain(connected).filter(|peer| *peer != self.inner.me).collect();
        let report = |peer: PublicKey| {
            let links = live.get(&peer).map(Vec::as_slice).unwrap_or_default();
            let mut record = self.inner.stats.lock().get(&peer);
            for link in links {
                record.add_traffic(&link.connection);
            }
            if self.is_outdated(&peer) {
                record.last_error = Some(ConnectionFailure::Outdated);
            }
            let endpoints = directory.nodes.get(&peer).map(Vec::as_slice).unwrap_or_default();
            PeerReport {
                peer,
                known: known.contains(&peer),
                addresses: endpoints.iter().map(ToString::to_string).collect(),
                discovered: self.inner.discovered.read().of(&peer),
                is_author: directory.authors.contains(&peer),
                is_dialled: dialled.contains(&peer),
                live: preferred(links).map(|link| ConnectionStats::of(&link.connection, link.dialled, link.since)),
                totals: record,
            }
        };
        peers.into_iter().map(report).collect()
    }

    /// The newest live connection with a peer, preferring outbound ones.
    pub fn get(&self, peer: &PublicKey) -> Option<Connection> {
        let live = self.inner.live.lock();
        Some(preferred(live.get(peer)?)?.connection.clone())
    }

    pub async fn wait(&self, peer: &PublicKey) -> Connection {
        let mut changed = self.inner.changed.subscribe();
        loop {
            if let Some(connection) = self.get(peer) {
                return connection;
            }
            let _ = changed.changed().await;
        }
    }

    /// Returns a live connection with a peer. If there is none, it dials once and otherwise waits for one. The caller
    /// sets the timeout.
    pub async fn connect(&self, peer: &PublicKey) -> Connection {
        let endpoints = self.endpoints(peer);
        if self.get(peer).is_none() && self.is_dialable(&endpoints) {
            self.record_dial(*peer);
            let dial = self.inner.network.dial_with(*peer, &endpoints, self.urgency(peer), self.is_metered(peer));
            tokio::select! {
                biased;
                Ok(connection) = dial => {
                    self.register(*peer, connection.clone(), Direction::Outbound);
                    if !connection.is_outdated() && !self.is_outdated(peer) {
                        return connection;
                    }
                }
                connection = self.wait(peer) => return connection,
            }
        }
        self.wait(peer).await
    }

    /// The bound addresses, with wildcards.
    pub fn sockets(&self) -> Vec<SocketAddr> {
        self.inner.network.sockets()
    }

    /// When the peer's last closed connection was last alive.
    pub fn last_seen(&self, peer: &PublicKey) -> Option<SystemTime> {
        self.inner.stats.lock().get(peer).last_seen
    }

    /// Whether the peer has refused this node within [`LOG_INTERVAL`].
    pub fn is_refused_by(&self, peer: &PublicKey) -> bool {
        let refusals = self.inner.refusals.lock();
        refusals.get(&(*peer, ConnectionRefusal::ByPeer)).is_some_and(|recent| recent.last.elapsed() < LOG_INTERVAL)
    }

    /// Records a refusal. Returns whether to log it.
    fn record_refusal(&self, peer: PublicKey, refusal: ConnectionRefusal) -> bool {
        self.inner.counters.refused(refusal);
        let mut refusals = self.inner.refusals.lock();
        refusals.retain(|_, recent| recent.last.elapsed() < LOG_INTERVAL);
        let key = (peer, refusal);
        // Unknown peers can generate any number of keys.
        if refusals.len() >= MAX_LINKS && !refusals.contains_key(&key) {
            return false;
        }
        let now = Instant::now();
        let recent = refusals.entry(key).or_insert(RecentRefusal { last: now, log: Throttle::new(LOG_INTERVAL) });
        recent.last = now;
        recent.log.allow(now)
    }

    fn remove(&self, peer: PublicKey, connection: &Connection, reason: Option<CloseReason>) {
        let mut live = self.inner.live.lock();
        let Some(links) = live.get_mut(&peer) else { return };
        let before = links.len();
        links.retain(|link| link.connection.id() != connection.id());
        if links.len() < before {
            self.record_closed(peer, connection, reason);
        }
        live.retain(|_, links| !links.is_empty());
        self.resize_windows(&mut live);
    }

    /// Divides the receive budget among the connections. This also lifts a new inbound connection's small initial
    /// window.
    fn resize_windows(&self, live: &mut HashMap<PublicKey, Vec<Link>>) {
        let window = self.inner.network.windows.receive_window_for(live.values().map(Vec::len).sum());
        for link in live.values_mut().flatten().filter(|link| link.window != window) {
            link.connection.quic.set_receive_window(window.into());
            link.window = window;
        }
    }

    fn record_closed(&self, peer: PublicKey, connection: &Connection, reason: Option<CloseReason>) {
        self.inner.stats.lock().update(peer, |record| {
            record.add_traffic(connection);
            record.record_end(connection, reason.as_ref());
            record.last_error = reason.map(ConnectionFailure::Closed).or(record.last_error.take());
        });
    }

    /// The peers that this node keeps dialling.
    fn dialled_peers(&self) -> BTreeSet<(PublicKey, DialReason)> {
        let directory = self.inner.directory.read().clone();
        let others = |peer: &&PublicKey| **peer != self.inner.me && self.can_dial(peer);
        let wanted = directory.authors.iter().filter(others).map(|peer| (*peer, DialReason::Author));
        let known = if directory.dials_known_peers { directory.known() } else { BTreeSet::new() };
        let unwanted = |peer: &&PublicKey| !directory.authors.contains(peer) && others(peer);
        let named = directory.names.keys().filter(unwanted).map(|peer| (*peer, DialReason::Named));
        let discovery =
            known.iter().filter(|peer| !directory.names.contains_key(peer)).filter(unwanted).take(MAX_DISCOVERY_PEERS);
        wanted.chain(named).chain(discovery.map(|peer| (*peer, DialReason::Discovery))).collect()
    }

    /// Starts a dial task for each peer that needs a connection, and stops the others.
    fn reconcile(&self, dials: &mut Dials) {
        let kept = self.dialled_peers();
        dials.retain(|link, stop| {
            let keep = kept.contains(link) && !stop.is_cancelled();
            if !keep {
                stop.cancel();
            }
            keep
        });
        for (peer, purpose) in kept {
            dials.entry((peer, purpose)).or_insert_with(|| {
                let stop = self.inner.stop.child_token();
                let links = self.clone();
                let token = stop.clone();
                self.inner.tasks.spawn(async move {
                    tokio::select! {
                        biased;
                        () = links.keep_connected(peer, purpose, token) => {}
                        // An author's failed dials are logged at once.
                        () = links.watch_reachability(peer), if purpose == DialReason::Named => {}
                    }
                });
                stop
            });
        }
    }

    fn accept(&self, connection: Connection) {
        let Ok(peer) = PublicKey::from_bytes(*connection.quic.remote_id().as_bytes()) else { return };
        if !self.admits(&self.inner.directory.read(), &peer) {
            return self.refuse_or_await_join(peer, connection);
        }
        if !self.has_capacity_for(&peer) {
            debug!(peer = %peer, "rejected a connection: the limit for introduced peers is reached");
            connection.close(CloseCode::Unavailable);
            return;
        }
        self.register(peer, connection, Direction::Inbound);
    }

    fn refuse_unknown(&self, peer: PublicKey, connection: &Connection) {
        if self.record_refusal(peer, ConnectionRefusal::ByUs) {
            warn!(
                code = "peer_unknown",
                peer = %peer,
                "rejected a connection from an unknown peer; to allow it, add its public key to 'nodes' or run `rhio invite`"
            );
        }
        connection.close(CloseCode::Refused);
    }

    fn register(&self, peer: PublicKey, connection: Connection, direction: Direction) {
        let dialled = direction == Direction::Outbound;
        connection.send_state.set_max_rate(self.inner.directory.read().max_rates.get(&peer).copied());
        self.end_outage(&peer);
        let is_introduced = dialled && self.is_only_introduced(&peer);
        let is_on_probation = self.is_outdated(&peer);
        {
            let mut live = self.inner.live.lock();
            live.retain(|peer, links| {
                links.retain(|link| {
                    let reason = link.connection.close_reason();
                    if let Some(reason) = &reason {
                        self.record_closed(*peer, &link.connection, Some(reason.clone()));
                    }
                    reason.is_none()
                });
                !links.is_empty()
            });
            let count: usize = live.values().map(Vec::len).sum();
            let links = live.entry(peer).or_default();
            if count >= MAX_LINKS {
                if self.record_refusal(peer, ConnectionRefusal::ByUs) {
                    warn!(
                        code = "peer_connection_limit",
                        peer = %peer,
                        limit = MAX_LINKS,
                        "rejected a peer connection: this node is at its connection limit"
                    );
                }
                connection.close(CloseCode::Unavailable);
                return;
            }
            if links.len() >= MAX_PER_PEER {
                let oldest = links.remove(0);
                oldest.connection.close(CloseCode::Superseded);
                self.record_closed(peer, &oldest.connection, None);
            }
            for older in links.iter() {
                self.close_if_dead(peer, older.connection.clone(), connection.clone());
            }
            let since = SystemTime::now();
            links.push(Link {
                connection: connection.clone(),
                dialled,
                is_introduced,
                is_on_probation,
                since,
                window: 0,
            });
            self.resize_windows(&mut live);
            self.inner.stats.lock().update(peer, |record| record.connects += 1);
        }
        self.inner.changed.send_modify(|version| *version += 1);
        if self.inner.network.has_relays() {
            let links = self.clone();
            let connection = connection.clone();
            let following = async move { links.follow_paths(peer, &connection, dialled).await };
            self.inner.tasks.spawn(self.inner.stop.clone().run_until_cancelled_owned(following));
        }
        let links = self.clone();
        self.inner.tasks.spawn(async move { links.serve(peer, connection, dialled, is_on_probation).await });
    }

    /// Exchanges capabilities and passes on the streams that the peer opens, until the connection closes.
    async fn serve(&self, peer: PublicKey, connection: Connection, dialled: bool, mut is_on_probation: bool) {
        let mut admitted = pin!(until_admitted(&connection, dialled));
        // A removed peer has no name by the time it is disconnected.
        let peer_name = self.name(&peer);
        let mut is_established = false;
        let mut exchange = pin!(negotiation::exchange(peer, &connection, self.inner.network.is_metered).fuse());
        let mut redundant = pin!(self.until_redundant(peer, &connection, self.is_metered(&peer)).fuse());
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.inner.stop.cancelled() => break,
                () = &mut exchange => {
                    self.check_release(peer, &connection);
                    if connection.close_reason().is_some() && (is_on_probation || connection.is_outdated()) {
                        break;
                    }
                    is_on_probation = false;
                    self.record_metered(peer, &connection);
                    continue;
                }
                () = &mut redundant, if dialled => {
                    debug!(peer = %peer, "closing a connection in favour of one that fits the peer's 'network.metered'");
                    connection.close(CloseCode::Done);
                    continue;
                }
                () = &mut admitted, if !is_established && !is_on_probation => {
                    is_established = true;
                    let direction = if dialled { "out" } else { "in" };
                    info!(code = "peer_connected", peer = %peer, peer_name, direction, "connected to peer");
                    continue;
                }
                accepted = connection.accept_bi(), if !is_on_probation => accepted,
            };
            let Ok((send, recv)) = accepted else { break };
            let writer = FrameWriter::on(&connection, send);
            let reader = FrameReader::on(&connection, recv);
            let incoming = Incoming { peer, writer, reader, connection: connection.clone() };
            if self.inner.streams.send(incoming).await.is_err() {
                break;
            }
        }
        match connection.close_reason() {
            Some(CloseReason::ByPeer(CloseCode::Refused)) => {
                let is_due = self.record_refusal(peer, ConnectionRefusal::ByPeer);
                if self.is_only_introduced(&peer) {
                    debug!(peer = %peer, "an introduced replica rejected the connection");
                } else if is_due {
                    let me = self.inner.me;
                    warn!(
                        code = "peer_rejected_this_node",
                        peer = %peer,
                        peer_name,
                        "peer rejected the connection; add this node's public key {me} to the peer's 'nodes'"
                    );
                }
            }
            Some(reason) if is_established => {
                info!(code = "peer_disconnected", peer = %peer, peer_name, %reason, "disconnected from peer")
            }
            Some(reason) => debug!(peer = %peer, %reason, "connection closed right after the handshake"),
            None => debug!(peer = %peer, "stopped serving the connection"),
        }
        let reason = connection.close_reason();
        if matches!(reason, Some(CloseReason::TimedOut | CloseReason::ByPeer(CloseCode::Shutdown))) {
            // The peer's process may have been replaced, so it is redialled more aggressively for a while.
            self.record_loss(peer);
        }
        self.end_outage(&peer);
        self.remove(peer, &connection, reason);
        self.inner.changed.send_modify(|version| *version += 1);
    }
}
