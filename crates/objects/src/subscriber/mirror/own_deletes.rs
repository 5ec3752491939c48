//! Reports in a standby's status that the other site has not applied the standby's own deletes. A planned move would
//! refuse that. It sends no request once the other site has applied this node's whole catalog.

use std::convert::Infallible;
use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_core::objects::succession::SiteRole;
use rhio_replication::services::{CallError, PeerRequestError, Service};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep};

use crate::subscription::mirror::{CatalogCut, DeleteStatus, DeleteStatusRequest, HoldTimer, UNAPPLIED};
use crate::writer::destination::Destination;

const NOTICE: &str = "own deletes";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(POLL_INTERVAL, Duration::from_secs(10));
/// How long changes may stay unapplied, without a hold, before the status shows it.
const NOTICE_DELAY: Duration = Duration::from_secs(60);

pub async fn run(destination: &Destination) -> Infallible {
    let mut applied = None;
    loop {
        sleep(POLL_INTERVAL).await;
        if let Some(cut) = catalog_end(destination).filter(|cut| Some(*cut) != applied) {
            applied = await_applied(destination, cut).await.then_some(cut);
        }
        destination.subscription.notices.clear(NOTICE);
    }
}

/// `None` unless this site is a standby that publishes the bucket.
fn catalog_end(destination: &Destination) -> Option<CatalogCut> {
    let Destination { cx, subscription, .. } = destination;
    let is_standby = cx.registry.role() == SiteRole::Standby;
    let publication = cx.registry.publication(subscription.bucket.name()).filter(|_| is_standby)?;
    publication.view().borrow().as_ref().map(|end| CatalogCut { log: end.log, entries: end.total.items })
}

/// Returns false if the site's role changes first, or this node starts a new catalog.
async fn await_applied(destination: &Destination, cut: CatalogCut) -> bool {
    let Destination { cx, subscription, .. } = destination;
    let request = DeleteStatusRequest { buckets: subscription.bucket_pair(), cut: Some(cut) };
    let mut pending_since = None;
    let mut hold = HoldTimer::default();
    let mut delays = BACKOFF.start();
    while catalog_end(destination).is_some_and(|end| end.log == cut.log) {
        let response = DeleteStatus::call(&cx.replication, &subscription.author, &request).await;
        match response.map(|response| response.unapplied) {
            Ok(Some(deletes)) if deletes.is_empty() => return true,
            Ok(Some(deletes)) => {
                let now = Instant::now();
                let is_overdue = now - *pending_since.get_or_insert(now) >= NOTICE_DELAY;
                if let Some(problem) = hold.observe(deletes, now).or_else(|| is_overdue.then(|| UNAPPLIED.to_owned())) {
                    subscription.notices.record(NOTICE, &Diagnostic::new(ErrorCode::DeletesPending, problem));
                }
            }
            Ok(None) | Err(CallError::NoResponse(PeerRequestError::Unsupported)) => subscription.notices.clear(NOTICE),
            // The subscription itself reports an author that does not respond.
            Err(_) => {}
        }
        sleep(delays.next_delay()).await;
    }
    false
}
