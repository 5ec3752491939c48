//! The connections to other nodes: who may connect, who is dialled, and which connection leads to whom.

mod dialling;
mod directory;
pub mod discovered;
mod failover;
mod guests;
mod incoming;
mod joining;
mod negotiation;
mod path_probe;
pub mod report;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use parking_lot::{Mutex, RwLock};
use rhio_core::id::PublicKey;
use rhio_core::peers::access::Readers;
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::throttle::Throttle;
use rhio_core::wire::CloseCode;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use crate::connection::{Connection, Ended};
use crate::endpoint::Network;
use crate::stream::{FrameReader, FrameWriter, close};
use discovered::{Discovered, Origin};
use report::{Live, PeerRecords, PeerReport, Unconnected, traffic};

pub use directory::Directory;
pub use incoming::Incoming;
pub use joining::{Inviter, JoinError};

/// Connections with one peer; a node that restarts leaves old ones behind for a moment.
const MAX_PER_PEER: usize = 4;
/// Connections in all.
const MAX_LINKS: usize = 1024;
/// Nodes that company is kept with at once, because they may know where others are.
const MAX_DISCOVERY_PEERS: usize = 64;
/// How often it is looked at whether everybody who is here may still be.
const LOOK: Duration = Duration::from_secs(2);
/// A node that has said nothing for so long, and has not hung up, has taken a connection.
const TAKEN: Duration = Duration::from_secs(5);
/// How often it is looked whether it has said something.
const HEAR: Duration = Duration::from_millis(10);
/// How often a failing dial is logged.
const REPEAT: Duration = Duration::from_secs(60);

/// Repeated refusals with one peer and cause.
#[derive(Debug)]
struct RecentRefusal {
    last: Instant,
    log: Throttle<Instant>,
}

/// Who refused a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TurnedAway {
    /// This node.
    ByUs,
    /// The peer.
    ByPeer,
}

/// Nodes that may connect although the directory does not have them.
pub trait Guests: Send + Sync {
    /// Whether this one may.
    fn admits(&self, peer: &PublicKey) -> bool;
}

/// Where what happens to connections is counted.
pub trait Counters: Send + Sync {
    /// A connection was refused.
    fn refused(&self, by: TurnedAway);
}

/// Why a connection is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    /// Something is subscribed there.
    Wanted,
    /// It has a name, and may depend on this node to dial.
    Named,
    /// It may know where others are, and wants to know where this node is.
    Company,
}

/// Who is dialled, and what ends that.
type Dials = BTreeMap<(PublicKey, Purpose), CancellationToken>;

struct Link {
    connection: Connection,
    dialled: bool,
    /// It was dialled because an author has named it. That stays, also when the author's word is over.
    named: bool,
    since: SystemTime,
    /// Bytes that the peer may have under way to this node.
    window: u32,
}

/// Waits until both sides have taken a connection. Who refuses one that this node has made closes it at once; who takes it says
/// something, or keeps it for a while.
async fn is_taken(connection: &Connection, dialled: bool) {
    let made = Instant::now();
    while dialled && connection.quic().stats().frame_rx.stream == 0 && made.elapsed() < TAKEN {
        tokio::time::sleep(HEAR).await;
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
    discovered: RwLock<Discovered>,
    guests: OnceLock<Arc<dyn Guests>>,
    inviter: OnceLock<Weak<dyn Inviter>>,
    /// Limits the unknown nodes that may be about to join.
    candidates: Arc<Semaphore>,
    live: Mutex<HashMap<PublicKey, Vec<Link>>>,
    /// Locked only while nothing else waits for `live`, or after it.
    records: Mutex<PeerRecords>,
    counters: Arc<dyn Counters>,
    /// Recent refusals in either direction.
    refusals: Mutex<HashMap<(PublicKey, TurnedAway), RecentRefusal>>,
    losses: Mutex<HashMap<PublicKey, failover::Loss>>,
    changed: watch::Sender<u64>,
    streams: mpsc::Sender<Incoming>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Links {
    /// Takes over the endpoint. Streams that peers open go to `streams`.
    pub fn new(
        me: PublicKey,
        network: Network,
        counters: Arc<dyn Counters>,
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
            candidates: Arc::new(Semaphore::new(joining::MAX_CANDIDATES)),
            live: Mutex::default(),
            records: Mutex::new(PeerRecords::new(MAX_LINKS)),
            counters,
            refusals: Mutex::default(),
            losses: Mutex::default(),
            changed: watch::Sender::new(0),
            streams,
            tasks: TaskTracker::new(),
            stop,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Accepts connections until the endpoint closes, and keeps those that are wanted. Ends when stopped.
    pub async fn run(&self, mut incoming: mpsc::Receiver<Connection>) {
        let mut dials = Dials::new();
        let mut changed = self.inner.changed.subscribe();
        let mut looks = tokio::time::interval(LOOK);
        loop {
            self.reconcile(&mut dials);
            tokio::select! {
                () = self.inner.stop.cancelled() => break,
                connection = incoming.recv() => match connection {
                    Some(connection) => self.accept(connection),
                    None => break,
                },
                _ = changed.changed() => {}
                _ = looks.tick() => self.dismiss(),
            }
        }
        for link in self.inner.live.lock().values().flatten() {
            close(&link.connection, CloseCode::Shutdown);
        }
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
    }

    /// Lets others in too, for good.
    pub fn set_guests(&self, guests: Arc<dyn Guests>) {
        let _ = self.inner.guests.set(guests);
    }

    fn admits(&self, directory: &Directory, peer: &PublicKey) -> bool {
        directory.admits(peer) || self.inner.guests.get().is_some_and(|guests| guests.admits(peer))
    }

    /// Replaces the directory, closes connections that it no longer admits, and dials those that it wants.
    pub fn set_directory(&self, directory: Directory) {
        // First the rule, then the connections: who is closed out may be back at once.
        *self.inner.directory.write() = directory.clone();
        self.inner.network.set_max_rate(directory.max_rate);
        for (peer, links) in self.inner.live.lock().iter() {
            let rate = directory.max_rates.get(peer).copied();
            links.iter().for_each(|link| link.connection.flow().set_max_rate(rate));
        }
        self.dismiss();
        self.inner.changed.send_modify(|version| *version += 1);
    }

    /// Replaces all addresses that became known in one way.
    pub fn learn(&self, origin: Origin, addresses: BTreeMap<PublicKey, Vec<SocketAddr>>) {
        let is_new = self.inner.discovered.write().replace(origin, addresses);
        if is_new {
            self.inner.changed.send_modify(|version| *version += 1);
        }
    }

    /// Where a node may be: as configured, then as discovered.
    fn endpoints(&self, peer: &PublicKey) -> Vec<NodeEndpoint> {
        let mut endpoints = self.inner.directory.read().nodes.get(peer).cloned().unwrap_or_default();
        let discovered = self.inner.discovered.read().of(peer);
        let discovered = discovered.into_iter().map(|(address, _)| NodeEndpoint::from(address));
        let new: Vec<_> = discovered.filter(|endpoint| !endpoints.contains(endpoint)).collect();
        endpoints.extend(new);
        endpoints
    }

    /// Whether this node has addresses to dial a peer by.
    pub fn can_dial(&self, peer: &PublicKey) -> bool {
        self.has_way(&self.endpoints(peer))
    }

    /// Whether a node with these addresses can be dialled. A relay needs none.
    fn has_way(&self, endpoints: &[NodeEndpoint]) -> bool {
        !endpoints.is_empty() || self.inner.network.has_relays()
    }

    /// Every node that this one knows by its key.
    pub fn known(&self) -> BTreeSet<PublicKey> {
        self.inner.directory.read().known()
    }

    /// A peer's local name.
    pub fn name(&self, peer: &PublicKey) -> Option<String> {
        self.inner.directory.read().names.get(peer).cloned()
    }

    /// Whom this node has anything to do with.
    pub fn acquaintances(&self) -> Readers {
        let directory = self.inner.directory.read();
        if directory.open { Readers::Anyone } else { Readers::Listed(directory.known()) }
    }

    /// Happens whenever a connection comes or goes, or something else that is known of nodes changes.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }

    /// All live connections. A peer can have several.
    pub fn connections(&self) -> Vec<(PublicKey, Connection)> {
        let live = self.inner.live.lock();
        let all = live.iter().flat_map(|(peer, links)| links.iter().map(|link| (*peer, link.connection.clone())));
        all.filter(|(_, connection)| connection.close_reason().is_none()).collect()
    }

    /// The live connections that this node made.
    pub fn dialled(&self) -> Vec<(PublicKey, Connection)> {
        let live = self.inner.live.lock();
        let links = live.iter().flat_map(|(peer, links)| links.iter().map(move |link| (*peer, link)));
        let dialled = links.filter(|(_, link)| link.dialled && link.connection.close_reason().is_none());
        dialled.map(|(peer, link)| (peer, link.connection.clone())).collect()
    }

    /// Where this node can be reached, as far as it knows by itself.
    pub fn own_addresses(&self) -> Vec<SocketAddr> {
        self.inner.network.own_addresses()
    }

    /// Every node that this one knows or is connected with.
    pub fn report(&self) -> Vec<PeerReport> {
        let directory = self.inner.directory.read().clone();
        let known = self.known();
        let live = self.inner.live.lock();
        let alive = |link: &&Link| link.connection.close_reason().is_none();
        let connected = live.iter().filter(|(_, links)| links.iter().any(|link| alive(&link))).map(|(peer, _)| *peer);
        let peers: BTreeSet<PublicKey> =
            known.iter().copied().chain(connected).filter(|peer| *peer != self.inner.me).collect();
        let report = |peer: PublicKey| {
            let links = live.get(&peer).map(Vec::as_slice).unwrap_or_default();
            let mut record = self.inner.records.lock().get(&peer);
            for link in links {
                let (received, sent) = traffic(&link.connection);
                record.received += received;
                record.sent += sent;
                record.saved += link.connection.savings().get();
            }
            let best = links.iter().rev().filter(alive).max_by_key(|link| link.dialled);
            let endpoints = directory.nodes.get(&peer).map(Vec::as_slice).unwrap_or_default();
            PeerReport {
                peer,
                known: known.contains(&peer),
                addresses: endpoints.iter().map(ToString::to_string).collect(),
                discovered: self.inner.discovered.read().of(&peer),
                wanted: directory.wanted.contains(&peer),
                live: best.map(|link| Live::of(&link.connection, link.dialled, link.since)),
                record,
            }
        };
        peers.into_iter().map(report).collect()
    }

    /// A live connection with a peer: one that this node dialled, else one that the peer made.
    pub fn get(&self, peer: &PublicKey) -> Option<Connection> {
        let live = self.inner.live.lock();
        let links = live.get(peer)?;
        let alive = |link: &&Link| link.connection.close_reason().is_none();
        let best = links.iter().rev().filter(alive).max_by_key(|link| link.dialled)?;
        Some(best.connection.clone())
    }

    /// Waits for a live connection with a peer.
    pub async fn wait(&self, peer: &PublicKey) -> Connection {
        let mut changed = self.inner.changed.subscribe();
        loop {
            if let Some(connection) = self.get(peer) {
                return connection;
            }
            let _ = changed.changed().await;
        }
    }

    /// A connection with a peer: one that is there, that can be made, or that the peer makes. For ever, so it needs a
    /// deadline.
    pub async fn reach(&self, peer: &PublicKey) -> Connection {
        let endpoints = self.endpoints(peer);
        if self.get(peer).is_none() && self.has_way(&endpoints) {
            tokio::select! {
                biased;
                Ok(connection) = self.inner.network.dial_with(*peer, &endpoints, self.urgency(peer)) => {
                    self.register(*peer, connection.clone(), true);
                    return connection;
                }
                connection = self.wait(peer) => return connection,
            }
        }
        self.wait(peer).await
    }

    /// The sockets on which other nodes reach this one.
    pub fn sockets(&self) -> Vec<SocketAddr> {
        self.inner.network.sockets()
    }

    /// Whether a peer has refused this node lately.
    pub fn is_refused_by(&self, peer: &PublicKey) -> bool {
        let refusals = self.inner.refusals.lock();
        refusals.get(&(*peer, TurnedAway::ByPeer)).is_some_and(|recent| recent.last.elapsed() < REPEAT)
    }

    /// Returns whether it is time to log it again.
    fn note_refusal(&self, peer: PublicKey, refusal: TurnedAway) -> bool {
        self.inner.counters.refused(refusal);
        let mut refusals = self.inner.refusals.lock();
        refusals.retain(|_, recent| recent.last.elapsed() < REPEAT);
        let key = (peer, refusal);
        // Unknown peers can generate any number of keys.
        if refusals.len() >= MAX_LINKS && !refusals.contains_key(&key) {
            return false;
        }
        let now = Instant::now();
        let recent = refusals.entry(key).or_insert(RecentRefusal { last: now, log: Throttle::new(REPEAT) });
        recent.last = now;
        recent.log.allow(now)
    }

    /// A connection is over.
    fn remove(&self, peer: PublicKey, connection: &Connection, why: Option<Ended>) {
        let mut live = self.inner.live.lock();
        let Some(links) = live.get_mut(&peer) else { return };
        let before = links.len();
        links.retain(|link| link.connection.quic().stable_id() != connection.quic().stable_id());
        if links.len() < before {
            self.retire(peer, connection, why);
        }
        live.retain(|_, links| !links.is_empty());
        self.share(&mut live);
    }

    /// Gives each connection its part of the memory for what arrives. One that a peer made has hardly any until then.
    fn share(&self, live: &mut HashMap<PublicKey, Vec<Link>>) {
        let window = self.inner.network.share(live.values().map(Vec::len).sum());
        for link in live.values_mut().flatten().filter(|link| link.window != window) {
            link.connection.set_receive_window(window);
            link.window = window;
        }
    }

    fn retire(&self, peer: PublicKey, connection: &Connection, why: Option<Ended>) {
        let (received, sent) = traffic(connection);
        self.inner.records.lock().change(peer, |record| {
            record.received += received;
            record.sent += sent;
            record.saved += connection.savings().get();
            record.last_error = why.map(Unconnected::Ended).or(record.last_error.take());
        });
    }

    /// Begins to dial whom a connection is to be kept with, and ends it for all others.
    fn reconcile(&self, dials: &mut Dials) {
        let directory = self.inner.directory.read().clone();
        let others = |peer: &&PublicKey| **peer != self.inner.me && self.can_dial(peer);
        let wanted = directory.wanted.iter().filter(others).map(|peer| (*peer, Purpose::Wanted));
        let known = if directory.keeps_company { directory.known() } else { BTreeSet::new() };
        let unwanted = |peer: &&PublicKey| !directory.wanted.contains(peer) && others(peer);
        let named = directory.names.keys().filter(unwanted).map(|peer| (*peer, Purpose::Named));
        let company =
            known.iter().filter(|peer| !directory.names.contains_key(peer)).filter(unwanted).take(MAX_DISCOVERY_PEERS);
        let kept: BTreeSet<_> = wanted.chain(named).chain(company.map(|peer| (*peer, Purpose::Company))).collect();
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
                let (links, token) = (self.clone(), stop.clone());
                self.inner.tasks.spawn(async move { links.keep(peer, purpose, token).await });
                stop
            });
        }
    }

    fn accept(&self, connection: Connection) {
        let Ok(peer) = PublicKey::from_bytes(*connection.quic().remote_id().as_bytes()) else { return };
        if !self.admits(&self.inner.directory.read(), &peer) {
            return self.screen(peer, connection);
        }
        if !self.has_room_for(&peer) {
            debug!(peer = %peer, "rejected a connection: the limit for introduced peers is reached");
            close(&connection, CloseCode::Unavailable);
            return;
        }
        self.register(peer, connection, false);
    }

    fn refuse_unknown(&self, peer: PublicKey, connection: &Connection) {
        if self.note_refusal(peer, TurnedAway::ByUs) {
            warn!(
                code = "peer_unknown",
                peer = %peer,
                "rejected a connection from an unknown peer; to allow it, add its public key to 'nodes' or run `rhio invite`"
            );
        }
        close(connection, CloseCode::Refused);
    }

    fn register(&self, peer: PublicKey, connection: Connection, dialled: bool) {
        connection.flow().set_max_rate(self.inner.directory.read().max_rates.get(&peer).copied());
        let named = dialled && self.is_only_named(&peer);
        {
            let mut live = self.inner.live.lock();
            live.retain(|peer, links| {
                links.retain(|link| {
                    let reason = link.connection.close_reason();
                    if let Some(reason) = &reason {
                        self.retire(*peer, &link.connection, Some(reason.clone()));
                    }
                    reason.is_none()
                });
                !links.is_empty()
            });
            let count: usize = live.values().map(Vec::len).sum();
            let links = live.entry(peer).or_default();
            if count >= MAX_LINKS {
                if self.note_refusal(peer, TurnedAway::ByUs) {
                    warn!(
                        code = "peer_connection_limit",
                        peer = %peer,
                        limit = MAX_LINKS,
                        "rejected a peer connection: this node is at its connection limit"
                    );
                }
                close(&connection, CloseCode::Unavailable);
                return;
            }
            if links.len() >= MAX_PER_PEER {
                let oldest = links.remove(0);
                close(&oldest.connection, CloseCode::Superseded);
                self.retire(peer, &oldest.connection, None);
            }
            for older in links.iter() {
                self.supersede_if_dead(peer, older.connection.clone(), connection.clone());
            }
            links.push(Link { connection: connection.clone(), dialled, named, since: SystemTime::now(), window: 0 });
            self.share(&mut live);
            self.inner.records.lock().change(peer, |record| record.connects += 1);
        }
        self.inner.changed.send_modify(|version| *version += 1);
        let links = self.clone();
        self.inner.tasks.spawn(async move { links.serve(peer, connection, dialled).await });
    }

    /// Passes on the streams that the peer opens, until the connection is gone.
    async fn serve(&self, peer: PublicKey, connection: Connection, dialled: bool) {
        let mut taken = pin!(is_taken(&connection, dialled));
        // A removed peer has no name by the time it is disconnected.
        let (mut stands, peer_name) = (false, self.name(&peer));
        let mut exchange = pin!(negotiation::exchange(peer, &connection).fuse());
        loop {
            let accepted = tokio::select! {
                biased;
                () = self.inner.stop.cancelled() => break,
                () = &mut exchange => continue,
                () = &mut taken, if !stands => {
                    stands = true;
                    info!(
                        code = "peer_connected",
                        peer = %peer,
                        peer_name,
                        direction = if dialled { "out" } else { "in" },
                        "connected to peer"
                    );
                    continue;
                }
                accepted = connection.accept_bi() => accepted,
            };
            let Ok((send, recv)) = accepted else { break };
            let (writer, reader) = (FrameWriter::on(&connection, send), FrameReader::on(&connection, recv));
            let incoming = Incoming { peer, writer, reader, connection: connection.clone() };
            if self.inner.streams.send(incoming).await.is_err() {
                break;
            }
        }
        if let Some(reason) = connection.close_reason() {
            match reason {
                Ended::ByPeer(CloseCode::Refused) => {
                    let is_due = self.note_refusal(peer, TurnedAway::ByPeer);
                    if self.is_only_named(&peer) {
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
                reason if stands => {
                    info!(code = "peer_disconnected", peer = %peer, peer_name, %reason, "disconnected from peer")
                }
                reason => debug!(peer = %peer, %reason, "connection closed right after the handshake"),
            }
        } else {
            debug!(peer = %peer, "stopped serving the connection");
        }
        let why = connection.close_reason();
        if matches!(why, Some(Ended::Silent | Ended::ByPeer(CloseCode::Shutdown))) {
            self.note_loss(peer);
        }
        self.remove(peer, &connection, why);
        self.inner.changed.send_modify(|version| *version += 1);
    }
}
