//! Keeps a [`Reserve`] in `blobs_dir`. If the bucket shares that disk with NATS and fills it, a move still has space for its
//! hash trees, receipts and marks.

use std::time::Duration;

use rhio_process::reserve::Reserve;
use tokio::time::{Instant, sleep};
use tracing::debug;

use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;
use rhio_objects::publication::moves::Condition;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REFILL_INTERVAL: Duration = Duration::from_secs(10);

/// Releases space when the disk fills. If the bucket's writer takes that too, the rest waits until originals can move.
pub async fn keep_reserve(cx: &Context, publication: &BucketPublication) {
    let dir = cx.store.outboards.dir();
    let reserve = Reserve::in_dir(dir);
    let mut has_released = false;
    let mut next_refill = Instant::now();
    loop {
        let mut outcome = Ok(());
        if reserve.is_needed() && (!has_released || can_move(cx, publication)) {
            has_released = true;
            outcome = reserve.release();
        } else if Instant::now() >= next_refill {
            next_refill = Instant::now() + REFILL_INTERVAL;
            outcome = reserve.refill();
        }
        if let Err(error) = outcome {
            debug!(parent: publication.status.span(), %error, "failed to resize the reserve of disk space; retrying");
        }
        let full = reserve.is_disk_full().then(|| {
            format!(
                "the disk of '{}' is full; if NATS has failed to write to it, restart rhio and then NATS",
                dir.display()
            )
        });
        publication.moves.set_condition(&publication.status, Condition::FullDisk, full);
        sleep(POLL_INTERVAL).await;
    }
}

fn can_move(cx: &Context, publication: &BucketPublication) -> bool {
    let rule = publication.moves.rule.borrow().clone();
    let connected = rule.keys().iter().filter(|node| cx.replication.links.get(node).is_some()).count();
    connected >= rule.copies.max(1) && publication.view().borrow().is_some()
}
