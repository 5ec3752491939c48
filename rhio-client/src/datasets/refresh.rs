//! Restarts a read of a version that the author has replaced. The node's catalog lags the author's bucket.

use std::time::Duration;

use rhio_core::backoff::{Backoff, Delays};
use rhio_core::id::BlobHash;
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::error::Error;
use super::read::Stat;
use super::retry::SLOW_FAILURE;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How long the catalog may take to list the new version.
const MAX_LAG: Duration = Duration::from_secs(10);

/// The attempts to read the current version of one key.
pub struct Refresh {
    /// The version to read next.
    pub object: Stat,
    attempted: Instant,
    failing_since: Option<Instant>,
    delays: Delays,
}

impl Refresh {
    pub fn new(object: &Stat) -> Self {
        Self { object: object.clone(), attempted: Instant::now(), failing_since: None, delays: BACKOFF.start() }
    }

    /// Prepares another attempt after `error`, or gives up. Nothing of the failed attempt may have reached the output.
    pub async fn retry(&mut self, client: &Client, error: Error) -> Result<(), Error> {
        // An object without a hash is unreadable at its author, which waiting does not change.
        let is_refused = self.object.hash.is_some() && matches!(error.status(), Some(404 | 503));
        let may_be_stale = is_refused || matches!(error, Error::Changed);
        let is_late = self.failing_since.get_or_insert_with(Instant::now).elapsed() >= MAX_LAG.min(client.timeout);
        if !may_be_stale || is_late || self.object.address.parse::<BlobHash>().is_ok() {
            return Err(error);
        }
        let is_unreachable = error.status() == Some(503) && self.attempted.elapsed() >= SLOW_FAILURE;
        sleep(self.delays.next_delay()).await;
        let current = client.stat(&self.object.address).await?;
        // Otherwise the same hash is tried again too: the key may have been rewritten with the same content.
        if is_unreachable && current.hash == self.object.hash {
            return Err(error);
        }
        (self.object, self.attempted) = (current, Instant::now());
        Ok(())
    }
}
