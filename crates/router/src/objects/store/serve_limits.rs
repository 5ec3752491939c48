//! Limits the content requests that are served at once. History cannot use up the permits of other priorities.

use rhio_core::id::PublicKey;
use rhio_net::priority::Priority;

use crate::runtime::quotas::{QuotaPermit, Quotas};

/// Requests for replication, in total and per peer. Each takes less than 1 MiB.
const MAX_SHARED: (usize, usize) = (128, 32);
/// Further requests for live objects.
const MAX_LIVE: (usize, usize) = (16, 8);
/// Reads on demand, in total and per peer.
const MAX_USER: (usize, usize) = (32, 16);

#[derive(Debug)]
pub struct ServeLimits {
    shared: Quotas,
    live: Quotas,
    user: Quotas,
}

impl Default for ServeLimits {
    fn default() -> Self {
        let [shared, live, user] = [MAX_SHARED, MAX_LIVE, MAX_USER].map(|(all, each)| Quotas::new(all, each));
        Self { shared, live, user }
    }
}

impl ServeLimits {
    /// Waits for a permit. `None` on shutdown.
    pub async fn take(&self, peer: PublicKey, priority: Priority) -> Option<QuotaPermit> {
        match priority {
            Priority::History => self.shared.acquire(peer).await,
            Priority::Live => tokio::select! {
                biased;
                share = self.shared.acquire(peer) => share,
                share = self.live.acquire(peer) => share,
            },
            Priority::User => self.user.acquire(peer).await,
        }
    }
}
