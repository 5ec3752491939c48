//! Passes bucket notifications to the scan's scheduler, and decides which changes bring the next listing forward.

use std::time::Duration;

use super::Scanner;
use crate::runtime::clock::now_millis;

/// The most notified keys in the scheduler.
const MAX_NOTIFIED: usize = 20_000;
/// The most keys that are taken at once.
const BATCH: usize = 500;
/// A notification that waits this long, as behind large objects, counts as missed. A listing lets its change pass them.
const MAX_WAIT: Duration = Duration::from_secs(5);

impl Scanner {
    /// How many more notified keys the scheduler may take.
    fn notified_capacity(&self) -> usize {
        MAX_NOTIFIED.saturating_sub(self.scheduler.notified())
    }

    /// Schedules the checks of notified keys. A key that rhio is importing waits for the end of that import.
    pub(super) fn take_notifications(&mut self) {
        let publication = &self.publication;
        let count = self.notified_capacity().min(BATCH);
        for (key, change) in publication.notified.take(count, |key| !publication.is_importing(key)) {
            self.scheduler.notify(key, change);
        }
        // The next listing would report these, but may be hours away.
        for (key, reason) in self.scheduler.take_unreadable() {
            let diagnostic = self.unread_diagnostic(&key, &reason);
            if publication.failures.record(key.as_str(), &diagnostic) {
                publication.status.report_error(&diagnostic);
            }
        }
    }

    /// Resets the listings' backoff while the bucket is changing. With notifications, only changes that they have
    /// missed count.
    pub(super) fn schedule_listing(&mut self) {
        let is_requested = self.publication.notified.take_listing_request() | self.scheduler.take_listing_request();
        if is_requested {
            self.listings.list_now();
        }
        let has_missed = self.scheduler.take_missed(now_millis());
        let is_blocked = self.notified_capacity() == 0
            && self.publication.notified.waiting_since().is_some_and(|since| since.elapsed() >= MAX_WAIT);
        let is_changing = match self.cx.has_notifications {
            // After a NATS outage, the S3 server may reconnect later than rhio, so a second listing follows soon.
            true => has_missed || is_blocked || is_requested,
            false => self.scheduler.pending().is_some_and(|pending| pending > 0),
        };
        if is_changing {
            self.listings.on_change();
        }
    }
}
