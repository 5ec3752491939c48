//! Reports in a subscription's status that the author cannot list its bucket.
//!
//! Such an author announces its number of unpublished changes (`pending`) as unknown, as it does before its first
//! listing is complete. The objects that it has published still arrive.

use std::time::Duration;

use rhio_core::log::operation::Head;
use rhio_core::wire::LogState;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::Instant;

use crate::failures::ObjectFailures;

/// The name under which it is listed among the failures.
const NAME: &str = "(the author's listing)";
/// How long the backlog may be unknown after it was known.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a first listing may add nothing to the catalog.
const FIRST_LISTING_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub struct AuthorListing {
    was_known: bool,
    /// Since when the backlog is unknown, and the catalog's head at that time.
    unknown: Option<(Instant, Option<Head>)>,
}

impl AuthorListing {
    /// `announced` is the end of the author's log; `None` while another subscriber serves that log.
    pub fn update(&mut self, failures: &ObjectFailures, announced: Option<&LogState>) {
        let Some(state) = announced.filter(|state| state.pending.is_none()) else {
            *self = Self { was_known: announced.is_some(), unknown: None };
            return failures.clear(NAME);
        };
        // A first listing that still adds to the catalog, and so moves its head, restarts the timeout.
        let unknown = self.unknown.filter(|(_, head)| self.was_known || *head == state.head);
        let (since, _) = *self.unknown.insert(unknown.unwrap_or((Instant::now(), state.head)));
        let timeout = match self.was_known {
            true => FAILURE_TIMEOUT,
            false => failpoint::setting("RHIO_TEST_LISTING_SECONDS").map_or(FIRST_LISTING_TIMEOUT, Duration::from_secs),
        };
        if since.elapsed() > timeout {
            let message =
                "the author has not been able to list its whole bucket, or it lists as empty, so the lag is unknown";
            failures.record(NAME, &Diagnostic::new(ErrorCode::PeerUnavailable, message));
        }
    }
}
