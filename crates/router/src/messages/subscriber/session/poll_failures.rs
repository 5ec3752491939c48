//! Decides when failing polls of the destination end an idle session, which has no write that could fail instead.

use std::convert::Infallible;
use std::time::Duration;

use rhio_core::messages::subscriber::writer::ELECTION_TIMEOUT;
use rhio_nats::client::Client;
use rhio_nats::sink::{Sink, SinkError};
use tokio::time::Instant;

use super::watchdog::STREAM_POLL_INTERVAL;
use crate::messages::journal::Journal;
use crate::messages::subscriber::error::ApplyError;
use crate::runtime::poll_timer::PollTimer;

/// How long the destination may be missing. A restore or a move hides it briefly.
const MISSING_TIMEOUT: Duration = Duration::from_secs(3);

/// Consecutive failed polls.
#[derive(Default)]
pub(super) struct PollFailures {
    since: Option<Instant>,
}

impl PollFailures {
    /// The destination has responded to a poll or stored a message.
    pub fn clear(&mut self) {
        self.since = None;
    }

    /// Records a failed poll, and returns its error if polls have failed for too long.
    pub fn record(&mut self, error: SinkError, now: Instant) -> Result<(), SinkError> {
        let timeout = if matches!(error, SinkError::Missing(_)) { MISSING_TIMEOUT } else { ELECTION_TIMEOUT };
        if now - *self.since.get_or_insert(now) >= timeout { Err(error) } else { Ok(()) }
    }
}

/// Polls the destination of a session that has not started to pull, until it is gone or has changed.
pub(super) async fn watch(client: &Client, sink: &Sink, journal: &Journal) -> Result<Infallible, ApplyError> {
    let mut timer = PollTimer::new(client, STREAM_POLL_INTERVAL);
    let mut failures = PollFailures::default();
    loop {
        timer.tick().await;
        match sink.poll_state().await {
            Ok(look) if look.is_unchanged => {
                failures.clear();
                journal.polled(&look);
            }
            Ok(_) => return Err(ApplyError::Changed),
            Err(error) => failures.record(error, Instant::now())?,
        }
    }
}
