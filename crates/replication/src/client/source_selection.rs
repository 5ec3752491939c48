//! Selects the provider of a subscription, at the start of each attempt: the peer from which it pulls an author's logs.
//!
//! The author is preferred. Replicas, which store and forward its logs, are tried while it is unreachable, or has
//! redirected this node because it has too many direct subscribers (`is_crowded`). [`Providers`] ranks them. Replicas
//! advertise their logs by gossip, and an author introduces replicas by passing on their addresses.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::peers::grant::Offer;
use rhio_core::peers::limits::REPLICA_IDLE_TIMEOUT;
use rhio_core::sources::loss_bounds::LossBounds;
use rhio_core::sources::providers::{Gap, Providers, distance};
use rhio_core::sources::redirect::{DIAL_TIMEOUT, redirect_targets};
use rhio_net::{Connection, StreamError, stream};
use thiserror::Error;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::log_watch::{LogWatch, Preemption};
use crate::context::Context;
use crate::grants::Grants;
use crate::runtime::clock::now_millis;
use crate::runtime::timeouts::{PeerError, PeerTimeout};
use crate::selection::Selection;
use crate::status::{Diagnostic, EntryStatus, Rejection};

/// How long the author may be unreachable before replicas are tried and the status shows it.
const AUTHOR_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for dialling a replica.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay between a redirected subscriber's concurrent dials.
const DIAL_STAGGER: Duration = Duration::from_millis(250);
/// How long replicas are tried in turn before a connected author is asked again.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a replica may deliver nothing if there is no other provider to try.
const SOLE_REPLICA_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct Provider {
    pub peer: PublicKey,
    pub connection: Connection,
    /// Other peers may have the author's logs too.
    pub has_others: bool,
    replica: Option<Replica>,
}

/// What limits a replica's claims that data is gone.
#[derive(Clone)]
struct Replica {
    /// The authors' signed forwarding grants, which state what each still retains.
    grants: Arc<Grants>,
    /// The operations that every reachable replica lacks.
    agreed: Option<Gap>,
    /// The author is available, and has redirected this node.
    is_redirect_target: bool,
}

impl Provider {
    pub fn is_replica(&self) -> bool {
        self.replica.is_some()
    }

    pub fn is_redirect_target(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.is_redirect_target)
    }

    /// What a replica may report as deleted; `None` for the author, who is trusted.
    pub fn loss_bounds(&self, log: &LogDescriptor) -> Option<LossBounds> {
        let Replica { grants, agreed, .. } = self.replica.as_ref()?;
        let id = log.id();
        let grant = grants.get(log.author, Offer::of(log).name());
        let terms = grant.as_ref().and_then(|grant| grant.statement().terms(log.author, id));
        let before = agreed.filter(|gap| gap.log == id).map_or_else(Default::default, |gap| gap.until);
        Some(LossBounds { trimmed: terms.map(|terms| terms.trimmed).unwrap_or_default(), before })
    }

    /// How long it may deliver nothing; unlimited for the author.
    pub fn idle_timeout(&self) -> Option<Duration> {
        self.is_replica().then_some(if self.has_others { REPLICA_IDLE_TIMEOUT } else { SOLE_REPLICA_IDLE_TIMEOUT })
    }
}

pub struct ProviderQuery<'a> {
    pub author: PublicKey,
    pub selection: Selection,
    pub status: &'a EntryStatus,
    /// The last provider was a replica, so the author is not waited for.
    pub was_on_replica: bool,
    /// The connection on which the author had nothing to serve. Its backoff ends when it reconnects.
    pub unavailable_on: Option<Connection>,
}

/// Finds a provider and opens a watch, the QUIC stream on which that peer lists its logs. Waits without limit for the
/// author, and tries replicas meanwhile. The author goes first (`prefers_author`) unless it is in a backoff.
pub async fn find<E: PeerError + Send>(
    cx: &Context,
    query: &ProviderQuery<'_>,
    providers: &mut Providers,
) -> (Provider, Result<LogWatch, E>) {
    let reconnected = async {
        let Some(old) = &query.unavailable_on else { return pending().await };
        old.closed().await;
        cx.links.wait(&query.author).await;
    };
    tokio::select! {
        biased;
        () = reconnected => {}
        found = search(cx, query, providers) => return found,
    }
    // The author has reconnected, probably as a new process. `served` ends its backoff, so that dialling an unreachable
    // replica does not delay the return to it.
    if !providers.is_crowded(now_millis()) {
        providers.served(query.author);
    }
    search(cx, query, providers).await
}

async fn search<E: PeerError + Send>(
    cx: &Context,
    query: &ProviderQuery<'_>,
    providers: &mut Providers,
) -> (Provider, Result<LogWatch, E>) {
    let author = query.author;
    let mut timeout = if query.was_on_replica { Duration::ZERO } else { AUTHOR_TIMEOUT };
    loop {
        // A node that the author refuses stops forwarding the author's logs (`set_refused`). It tries no replicas: they
        // will refuse it too once they have the author's new grant, the signed statement of who may read.
        let refused = cx.links.is_refused_by(&author);
        if refused && cx.links.get(&author).is_none() {
            cx.grants.set_refused(author, true);
        }
        let mut replicas = if !refused { possible_replicas(cx, author) } else { BTreeSet::new() };
        let is_redirected = is_redirected(cx, author, providers);
        if is_redirected {
            // The author can serve too, so only advertisers of its logs are tried: those it has introduced, if any.
            replicas = redirect_targets(&replicas & &advertisers(cx, author), &introduced(cx, author));
        }
        let has_none = replicas.is_empty() || (is_redirected && !reaches_any(cx, &replicas).await);
        let author_first = has_none || providers.prefers_author(now_millis());
        if !author_first && let Some((provider, watch)) = try_replicas(cx, query, &replicas, providers).await {
            return (provider, Ok(watch));
        }
        if let Ok(connection) = tokio::time::timeout(timeout, cx.links.wait(&author)).await {
            let watch = LogWatch::open(cx, &connection, author, query.selection.clone()).await;
            if watch.is_ok() {
                cx.grants.set_refused(author, false);
            }
            return (Provider { peer: author, connection, has_others: !replicas.is_empty(), replica: None }, watch);
        }
        timeout = AUTHOR_TIMEOUT;
        let refused = cx.links.is_refused_by(&author);
        if author_first && !refused {
            tokio::select! {
                found = try_replicas(cx, query, &replicas, providers) => if let Some((provider, watch)) = found {
                    return (provider, Ok(watch));
                },
                _ = cx.links.wait(&author) => continue,
            }
        }
        // While the subscription `is_stuck` at a gap that no replica can fill, that is the more useful diagnostic.
        if !providers.is_stuck(now_millis()) {
            let reason = if refused { cx.refused_by(&author) } else { cx.not_connected(&author) };
            query.status.set_waiting(reason);
        }
    }
}

/// Whether the author is connected, and has redirected this node.
fn is_redirected(cx: &Context, author: PublicKey, providers: &Providers) -> bool {
    providers.is_crowded(now_millis()) && cx.links.get(&author).is_some()
}

/// Whether one of these peers connects within [`DIAL_TIMEOUT`]. The dials overlap, so that dead peers do not add up.
async fn reaches_any(cx: &Context, peers: &BTreeSet<PublicKey>) -> bool {
    let mut peers: Vec<_> = peers.iter().collect();
    peers.sort_by_key(|peer| distance(&cx.me, peer));
    let mut dials = FuturesUnordered::new();
    for (index, peer) in (0..).zip(peers) {
        dials.push(async move {
            tokio::time::sleep(DIAL_STAGGER * index).await;
            cx.links.connect_with_backoff(peer).await;
        });
    }
    matches!(tokio::time::timeout(Duration::from_millis(DIAL_TIMEOUT), dials.next()).await, Ok(Some(())))
}

/// Known or introduced peers that are connected or can be dialled.
pub fn possible_replicas(cx: &Context, author: PublicKey) -> BTreeSet<PublicKey> {
    let links = &cx.links;
    let introduced_peers = introduced(cx, author);
    let others =
        links.configured_peers().into_iter().chain(introduced_peers).filter(|peer| *peer != author && *peer != cx.me);
    others.filter(|peer| links.get(peer).is_some() || links.can_dial(peer)).collect()
}

fn introduced(cx: &Context, author: PublicKey) -> BTreeSet<PublicKey> {
    cx.gossip.introducer().map(|introducer| introducer.replicas(&author)).unwrap_or_default()
}

fn advertisers(cx: &Context, author: PublicKey) -> BTreeSet<PublicKey> {
    cx.gossip.advertiser().map(|advertiser| advertiser.replicas(&author)).unwrap_or_default()
}

/// Opens a watch on the first replica that can serve.
async fn try_replicas(
    cx: &Context,
    query: &ProviderQuery<'_>,
    replicas: &BTreeSet<PublicKey>,
    providers: &mut Providers,
) -> Option<(Provider, LogWatch)> {
    let started = Instant::now();
    for _ in 0..replicas.len() {
        let may_use_author = providers.is_crowded(now_millis()) || providers.prefers_author(now_millis());
        if may_use_author && started.elapsed() >= SEARCH_TIMEOUT && cx.links.get(&query.author).is_some() {
            return None;
        }
        let mut preferred = advertisers(cx, query.author);
        let mut timeout = CONNECT_TIMEOUT;
        if is_redirected(cx, query.author, providers) {
            preferred.retain(|peer| cx.links.get(peer).is_some());
            timeout = Duration::from_millis(DIAL_TIMEOUT);
        }
        let choice = providers.choose(replicas, &preferred, now_millis())?;
        let peer = choice.peer;
        let Ok(connection) = tokio::time::timeout(timeout, cx.links.connect_with_backoff(&peer)).await else {
            providers.failed(peer, now_millis());
            continue;
        };
        let preempted = author_returns(cx, query.author, providers.author_backoff(now_millis()));
        let selection = query.selection.clone();
        match LogWatch::open_on_replica::<ReplicaError>(cx, &connection, query.author, selection, preempted).await {
            Ok(watch) => {
                info!(
                    parent: query.status.span(),
                    code = "replica_selected",
                    peer = %peer,
                    "replicating from a replica because the author is unavailable or at its fan-out limit"
                );
                let is_redirect_target = providers.is_crowded(now_millis());
                let replica =
                    Some(Replica { grants: Arc::clone(&cx.grants), agreed: choice.agreed, is_redirect_target });
                // An author that has redirected is an alternative too.
                let has_others = replicas.len() > 1 || is_redirect_target;
                return Some((Provider { peer, connection, has_others, replica }, watch));
            }
            Err(ReplicaError::Stream(error)) if error.is_violation() => {
                reject(query.status, peer, &connection, &error);
                providers.ban(peer, now_millis());
            }
            Err(error) => {
                debug!(parent: query.status.span(), %peer, %error, "replica cannot serve this subscription");
                providers.failed(peer, now_millis());
            }
        }
    }
    None
}

/// Reports a replica's protocol violation, and closes the connection.
pub fn reject(status: &EntryStatus, peer: PublicKey, connection: &Connection, error: &StreamError) {
    status.count_rejection(Rejection::Protocol, &Diagnostic::from(error));
    warn!(
        parent: status.span(),
        code = "peer_data_rejected",
        peer = %peer,
        %error,
        "rejected invalid data from a peer and closed the connection; check that peer's version and log"
    );
    stream::close(connection, error.code());
}

/// Completes when the author's backoff is over and it is connected.
fn author_returns(cx: &Context, author: PublicKey, backoff_ms: u64) -> Preemption {
    let links = cx.links.clone();
    Box::pin(async move {
        tokio::time::sleep(Duration::from_millis(backoff_ms)).await;
        links.wait(&author).await;
    })
}

#[derive(Debug, Error)]
enum ReplicaError {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    PeerTimeout(#[from] PeerTimeout),
}
