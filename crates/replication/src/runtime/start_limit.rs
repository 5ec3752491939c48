//! Limits how many entries start at once. Each start opens NATS connections and sends dozens of requests, so hundreds
//! together would time out and retry.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::status::EntryStatus;

const MAX_STARTS: usize = 16;
/// A slower start no longer counts. It may be waiting for a peer or for another entry, and must not block the rest.
const MAX_HOLD: Duration = Duration::from_secs(1);
/// How often a queued entry records its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct StartLimit(Arc<Semaphore>);

impl Default for StartLimit {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_STARTS)))
    }
}

impl StartLimit {
    /// Waits for a permit, which is released on drop or after `MAX_HOLD`. The queue therefore always advances, so the
    /// time in it counts as the entry's progress.
    pub async fn acquire(&self, status: &EntryStatus) -> AbortOnDropHandle<()> {
        let mut acquiring = pin!(Arc::clone(&self.0).acquire_owned());
        let permit = loop {
            match timeout(PROGRESS_INTERVAL, &mut acquiring).await {
                Ok(permit) => break permit,
                Err(_) => status.record_start_progress(),
            }
        };
        AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(MAX_HOLD).await;
            drop(permit);
        }))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;
    use crate::status::ErrorCode;

    fn entry() -> EntryStatus {
        EntryStatus::new(String::new(), "e".to_owned(), tracing::Span::none())
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_waits_until_another_ends_or_is_slow() {
        let limit = StartLimit::default();
        let status = entry();
        let started = tokio::time::Instant::now();
        let mut permits = join_all((0..MAX_STARTS).map(|_| limit.acquire(&status))).await;
        permits.pop();
        permits.push(limit.acquire(&status).await);
        assert!(started.elapsed() < MAX_HOLD);
        permits.push(limit.acquire(&status).await);
        assert!(started.elapsed() >= MAX_HOLD);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_time_after_the_queue_counts_as_a_stall() {
        let limit = StartLimit::default();
        let entries: Vec<_> = (0..MAX_STARTS * 90).map(|_| entry()).collect();
        let _permits = join_all(entries.iter().map(|status| limit.acquire(status))).await;
        let codes = |status: &EntryStatus| status.conditions().iter().map(|it| it.error_code()).collect::<Vec<_>>();
        assert_eq!(codes(&entries[0]), [ErrorCode::NotStarted]);
        assert_eq!(codes(&entries[entries.len() - 1]), []);
    }
}
