//! Reports in a standby's status that the other site has not applied the standby's own deletes. A planned move would
//! refuse that. It sends no request once the other site has applied this node's whole catalog.

use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_objects_proto::succession::SiteRole;
use rhio_replication::services::Service;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep};

use crate::subscription::mirror::{CatalogCut, DeleteStatus, DeleteStatusRequest, HoldTimer};
use crate::writer::destination::Destination;

const NOTICE: &str = "own deletes";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(POLL_INTERVAL, Duration::from_secs(10));
/// How long changes may stay unapplied, without a hold, before the status shows it.
const NOTICE_DELAY: Duration = Duration::from_secs(60);

pub async fn run(destination: &Destination) -> ! {
    let mut applied = None;
    loop {
        sleep(POLL_INTERVAL).await;
        if let Some(cut) = catalog_end(destination).filter(|cut| Some(*cut) != applied) {
            applied = await_applied(destination, cut).await.then_some(cut);
        }
        destination.subscription.notices.clear(NOTICE);
    }
}

/// `None` unless this site is a standby that publishes the bucket, and follows deletes.
fn catalog_end(destination: &Destination) -> Option<CatalogCut> {
    let Destination { cx, subscription, .. } = destination;
    let is_checked = cx.registry.role() == SiteRole::Standby && subscription.is_exact_mirror();
    let publication = cx.registry.publication(subscription.bucket.name()).filter(|_| is_checked)?;
    publication.view().borrow().as_ref().map(CatalogCut::from)
}

/// Returns false if the site's role changes first, or this node starts a new catalog.
async fn await_applied(destination: &Destination, cut: CatalogCut) -> bool {
    let Destination { cx, subscription, .. } = destination;
    let request = DeleteStatusRequest { buckets: subscription.bucket_pair(), cut: Some(cut) };
    let mut pending_since = None;
    let mut hold = HoldTimer::default();
    let mut delays = BACKOFF.start();
    while catalog_end(destination).is_some_and(|end| end.log == cut.log) {
        let notice = match DeleteStatus::call(&cx.replication, &subscription.author, &request).await {
            Ok(response) => {
                let Some(problem) = response.problem() else { return true };
                let is_overdue = pending_since.get_or_insert_with(Instant::now).elapsed() >= NOTICE_DELAY;
                hold.observe(&response, Instant::now()).or_else(|| is_overdue.then(|| problem.to_owned()))
            }
            // The subscription itself reports an author that does not respond.
            Err(_) => None,
        };
        if let Some(notice) = notice {
            subscription.notices.record(NOTICE, &Diagnostic::new(ErrorCode::DeletesPending, notice));
        }
        sleep(delays.next_delay()).await;
    }
    false
}
