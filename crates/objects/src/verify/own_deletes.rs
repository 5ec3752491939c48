//! Waits for the other site of a bucket with `mirror` to apply this site's deletes. Its catalog does not list its copies,
//! so no comparison with that finds the ones that remain.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use rhio_core::backoff::Backoff;
use rhio_core::objects::subscriber::transfer_plan::MAX_DELETE_DELAY_MS;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::services::{CallError, PeerRequestError, Service};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, STALL_TIMEOUT};
use crate::context::Context;
use crate::subscription::BucketSubscription;
use crate::subscription::mirror::{CatalogCut, DeleteStatus, DeleteStatusRequest, HoldTimer, UNAPPLIED};

const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), POLL_INTERVAL);
/// Longer than the other site delays deletes to recognise a mass delete.
const APPLY_TIMEOUT: Duration = Duration::from_millis(MAX_DELETE_DELAY_MS + 10_000);

/// Succeeds once the other site holds none of the deletes, and has applied those before `cut`.
pub async fn await_applied(
    cx: &Context,
    subscription: &BucketSubscription,
    cut: Option<CatalogCut>,
    progress: &Progress,
) -> Result<()> {
    if subscription.mirror.is_none() {
        return Ok(());
    }
    progress.phase("waiting for the other site's deletes", None);
    let request = DeleteStatusRequest { buckets: subscription.bucket_pair(), cut };
    let started = Instant::now();
    let mut responded_at = started;
    let mut hold = HoldTimer::default();
    let mut delays = POLL_BACKOFF.start();
    loop {
        match DeleteStatus::call(&cx.replication, &subscription.author, &request).await {
            Ok(response) => {
                let Some(deletes) = response.unapplied.filter(|deletes| !deletes.is_empty()) else { return Ok(()) };
                responded_at = Instant::now();
                if let Some(held) = hold.observe(deletes, responded_at) {
                    bail!(held);
                }
                ensure!(started.elapsed() < APPLY_TIMEOUT, UNAPPLIED);
            }
            // A planned move is also how a site gets upgraded.
            Err(CallError::NoResponse(PeerRequestError::Unsupported)) => return Ok(()),
            Err(CallError::NoResponse(PeerRequestError::NotConnected)) => bail!("the author is not connected"),
            Err(error) => ensure!(
                responded_at.elapsed() < STALL_TIMEOUT,
                "the other site does not report this site's deletes ({error}); run 'rhio status' there"
            ),
        }
        sleep(delays.next_delay()).await;
    }
}
