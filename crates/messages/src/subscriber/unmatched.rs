//! A task per subscription that reports when its subject matches none of the messages that the peer has published, as
//! after a typo. It relies on the message counts of the peer's signed logs, which include the unmatched messages.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rhio_core::id::SourceSeq;
use rhio_core::settings::start::Start;
use rhio_nats::source::{SourceError, SourceStream};
use rhio_replication::runtime::supervisor::BoxedTask;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::sleep;
use tracing::debug;

use crate::{Context, Subscription};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the subject is known to match: a message has arrived, or the subject covers the whole filter of a log
/// that has messages. It reports only while the subscription has no lag, since a match may otherwise still arrive.
pub fn run(cx: Arc<Context>, subscription: Arc<Subscription>) -> BoxedTask {
    Box::pin(async move {
        // Any other start skips messages that may match. A whole stream has no subject to mistype.
        if subscription.start != Start::All || subscription.source_stream.is_some() {
            return;
        }
        loop {
            sleep(CHECK_INTERVAL.max(cx.client.idle_interval())).await;
            let report = subscription.status.report();
            let mut logs = subscription.replicas.all();
            logs.retain(|log| log.end().borrow().total.items > 0);
            let is_covered =
                logs.iter().filter_map(|log| log.descriptor.filter()).any(|of| subscription.filter.covers(of));
            if report.verified.messages > 0 || is_covered {
                return subscription.set_unmatched(None);
            }
            if logs.is_empty() || report.lag.messages != Some(0) || subscription.unmatched().is_some() {
                continue;
            }
            match Box::pin(may_have_matched(&cx, &subscription)).await {
                Ok(true) => return,
                Ok(false) => {
                    let message =
                        format!("the author has published messages, but none on '{}' is here", subscription.filter);
                    let diagnostic = Diagnostic::new(ErrorCode::SubjectUnmatched, message);
                    subscription.set_unmatched(Some((diagnostic, SystemTime::now())));
                }
                Err(error) => {
                    debug!(parent: subscription.status.span(), %error, "failed to read the destination; retrying")
                }
            }
        }
    })
}

/// Whether an earlier process, or an overlapping subscription, may have written a matching message. A work-queue or
/// interest stream removes consumed messages, so there any last sequence above 0 counts.
async fn may_have_matched(cx: &Context, subscription: &Subscription) -> Result<bool, SourceError> {
    let stream = SourceStream::open(&cx.client, &subscription.stream, &subscription.local_filter).await?;
    if stream.is_queue() {
        return Ok(stream.range().1 > SourceSeq(0));
    }
    Ok(stream.first_under(&subscription.local_filter).await?.is_some())
}
