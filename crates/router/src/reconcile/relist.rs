//! Requests that a poller lists the local streams or buckets now. Requests that wait together share one listing.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The least time between two requested listings. It bounds the load that peers can cause.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

pub struct Relist(watch::Sender<State>);

struct State {
    requested: u64,
    served: u64,
    not_before: Instant,
}

/// The requests that were made before a listing began.
pub struct Requests(u64);

impl Default for Relist {
    fn default() -> Self {
        Self(watch::Sender::new(State { requested: 0, served: 0, not_before: Instant::now() }))
    }
}

impl Relist {
    /// Waits until the outcome of a listing that begins after this call is in effect. The caller sets a timeout.
    pub async fn request(&self) {
        self.0.send_modify(|state| state.requested += 1);
        let number = self.0.borrow().requested;
        // It cannot fail while `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|state| state.served >= number).await;
    }

    /// Waits until [`begin`](Self::begin) has requests.
    pub async fn due(&self) {
        let _ = self.0.subscribe().wait_for(|state| state.requested > state.served).await;
        let not_before = self.0.borrow().not_before;
        sleep_until(not_before).await;
    }

    pub fn begin(&self) -> Option<Requests> {
        let state = self.0.borrow();
        (state.requested > state.served && Instant::now() >= state.not_before).then_some(Requests(state.requested))
    }

    pub fn finish(&self, requests: Option<Requests>) {
        if let Some(Requests(served)) = requests {
            self.0.send_modify(|state| *state = State { served, not_before: Instant::now() + MIN_INTERVAL, ..*state });
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_listing_serves_all_earlier_requests_and_no_later_one() {
        let relist = Relist::default();
        let [mut first, mut second, mut late] = [(); 3].map(|()| Box::pin(relist.request()));
        assert_eq!([&mut first, &mut second].map(FutureExt::now_or_never), [None, None]);
        let requests = relist.begin();
        assert_eq!((&mut late).now_or_never(), None);
        relist.finish(requests);
        assert_eq!([&mut first, &mut second, &mut late].map(FutureExt::now_or_never), [Some(()), Some(()), None]);

        assert!(relist.begin().is_none());
        relist.due().await;
        relist.finish(relist.begin());
        assert_eq!(late.now_or_never(), Some(()));
    }
}
