//! Redirects a stream's subscribers to replicas when the author already serves `max_direct` subscribers itself. It runs
//! while a subscriber watches the log list.
//!
//! The subscriber gets the replicas' addresses, their availability advertisements, and then a refusal.
//! [`rhio_core::sources::redirect`] chooses the replicas.

use std::sync::Arc;

use rhio_core::id::{LogId, PublicKey};
use rhio_core::peers::limits::REDIRECT_INTERVAL;
use rhio_core::sources::redirect::{RedirectRequest, ReplicaCoverage};
use rhio_core::subject::Filter;
use rhio_core::wire::{CloseCode, Frame};
use rhio_net::links::Incoming;
use rhio_replication::forwarding::redirect::{Introduced, candidates, grant_delay, introduce};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::runtime::timeouts::{RESPONSE_TIMEOUT, within};
use rhio_replication::session_error::SessionError;
use tokio::time::Instant;
use tracing::info;

use crate::{Context, Publication};

/// Decides periodically whether to redirect one subscriber.
#[derive(Debug)]
pub struct RedirectCheck {
    /// `None` if the subscriber is never redirected.
    next: Option<Instant>,
}

impl RedirectCheck {
    /// For a subscriber that a replica already serves.
    pub const NEVER: Self = Self { next: None };

    /// The first check is due immediately.
    pub fn periodic() -> Self {
        Self { next: Some(Instant::now()) }
    }

    /// Redirects the subscriber if a check is due and every publication has replicas for it. Returns whether it did.
    pub async fn redirect(
        &mut self,
        cx: &Context,
        incoming: &mut Incoming,
        publications: &[Arc<Publication>],
        filter: &Filter,
    ) -> Result<bool, SessionError> {
        if self.next.is_none_or(|next| Instant::now() < next) {
            return Ok(false);
        }
        let peer = incoming.peer;
        let scope = filter.as_str();
        // `fall_back` marks each redirected subscriber for a while, and `is_direct` reads that mark. One that returns
        // with it has found no replica, and stays for the whole session.
        let is_back = publications.iter().any(|of| of.redirects.with(|policy, now| policy.is_direct(peer, scope, now)));
        self.next = (!is_back).then(|| Instant::now() + REDIRECT_INTERVAL);
        let targets: Option<Vec<_>> = publications.iter().map(|of| replicas(cx, of, peer, filter)).collect();
        let Some(targets) = targets.filter(|targets| !targets.is_empty()) else { return Ok(false) };

        // The replicas need time to receive the signed grant that admits this subscriber.
        let delays = publications.iter().filter_map(|of| of.grant()).map(|grant| grant_delay(&grant));
        tokio::time::sleep(delays.max().unwrap_or_default()).await;
        for (publication, (log, replicas)) in publications.iter().zip(targets) {
            publication.redirects.with(|policy, now| policy.fall_back(peer, scope, now));
            info!(
                parent: publication.status.span(),
                code = "subscriber_redirected",
                peer = %peer,
                replicas = replicas.len(),
                "publication is at 'max_direct'; redirected a subscriber to replicas"
            );
            introduce(&cx.replication, incoming, &publication.access_list, &replicas, &mut Introduced::new()).await?;
            let advertisements =
                cx.replication.gossip.advertiser().map(|all| all.best_replicas(log, |by, _| replicas.contains(by)));
            for advertisement in advertisements.unwrap_or_default() {
                let frame = Frame::Claim(advertisement.raw().clone());
                within::<_, SessionError>(RESPONSE_TIMEOUT, incoming.writer.send(&frame)).await?;
            }
        }
        let reason = "the author is at its fan-out limit; replicate from a replica".to_owned();
        let refusal = Frame::Refused { code: CloseCode::Crowded, reason };
        within::<_, SessionError>(RESPONSE_TIMEOUT, incoming.writer.send(&refusal)).await?;
        Ok(true)
    }
}

/// The live log and the replicas that should serve it to this subscriber; `None` if the author should.
fn replicas(
    cx: &Context,
    publication: &Publication,
    subscriber: PublicKey,
    filter: &Filter,
) -> Option<(LogId, Vec<PublicKey>)> {
    // A work-queue or interest stream deletes a message once its direct subscribers have it.
    let live = publication.logs().borrow().live.clone().filter(|live| !live.source.is_queue())?;
    let whole = live.progress().borrow().tail.total;
    let access_list = &publication.access_list;
    let readers = candidates(&cx.replication, access_list, live.log, |other, advertised| {
        // A reader qualifies if it subscribes to all of these subjects, and advertises nearly the `whole` log.
        let covers = [filter, &publication.filter].into_iter().any(|wanted| access_list.covers(&other.peer, wanted));
        if covers { ReplicaCoverage::of_stream(advertised, whole) } else { ReplicaCoverage::Lacking }
    });
    let is_granted = publication.grant().is_some_and(|grant| grant.statement().admits(&subscriber, now_millis()));
    let request =
        RedirectRequest { subscriber, scope: filter.as_str(), is_granted, max_direct: publication.max_direct() };
    let replicas = publication.redirects.with(|policy, now| policy.replicas(request, readers, now));
    (!replicas.is_empty()).then_some((live.log, replicas))
}
