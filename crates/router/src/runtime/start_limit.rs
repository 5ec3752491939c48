//! Limits how many entries start at once. Each start opens NATS connections and sends dozens of requests, so hundreds
//! together would time out and retry.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

const MAX_STARTS: usize = 16;
/// A slower start no longer counts. It may be waiting for a peer or for another entry, and must not block the rest.
const MAX_HOLD: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct StartLimit(Arc<Semaphore>);

impl Default for StartLimit {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_STARTS)))
    }
}

impl StartLimit {
    /// Waits for a permit, which is released on drop or after `MAX_HOLD`.
    pub async fn acquire(&self) -> AbortOnDropHandle<()> {
        let permit = Arc::clone(&self.0).acquire_owned().await;
        AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(MAX_HOLD).await;
            drop(permit);
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_start_waits_until_another_ends_or_is_slow() {
        let limit = StartLimit::default();
        let started = tokio::time::Instant::now();
        let mut permits = futures_util::future::join_all((0..MAX_STARTS).map(|_| limit.acquire())).await;
        permits.pop();
        permits.push(limit.acquire().await);
        assert!(started.elapsed() < MAX_HOLD);
        permits.push(limit.acquire().await);
        assert!(started.elapsed() >= MAX_HOLD);
    }
}
