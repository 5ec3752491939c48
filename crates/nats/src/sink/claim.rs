//! Keeps two connections from writing the same log to a stream.
//!
//! The writes of a killed process can wait in a socket for as long as the server is paused. The server reads a connection
//! to its end before it drops its subscriptions, so once its [claim](crate::lease::fence::claim) is vacant, no more of its
//! writes can arrive.

use std::time::Duration;

use tokio::time::Instant;

use super::destination::Destination;
use super::error::SinkError;
use crate::connection::raw::exchange::Exchange;
use crate::lease::fence::claim;

/// How long an earlier connection may keep its claim before it is flooded.
const FLOOD_DELAY: Duration = Duration::from_secs(1);
/// How long it may keep it after the flood before the wait fails. NATS's default write deadline is 10 s.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(4);
/// The same timeout for a connection of the previous leader.
const TAKEOVER_CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct WriteClaim {
    /// When a running eviction should have closed the previous leader's connections.
    evicted_by: Option<Instant>,
    subject: Option<String>,
}

impl WriteClaim {
    /// The claim's subject, once it is acquired.
    pub fn subject(&self) -> Option<&str> {
        self.subject.as_deref()
    }

    pub fn expect_eviction(&mut self, deadline: Instant) {
        self.evicted_by = Some(deadline);
    }

    /// Takes the claim `name` once it is vacant. Returns whether it had to wait.
    pub async fn acquire(
        &mut self,
        destination: &Destination,
        exchange: &mut Exchange,
        name: &str,
    ) -> Result<bool, SinkError> {
        let subject = claim_subject(destination, name);
        let waited = self.wait_for_vacancy(destination, exchange, &subject, true).await?;
        self.subject = Some(subject);
        Ok(waited)
    }

    /// Waits until the claim `name` is vacant. Returns whether it had to wait.
    pub async fn wait_for_release(
        &self,
        destination: &Destination,
        exchange: &mut Exchange,
        name: &str,
    ) -> Result<bool, SinkError> {
        self.wait_for_vacancy(destination, exchange, &claim_subject(destination, name), false).await
    }

    async fn wait_for_vacancy(
        &self,
        destination: &Destination,
        exchange: &mut Exchange,
        subject: &str,
        acquire: bool,
    ) -> Result<bool, SinkError> {
        let now = Instant::now();
        let (flood_at, timeout) = match self.evicted_by.filter(|deadline| *deadline > now) {
            Some(deadline) => (deadline, TAKEOVER_CLOSE_TIMEOUT),
            None => (now + FLOOD_DELAY, CLOSE_TIMEOUT),
        };
        claim::wait_for_vacancy(exchange, subject, acquire, flood_at, timeout).await?.ok_or_else(|| {
            let stream = destination.name().to_owned();
            if destination.client.is_replica() { SinkError::NotEvicted(stream) } else { SinkError::Occupied(stream) }
        })
    }
}

/// Takes a claim that is named after the connection's inbox, and returns that name.
pub(super) async fn acquire_unique(destination: &Destination, exchange: &mut Exchange) -> Result<String, SinkError> {
    let name = exchange.inbox().to_owned();
    exchange.join_group(&claim_subject(destination, &name)).await?;
    Ok(name)
}

fn claim_subject(destination: &Destination, name: &str) -> String {
    claim::write_subject(destination.client.inbox_prefix(), name)
}
