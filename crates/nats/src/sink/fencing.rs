//! Keeps two connections from writing the same messages.

use std::time::Duration;

use tokio::time::Instant;

use super::{Sink, SinkError};
use crate::fence::claim;

/// How long an earlier connection may stay before it is flooded.
const FLOOD_DELAY: Duration = Duration::from_secs(1);
/// How long it may stay after that before the wait is reported. NATS's default write deadline is 10 s.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(4);
/// The same for a connection of the previous leader.
const TAKEOVER_CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

impl Sink {
    /// Says that the previous leader's connections are being [evicted](crate::fence::evict), and should be gone by `deadline`.
    /// Until then, waiting for them sends no flood of its own.
    pub fn expect_eviction(&mut self, deadline: Instant) {
        self.evicted_by = Some(deadline);
    }

    /// Makes sure that no other connection can write the same messages, and claims them for this one. Returns whether there
    /// was an earlier connection.
    ///
    /// # Errors
    /// When there still is one, or NATS does not respond.
    pub async fn claim(&mut self, what: &str) -> Result<bool, SinkError> {
        self.exchange.allow_eviction().await?;
        self.wait_for_vacancy(what, true).await
    }

    /// Claims a name that no other connection ever has, so that a successor can [outlive](Self::outlive) this one.
    ///
    /// # Errors
    /// When the connection is gone.
    pub async fn claim_unique(&mut self) -> Result<String, SinkError> {
        let name = self.exchange.inbox().to_owned();
        self.exchange.occupy(&claim::write_subject(self.client.inbox_prefix(), &name)).await?;
        Ok(name)
    }

    /// Waits until nothing more comes from a connection that has claimed this. Returns whether there was one. What a
    /// process sent before it was killed may wait in a socket for as long as the server stands still. The server reads
    /// a connection to its end before it drops its subscriptions, so when the claim is vacant, everything has been read.
    ///
    /// # Errors
    /// When there still is one, or NATS does not respond.
    pub async fn outlive(&mut self, what: &str) -> Result<bool, SinkError> {
        self.wait_for_vacancy(what, false).await
    }

    async fn wait_for_vacancy(&mut self, what: &str, acquire: bool) -> Result<bool, SinkError> {
        let subject = claim::write_subject(self.client.inbox_prefix(), what);
        let now = Instant::now();
        let (flood_at, timeout) = match self.evicted_by.filter(|deadline| *deadline > now) {
            Some(deadline) => (deadline, TAKEOVER_CLOSE_TIMEOUT),
            None => (now + FLOOD_DELAY, CLOSE_TIMEOUT),
        };
        let Some(waited) = claim::wait_for_vacancy(&mut self.exchange, &subject, acquire, flood_at, timeout).await?
        else {
            let error = if self.client.is_replica() { SinkError::NotEvicted } else { SinkError::Occupied };
            return Err(error(self.name.clone()));
        };
        if acquire {
            self.claim = Some(subject);
        }
        Ok(waited)
    }
}
