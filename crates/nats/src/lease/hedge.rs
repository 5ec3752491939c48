//! Hedged requests for the lease, the expiring lock that makes one of a node's processes its leader.
//!
//! JetStream drops requests during an election, and waiting for their timeout would use up the lease. A shorter timeout
//! would instead fail every request to a slow server.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

/// Starts another attempt at each interval, keeps the earlier ones, and returns the first outcome. The caller sets a timeout.
pub(super) async fn hedged<F: Future>(interval: Duration, attempt: impl Fn() -> F) -> F::Output {
    let mut in_flight = FuturesUnordered::new();
    loop {
        in_flight.push(attempt());
        if let Ok(Some(outcome)) = timeout(interval, in_flight.next()).await {
            return outcome;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    async fn a_late_response_and_the_response_to_a_repeat_both_count() {
        for responding in [1, 3] {
            let started = watch::Sender::new(0);
            let attempt = || {
                started.send_modify(|count| *count += 1);
                let (number, mut started) = (*started.borrow(), started.subscribe());
                async move {
                    started.wait_for(|count| *count >= 3 && number == responding).await.unwrap();
                    number
                }
            };
            assert_eq!(
                timeout(Duration::from_secs(30), hedged(Duration::from_millis(10), attempt)).await,
                Ok(responding)
            );
        }
    }
}
