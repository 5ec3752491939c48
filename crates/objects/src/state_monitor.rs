//! Polls the state stream, the JetStream stream with rhio's logs and checkpoints, and shows an outage in the status of
//! all bucket publications and subscriptions.
//!
//! An idle bucket makes no request to NATS, so its worker does not notice. It is not restarted for this, because it
//! would have to reload its log.

use std::sync::Arc;
use std::time::Duration;

use rhio_replication::runtime::supervisor::BoxedTask;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::{sleep, timeout};

use super::context::Context;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub fn run(cx: Arc<Context>) -> BoxedTask {
    Box::pin(async move {
        let mut has_failed = false;
        loop {
            // `idle_interval` grows with the number of the client's pollers, to bound their total request rate.
            sleep(if has_failed { RETRY_INTERVAL } else { POLL_INTERVAL.max(cx.client.idle_interval()) }).await;
            let publications = cx.registry.publications().into_iter().map(|entry| entry.status.clone());
            let subscriptions = cx.registry.subscriptions().into_iter().map(|entry| entry.status.clone());
            let entries: Vec<_> = publications.chain(subscriptions).collect();
            let failure = if entries.is_empty() { None } else { check(&cx).await.err() };
            // A single failure may be a leader election.
            let outage = failure.as_ref().filter(|_| has_failed);
            entries.iter().for_each(|entry| entry.set_outage(outage.cloned()));
            has_failed = failure.is_some();
        }
    })
}

async fn check(cx: &Context) -> Result<(), Diagnostic> {
    match timeout(REQUEST_TIMEOUT, Box::pin(cx.state.check_available())).await {
        Ok(result) => result.map_err(|error| Diagnostic::from(&error)),
        Err(_) => {
            let code = if cx.client.is_connected() { ErrorCode::NatsTimeout } else { ErrorCode::NatsLost };
            Err(Diagnostic::new(code, format!("state stream {} does not respond", cx.state.name())))
        }
    }
}
