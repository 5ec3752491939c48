//! The peers that a subscription can fetch object content from: the author, and other subscribers (replicas), which
//! report the entries of the author's catalog that they have stored. [`Balancer`] ranks them. A busy author refers this
//! node to replicas, and [`Referral`] decides how long to wait for those.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::{LogId, OpSeq, PublicKey};
use rhio_core::log::catalog::progress::Progress;
use rhio_core::sources::balancer::{Availability, Balancer, Request, WantedContent};
use rhio_core::sources::redirect::Referral;
use rhio_core::wire::LogState;
use rhio_net::connection::Connection;
use rhio_net::priority::StreamPermit;
use rhio_replication::runtime::clock::monotonic_millis;
use tokio::sync::Notify;

/// How often a deferred object is checked. Replicas report ten times a second.
const DEFER_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub struct Sources {
    state: Mutex<State>,
    referral_changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    balancer: Balancer,
    referral: Referral,
    availability: BTreeMap<PublicKey, Availability>,
    connections: BTreeMap<PublicKey, Connection>,
    /// Each replica's catalog head.
    heads: BTreeMap<PublicKey, (LogId, OpSeq)>,
    /// The author or replica from which this node receives the catalog, the signed log of the bucket's changes.
    provider: Option<PublicKey>,
}

impl Sources {
    /// Starts a session, with its provider as the only source.
    pub fn begin(&self, peer: PublicKey, connection: Connection, is_author: bool) {
        let mut shared = self.state.lock();
        // A replica has nothing until it reports.
        let nothing = Availability::Of(LogId::from_bytes([0; 32]), Progress::default());
        let available = if is_author { Availability::All } else { nothing };
        shared.availability = BTreeMap::from([(peer, available)]);
        shared.connections = BTreeMap::from([(peer, connection)]);
        shared.heads = BTreeMap::new();
        shared.provider = Some(peer);
    }

    pub fn end(&self) {
        let shared = &mut *self.state.lock();
        shared.provider = None;
        shared.heads = BTreeMap::new();
        shared.referral = Referral::default();
        shared.connections.clear();
        shared.availability.clear();
        shared.balancer.prune(&shared.availability, monotonic_millis());
    }

    pub fn provider(&self) -> Option<PublicKey> {
        self.state.lock().provider
    }

    pub fn provider_connection(&self) -> Option<Connection> {
        let shared = self.state.lock();
        shared.connections.get(&shared.provider?).cloned()
    }

    /// How many peers have this content, by their own account.
    pub fn count(&self, wanted: WantedContent) -> usize {
        let has = |availability: &&Availability| match availability {
            Availability::All => true,
            Availability::Of(log, entries) => *log == wanted.log && entries.contains(wanted.entry),
        };
        self.state.lock().availability.values().filter(has).count()
    }

    /// Adds or updates a replica from its report. `state.settled` has the catalog entries whose objects it stores.
    pub fn join(&self, peer: PublicKey, connection: &Connection, state: &LogState) {
        let mut shared = self.state.lock();
        let complete_entries = state.settled.clone().unwrap_or_default();
        shared.availability.insert(peer, Availability::Of(state.descriptor.id(), complete_entries));
        shared.connections.insert(peer, connection.clone());
        match state.head {
            Some(head) => shared.heads.insert(peer, (state.descriptor.id(), head.seq)),
            None => shared.heads.remove(&peer),
        };
    }

    /// Removes a replica, unless it is the provider.
    pub fn leave(&self, peer: &PublicKey) {
        let mut shared = self.state.lock();
        if shared.provider.as_ref() != Some(peer) {
            shared.availability.remove(peer);
            shared.connections.remove(peer);
            shared.heads.remove(peer);
        }
    }

    /// The highest head of this catalog among the replicas.
    pub fn furthest(&self, log: LogId) -> Option<OpSeq> {
        self.state.lock().heads.values().filter(|(of, _)| *of == log).map(|(_, seq)| *seq).max()
    }

    /// Sets the replicas that the author has redirected this node to.
    pub fn refer(&self, replicas: &[PublicKey]) {
        if self.state.lock().referral.set(replicas, monotonic_millis()) {
            self.referral_changed.notify_one();
        }
    }

    pub fn referred(&self) -> Vec<PublicKey> {
        self.state.lock().referral.replicas().to_vec()
    }

    /// The author refused an object, and so did every replica that advertises it.
    pub fn report_undelivered(&self) {
        self.state.lock().referral.undelivered();
        self.referral_changed.notify_one();
    }

    pub async fn referral_changed(&self) {
        self.referral_changed.notified().await;
    }

    /// Whether to request that the author serve this node directly, because no referred replica can. True once per
    /// referral. A replica in `dialled` counts as usable until its connection attempt times out.
    pub fn falls_back(&self, dialled: &BTreeSet<PublicKey>) -> bool {
        let shared = &mut *self.state.lock();
        shared.referral.falls_back(&shared.availability, dialled, monotonic_millis())
    }

    pub fn is_advertised(&self, wanted: WantedContent) -> bool {
        Referral::is_advertised(&self.state.lock().availability, wanted)
    }

    /// Until when, in monotonic milliseconds, this entry is left to replicas. `received` is the catalog's length.
    pub fn defer_deadline(&self, entry: u64, received: u64) -> Option<u64> {
        self.state.lock().referral.deadline(entry, received, monotonic_millis())
    }

    /// Waits until a replica has the content of `len` bytes, the referred replicas stall, or `deadline` passes.
    pub async fn defer(&self, wanted: WantedContent, len: u64, deadline: u64) {
        let defers = || {
            let shared = &mut *self.state.lock();
            let now = monotonic_millis();
            now < deadline && shared.referral.defers(&shared.availability, wanted, len, now)
        };
        while defers() {
            tokio::time::sleep(DEFER_POLL_INTERVAL).await;
        }
    }

    /// Selects a source for `len` bytes, other than those `tried`.
    pub fn select(
        self: &Arc<Self>,
        tried: &BTreeSet<PublicKey>,
        wanted: WantedContent,
        len: u64,
    ) -> Option<ContentSource> {
        let now = monotonic_millis();
        let shared = &mut *self.state.lock();
        let peer = shared.balancer.choose(&shared.availability, tried, (wanted, len), now)?;
        let connection = shared.connections.get(&peer)?.clone();
        let request = shared.balancer.ask(peer, len, now);
        Some(ContentSource { sources: Arc::clone(self), peer, connection, permit: None, request })
    }

    /// Whether another source would deliver the rest much sooner.
    pub fn has_faster(&self, source: &ContentSource, tried: &BTreeSet<PublicKey>, wanted: WantedContent) -> bool {
        let shared = self.state.lock();
        shared.balancer.has_faster(&shared.availability, tried, (&source.request, wanted), monotonic_millis())
    }

    /// Backs off from a peer that did not deliver.
    pub fn failed(&self, peer: PublicKey) {
        self.state.lock().balancer.failed(peer, monotonic_millis());
    }

    /// Bans a peer that sent invalid data.
    pub fn ban(&self, peer: PublicKey) {
        self.state.lock().balancer.ban(peer, monotonic_millis());
    }

    pub fn is_banned(&self, peer: &PublicKey) -> bool {
        self.state.lock().balancer.is_banned(peer, monotonic_millis())
    }
}

/// A request to a source. It ends when this is dropped.
pub struct ContentSource {
    sources: Arc<Sources>,
    pub peer: PublicKey,
    pub connection: Connection,
    /// A slot among the connection's content streams.
    pub permit: Option<StreamPermit>,
    request: Request,
}

impl ContentSource {
    pub fn record_received(&mut self, bytes: u64) {
        self.sources.state.lock().balancer.received(&mut self.request, bytes, monotonic_millis());
    }
}

impl Drop for ContentSource {
    fn drop(&mut self) {
        self.sources.state.lock().balancer.end(&mut self.request, monotonic_millis());
    }
}
