//! Keeps in touch with nodes that have an author's objects too, so that content comes from several of them.
//!
//! Whoever says to have the catalog, and is connected anyway, is listened to all the time: what it has is known then when
//! something is lacking here, and no object waits for a question. When there is much to bring, and for as long as the author
//! itself is away, everybody else who is known is asked as well, which may take a connection. Those that the author
//! refers this reader to are always asked.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rhio_core::catalog::landing::Lag;
use rhio_core::fan_out::LARGE_CONTENT;
use rhio_core::id::PublicKey;
use rhio_core::providers::distance;
use rhio_core::wire::Interest;
use rhio_net::stream;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::error::SubscribeError;
use crate::objects::context::Context;
use crate::objects::subscription::BucketSubscription;
use crate::replication::log_watch::LogWatch;
use crate::replication::source_selection::{Provider, REACH, holders};
use crate::status::Rejection;
use crate::status::diagnostic::Diagnostic;

/// Nodes that are kept in touch with at once. For those that the author refers to there are as many places more.
const MOST: usize = 8;
/// From so much on everybody is asked: objects, and bytes.
const MUCH: (u64, u64) = (64, LARGE_CONTENT);
/// How often it is looked at whom else there is.
const LOOK: Duration = Duration::from_secs(2);
/// How long a node is not asked again that has nothing.
const REST: Duration = Duration::from_secs(30);
/// How long others are looked for when nothing is lacking any more.
const LINGER: Duration = Duration::from_secs(30);

fn is_much(lag: &Lag) -> bool {
    lag.objects >= MUCH.0 || lag.bytes >= MUCH.1
}

/// Keeps in touch with them.
pub(super) async fn keep(cx: &Context, subscription: &BucketSubscription, provider: &Provider) -> Infallible {
    let mut lack = subscription.lack.subscribe();
    let mut company = FuturesUnordered::new();
    let mut together: BTreeSet<PublicKey> = BTreeSet::new();
    let mut resting: BTreeMap<PublicKey, Instant> = BTreeMap::new();
    // When there was last much to bring, or something left of it.
    let mut needed: Option<Instant> = None;
    loop {
        let lacking = *lack.borrow_and_update();
        needed.take_if(|since| since.elapsed() > LINGER);
        if provider.is_holder() || is_much(&lacking) || (needed.is_some() && lacking.objects > 0) {
            needed = Some(Instant::now());
        }
        resting.retain(|_, since| since.elapsed() < REST);
        let referred = subscription.sources.referred();
        for peer in candidates(cx, subscription, &referred, needed.is_some()) {
            let most = if referred.contains(&peer) { 2 * MOST } else { MOST };
            let is_free =
                peer != provider.peer && !resting.contains_key(&peer) && !subscription.sources.has_lied(&peer);
            if is_free && together.len() < most && together.insert(peer) {
                company.push(hear(cx, subscription, peer));
            }
        }
        tokio::select! {
            Some(left) = company.next() => {
                together.remove(&left);
                resting.insert(left, Instant::now());
            }
            () = async { drop(lack.wait_for(is_much).await) }, if needed.is_none() => {}
            () = tokio::time::sleep(LOOK) => {}
        }
    }
}

/// Who may have the author's objects, the likeliest first, else in an order that is another one for each reader: not all of
/// them are to ask the same few. `all` are also those that say nothing, or have to be dialled.
fn candidates(cx: &Context, subscription: &BucketSubscription, referred: &[PublicKey], all: bool) -> Vec<PublicKey> {
    let claiming = cx.replication.gossip.claiming().zip(subscription.catalog());
    let claimants = claiming.map(|(claiming, log)| claiming.holders_of(log)).unwrap_or_default();
    let is_asked = |peer: &PublicKey| {
        all || referred.contains(peer) || (claimants.contains(peer) && cx.replication.links.get(peer).is_some())
    };
    let mut found: Vec<_> = holders(&cx.replication, subscription.author).into_iter().filter(is_asked).collect();
    found.sort_by_cached_key(|peer| (!claimants.contains(peer), distance(&cx.me, peer)));
    found
}

/// Hears from a node what it has, until it leaves or has nothing. Returns which one it was.
async fn hear(cx: &Context, subscription: &BucketSubscription, peer: PublicKey) -> PublicKey {
    if let Ok(connection) = tokio::time::timeout(REACH, cx.replication.links.reach(&peer)).await {
        let wanted = (subscription.author, Interest::Bucket(subscription.remote.clone()));
        let listening = async {
            let mut watch =
                LogWatch::seek::<SubscribeError>(&cx.replication, &connection, wanted, Box::pin(pending())).await?;
            loop {
                if let Some(state) = watch.next().await?.first() {
                    subscription.sources.join(peer, &connection, state);
                }
            }
        };
        let outcome: Result<Infallible, SubscribeError> = listening.await;
        let Err(failure) = outcome;
        match &failure {
            SubscribeError::Stream(error) if error.is_violation() => {
                subscription.status.refused(Rejection::Protocol, &Diagnostic::from(error));
                warn!(
                    parent: subscription.status.span(),
                    code = "peer_data_rejected",
                    peer = %peer,
                    %error,
                    "rejected invalid data from a peer and closed the connection; check that peer's version and log"
                );
                subscription.sources.lied(peer);
                stream::close(&connection, error.code());
            }
            _ => {
                debug!(
                    parent: subscription.status.span(),
                    peer = %peer,
                    error = %failure,
                    "replica stopped serving the bucket"
                )
            }
        }
        subscription.sources.leave(&peer);
    }
    peer
}
