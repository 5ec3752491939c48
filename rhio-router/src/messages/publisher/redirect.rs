//! Sends readers to nodes that hold a publication's log, when this one serves enough of them itself: what leaves the author
//! does not grow with the number of its readers.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use rhio_core::claims::SignedClaim;
use rhio_core::fan_out::is_enough;
use rhio_core::id::PublicKey;
use rhio_core::subject::Filter;
use rhio_core::wire::{CloseCode, Frame};
use rhio_net::links::Incoming;
use tokio::time::Instant;

use crate::messages::context::Context;
use crate::messages::publication::Publication;
use crate::replication::introductions::{Introduced, introduce};
use crate::replication::readership::Reader;
use crate::replication::session_error::SessionError;
use crate::runtime::clock::now_millis;
use crate::runtime::timeouts::{RESPONSE_TIMEOUT, within};

/// How often it is looked whether a reader that is served is one too many. When an author starts, all of its readers come at
/// once, and none has said yet what it holds.
const LOOK: Duration = Duration::from_secs(10);
/// So many milliseconds after a charter was signed holders know whom it admits, and let them in.
const HEARD: u64 = 2_000;

/// When it is looked whether one reader is to ask others.
#[derive(Debug)]
pub struct Looks {
    /// `None`: not any more.
    next: Option<Instant>,
}

impl Looks {
    /// For one that asks others already.
    pub const NEVER: Self = Self { next: None };

    /// At once, and then now and then.
    pub fn begin() -> Self {
        Self { next: Some(Instant::now()) }
    }

    /// Tells a reader who else has what it asks for, if it is time to look and it is to ask them. Returns whether it is.
    ///
    /// # Errors
    /// When the reader does not read.
    pub async fn send_away(
        &mut self,
        cx: &Context,
        incoming: &mut Incoming,
        publications: &[Arc<Publication>],
        filter: &Filter,
    ) -> Result<bool, SessionError> {
        if self.next.is_none_or(|next| Instant::now() < next) {
            return Ok(false);
        }
        // Whoever comes back has found nobody, and stays.
        let is_back = |publication: &Arc<Publication>| {
            let fan_out = publication.fan_out.lock().unwrap_or_else(PoisonError::into_inner);
            fan_out.is_back((&incoming.peer, filter), now_millis())
        };
        let stays = publications.iter().any(is_back);
        self.next = (!stays).then(|| Instant::now() + LOOK);
        send_away(cx, incoming, publications, filter).await
    }
}

async fn send_away(
    cx: &Context,
    incoming: &mut Incoming,
    publications: &[Arc<Publication>],
    filter: &Filter,
) -> Result<bool, SessionError> {
    let peer = incoming.peer;
    let holders: Vec<_> = publications.iter().map(|publication| holders(cx, publication, (&peer, filter))).collect();
    // Whoever is served for one of them costs nothing more for the others.
    let is_crowded = |(publication, holders): (&Arc<Publication>, &Vec<Arc<SignedClaim>>)| {
        let others = earlier(publication, &peer).len();
        let mut fan_out = publication.fan_out.lock().unwrap_or_else(PoisonError::into_inner);
        !holders.is_empty() && fan_out.sends_away((&peer, filter), (others, publication.max_direct()), now_millis())
    };
    if publications.is_empty() || !publications.iter().zip(&holders).all(is_crowded) {
        return Ok(false);
    }
    tokio::time::sleep(until_heard(publications)).await;
    for (publication, claims) in publications.iter().zip(holders) {
        let holders: Vec<_> = claims.iter().map(|claim| claim.by()).collect();
        introduce(&cx.replication, incoming, &publication.readership, holders, &mut Introduced::new()).await?;
        for claim in claims {
            within::<_, SessionError>(RESPONSE_TIMEOUT, incoming.writer.send(&Frame::Claim(claim.raw().clone())))
                .await?;
        }
    }
    let reason = "the author is at its fan-out limit; replicate from a replica".to_owned();
    within::<_, SessionError>(
        RESPONSE_TIMEOUT,
        incoming.writer.send(&Frame::Refused { code: CloseCode::Crowded, reason }),
    )
    .await?;
    Ok(true)
}

/// How long it takes until holders have heard what this node said last of who may read.
fn until_heard(publications: &[Arc<Publication>]) -> Duration {
    let now = now_millis();
    // A version may be ahead of the clock, when that was set back; then it was said long ago.
    let ages = publications.iter().filter_map(|of| of.charter()).map(|charter| now.abs_diff(charter.said().version));
    Duration::from_millis(HEARD.saturating_sub(ages.min().unwrap_or(HEARD)))
}

/// The readers that were here before this one. Those stay, so that no two are sent to each other.
fn earlier(publication: &Publication, reader: &PublicKey) -> BTreeSet<PublicKey> {
    let readers = publication.readership.list();
    let place = |reader: &Reader| (reader.since, reader.peer);
    let own = readers.iter().find(|known| known.peer == *reader).map(place);
    let is_earlier = |known: &&Reader| known.peer != *reader && own.is_none_or(|own| place(known) < own);
    readers.iter().filter(is_earlier).map(|known| known.peer).collect()
}

/// What those readers say that this node goes on serving, and that have most of what this one wants of the log that is being
/// written. Of any others two might end up waiting for each other.
fn holders(cx: &Context, publication: &Publication, (reader, filter): (&PublicKey, &Filter)) -> Vec<Arc<SignedClaim>> {
    let may_forward = publication.charter().is_some_and(|charter| charter.said().admits(reader, now_millis()));
    // A queue's messages leave it when those who read from here have them.
    let live = publication.logs().borrow().live.clone().filter(|live| may_forward && !live.source.is_queue());
    let (Some(live), Some(claiming)) = (live, cx.replication.gossip.claiming()) else { return Vec::new() };
    let whole = live.progress().borrow().tail.total;
    let served = earlier(publication, reader);
    let has_all = |by: &PublicKey| {
        [filter, &publication.filter].into_iter().any(|wanted| publication.readership.gets_all(by, wanted))
    };
    claiming.others(live.log, |by, claim| {
        by != reader && served.contains(by) && has_all(by) && is_enough(claim.total, whole)
    })
}
