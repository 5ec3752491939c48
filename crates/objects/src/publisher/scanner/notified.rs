//! Passes bucket notifications to the scan's scheduler, decides which changes bring the next listing forward, and reports
//! the changes that had no notification.

use std::time::Duration;

use rhio_objects_proto::publisher::polling::MIN_DELAY;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::Instant;

use super::Scanner;

/// The name under which missing notifications are listed among the failures.
pub(super) const NOTIFICATIONS: &str = "(notifications)";
/// How long they stay listed, unless a notification arrives.
const MISSING_WINDOW: Duration = Duration::from_secs(15 * 60);
/// The most notified keys in the scheduler.
const MAX_NOTIFIED: usize = 20_000;
/// The most keys that are taken at once.
const BATCH: usize = 500;
/// A notification that waits this long, as behind large objects, counts as missed. A listing lets its change pass them.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The last time that notifications were lost for a known reason: a start, a NATS outage or an overflow.
pub(super) struct Gap {
    at: Instant,
    /// A listing has started so long after it that the server has probably reconnected, and covers what it left.
    is_covered: bool,
}

impl Gap {
    pub fn now() -> Self {
        Self { at: Instant::now(), is_covered: false }
    }
}

impl Scanner {
    /// The changes that the next listings find need no notification.
    pub(super) fn begin_gap(&mut self) {
        self.gap = Some(Gap::now());
        self.scheduler.excuse_notifications();
    }

    /// A listing is about to start.
    pub(super) fn begin_gap_listing(&mut self) {
        if let Some(gap) = &mut self.gap {
            gap.is_covered = gap.at.elapsed() >= MIN_DELAY;
        } else if self.cx.has_notifications && !self.listings.is_local() {
            self.scheduler.expect_notifications();
        }
    }

    /// A listing is complete.
    pub(super) fn end_gap_listing(&mut self) {
        self.gap.take_if(|gap| gap.is_covered);
    }

    /// Reports the changes that only a listing has found.
    pub(super) fn report_unreported(&mut self) {
        let publication = &self.publication;
        publication.failures.retain_with_cause(ErrorCode::NotificationsMissing, |_, age| age < MISSING_WINDOW);
        // Their notifications may be among those that wait.
        if publication.notified.waiting_since().is_some() {
            return;
        }
        let Some(key) = self.scheduler.take_unreported(now_millis()).into_iter().next() else { return };
        let message = format!("a listing found changes that no notification reported, such as that of '{key}'");
        let diagnostic = Diagnostic::new(ErrorCode::NotificationsMissing, message);
        if publication.failures.record(NOTIFICATIONS, &diagnostic) {
            publication.status.report_error(&diagnostic);
        }
    }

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
            publication.failures.clear(NOTIFICATIONS);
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
            self.listings.on_gap();
            self.begin_gap();
        }
        let has_missed = self.scheduler.take_missed(now_millis());
        let is_blocked = self.notified_capacity() == 0
            && self.publication.notified.waiting_since().is_some_and(|since| since.elapsed() >= MAX_WAIT);
        let is_changing = match self.cx.has_notifications {
            true => has_missed || is_blocked,
            false => self.scheduler.pending().is_some_and(|pending| pending > 0),
        };
        if is_changing {
            self.listings.on_change();
        }
    }
}
