//! Waits for the other site of a bucket with `mirror` to apply this site's deletes. Its catalog does not list its copies,
//! so no comparison with that finds the ones that remain.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rhio_core::backoff::Backoff;
use rhio_objects_proto::subscriber::transfer_plan::MAX_DELETE_DELAY_MS;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::services::{CallError, PeerRequestError, Service};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, STALL_TIMEOUT, originals};
use rhio_objects::context::Context;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::mirror::{CatalogCut, DeleteStatus, DeleteStatusRequest, HoldTimer};

const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), POLL_INTERVAL);
/// Longer than the other site delays deletes to recognise a mass delete.
const APPLY_TIMEOUT: Duration = Duration::from_millis(MAX_DELETE_DELAY_MS + 10_000);
const NO_PUBLICATION: &str =
    "the other site may keep objects that were deleted here, because this site does not publish the bucket";

/// Publishes this site's changes, and waits until the other site has applied the deletes among them. Returns the end of
/// those changes, if this site publishes the bucket.
pub async fn await_applied(
    cx: &Context,
    subscription: &BucketSubscription,
    progress: &Progress,
) -> Result<Option<CatalogCut>> {
    if !subscription.is_exact_mirror() {
        return Ok(None);
    }
    let mut request = DeleteStatusRequest { buckets: subscription.bucket_pair(), cut: None };
    let mut started = Instant::now();
    let mut responded_at = started;
    let mut hold = HoldTimer::default();
    let mut delays = POLL_BACKOFF.start();
    loop {
        // A pattern takes seconds to publish a new bucket.
        if request.cut.is_none()
            && let Some(cut) = originals::publish(cx, subscription, progress).await?
        {
            request.cut = Some(cut);
            started = Instant::now();
            responded_at = started;
        }
        progress.phase("waiting for the other site's deletes", None);
        match DeleteStatus::call(&cx.replication, &subscription.author, &request).await {
            Ok(response) => {
                let Some(problem) = response.problem() else { return Ok(request.cut) };
                responded_at = Instant::now();
                if let Some(held) = hold.observe(&response, responded_at) {
                    bail!(held);
                }
                ensure!(
                    started.elapsed() < APPLY_TIMEOUT,
                    if request.cut.is_some() { problem } else { NO_PUBLICATION }
                );
            }
            Err(CallError::NoResponse(PeerRequestError::NotConnected)) => bail!("the author is not connected"),
            Err(error) => ensure!(
                responded_at.elapsed() < STALL_TIMEOUT,
                "the other site does not report this site's deletes ({error}); run 'rhio status' there"
            ),
        }
        sleep(delays.next_delay()).await;
    }
}
