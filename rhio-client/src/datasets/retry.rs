//! Decides whether a failed transfer is retried, and after which backoff.

use std::io;
use std::time::Duration;

use rhio_core::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::Instant;

use super::error::Error;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// How long a broken download is retried without progress: enough for a restart or a failover.
const MAX_OUTAGE: Duration = Duration::from_secs(20);
/// Retries of a transfer that has not started.
const MAX_EARLY_RETRIES: u32 = 2;
/// A provider refuses a replaced version at once, whereas a node dials an unreachable one for 5 s. Both can be a 503.
pub const SLOW_FAILURE: Duration = Duration::from_secs(4);

/// When a download last received data. Clones share it.
#[derive(Clone, Debug)]
pub struct LastProgress(watch::Sender<Option<Instant>>);

impl Default for LastProgress {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl LastProgress {
    pub fn record(&self) {
        self.0.send_replace(Some(Instant::now()));
    }

    /// The backoff if the node has lost its link to the provider, and data has moved within `timeout`. `attempted` is
    /// when the failed request began.
    pub fn outage_backoff(&self, error: &Error, attempted: Instant, timeout: Duration) -> Option<Duration> {
        let is_unreachable = error.status() == Some(503) && attempted.elapsed() >= SLOW_FAILURE;
        (is_unreachable && self.0.borrow().is_some_and(|last| last.elapsed() < timeout)).then(|| BACKOFF.delay(0))
    }
}

/// The failures of one transfer since its last progress.
#[derive(Debug, Default)]
pub struct Retry {
    has_progressed: bool,
    failures: u32,
    since: Option<Instant>,
}

impl Retry {
    pub fn progressed(&mut self) {
        *self = Self { has_progressed: true, ..Self::default() };
    }

    /// The delay before the next attempt, or `None` to give up. Before any progress, an absent node or provider fails at once.
    pub fn backoff(&mut self, error: &Error, timeout: Duration) -> Option<Duration> {
        let is_in_time = self.since.get_or_insert_with(Instant::now).elapsed() < MAX_OUTAGE.min(timeout);
        let is_retried = match error {
            Error::Status { status: 429, .. } => is_in_time,
            _ if self.has_progressed => error.is_transient() && is_in_time,
            Error::Connection(error) => {
                error.kind() != io::ErrorKind::ConnectionRefused && self.failures < MAX_EARLY_RETRIES
            }
            _ => false,
        };
        let backoff = BACKOFF.delay(self.failures);
        self.failures += 1;
        is_retried.then_some(backoff)
    }
}
