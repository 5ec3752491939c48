//! Has the author list its bucket and publish the changes. Otherwise its catalog may be hours behind the bucket.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rhio_core::backoff::Backoff;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::services::{CallError, PeerRequestError, Service};
use tokio::time::{Instant, sleep};

use rhio_objects::context::Context;
use rhio_objects::publication::listing_request::{BucketListing, ListingRequest, ListingResponse, ListingState};
use rhio_objects::subscription::BucketSubscription;

const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));
/// How long requests may fail, as they do while the author loads its catalog.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the author may neither read nor publish anything.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest wait for the next page, and for the changes after the last one.
const PAGE_TIMEOUT: Duration = Duration::from_secs(300);
const SEE_STATUS: &str = "run 'rhio status' on the author";

/// Succeeds once the author's catalog has every change that was made before the call.
pub async fn await_published(cx: &Context, subscription: &BucketSubscription, progress: &Progress) -> Result<()> {
    let mut request = ListingRequest { bucket: subscription.remote.clone(), ticket: None };
    let mut delays = POLL_BACKOFF.start();
    let mut previous = None;
    let mut responded_at = Instant::now();
    let mut page_at = responded_at;
    let mut active_at = responded_at;
    progress.phase("waiting for the author's listing", None);
    loop {
        let response = match BucketListing::call(&cx.replication, &subscription.author, &request).await {
            Ok(response) => response,
            Err(CallError::Malformed(error)) => {
                return Err(error.context("the author's response about its listing is invalid"));
            }
            Err(CallError::NoResponse(PeerRequestError::NotConnected)) => bail!("the author is not connected"),
            Err(CallError::NoResponse(reason)) => {
                let is_recent = responded_at.elapsed() < UNAVAILABLE_TIMEOUT;
                ensure!(is_recent, "the author does not list its bucket ({reason}); {SEE_STATUS}");
                sleep(delays.next_delay()).await;
                continue;
            }
        };
        let ListingResponse { ticket, state } = response;
        request.ticket = Some(ticket);
        responded_at = Instant::now();
        let has_advanced = previous.replace(state) != Some(state);
        match state {
            ListingState::Published { skipped: 0 } => return Ok(()),
            ListingState::Published { skipped } => {
                bail!("files that the author cannot publish: {skipped}; {SEE_STATUS}")
            }
            ListingState::Failed => bail!("the author has not listed its whole bucket; {SEE_STATUS}"),
            ListingState::Listing { .. } => {
                if has_advanced {
                    page_at = responded_at;
                }
                ensure!(page_at.elapsed() < PAGE_TIMEOUT, "the author's listing makes no progress; {SEE_STATUS}");
            }
            ListingState::Publishing { changes, is_reading } => {
                if has_advanced || is_reading {
                    active_at = responded_at;
                }
                let is_in_time = active_at.elapsed() < IDLE_TIMEOUT && page_at.elapsed() < PAGE_TIMEOUT;
                ensure!(is_in_time, "changes that the author has yet to publish: {changes}; {SEE_STATUS}");
            }
        }
        sleep(delays.next_delay()).await;
    }
}
