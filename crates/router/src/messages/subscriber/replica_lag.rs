//! A reader that its author has sent to a holder must not be worse off for it. So it goes on hearing from the author which logs
//! there are and where they end, and leaves a holder that lacks one, or does not keep up: what waits may expire at the author.

use std::time::Duration;

use rhio_core::wire::{Interest, LogState};
use tracing::debug;

use super::error::{ApplyError, MAX_REPLICA_LAG};
use super::session::LogList;
use crate::messages::context::Context;
use crate::messages::subscription::Subscription;
use crate::replication::log_watch::LogWatch;
use crate::runtime::supervisor::MAX_BACKOFF;

/// Ends when the holder, whose logs are `held`, falls behind the author. Never while the author is away.
pub(super) async fn falls_behind(cx: &Context, subscription: &Subscription, mut held: LogList) {
    while let Err(error) = compare(cx, subscription, &mut held).await {
        debug!(parent: subscription.status.span(), %error, "failed to get the author's log positions; retrying");
        tokio::time::sleep(MAX_BACKOFF).await;
    }
}

async fn compare(cx: &Context, subscription: &Subscription, held: &mut LogList) -> Result<(), ApplyError> {
    let patience = failpoint::setting("RHIO_TEST_BEHIND_SECONDS").map_or(MAX_REPLICA_LAG, Duration::from_secs);
    let (author, interest) = (subscription.author, Interest::Messages(subscription.filter.clone()));
    let connection = cx.replication.links.wait(&author).await;
    let mut watch = LogWatch::listen::<ApplyError>(&cx.replication, &connection, author, interest).await?;
    let mut newest = None;
    loop {
        let written = match newest.take() {
            Some(written) => written,
            None => watch.next().await?,
        };
        let reached = async { held.wait_for(|held| has_reached(held, &written)).await.is_ok() };
        let mut reached = std::pin::pin!(tokio::time::timeout(patience, reached));
        loop {
            // The author is heard meanwhile, or the next comparison would be with what it said long ago.
            tokio::select! {
                logs = watch.next() => newest = Some(logs?),
                reached = &mut reached => if reached == Ok(true) { break } else { return Ok(()) },
            }
        }
    }
}

/// Whether a holder has every log that the author writes to, as far as it was written.
fn has_reached(held: &[LogState], written: &[LogState]) -> bool {
    let end = |state: &LogState| state.head.map(|head| head.seq);
    let held_of = |log: &LogState| held.iter().find(|state| state.descriptor == log.descriptor).and_then(end);
    written.iter().all(|log| log.closed || held_of(log) >= end(log))
}
