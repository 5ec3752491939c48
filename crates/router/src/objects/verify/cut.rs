//! Prepares `rhio verify` for a bucket. It waits for the current end of the author's catalog (the signed log of the
//! bucket's changes), and then for the transfers up to there. That entry count is the cut, at which the comparison is
//! made.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use rhio_core::wire::{Interest, LogState};
use tokio::time::{Instant, sleep, timeout};

use crate::objects::context::Context;
use crate::objects::integrity::query;
use crate::objects::subscription::BucketSubscription;
use crate::replication::client::log_watch::LogWatch;
use crate::runtime::progress::Progress;

/// How long a wait may see no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait for transfers. An initial copy may take days.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Requests the catalog's current state. What the session has last received may be from an author that is gone.
async fn author_state(cx: &Context, subscription: &BucketSubscription) -> Result<LogState> {
    let replication = &cx.replication;
    let author = subscription.author;
    let connection = replication.links.get(&author).context("the author is not connected")?;
    let interest = Interest::Bucket(subscription.remote.clone());
    let opening = LogWatch::open::<anyhow::Error>(replication, &connection, author, interest);
    let opened = timeout(STALL_TIMEOUT, opening).await.map_err(|_| anyhow!("the author does not respond"))?;
    let mut watch = opened.context("failed to request the author's catalog")?;
    let listed = async {
        loop {
            if let Some(state) = watch.next().await?.into_iter().find(|state| state.pending.is_some()) {
                return anyhow::Ok(state);
            }
        }
    };
    timeout(STALL_TIMEOUT, listed).await.map_err(|_| anyhow!("the author has not listed its whole bucket"))?
}

/// Waits until the local catalog is complete and has reached the author's head. Returns the number of changes that the
/// author has noticed but not signed.
pub async fn await_catalog(cx: &Context, subscription: &BucketSubscription) -> Result<u64> {
    let state = author_state(cx, subscription).await?;
    let deadline = Instant::now() + STALL_TIMEOUT;
    loop {
        let is_same_log = subscription.catalog() == Some(state.descriptor.id());
        let (received, is_complete) = query(subscription, |plan| (plan.received(), plan.is_complete())).await?;
        if is_same_log && is_complete && received >= state.total.items {
            return Ok(state.pending.unwrap_or(0));
        }
        ensure!(Instant::now() < deadline, "the author's catalog has not arrived completely");
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the transfers before the cut, as long as they make progress.
pub async fn await_transfers(subscription: &BucketSubscription, cut: u64, progress: &Progress) -> Result<()> {
    let started = Instant::now();
    let mut initial = None;
    let mut fewest = u64::MAX;
    let mut last_progress = started;
    while !subscription.control.is_paused()
        && last_progress.elapsed() < STALL_TIMEOUT
        && started.elapsed() < TRANSFER_TIMEOUT
    {
        let outstanding = query(subscription, move |plan| plan.outstanding(cut)).await?;
        if outstanding.objects == 0 {
            break;
        }
        if outstanding.is_transferring || outstanding.objects < fewest {
            fewest = fewest.min(outstanding.objects);
            last_progress = Instant::now();
        }
        let total: u64 = *initial.get_or_insert(outstanding.objects);
        progress.phase("waiting for transfers", Some(total));
        progress.add(total.saturating_sub(outstanding.objects));
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
