//! Passes `rhio resync` requests to a subscription's worker, and their results back. A resync lists the destination
//! bucket, and fetches the missing objects again.

use std::time::Duration;

use tokio::sync::watch;

/// Requests are numbered from 1. A result also completes all earlier requests.
#[derive(Clone, Copy, Debug, Default)]
struct Counters {
    requested: u64,
    completed: u64,
    missing: u64,
}

/// Pending requests. They outlive a connection to the author.
#[derive(Debug, Default)]
pub struct Resync(watch::Sender<Counters>);

impl Resync {
    /// Requests a resync and returns how many objects are missing. After a timeout the request stays queued.
    pub async fn request(&self, timeout: Duration) -> Option<u64> {
        let mut results = self.0.subscribe();
        let mut id = 0;
        self.0.send_modify(|counters| {
            counters.requested += 1;
            id = counters.requested;
        });
        let completed = results.wait_for(|counters| counters.completed >= id);
        tokio::time::timeout(timeout, completed).await.ok()?.ok().map(|counters| counters.missing)
    }

    /// Waits for a pending request that is newer than `after`, and returns its id.
    pub async fn requested(&self, after: u64) -> u64 {
        let is_pending = |counters: &Counters| counters.requested > counters.completed.max(after);
        // It cannot fail while `self` holds the sender.
        self.0.subscribe().wait_for(is_pending).await.map_or(after, |counters| counters.requested)
    }

    pub fn complete(&self, id: u64, missing: u64) {
        self.0.send_modify(|counters| *counters = Counters { completed: id, missing, ..*counters });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_request_stays_pending_until_its_own_result() {
        let resync = Resync::default();
        assert_eq!(resync.request(Duration::from_millis(1)).await, None);
        let worker = async {
            assert_eq!(resync.requested(1).await, 2);
            resync.complete(1, 5);
            assert_eq!(resync.requested(0).now_or_never(), Some(2));
            resync.complete(2, 7);
        };
        assert_eq!(tokio::join!(resync.request(Duration::from_secs(60)), worker).0, Some(7));
        assert_eq!(resync.requested(0).now_or_never(), None);
    }
}
