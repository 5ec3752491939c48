//! Detects that a replica to which the author has redirected this subscriber is slow.
//!
//! The subscriber keeps watching the heads of the author's signed logs. It leaves a replica that lacks a log or does not
//! keep up, because the waiting messages may expire at the author.

use std::time::Duration;

use rhio_core::wire::LogState;
use rhio_replication::client::log_watch::LogWatch;
use rhio_replication::runtime::supervisor::MAX_BACKOFF;
use tracing::debug;

use super::error::{ApplyError, MAX_REPLICA_LAG};
use super::session::LogList;
use crate::{Context, Subscription};

/// Returns when the replica, which lists `replica_logs`, falls behind the author. Never while the author is offline.
pub(super) async fn falls_behind(cx: &Context, subscription: &Subscription, mut replica_logs: LogList) {
    while let Err(error) = compare(cx, subscription, &mut replica_logs).await {
        debug!(parent: subscription.status.span(), %error, "failed to get the author's log positions; retrying");
        tokio::time::sleep(MAX_BACKOFF).await;
    }
}

async fn compare(cx: &Context, subscription: &Subscription, replica_logs: &mut LogList) -> Result<(), ApplyError> {
    let max_lag = failpoint::setting("RHIO_TEST_BEHIND_SECONDS").map_or(MAX_REPLICA_LAG, Duration::from_secs);
    let author = subscription.author;
    let selection = subscription.selection();
    let connection = cx.replication.links.wait(&author).await;
    let mut watch =
        LogWatch::open_without_redirect::<ApplyError>(&cx.replication, &connection, author, selection).await?;
    let mut newest = None;
    loop {
        let author_logs = match newest.take() {
            Some(author_logs) => author_logs,
            None => watch.next().await?,
        };
        let reached =
            async { replica_logs.wait_for(|replica_logs| has_reached(replica_logs, &author_logs)).await.is_ok() };
        let mut reached = std::pin::pin!(tokio::time::timeout(max_lag, reached));
        loop {
            // Keeps reading the author's lists, or the next comparison would use a stale one.
            tokio::select! {
                logs = watch.next() => newest = Some(logs?),
                reached = &mut reached => if reached == Ok(true) { break } else { return Ok(()) },
            }
        }
    }
}

/// Whether a replica has each of the author's open logs, up to its head.
fn has_reached(replica_logs: &[LogState], author_logs: &[LogState]) -> bool {
    let end = |state: &LogState| state.head.map(|head| head.seq);
    let replica_end =
        |log: &LogState| replica_logs.iter().find(|state| state.descriptor == log.descriptor).and_then(end);
    author_logs.iter().all(|log| log.closed || replica_end(log) >= end(log))
}
