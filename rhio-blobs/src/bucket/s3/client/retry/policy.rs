//! Decides whether and when a request is retried: the backoff of one request, and the retry budget of a server.

use std::time::Duration;

use rhio_core::backoff::Backoff;

/// Attempts per request, the first one included.
const MAX_ATTEMPTS: u32 = 5;
/// Upper bound of the first backoff. It doubles with every retry.
const BASE_BACKOFF: Duration = Duration::from_millis(100);
/// Upper bound of the first backoff after throttling.
const THROTTLE_BACKOFF: Duration = Duration::from_millis(250);
/// The longest single backoff, even if `Retry-After` is longer.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Longest sum of a request's backoffs, so that a lasting failure reaches the status soon.
const MAX_TOTAL_BACKOFF: Duration = Duration::from_secs(8);
/// Tokens in a full retry budget.
const BUDGET: u32 = 500;
/// Tokens that a retry costs.
const RETRY_COST: u32 = 5;

/// The kind of a transient error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum FailureKind {
    /// The connection closed before the response began, as an idle one may at any time.
    Closed,
    /// No connection, a server error, or a broken response.
    Failed,
    /// The server requests a lower request rate.
    Throttled,
    /// No byte was transferred for a whole timeout.
    Timeout,
}

#[derive(Debug, Default)]
pub(super) struct RetryState {
    pub(super) retries: u32,
    waited: Duration,
    timed_out: bool,
}

impl RetryState {
    /// How long to wait before the next attempt; `None` if there is none. `jitter` is in `0.0..=1.0`.
    pub(super) fn next(&mut self, kind: FailureKind, retry_after: Option<Duration>, jitter: f64) -> Option<Duration> {
        if self.retries + 1 >= MAX_ATTEMPTS || kind == FailureKind::Timeout && self.timed_out {
            return None;
        }
        let first = match kind {
            // GCS and R2 allow one write per key and second. With at least half the backoff, the retries outlast that.
            FailureKind::Throttled => THROTTLE_BACKOFF.mul_f64(0.5 + jitter / 2.0),
            _ => BASE_BACKOFF.mul_f64(jitter),
        };
        let delay = Backoff::new(first, MAX_BACKOFF).delay(self.retries);
        let delay = delay.max(retry_after.unwrap_or_default()).min(MAX_BACKOFF);
        if self.waited + delay > MAX_TOTAL_BACKOFF {
            return None;
        }
        self.retries += 1;
        self.waited += delay;
        self.timed_out |= kind == FailureKind::Timeout;
        Some(delay)
    }
}

/// A token bucket that a server's requests share. An outage empties it, and requests then fail at their first attempt.
#[derive(Debug, Default)]
pub(super) struct Budget {
    spent: u32,
}

impl Budget {
    /// Pays for a retry, if possible.
    pub(super) fn withdraw(&mut self) -> bool {
        let is_covered = self.spent + RETRY_COST <= BUDGET;
        if is_covered {
            self.spent += RETRY_COST;
        }
        is_covered
    }

    /// Refunds a successful request's retries, or adds one token if it needed none.
    pub(super) fn deposit(&mut self, retries: u32) {
        self.spent = self.spent.saturating_sub((retries * RETRY_COST).max(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays(kind: FailureKind, retry_after: Option<u64>, jitter: f64) -> Vec<u128> {
        let mut backoff = RetryState::default();
        let next = || backoff.next(kind, retry_after.map(Duration::from_secs), jitter);
        std::iter::from_fn(next).map(|delay| delay.as_millis()).collect()
    }

    #[test]
    fn backoff_doubles_and_is_bounded() {
        assert_eq!(delays(FailureKind::Failed, None, 1.0), [100, 200, 400, 800]);
        assert_eq!(delays(FailureKind::Failed, None, 0.0), [0; 4]);
        assert_eq!(delays(FailureKind::Throttled, None, 0.0), [125, 250, 500, 1000]);
        assert_eq!(delays(FailureKind::Throttled, Some(1), 1.0), [1000, 1000, 1000, 2000]);
        assert_eq!(delays(FailureKind::Throttled, Some(u64::MAX), 1.0), [5000]);
        assert_eq!(delays(FailureKind::Timeout, None, 1.0), [100]);
    }
}
