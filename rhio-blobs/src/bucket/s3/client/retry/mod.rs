//! Retries failed S3 requests, like the standard retry mode of the AWS SDKs. Each request has a bounded number of
//! attempts, with exponential backoff and jitter. All requests to a server share a retry budget, which an outage
//! exhausts. When the server throttles, the limit on requests in flight is lowered too.

mod limiter;
mod policy;

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use rhio_core::throttle::Throttle;
use tracing::{debug, warn};

use limiter::{Limiter, Permit};
pub(super) use policy::FailureKind;
use policy::{Budget, RetryState};

/// The minimum time between two warnings about one server.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The requests to one server since it was connected.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct S3Stats {
    /// Attempts by S3 operation, such as `ListObjectsV2`. Retries count too, as they do on a bill.
    pub requests: BTreeMap<&'static str, u64>,
    /// Attempts that followed a transient error.
    pub retries: u64,
    /// Responses that asked for a lower request rate.
    pub throttled: u64,
    /// How many requests may be in flight: [`Self::MAX_CONCURRENCY`] unless the server throttles.
    pub concurrency_limit: usize,
    /// The time and the cause of the last retry.
    pub last_retry: Option<(SystemTime, String)>,
}

impl S3Stats {
    /// The concurrency limit for a server that does not throttle.
    pub const MAX_CONCURRENCY: usize = limiter::MAX;
}

#[derive(Clone, Debug)]
pub(super) struct TransientError {
    pub(super) kind: FailureKind,
    pub(super) reason: String,
    pub(super) retry_after: Option<Duration>,
}

impl TransientError {
    pub(super) fn new(kind: FailureKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), retry_after: None }
    }
}

/// The retries of one request so far.
#[derive(Debug, Default)]
pub(super) struct Retries {
    backoff: RetryState,
    /// The error that caused the last retry.
    pub(super) last: Option<TransientError>,
}

/// The concurrency limit, retry budget and counters that all requests to one server share.
#[derive(Debug, Default)]
pub(crate) struct Retrier {
    limiter: Limiter,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    stats: S3Stats,
    budget: Budget,
    succeeded_at: Option<Instant>,
    warnings: Throttle<Instant>,
}

impl Default for State {
    fn default() -> Self {
        let warnings = Throttle::new(WARNING_INTERVAL);
        Self { stats: S3Stats::default(), budget: Budget::default(), succeeded_at: None, warnings }
    }
}

impl Retrier {
    pub(crate) fn stats(&self) -> S3Stats {
        let concurrency_limit = self.limiter.limit();
        S3Stats { concurrency_limit, ..self.state.lock().stats.clone() }
    }

    /// Waits until an attempt may be sent, and counts it.
    pub(super) async fn acquire_slot(&self, operation: &'static str) -> Permit<'_> {
        let permit = self.limiter.acquire().await;
        *self.state.lock().stats.requests.entry(operation).or_default() += 1;
        permit
    }

    /// Records that the attempt sent at this time was throttled.
    pub(super) fn throttled(&self, sent_at: Instant) {
        self.state.lock().stats.throttled += 1;
        self.limiter.throttled(sent_at);
    }

    /// Sleeps before the retry of an attempt that began at `started`. Returns `false` at once if no retry is allowed.
    pub(super) async fn back_off(
        &self,
        operation: &'static str,
        retries: &mut Retries,
        error: &TransientError,
        started: Instant,
    ) -> bool {
        let delay = {
            let mut state = self.state.lock();
            // A second timeout would delay the report of an outage. So a timeout is retried only if another request has
            // succeeded during the second half of this attempt.
            if error.kind == FailureKind::Timeout
                && state.succeeded_at.is_none_or(|at| at < started + started.elapsed() / 2)
            {
                return false;
            }
            let Some(delay) = retries.backoff.next(error.kind, error.retry_after, fastrand::f64()) else {
                return false;
            };
            if !state.budget.withdraw() {
                return false;
            }
            state.stats.retries += 1;
            state.stats.last_retry = Some((SystemTime::now(), format!("{operation}: {}", error.reason)));
            delay
        };
        debug!(operation, error = %error.reason, ?delay, "retrying an S3 request");
        retries.last = Some(error.clone());
        tokio::time::sleep(delay).await;
        true
    }

    /// Records a response that is not a transient error. Logs earlier attempts' errors, which the caller never sees.
    pub(super) fn succeeded(&self, bucket: &str, operation: &'static str, retries: &Retries) {
        self.limiter.succeeded();
        let count = retries.backoff.retries;
        let mut state = self.state.lock();
        state.budget.deposit(count);
        state.succeeded_at = Some(Instant::now());
        // One retry after a closed connection is no reason to warn: a server may close an idle connection at any time.
        let Some(error) = retries.last.as_ref().filter(|error| count > 1 || error.kind != FailureKind::Closed) else {
            return;
        };
        if !state.warnings.allow(Instant::now()) {
            return;
        }
        let total_retries = state.stats.retries;
        drop(state);
        warn!(
            code = "s3_request_retried",
            bucket,
            operation,
            error = %error.reason,
            total_retries,
            "an S3 request needed retries; if this repeats, check the load of the S3 server and the network"
        );
    }
}
