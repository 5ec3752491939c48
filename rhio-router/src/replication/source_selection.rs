//! Finds whom to ask for an author's logs: the author, else a node that holds them. [`Providers`] decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::apply::Conceded;
use rhio_core::charter::Offer;
use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::providers::{Gap, Providers};
use rhio_core::wire::Interest;
use rhio_net::connection::Connection;
use rhio_net::stream::{self, StreamError};
use thiserror::Error;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::context::Context;
use super::grants::Grants;
use super::log_watch::{Event, LogWatch};
use crate::runtime::clock::now_millis;
use crate::runtime::timeouts::PeerTimeout;
use crate::status::diagnostic::Diagnostic;
use crate::status::{EntryStatus, Rejection};

/// How long an author may be out of reach before others are asked, and before that is worth a word.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long a connection with a holder may take to come about.
pub const REACH: Duration = Duration::from_secs(5);
/// How long holders are tried, one after the other, before an author is asked again that can be.
const DETOUR: Duration = Duration::from_secs(10);
/// How long a holder may have nothing new before it is looked at whether another one has more.
const TURN: Duration = Duration::from_secs(10);
/// The same when no other one is known.
const LONG_TURN: Duration = Duration::from_secs(60);

/// Who feeds a subscription.
#[derive(Clone)]
pub struct Provider {
    /// Which node.
    pub peer: PublicKey,
    /// The connection with it.
    pub connection: Connection,
    /// Others may hold the author's logs too.
    pub has_others: bool,
    holder: Option<Holder>,
}

/// What counts of a holder's word.
#[derive(Clone)]
struct Holder {
    grants: Arc<Grants>,
    /// What nobody has who can be asked.
    agreed: Option<Gap>,
    /// It is asked because the author serves enough others.
    spares_author: bool,
}

impl Provider {
    /// Whether it is not the author itself.
    pub fn is_holder(&self) -> bool {
        self.holder.is_some()
    }

    /// Whether it is a holder that is asked although the author could be.
    pub fn spares_author(&self) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.spares_author)
    }

    /// What counts as gone of a log; `None` when the author itself is asked, whose word is enough.
    pub fn conceded(&self, log: &LogDescriptor) -> Option<Conceded> {
        let Holder { grants, agreed, .. } = self.holder.as_ref()?;
        let id = log.id();
        let charter = grants.get(log.author, Offer::of(log).name());
        let terms = charter.as_ref().and_then(|charter| charter.said().terms(log.author, id));
        let before = agreed.filter(|gap| gap.log == id).map_or_else(Default::default, |gap| gap.until);
        Some(Conceded { trimmed: terms.map(|terms| terms.trimmed).unwrap_or_default(), before })
    }

    /// How long it may have nothing new. An author may for ever.
    pub fn turn(&self) -> Option<Duration> {
        self.is_holder().then_some(if self.has_others { TURN } else { LONG_TURN })
    }
}

/// What somebody is asked for.
pub struct Wanted<'a> {
    /// Whose logs.
    pub author: PublicKey,
    /// Which of them.
    pub interest: Interest,
    /// Who wants them.
    pub status: &'a EntryStatus,
    /// The author was away a moment ago.
    pub is_away: bool,
}

/// Whom to ask, and the first answer. Waits for the author as long as it takes; while it is away, or can't serve, nodes
/// that hold its logs are asked.
pub async fn find<E>(cx: &Context, wanted: &Wanted<'_>, providers: &mut Providers) -> (Provider, Result<LogWatch, E>)
where
    E: From<StreamError> + From<PeerTimeout> + Send,
{
    let author = wanted.author;
    let mut patience = if wanted.is_away { Duration::ZERO } else { PATIENCE };
    loop {
        // Whom the author turns away gets nothing elsewhere either, as soon as others have heard of it. While the author is
        // away they know better who may read.
        let refused = cx.links.is_refused_by(&author);
        if refused && cx.links.get(&author).is_none() {
            cx.grants.set_refused(author, true);
        }
        let mut holders = if !refused { holders(cx, author) } else { BTreeSet::new() };
        if providers.is_crowded(now_millis()) && cx.links.get(&author).is_some() {
            // It would serve as well: there is no point in asking whoever says nothing.
            holders.retain(|peer| claimants(cx, author).contains(peer));
        }
        let author_first = holders.is_empty() || providers.prefers_author(now_millis());
        if !author_first && let Some((provider, watch)) = ask_holders(cx, wanted, &holders, providers).await {
            return (provider, Ok(watch));
        }
        if let Ok(connection) = tokio::time::timeout(patience, cx.links.wait(&author)).await {
            let watch = LogWatch::open(cx, &connection, author, wanted.interest.clone()).await;
            if watch.is_ok() {
                cx.grants.set_refused(author, false);
            }
            return (Provider { peer: author, connection, has_others: !holders.is_empty(), holder: None }, watch);
        }
        patience = PATIENCE;
        let refused = cx.links.is_refused_by(&author);
        if author_first && !refused {
            tokio::select! {
                found = ask_holders(cx, wanted, &holders, providers) => if let Some((provider, watch)) = found {
                    return (provider, Ok(watch));
                },
                _ = cx.links.wait(&author) => continue,
            }
        }
        // What is missing, and that nobody has it, says more than that the author is away.
        if !providers.is_stuck(now_millis()) {
            wanted.status.waiting(cx.unreached(&author, refused));
        }
    }
}

/// Nodes that are known, or that the author has named, and that can be asked.
pub fn holders(cx: &Context, author: PublicKey) -> BTreeSet<PublicKey> {
    let links = &cx.links;
    let named = cx.gossip.inviting().map(|inviting| inviting.holders(&author)).unwrap_or_default();
    let others = links.known().into_iter().chain(named).filter(|peer| *peer != author && *peer != cx.me);
    others.filter(|peer| links.get(peer).is_some() || links.can_dial(peer)).collect()
}

/// Those that say to hold something of the author's.
fn claimants(cx: &Context, author: PublicKey) -> BTreeSet<PublicKey> {
    cx.gossip.claiming().map(|claiming| claiming.holders(&author)).unwrap_or_default()
}

/// The first of them that has something.
async fn ask_holders(
    cx: &Context,
    wanted: &Wanted<'_>,
    holders: &BTreeSet<PublicKey>,
    providers: &mut Providers,
) -> Option<(Provider, LogWatch)> {
    let begun = Instant::now();
    for _ in 0..holders.len() {
        let may_ask = providers.is_crowded(now_millis()) || providers.prefers_author(now_millis());
        if may_ask && begun.elapsed() >= DETOUR && cx.links.get(&wanted.author).is_some() {
            return None;
        }
        let choice = providers.choose(holders, &claimants(cx, wanted.author), now_millis())?;
        let peer = choice.peer;
        let reached = tokio::time::timeout(REACH, cx.links.reach(&peer)).await;
        let Ok(connection) = reached else {
            providers.failed(peer, now_millis());
            continue;
        };
        let over = author_is_back(cx, wanted.author, providers.author_rests(now_millis()));
        match LogWatch::seek::<Unserved>(cx, &connection, (wanted.author, wanted.interest.clone()), over).await {
            Ok(watch) => {
                info!(
                    parent: wanted.status.span(),
                    code = "replica_selected",
                    peer = %peer,
                    "replicating from a replica because the author is unavailable or at its fan-out limit"
                );
                let spares_author = providers.is_crowded(now_millis());
                let holder = Some(Holder { grants: Arc::clone(&cx.grants), agreed: choice.agreed, spares_author });
                // An author that only has enough readers can be asked as well.
                let has_others = holders.len() > 1 || spares_author;
                return Some((Provider { peer, connection, has_others, holder }, watch));
            }
            Err(Unserved::Stream(error)) if error.is_violation() => {
                wanted.status.refused(Rejection::Protocol, &Diagnostic::from(&error));
                warn!(
                    parent: wanted.status.span(),
                    code = "peer_data_rejected",
                    peer = %peer,
                    %error,
                    "rejected invalid data from a peer and closed the connection; check that peer's version and log"
                );
                stream::close(&connection, error.code());
                providers.lied(peer, now_millis());
            }
            Err(unserved) => {
                debug!(
                    parent: wanted.status.span(),
                    peer = %peer,
                    error = %unserved,
                    "replica cannot serve this subscription"
                );
                providers.failed(peer, now_millis());
            }
        }
    }
    None
}

/// Happens when the author can be asked, but not within so many milliseconds.
fn author_is_back(cx: &Context, author: PublicKey, rests: u64) -> Event {
    let links = cx.links.clone();
    Box::pin(async move {
        tokio::time::sleep(Duration::from_millis(rests)).await;
        links.wait(&author).await;
    })
}

/// Why a node does not serve what it was asked for.
#[derive(Debug, Error)]
enum Unserved {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    PeerTimeout(#[from] PeerTimeout),
}
