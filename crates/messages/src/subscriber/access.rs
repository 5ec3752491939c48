//! Locks the destination stream while a subscription replicates one of its author's signed logs.
//!
//! The lock is shared, except while the log delivers copied history: messages that another author's subscription can
//! deliver too, as after a failback. The stream's other subscriptions then stop and wait. When they resume, they
//! compare their logs with the stream again, so that no message is written twice.

use std::pin::pin;
use std::time::Duration;

use rhio_messages_proto::subscriber::applier::Cursor;
use rhio_messages_proto::subscriber::dedup::Recheck;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::error::ApplyError;
use super::recovery::retry::RetryState;
use super::session::{self, Assignment};
use crate::{Context, Subscription};

/// How often a subscription logs that it is still waiting for access.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Applies a log until it is complete, and returns its checkpoint. After an error, the next call resumes from the last
/// commit. A session restarts if it asks for a duplicate check (`Recheck`), or another subscription preempts it.
pub async fn apply(
    cx: &Context,
    subscription: &Subscription,
    assignment: &Assignment,
    retry: &mut RetryState,
) -> Result<Cursor, ApplyError> {
    let mut recheck = Recheck::default();
    loop {
        let stream = subscription.stream.clone();
        let (preempted, _shared, _exclusive) = if recheck.exclusive {
            info!(
                parent: subscription.status.span(),
                code = "copied_history_replicating",
                "replicating history that the author copied from another stream; other subscriptions into this \
                 stream wait until it completes"
            );
            (CancellationToken::new(), None, Some(wait(subscription, cx.writers.write(stream)).await))
        } else {
            let (preempted, guard) = wait(subscription, cx.writers.read(stream)).await;
            (preempted, Some(guard), None)
        };
        match Box::pin(session::run(cx, subscription, assignment, retry, recheck, preempted.clone())).await {
            Err(ApplyError::Recheck(next)) => recheck = next,
            Err(ApplyError::Halted) if preempted.is_cancelled() => {}
            outcome => return outcome,
        }
    }
}

/// Waits for access, and logs that periodically. The wait is bounded: a subscription releases exclusive access when it has
/// caught up, and at any timeout of its own.
pub async fn wait<T>(subscription: &Subscription, access: impl Future<Output = T>) -> T {
    let mut access = pin!(access);
    loop {
        if let Ok(guard) = tokio::time::timeout(REPORT_INTERVAL, &mut access).await {
            return guard;
        }
        info!(
            parent: subscription.status.span(),
            code = "copied_history_waiting",
            "waiting for another subscription into the same stream to catch up; no action needed"
        );
    }
}
