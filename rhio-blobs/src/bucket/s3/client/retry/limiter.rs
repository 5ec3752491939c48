//! Limits the requests in flight to an S3 server. The limit is halved when the server throttles (503 `SlowDown` or
//! 429), and rises by one for each full round of successes.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The limit while the server does not throttle.
pub(super) const MAX: usize = 512;
/// One slow request must not block all others.
const MIN: usize = 2;
/// The limit is lifted after this long without throttling.
const RECOVERY: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Limiter {
    permits: Semaphore,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    limit: usize,
    in_flight: usize,
    /// Permits in use above the limit. They are discarded on release.
    excess: usize,
    /// Successes since the limit last changed.
    successes: usize,
    decreased_at: Option<Instant>,
}

#[derive(Debug)]
pub(in super::super) struct Permit<'a>(&'a Limiter);

impl Default for Limiter {
    fn default() -> Self {
        let state = State { limit: MAX, in_flight: 0, excess: 0, successes: 0, decreased_at: None };
        Self { permits: Semaphore::new(MAX), state: Mutex::new(state) }
    }
}

impl Limiter {
    pub(super) async fn acquire(&self) -> Permit<'_> {
        // The semaphore is never closed.
        if let Ok(permit) = self.permits.acquire().await {
            permit.forget();
        }
        self.state.lock().in_flight += 1;
        Permit(self)
    }

    pub(super) fn limit(&self) -> usize {
        self.state.lock().limit
    }

    /// Sets the limit to half the requests in flight (rounded up), or to half the old limit if that is less. Requests
    /// that were in flight together do this only once.
    pub(super) fn throttled(&self, sent_at: Instant) {
        let mut state = self.state.lock();
        if state.decreased_at.is_none_or(|decreased_at| decreased_at < sent_at) {
            state.decreased_at = Some(Instant::now());
            let limit = (state.in_flight + 1).min(state.limit) / 2;
            self.resize(&mut state, limit);
        }
    }

    pub(super) fn succeeded(&self) {
        let mut state = self.state.lock();
        state.successes += 1;
        if state.decreased_at.is_none_or(|decreased_at| decreased_at.elapsed() >= RECOVERY) {
            self.resize(&mut state, MAX);
        } else if state.successes >= state.limit {
            let limit = state.limit + 1;
            self.resize(&mut state, limit);
        }
    }

    fn resize(&self, state: &mut State, limit: usize) {
        let limit = limit.clamp(MIN, MAX);
        if limit < state.limit {
            let fewer = state.limit - limit;
            state.excess += fewer - self.permits.forget_permits(fewer);
        } else {
            self.release(state, limit - state.limit);
        }
        (state.limit, state.successes) = (limit, 0);
    }

    fn release(&self, state: &mut State, permits: usize) {
        let kept = permits.min(state.excess);
        state.excess -= kept;
        self.permits.add_permits(permits - kept);
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.in_flight -= 1;
        self.0.release(&mut state, 1);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn available(limiter: &Limiter) -> Vec<Permit<'_>> {
        std::iter::from_fn(|| tokio::task::unconstrained(limiter.acquire()).now_or_never()).collect()
    }

    #[tokio::test]
    async fn a_throttled_burst_halves_the_limit_once_until_recovery() {
        let (limiter, sent_at) = (Limiter::default(), Instant::now());
        let mut burst = available(&limiter);
        assert_eq!(burst.len(), MAX);
        limiter.throttled(sent_at);
        limiter.throttled(sent_at);
        burst.truncate(MAX / 2);
        assert_eq!(available(&limiter).len(), 0);
        drop(burst);
        assert_eq!(available(&limiter).len(), MAX / 2);
        (0..MAX / 2).for_each(|_| limiter.succeeded());
        assert_eq!(available(&limiter).len(), MAX / 2 + 1);
        limiter.state.lock().decreased_at = Instant::now().checked_sub(RECOVERY);
        limiter.succeeded();
        assert_eq!(available(&limiter).len(), MAX);
    }
}
