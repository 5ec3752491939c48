//! Timeouts for peers. Both writes, which wait for the peer's flow control, and responses need one.

use std::future::Future;
use std::time::Duration;

use rhio_net::connection::Connection;
use rhio_net::records::traffic;
use rhio_net::stream::StreamError;
use thiserror::Error;
use tokio::time::Instant;

/// How long a peer may take to open a stream, read a request and respond.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a peer may take to read or send one frame of a log while other traffic flows. On a slow link, other streams can
/// delay it for minutes.
pub const FRAME_TIMEOUT: Duration = Duration::from_secs(600);
/// Fewer bytes than this within an [`IdleTimeout`] are only keep-alives.
const KEEPALIVE_BYTES: u64 = 64 * 1024;

/// A peer did not respond, or did not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("timeout: the peer is not responding or not reading")]
pub struct PeerTimeout;

/// Runs a peer operation with a timeout.
pub async fn within<T, E: From<StreamError> + From<PeerTimeout>>(
    limit: Duration,
    operation: impl Future<Output = Result<T, StreamError>>,
) -> Result<T, E> {
    match tokio::time::timeout(limit, operation).await {
        Ok(outcome) => outcome.map_err(E::from),
        Err(_) => Err(PeerTimeout.into()),
    }
}

/// The timeout for a response. On a slow or rate-limited link other streams can delay it for minutes, so any traffic on the
/// connection extends it.
#[derive(Debug)]
pub struct IdleTimeout {
    /// The timeout while the connection is idle.
    max_idle: Duration,
    /// The timeout while the connection carries other traffic.
    max_wait: Duration,
    begun: Instant,
    /// When the connection last carried traffic, and its byte count then.
    moved: Instant,
    received: u64,
}

impl IdleTimeout {
    /// Starts the timeout.
    pub fn new(max_idle: Duration, max_wait: Duration) -> Self {
        let now = Instant::now();
        // Earlier traffic counts at the first poll.
        Self { max_idle, max_wait, begun: now, moved: now, received: 0 }
    }

    /// Restarts the timeout: data arrived at this time, or none was expected until then.
    pub fn came(&mut self, at: Instant) {
        self.begun = self.begun.max(at);
    }

    /// Whether it has expired. Poll at least once a second.
    pub fn is_over(&mut self, connection: &Connection) -> bool {
        let (received, _) = traffic(connection);
        self.is_over_at(Instant::now(), received)
    }

    fn is_over_at(&mut self, now: Instant, received: u64) -> bool {
        if received.saturating_sub(self.received) >= KEEPALIVE_BYTES {
            (self.moved, self.received) = (now, received);
        }
        now - self.moved.max(self.begun) >= self.max_idle || now - self.begun >= self.max_wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many seconds a log that stands still is given up, when its connection brings so many bytes in each.
    fn given_up_after(rate: u64) -> u64 {
        let mut timeout = IdleTimeout::new(Duration::from_secs(20), FRAME_TIMEOUT);
        let begun = timeout.begun;
        let mut is_over = |second| timeout.is_over_at(begun + Duration::from_secs(second), second * rate);
        (1..=1000).find(|second| is_over(*second)).expect("not for ever")
    }

    #[test]
    fn other_traffic_extends_the_timeout_up_to_a_limit() {
        assert_eq!(given_up_after(0), 20);
        assert_eq!(given_up_after(100), 20, "that only keeps it alive");
        assert_eq!(given_up_after(32_000), 600, "a thin link that others have to themselves");
    }

    #[test]
    fn data_restarts_the_timeout() {
        let mut timeout = IdleTimeout::new(Duration::from_secs(20), FRAME_TIMEOUT);
        let at = |second| timeout.begun + Duration::from_secs(second);
        let [came, before, after] = [15, 34, 35].map(at);
        timeout.came(came);
        assert!(!timeout.is_over_at(before, 0));
        assert!(timeout.is_over_at(after, 0));
    }
}
