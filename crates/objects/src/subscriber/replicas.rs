//! Watches other subscribers of a bucket (replicas), so that content can come from several peers. Each reports which
//! entries of the author's catalog, the log of the bucket's changes, it has stored.
//!
//! Connected peers that advertise the catalog are always watched, and so are those that a busy author has referred this
//! node to. With a large backlog, or while the author is unreachable, every known peer is dialled as well.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rhio_core::id::PublicKey;
use rhio_core::object::sizes::LARGE_CONTENT;
use rhio_core::sources::providers::distance;
use rhio_core::wire::Interest;
use rhio_objects_proto::subscriber::transfer_plan::Lag;
use rhio_replication::client::log_watch::LogWatch;
use rhio_replication::client::source_selection::{CONNECT_TIMEOUT, Provider, possible_replicas, reject};
use tokio::time::Instant;
use tracing::debug;

use super::error::SubscribeError;
use crate::context::Context;
use crate::subscription::BucketSubscription;

/// Replicas that are watched concurrently. Those that the author names have as many slots again.
const MAX_WATCHED: usize = 8;
const LARGE_BACKLOG: u64 = 64;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a peer without the catalog is watched again.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long the search for replicas continues after the backlog is gone.
const LINGER: Duration = Duration::from_secs(30);

fn is_large(lag: &Lag) -> bool {
    lag.objects >= LARGE_BACKLOG || lag.bytes >= LARGE_CONTENT
}

/// Watches replicas for one session, and records what they store in `sources`, from which downloads choose a peer.
/// `provider` is the peer that serves the catalog. If none of the replicas that the author has referred this node to
/// can serve, it falls back to the author, once per referral.
pub(super) async fn run(cx: &Context, subscription: &BucketSubscription, provider: &Provider) -> ! {
    let sources = &subscription.sources;
    let mut backlog = subscription.backlog.subscribe();
    let mut watches = FuturesUnordered::new();
    let mut fallbacks = FuturesUnordered::new();
    let mut watched: BTreeSet<PublicKey> = BTreeSet::new();
    let mut failed_at: BTreeMap<PublicKey, Instant> = BTreeMap::new();
    let mut referred: Vec<PublicKey> = Vec::new();
    let mut backlog_at: Option<Instant> = None;
    // A shard's members divide the bucket's keys among themselves, so all are needed. So may be a peer that is leaving.
    let shard = subscription.shard();
    let mut needed: BTreeSet<PublicKey> = shard.iter().flat_map(|shard| shard.members()).copied().collect();
    loop {
        let lag = *backlog.borrow_and_update();
        backlog_at.take_if(|at| at.elapsed() > LINGER);
        if provider.is_replica() || is_large(&lag) || (backlog_at.is_some() && lag.objects > 0) {
            backlog_at = Some(Instant::now());
        }
        let before = std::mem::replace(&mut referred, sources.referred());
        // A peer may have refused only because it did not have the author's list of readers yet.
        let is_newly_named = |peer: &PublicKey| referred.contains(peer) && !before.contains(peer);
        let delay =
            |peer: &PublicKey| if lag.objects > 0 && needed.contains(peer) { POLL_INTERVAL } else { RETRY_DELAY };
        failed_at.retain(|peer, at| at.elapsed() < delay(peer) && !is_newly_named(peer));
        for peer in candidates(cx, subscription, &referred, backlog_at.is_some()) {
            let max = if referred.contains(&peer) { 2 * MAX_WATCHED } else { MAX_WATCHED };
            let is_usable = peer != provider.peer && !failed_at.contains_key(&peer) && !sources.is_banned(&peer);
            if is_usable && (watched.len() < max + needed.len() || needed.contains(&peer)) && watched.insert(peer) {
                watches.push(watch(cx, subscription, peer));
            }
        }
        if sources.falls_back(&watched) {
            fallbacks.push(fall_back(cx, subscription, provider));
        }
        tokio::select! {
            Some((peer, has_served)) = watches.next() => {
                needed.extend((has_served && shard.is_some()).then_some(peer));
                watched.remove(&peer);
                failed_at.insert(peer, Instant::now());
            }
            Some(()) = fallbacks.next() => {}
            () = sources.referral_changed() => {}
            () = async { drop(backlog.wait_for(is_large).await) }, if backlog_at.is_none() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Requests that the author serve this subscriber directly, by opening a watch that it does not redirect.
async fn fall_back(cx: &Context, subscription: &BucketSubscription, author: &Provider) {
    debug!(parent: subscription.status.span(), "no replica can serve the bucket; falling back to the author");
    let interest = Interest::Bucket(subscription.remote.clone());
    // The response is empty. An author that misses the request, or predates it, falls back after its own timeout.
    let _ =
        LogWatch::open_without_redirect::<SubscribeError>(&cx.replication, &author.connection, author.peer, interest)
            .await;
}

/// Peers to watch: those that advertise the catalog first, in an order of this reader's own to spread the load. With `all`,
/// also those that advertise nothing or are not connected.
fn candidates(cx: &Context, subscription: &BucketSubscription, referred: &[PublicKey], all: bool) -> Vec<PublicKey> {
    let gossip = cx.replication.gossip.advertiser().zip(subscription.catalog());
    let advertisers = gossip.map(|(gossip, log)| gossip.replicas_of(log)).unwrap_or_default();
    let is_wanted = |peer: &PublicKey| {
        all || referred.contains(peer) || (advertisers.contains(peer) && cx.replication.links.get(peer).is_some())
    };
    let mut found: Vec<_> =
        possible_replicas(&cx.replication, subscription.author).into_iter().filter(is_wanted).collect();
    found.sort_by_cached_key(|peer| (!advertisers.contains(peer), distance(&cx.me, peer)));
    found
}

/// Tracks what a peer has, until it leaves or has nothing. Returns the peer, and whether it had the catalog.
async fn watch(cx: &Context, subscription: &BucketSubscription, peer: PublicKey) -> (PublicKey, bool) {
    let Ok(connection) = tokio::time::timeout(CONNECT_TIMEOUT, cx.replication.links.connect_with_backoff(&peer)).await
    else {
        return (peer, false);
    };
    let mut has_served = false;
    let watching = async {
        let interest = Interest::Bucket(subscription.remote.clone());
        let author = subscription.author;
        let never = Box::pin(pending());
        let mut watch =
            LogWatch::open_on_replica::<SubscribeError>(&cx.replication, &connection, author, interest, never).await?;
        loop {
            if let Some(state) = watch.next().await?.first() {
                subscription.sources.join(peer, &connection, state);
                has_served = true;
            }
        }
    };
    let Err(failure): Result<!, SubscribeError> = watching.await;
    match &failure {
        SubscribeError::Stream(error) if error.is_violation() => {
            reject(&subscription.status, peer, &connection, error);
            subscription.sources.ban(peer);
        }
        _ => {
            debug!(parent: subscription.status.span(), peer = %peer, error = %failure, "replica stopped serving the bucket")
        }
    }
    subscription.sources.leave(&peer);
    (peer, has_served)
}
