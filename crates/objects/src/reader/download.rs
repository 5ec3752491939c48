//! Fetches ranges of one object for a user's read, from the best provider: the local bucket, then the author, then
//! other subscribers (replicas). Content arrives in pieces, each verified against the object's hash.
//!
//! A provider that fails is replaced at the next unverified byte. A silent one is raced against the next (a hedged
//! request). It is not dropped, because it may only be reading the whole object to rebuild its hash tree (outboard).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use rhio_api::{CommandError, ErrorKind};
use rhio_core::id::PublicKey;
use rhio_core::sources::providers::distance;
use rhio_net::connection::Connection;
use rhio_net::links::report::traffic;
use rhio_replication::client::source_selection::possible_replicas;
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::failure::{Failure, summarize};
use super::source::{Delivered, RequestedObject, Source};
use crate::context::Context;
use crate::forwarder;
use crate::publication::Location;
use crate::store::transfers::{Direction, TransferMeter};
use crate::subscription::BucketSubscription;
use crate::transfer::download::{Download, Event, Sources};

/// How long a source may be silent before the next one is tried too: the local bucket, a connected peer, a dial.
const LOCAL_HEDGE_DELAY: Duration = Duration::from_secs(3);
const PEER_HEDGE_DELAY: Duration = Duration::from_secs(1);
const DIAL_HEDGE_DELAY: Duration = Duration::from_millis(100);
/// The hedge delay for a peer whose connection carries other data. On a slow link, one piece takes seconds.
const BUSY_HEDGE_DELAY: Duration = Duration::from_secs(10);
/// Fewer bytes than this within the hedge delay are only control traffic.
const BUSY_BYTES: u64 = 4096;
/// The limit for one piece, which includes rehashing the object.
const PIECE_TIMEOUT: Duration = Duration::from_secs(3600);
/// The most sources that are tried for one piece.
const MAX_SOURCES: usize = 64;

/// A peer, or `None` for the local bucket.
type Provider = Option<PublicKey>;
type Attempt<'a> = BoxFuture<'a, (Provider, Result<Delivered, Failure>)>;

/// The state that all range requests for one object share.
pub struct SharedDownload {
    cx: Arc<Context>,
    pub object: RequestedObject,
    /// The bytes that the first reader wants.
    len: u64,
    location: OnceCell<Option<Location>>,
    ranking: Mutex<Ranking>,
    /// Starts with the first bytes from a peer.
    meter: OnceLock<TransferMeter>,
    /// Signalled when a range has received more bytes or has failed.
    pub changed: Notify,
}

#[derive(Default)]
struct Ranking {
    /// The last provider that won a race.
    preferred: Option<Provider>,
    failed: BTreeSet<Provider>,
}

impl SharedDownload {
    pub fn new(cx: Arc<Context>, object: RequestedObject, len: u64) -> Self {
        Self {
            cx,
            object,
            len,
            location: Default::default(),
            ranking: Default::default(),
            meter: Default::default(),
            changed: Default::default(),
        }
    }

    /// A reader has received all of its range.
    pub fn completed(&self) {
        self.meter.get().into_iter().for_each(TransferMeter::done);
    }

    /// Delivers a range that is aligned to the 16 KiB unit of verification.
    pub async fn fetch(&self, range: Range<u64>, mut deliver: impl FnMut(Bytes)) -> Result<(), CommandError> {
        let key = &self.object.key;
        let end = range.end;
        let mut download = Download::new(Race::new(self), range);
        while download.offset() < end {
            let next = self.cx.store.stop.run_until_cancelled(tokio::time::timeout(PIECE_TIMEOUT, download.next()));
            let piece =
                next.await.ok_or_else(|| CommandError::unavailable("rhio is shutting down"))?.map_err(|_| {
                    CommandError::new(ErrorKind::Timeout, format!("timed out waiting for a provider to hash '{key}'"))
                })??;
            let Some(piece) = piece else { break };
            deliver(piece);
        }
        Ok(())
    }

    async fn open(&self, provider: Provider, range: Range<u64>) -> Result<Delivered, Failure> {
        if let Some(peer) = provider {
            return Source::peer(&self.cx, &self.object, peer, range).await;
        }
        match self.location.get_or_init(|| self.locate()).await {
            Some(location) => Source::local(&self.cx, &self.object, location.clone(), range).await,
            None => Err(Failure::Local("it is missing or was replaced".to_owned())),
        }
    }

    async fn locate(&self) -> Option<Location> {
        let cx = &self.cx;
        let RequestedObject { author, bucket, hash, size, .. } = &self.object;
        if *author == cx.me {
            return cx.registry.publication(bucket)?.locate(hash).await;
        }
        for subscription in self.subscriptions() {
            if let Some(location) = forwarder::find(cx, &subscription, hash).await.filter(|found| found.size == *size) {
                return Some(location);
            }
        }
        None
    }

    fn subscriptions(&self) -> Vec<Arc<BucketSubscription>> {
        let mut subscriptions = self.cx.registry.subscriptions();
        subscriptions.retain(|one| one.author == self.object.author && one.remote == self.object.bucket);
        subscriptions
    }

    /// Whether the author refuses this node. Replicas may not know that yet, so they are not used either.
    pub fn is_denied(&self) -> bool {
        let links = &self.cx.replication.links;
        let author = &self.object.author;
        let is_refused = |one: &Arc<BucketSubscription>| one.status.is_denied();
        (links.is_refused_by(author) && links.get(author).is_none()) || self.subscriptions().iter().any(is_refused)
    }

    fn select(&self, tried: &BTreeSet<Provider>) -> Option<Provider> {
        let cx = &self.cx;
        let RequestedObject { author, key, hash, size, is_local, .. } = &self.object;
        let links = &cx.replication.links;
        let subscriptions = self.subscriptions();
        let mut peers = if self.is_denied() { BTreeSet::new() } else { possible_replicas(&cx.replication, *author) };
        peers.extend((*author != cx.me).then_some(*author));
        let mut replicas =
            cx.replication.gossip.advertiser().map(|advertiser| advertiser.replicas(author)).unwrap_or_default();
        replicas
            .extend(subscriptions.iter().filter_map(|one| one.shard()).flat_map(|shard| shard.owners(key.as_str())));

        let ranking = self.ranking.lock();
        let rank = |provider: &Provider| {
            let is_preferred = ranking.preferred == Some(*provider);
            // Lowest first: the local copy, the last winner, the author, other connected peers, and peers to dial.
            let order = match provider {
                None if ranking.preferred.is_none() || matches!(cx.store.outboards.get(*hash, *size), Ok(Some(_))) => 0,
                // The local copy has no hash tree yet, and rebuilding that is slower than the last winner.
                None => 2,
                Some(peer) if links.get(peer).is_none() => 5 + u8::from(peer != author),
                Some(_) if is_preferred => 1,
                Some(peer) if peer == author => 3,
                Some(_) => 4,
            };
            // Among equals, prefer peers that should hold a copy. The XOR distance spreads nodes over those peers.
            let tie = provider.map(|peer| (!replicas.contains(&peer), distance(&cx.me, &peer)));
            (ranking.failed.contains(provider), order, tie)
        };
        let all = is_local.then_some(None).into_iter().chain(peers.into_iter().map(Some));
        all.filter(|provider| tried.len() < MAX_SOURCES && !tried.contains(provider)).min_by_key(rank)
    }

    /// Counts a piece. `is_new`: another provider sent the previous one.
    fn record_piece(&self, provider: Provider, piece: &Bytes, is_new: bool) {
        if is_new {
            let mut ranking = self.ranking.lock();
            ranking.preferred = Some(provider);
            ranking.failed.remove(&provider);
        }
        if provider.is_some() {
            let RequestedObject { bucket, key, .. } = &self.object;
            let begin = || self.cx.store.transfers.begin(Direction::Receive, bucket, key, self.len, provider);
            self.meter.get_or_init(begin).add(piece.len() as u64);
        }
    }

    fn record_failure(&self, provider: Provider, failure: &Failure) {
        let key = &self.object.key;
        self.ranking.lock().failed.insert(provider);
        match (provider, failure) {
            (Some(peer), Failure::Invalid(error)) if self.cx.replication.log_throttle.should_log(peer, "read") => {
                warn!(
                    code = "peer_content_rejected",
                    peer = %peer,
                    %key,
                    %error,
                    "rejected object content that failed verification; check that peer's version and storage"
                )
            }
            _ => debug!(?provider, %key, "source of a read {failure}"),
        }
    }

    fn error(&self, failures: &[(Provider, Failure)]) -> CommandError {
        let RequestedObject { author, bucket, key, .. } = &self.object;
        let name = |peer: &PublicKey| self.cx.replication.links.name(peer).unwrap_or_else(|| peer.short().to_string());
        if self.is_denied() {
            let reason = format!("access denied: {} does not publish bucket '{bucket}' to this node", name(author));
            return CommandError::new(ErrorKind::Forbidden, reason);
        }
        summarize(key.as_str(), *author, failures, name)
    }
}

/// The requests for the next piece of one range. The first to deliver wins, and the others are cancelled.
struct Race<'a> {
    shared: &'a SharedDownload,
    attempts: FuturesUnordered<Attempt<'a>>,
    tried: BTreeSet<Provider>,
    failures: Vec<(Provider, Failure)>,
    /// For the latest attempt, until it fails or its delay has passed.
    hedge: Option<Hedge>,
    /// The provider that is tried again, once, if it loses its connection.
    may_redial: Option<Provider>,
    /// The provider of the previous piece.
    previous: Option<Provider>,
    /// Its open request, which starts the next race.
    winner: Option<Source>,
}

impl<'a> Race<'a> {
    fn new(shared: &'a SharedDownload) -> Self {
        Self {
            shared,
            attempts: FuturesUnordered::new(),
            tried: BTreeSet::new(),
            failures: Vec::new(),
            hedge: None,
            may_redial: shared.ranking.lock().preferred,
            previous: None,
            winner: None,
        }
    }

    fn start(&mut self, provider: Provider, attempt: impl Future<Output = Result<Delivered, Failure>> + Send + 'a) {
        self.attempts.push(attempt.map(move |result| (provider, result)).boxed());
        self.tried.insert(provider);
        self.hedge = Some(Hedge::new(&self.shared.cx, provider));
    }

    fn on_piece(&mut self, provider: Provider, source: Source, piece: &Bytes) {
        self.shared.record_piece(provider, piece, self.previous != Some(provider));
        self.attempts.clear();
        self.tried.clear();
        self.failures.clear();
        self.previous = Some(provider);
        self.winner = Some(source);
    }

    fn on_failure(&mut self, provider: Provider, failure: Failure) {
        self.shared.record_failure(provider, &failure);
        // A transfer survives a reconnect of its only provider.
        if matches!(failure, Failure::Disconnected) && self.may_redial.take_if(|it| *it == provider).is_some() {
            self.tried.remove(&provider);
        } else {
            self.failures.push((provider, failure));
        }
        self.hedge.take_if(|hedge| hedge.provider == provider);
    }
}

/// [`Download`] calls `receive` for each piece. After `Failover` (no request is left) or `Hedge` (the requests are
/// slow), it adds a provider with `select` and `request`. `exhausted` is its error once all fail.
impl Sources for Race<'_> {
    type Source = Provider;
    type Error = CommandError;

    fn select(&mut self, _: &Range<u64>) -> Option<Provider> {
        self.shared.select(&self.tried)
    }

    async fn request(&mut self, provider: Provider, remaining: &Range<u64>) -> bool {
        let shared = self.shared;
        self.start(provider, shared.open(provider, remaining.clone()));
        true
    }

    async fn receive(&mut self, _: &Range<u64>) -> Result<Event, CommandError> {
        let shared = self.shared;
        if let Some((provider, source)) = self.previous.zip(self.winner.take()) {
            self.may_redial = shared.ranking.lock().preferred;
            self.start(provider, source.next(&shared.cx, &shared.object));
        }
        loop {
            let due = async {
                match &mut self.hedge {
                    Some(hedge) => hedge.due().await,
                    // A peer may connect meanwhile.
                    None => tokio::time::sleep(PEER_HEDGE_DELAY).await,
                }
            };
            let attempt = tokio::select! {
                biased;
                attempt = self.attempts.next() => match attempt {
                    None => return Ok(Event::Failover),
                    attempt => attempt,
                },
                () = due => None,
            };
            match attempt {
                Some((provider, Ok((source, piece)))) => {
                    self.on_piece(provider, source, &piece);
                    return Ok(Event::Piece(piece));
                }
                Some((provider, Err(failure))) => self.on_failure(provider, failure),
                None => self.hedge = None,
            }
            if self.hedge.is_none() && !self.attempts.is_empty() {
                return Ok(Event::Hedge);
            }
        }
    }

    fn exhausted(&mut self, _: &Range<u64>) -> CommandError {
        self.shared.error(&self.failures)
    }
}

/// When to try another source beside the one that was tried last.
struct Hedge {
    provider: Provider,
    started: Instant,
    delay: Duration,
    connection: Option<Connection>,
}

impl Hedge {
    fn new(cx: &Context, provider: Provider) -> Self {
        let connection = provider.and_then(|peer| cx.replication.links.get(&peer));
        let delay = match (provider, &connection) {
            (None, _) => LOCAL_HEDGE_DELAY,
            (Some(_), None) => DIAL_HEDGE_DELAY,
            (Some(_), Some(connection)) => PEER_HEDGE_DELAY + 4 * connection.min_rtt(),
        };
        Self { provider, started: Instant::now(), delay, connection }
    }

    async fn due(&mut self) {
        let received = || self.connection.as_ref().map_or(0, |connection| traffic(connection).0);
        loop {
            let before = received();
            tokio::time::sleep(self.delay).await;
            if received().saturating_sub(before) < BUSY_BYTES || self.started.elapsed() >= BUSY_HEDGE_DELAY {
                return;
            }
        }
    }
}
