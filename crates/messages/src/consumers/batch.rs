//! What the subscriptions of one `promote` or `demote` share, so that a whole site can move in one command.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use crate::Subscription;

/// More would only queue at NATS and at the author, until their requests time out.
const MAX_CONCURRENT: usize = 32;

pub struct Batch {
    permits: Semaphore,
    authors: Mutex<HashMap<PublicKey, Contact>>,
}

enum Contact {
    Replied(Instant),
    /// The id of the only subscription that still sends requests.
    TimedOut(String),
}

impl Default for Batch {
    fn default() -> Self {
        Self { permits: Semaphore::new(MAX_CONCURRENT), authors: Mutex::default() }
    }
}

impl Batch {
    pub(super) async fn permit(&self) -> Option<SemaphorePermit<'_>> {
        self.permits.acquire().await.ok()
    }

    /// Runs a request to the author behind a circuit breaker: after a whole timeout without any response, the other
    /// subscriptions' requests fail at once.
    pub(super) async fn request<T>(
        &self,
        subscription: &Subscription,
        limit: Duration,
        request: impl Future<Output = Result<T, Diagnostic>>,
    ) -> Result<T, Diagnostic> {
        let Subscription { author, status, .. } = subscription;
        if matches!(self.authors.lock().get(author), Some(Contact::TimedOut(id)) if id != status.id()) {
            return Err(timed_out(limit));
        }
        let started = Instant::now();
        let result = timeout(limit, request).await;
        let mut authors = self.authors.lock();
        if result.is_ok() {
            authors.insert(*author, Contact::Replied(Instant::now()));
        } else if !matches!(authors.get(author), Some(Contact::Replied(at)) if *at > started) {
            authors.insert(*author, Contact::TimedOut(status.id().to_owned()));
        }
        result.map_err(|_| timed_out(limit))?
    }
}

pub(super) fn timed_out(limit: Duration) -> Diagnostic {
    Diagnostic::new(ErrorCode::SourceUnavailable, format!("the author did not reply within {} s", limit.as_secs()))
}
