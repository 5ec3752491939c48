//! When a bucket is listed and checked. Cloud providers bill each request, so an idle bucket gets few.

use std::time::Duration;

/// The default delay between listings after a change.
pub const MIN_DELAY: Duration = Duration::from_secs(5);
/// The longest default delay without notifications.
const MAX_DELAY: Duration = Duration::from_secs(30 * 60);
/// With notifications, the idle delay is this many times longer, and at least the duration.
const NOTIFIED_DELAY: (u32, Duration) = (10, Duration::from_secs(5 * 60));
/// How long a successful listing stands in for a check of the bucket.
const MAX_CHECK_AGE: Duration = Duration::from_secs(30);
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The HEAD requests that follow each listing, to find changed tags. They cost about as much as one page.
pub const RESCAN_BATCH: usize = 10;

/// The delay between the listings of one published bucket.
#[derive(Clone, Debug)]
pub struct Polling {
    /// `s3.poll_interval`.
    fixed: Option<Duration>,
    has_notifications: bool,
    /// The last adaptive delay. `None` after a change.
    backoff: Option<Duration>,
    /// With a fixed interval, the shorter delay after the next listing while notifications are in doubt.
    follow_up: Option<Duration>,
    /// The pages of the last complete listing.
    pages: u32,
}

impl Polling {
    /// A `fixed` interval is obeyed, unless notifications were lost. Without one the delay adapts.
    pub fn new(fixed: Option<Duration>) -> Self {
        Self { fixed, has_notifications: false, backoff: None, follow_up: None, pages: 0 }
    }

    /// Whether the server sends notifications, so that listings only find what those miss.
    #[must_use]
    pub fn with_notifications(self, has_notifications: bool) -> Self {
        Self { has_notifications, ..self }
    }

    /// The delay without any backoff.
    pub fn min_delay(&self) -> Duration {
        self.fixed.unwrap_or(MIN_DELAY)
    }

    /// The delay while the bucket is changing or failing. A fixed interval relies on notifications if there are any, so it
    /// then gives way, but only to the request rate of an idle bucket without them.
    pub fn busy_delay(&self) -> Duration {
        match self.fixed {
            Some(fixed) if self.has_notifications => fixed.min(self.follow_up.unwrap_or(fixed)).min(self.paced_delay()),
            _ => self.min_delay(),
        }
    }

    /// Resets the backoff.
    pub fn on_change(&mut self) {
        self.backoff = None;
        self.follow_up = self.has_notifications.then(|| self.busy_delay());
    }

    /// Notifications were lost, and a listing is due. The server may go on losing them, as when it reconnects to NATS later
    /// than this node, so further listings follow.
    pub fn on_gap(&mut self) {
        self.backoff = None;
        self.follow_up = self.has_notifications.then_some(MIN_DELAY);
    }

    /// A listing of `pages` pages is complete. Returns the delay until the next one.
    pub fn on_listed(&mut self, pages: u32) -> Duration {
        let factor = if self.has_notifications { 8 } else { 2 };
        self.pages = pages;
        if let Some(fixed) = self.fixed {
            let delay = self.follow_up.unwrap_or(fixed).min(fixed);
            self.follow_up = (delay < fixed).then(|| delay.saturating_mul(factor));
            return delay;
        }
        let backoff = self.backoff.map_or(MIN_DELAY, |last| (last * factor).min(self.idle_delay()));
        self.backoff = Some(backoff);
        backoff
    }

    /// Grows with the listing, so that the request rate does not. The rescan counts as one page.
    fn paced_delay(&self) -> Duration {
        MIN_DELAY.saturating_mul(self.pages.saturating_add(1)).min(MAX_DELAY)
    }

    fn idle_delay(&self) -> Duration {
        let delay = self.paced_delay();
        let (factor, min) = NOTIFIED_DELAY;
        if self.has_notifications { (delay * factor).max(min) } else { delay }
    }
}

/// How often a subscription makes sure that its bucket exists, given `s3.poll_interval`.
pub fn check_interval(fixed: Option<Duration>) -> Duration {
    fixed.unwrap_or(MIN_DELAY).max(MIN_CHECK_INTERVAL)
}

/// A check needs no request if the bucket was listed this recently, and no request has failed since.
pub fn max_check_age(fixed: Option<Duration>) -> Duration {
    fixed.map_or(MAX_CHECK_AGE, |interval| interval.min(MAX_CHECK_AGE))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MONTH: Duration = Duration::from_secs(31 * 24 * 3600);
    /// AWS's prices for one request, in dollars.
    const LIST: f64 = 0.005 / 1000.0;
    const HEAD: f64 = 0.0004 / 1000.0;

    fn delays<const N: usize>(polling: &mut Polling, pages: u32) -> [u64; N] {
        [(); N].map(|()| polling.on_listed(pages).as_secs())
    }

    /// The checks of a month, if none can reuse a listing of the publisher.
    fn check_bill() -> f64 {
        MONTH.div_duration_f64(max_check_age(None)) * LIST
    }

    /// An idle month at the publisher, at worst: listings take no time, and each rescanned object also needs a GET for its tags.
    fn publisher_bill(objects: u32, has_notifications: bool) -> f64 {
        let (mut polling, pages) = (Polling::new(None).with_notifications(has_notifications), objects / 1000 + 1);
        let (mut elapsed, mut bill) = (Duration::ZERO, check_bill());
        while elapsed < MONTH {
            bill += f64::from(pages) * LIST + 2.0 * RESCAN_BATCH as f64 * HEAD;
            elapsed += polling.on_listed(pages);
        }
        bill
    }

    #[test]
    fn an_idle_month_costs_a_few_dollars() {
        for (objects, limit) in [(10, 4.0), (1_000, 4.0), (10_000, 3.5), (100_000, 3.5), (1_000_000, 8.0)] {
            let (polled, notified) = (publisher_bill(objects, false), publisher_bill(objects, true));
            assert!(polled < limit && notified < 1.25, "{objects} objects: ${polled:.2}, notified ${notified:.2}");
        }
        assert!(check_bill() < 0.5, "the subscriber pays ${:.2}", check_bill());
    }

    #[test]
    fn the_delay_backs_off_according_to_the_listings_size() {
        assert_eq!(delays(&mut Polling::new(None), 1), [5, 10, 10]);
        assert_eq!(delays(&mut Polling::new(None), 10), [5, 10, 20, 40, 55, 55]);
        assert_eq!(delays::<11>(&mut Polling::new(None), u32::MAX)[8..], [1280, 1800, 1800]);
        assert_eq!(delays(&mut Polling::new(None).with_notifications(true), 1), [5, 40, 300, 300]);
    }

    #[test]
    fn a_change_resets_the_backoff() {
        let mut polling = Polling::new(None);
        assert_eq!(delays(&mut polling, 10), [5, 10, 20]);
        polling.on_change();
        assert_eq!(delays(&mut polling, 10), [5, 10]);
    }

    #[test]
    fn lost_notifications_shorten_a_configured_interval_for_a_while() {
        let hourly = Polling::new(Some(Duration::from_secs(3600)));
        let mut polling = hourly.clone().with_notifications(true);
        polling.on_gap();
        assert_eq!(delays(&mut polling, 10), [5, 40, 320, 2560, 3600, 3600]);
        polling.on_change();
        assert_eq!(polling.busy_delay().as_secs(), 55);
        assert_eq!(delays(&mut polling, 10), [55, 440, 3520, 3600]);
        let mut polling = hourly;
        polling.on_gap();
        polling.on_change();
        assert_eq!(delays(&mut polling, 10), [3600]);
    }

    #[test]
    fn a_configured_interval_is_obeyed() {
        for interval in [2, 3600] {
            let fixed = Some(Duration::from_secs(interval));
            for has_notifications in [false, true] {
                assert_eq!(delays(&mut Polling::new(fixed).with_notifications(has_notifications), 50), [interval; 4]);
            }
            assert_eq!(check_interval(fixed).as_secs(), interval);
            assert_eq!(max_check_age(fixed).as_secs(), interval.min(30));
        }
    }
}
