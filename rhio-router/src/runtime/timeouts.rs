//! How long another node may take. What is sent to it waits for its flow control, and what it is asked for waits for its
//! word: neither may be for ever.

use std::future::Future;
use std::time::Duration;

use rhio_net::connection::Connection;
use rhio_net::records::traffic;
use rhio_net::stream::StreamError;
use thiserror::Error;
use tokio::time::Instant;

/// How long a node may take to open a stream, to take what it is told there, and to answer.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a node may take to read one frame of a log, and to send more of a log while it sends something else. Generous: on a
/// slow link others may go first for long.
pub const FRAME_TIMEOUT: Duration = Duration::from_secs(600);
/// A connection that receives less within a [`IdleTimeout`]'s time is only kept alive.
const ALIVE: u64 = 64 * 1024;

/// A node did not answer, or did not read what it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("timeout: the peer is not responding or not reading")]
pub struct PeerTimeout;

/// Waits so long for something that another node must do.
///
/// # Errors
/// [`PeerTimeout`] when the time is over, and whatever happens before.
pub async fn within<T, E: From<StreamError> + From<PeerTimeout>>(
    limit: Duration,
    something: impl Future<Output = Result<T, StreamError>>,
) -> Result<T, E> {
    match tokio::time::timeout(limit, something).await {
        Ok(outcome) => outcome.map_err(E::from),
        Err(_) => Err(PeerTimeout.into()),
    }
}

/// How long a node is waited for that was asked for something. On a thin link, or one that is to carry little, others' turn may
/// come first for minutes. So nothing is wrong as long as its connection carries anything.
#[derive(Debug)]
pub struct IdleTimeout {
    /// How long nothing at all may come.
    silence: Duration,
    /// How long nothing may come of what is waited for, whatever else comes.
    longest: Duration,
    begun: Instant,
    /// When the connection was last seen to carry something, and how many bytes it had by then.
    moved: Instant,
    received: u64,
}

impl IdleTimeout {
    /// Begins to wait. Both are times without anything of what is waited for: the first with a connection that brings nothing
    /// else either, the second with any.
    pub fn new(silence: Duration, longest: Duration) -> Self {
        let now = Instant::now();
        // What had come before counts at the first look.
        Self { silence, longest, begun: now, moved: now, received: 0 }
    }

    /// Something of what is waited for came at that time, or nothing was to come by then.
    pub fn came(&mut self, at: Instant) {
        self.begun = self.begun.max(at);
    }

    /// Whether to give up. To be asked every second or more often, as long as nothing comes.
    pub fn is_over(&mut self, connection: &Connection) -> bool {
        let (received, _) = traffic(connection);
        self.is_over_at(Instant::now(), received)
    }

    fn is_over_at(&mut self, now: Instant, received: u64) -> bool {
        if received.saturating_sub(self.received) >= ALIVE {
            (self.moved, self.received) = (now, received);
        }
        now - self.moved.max(self.begun) >= self.silence || now - self.begun >= self.longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many seconds a log that stands still is given up, when its connection brings so many bytes in each.
    fn given_up_after(rate: u64) -> u64 {
        let mut patience = IdleTimeout::new(Duration::from_secs(20), FRAME_TIMEOUT);
        let begun = patience.begun;
        let mut is_over = |second| patience.is_over_at(begun + Duration::from_secs(second), second * rate);
        (1..=1000).find(|second| is_over(*second)).expect("not for ever")
    }

    #[test]
    fn a_node_is_waited_for_as_long_as_its_connection_brings_something_else_but_not_for_ever() {
        assert_eq!(given_up_after(0), 20);
        assert_eq!(given_up_after(100), 20, "that only keeps it alive");
        assert_eq!(given_up_after(32_000), 600, "a thin link that others have to themselves");
    }

    #[test]
    fn a_wait_begins_anew_with_what_comes() {
        let mut patience = IdleTimeout::new(Duration::from_secs(20), FRAME_TIMEOUT);
        let at = |second| patience.begun + Duration::from_secs(second);
        let [came, before, after] = [15, 34, 35].map(at);
        patience.came(came);
        assert!(!patience.is_over_at(before, 0));
        assert!(patience.is_over_at(after, 0));
    }
}
