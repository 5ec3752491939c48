//! Schedules the periodic listings of a published bucket and pages through them. A folder is also watched for file
//! system events, and then listed rarely. [`Polling`] sets the interval on S3, where it grows while nothing changes.
//!
//! A [`TableListing`] pages through one folder beside the periodic listings. A commit marker, such as `_SUCCESS`, is
//! published only after the data in its folder (its table), and this listing finds that data.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, OptionFuture};
use rhio_blobs::bucket::{Bucket, BucketError, Change, Changes, Page};
use rhio_core::backoff::Backoff;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::publisher::polling::Polling;
use tokio::time::Instant;

const MIN_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
/// The delay between listings of a watched bucket. A watch misses what other hosts do on a network drive.
const WATCHED_DELAY: Delay = Delay { factor: 20, max: Duration::from_secs(600) };
/// The delay after a change event that names no key, so that only a listing can find the change.
const EXPEDITED_DELAY: Delay = Delay { factor: 3, max: Duration::from_secs(30) };
const WATCH_RETRY_INTERVAL: Duration = Duration::from_secs(30);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// A multiple of the last listing's duration, up to a maximum.
#[derive(Clone, Copy)]
struct Delay {
    factor: u32,
    max: Duration,
}

type PageRequest = BoxFuture<'static, Result<Page, BucketError>>;

enum State {
    Idle,
    /// A page was requested at this time.
    Requesting(PageRequest, Instant),
    /// The page at this continuation token is requested once the scanner has capacity.
    Continuing(String),
}

pub enum Event {
    /// The watch reports that an object may have changed.
    Changed(ObjectKey),
    /// After the last page or an error, the next listing is scheduled.
    Page(Result<Page, BucketError>),
    /// A listing may be due.
    Due,
}

pub struct Listings {
    polling: Polling,
    /// The bucket is a folder. Its listings are not billed, so they do not back off.
    is_local: bool,
    state: State,
    /// When the next listing is due.
    next: Instant,
    /// When the last one ended.
    ended: Instant,
    /// The response time of the last or running listing, without the waits between its pages.
    cost: Duration,
    /// The pages of the last or running listing.
    pages: u32,
    /// `list_now` was called, as for a bucket notification, since the last listing started.
    is_notified: bool,
    /// A change since the last listing started needs another one.
    is_expedited: bool,
    has_failed: bool,
    /// How many listings in a row have failed after their first page.
    interruptions: u32,
    watch: Option<Changes>,
    next_watch_attempt: Instant,
}

impl Listings {
    /// The first listing is due at once.
    pub fn new(polling: Polling) -> Self {
        let now = Instant::now();
        Self {
            polling,
            is_local: false,
            state: State::Idle,
            next: now,
            ended: now,
            cost: Duration::ZERO,
            pages: 0,
            is_notified: false,
            is_expedited: false,
            has_failed: false,
            interruptions: 0,
            watch: None,
            next_watch_attempt: now,
        }
    }

    /// Makes a listing due at once, or right after the running one, which may have passed the change.
    pub fn list_now(&mut self) {
        self.next = Instant::now();
        self.is_notified = true;
    }

    /// Cancels the running listing, and makes another one due.
    pub fn restart(&mut self) {
        self.state = State::Idle;
        self.next = Instant::now();
    }

    /// The bucket is changing, so the backoff is reset.
    pub fn on_change(&mut self) {
        self.polling.on_change();
        if !self.is_local && !self.has_failed {
            self.next = self.next.min(self.ended + self.polling.busy_delay());
        }
    }

    /// Notifications were lost. Makes a listing due, and the next ones follow early.
    pub fn on_gap(&mut self) {
        self.list_now();
        self.polling.on_gap();
    }

    pub fn is_local(&self) -> bool {
        self.is_local
    }

    pub fn is_running(&self) -> bool {
        !matches!(self.state, State::Idle)
    }

    pub fn is_watched(&self) -> bool {
        self.watch.is_some()
    }

    /// Whether a page is to be requested.
    pub fn is_due(&self) -> bool {
        match self.state {
            State::Idle => Instant::now() >= self.next,
            State::Requesting(..) => false,
            State::Continuing(_) => true,
        }
    }

    /// Starts the watch, unless it runs or was attempted recently. A bucket on S3 has none, and returns `Ok(None)`.
    pub async fn watch(&mut self, bucket: &dyn Bucket) -> Result<(), String> {
        if self.watch.is_none() && Instant::now() >= self.next_watch_attempt {
            self.next_watch_attempt = Instant::now() + WATCH_RETRY_INTERVAL;
            let watch = bucket.watch().await;
            self.is_local = !matches!(watch, Ok(None));
            self.watch = watch?;
        }
        Ok(())
    }

    /// Requests the next page, or the first page of a new listing. `list` gets the continuation token.
    pub fn request(&mut self, list: impl FnOnce(Option<String>) -> PageRequest) {
        let token = match std::mem::replace(&mut self.state, State::Idle) {
            State::Continuing(token) => Some(token),
            State::Idle | State::Requesting(..) => {
                self.cost = Duration::ZERO;
                self.pages = 0;
                self.is_expedited = false;
                self.is_notified = false;
                None
            }
        };
        self.state = State::Requesting(list(token), Instant::now());
    }

    /// Cancel-safe. No listing becomes due without capacity, which is room in the scanner's queues.
    pub async fn next_event(&mut self, has_capacity: bool) -> Event {
        let progress = async {
            match &mut self.state {
                State::Requesting(request, since) => Some((request.await, since.elapsed())),
                State::Idle if has_capacity => {
                    tokio::time::sleep_until(self.next).await;
                    None
                }
                State::Idle | State::Continuing(_) => pending().await,
            }
        };
        tokio::select! {
            biased;
            Some(change) = OptionFuture::from(self.watch.as_mut().map(StreamExt::next)) => {
                match change {
                    Some(Change::Object(key)) => return Event::Changed(key),
                    Some(Change::Any) => {}
                    None => self.watch = None,
                }
                self.expedite();
                Event::Due
            }
            progress = progress => {
                let Some((page, elapsed)) = progress else { return Event::Due };
                match &page {
                    Ok(page) => self.on_page(page.next.clone(), elapsed),
                    Err(_) => self.on_failure(),
                }
                Event::Page(page)
            }
        }
    }

    fn on_page(&mut self, token: Option<String>, elapsed: Duration) {
        self.cost += elapsed;
        self.pages = self.pages.saturating_add(1);
        self.state = token.map_or(State::Idle, State::Continuing);
        if self.is_running() {
            return;
        }
        self.has_failed = false;
        self.interruptions = 0;
        self.ended = Instant::now();
        let delay = if self.is_notified {
            Duration::ZERO
        } else if self.is_watched() {
            self.polling.min_delay().max(self.delay(WATCHED_DELAY))
        } else if self.is_local {
            self.polling.min_delay()
        } else {
            self.polling.on_listed(self.pages)
        };
        self.next = self.ended + delay;
        if self.is_expedited {
            self.expedite();
        }
    }

    /// The next listing starts from the first page, so only one that fails after some pages is costly and backs off.
    fn on_failure(&mut self) {
        self.state = State::Idle;
        self.has_failed = true;
        let mut delay = self.polling.busy_delay().max(MIN_BACKOFF);
        if !self.cost.is_zero() {
            delay = delay.max(Backoff::new(delay, MAX_BACKOFF).delay(self.interruptions));
            self.interruptions += 1;
        }
        self.next = Instant::now() + delay;
    }

    /// A change needs a listing soon.
    pub fn expedite(&mut self) {
        self.is_expedited = true;
        self.next = self.next.min(self.ended + self.delay(EXPEDITED_DELAY));
    }

    /// A HEAD after a file system event has found a published object deleted. Only a listing confirms that, and a watched bucket is
    /// listed rarely.
    pub fn on_deleted(&mut self) {
        if self.is_watched() {
            self.expedite();
        }
    }

    fn delay(&self, delay: Delay) -> Duration {
        self.cost.saturating_mul(delay.factor).min(delay.max)
    }
}

pub(super) struct TableListing {
    /// The bucket, with listings limited to the table.
    bucket: Arc<dyn Bucket>,
    token: Option<String>,
    request: Option<BoxFuture<'static, Result<Page, BucketError>>>,
    /// The delay before the next request.
    backoff: Duration,
}

impl TableListing {
    pub fn new(bucket: Arc<dyn Bucket>) -> Self {
        Self { bucket, token: None, request: None, backoff: Duration::ZERO }
    }

    /// Cancels the request in flight. The next one is for the first page.
    pub fn restart(&mut self) {
        self.request = None;
        self.token = None;
    }

    /// The next page, which is requested only if the scanner has capacity. After an error it starts over. Cancel-safe.
    pub async fn next(&mut self, has_capacity: bool) -> Result<Page, BucketError> {
        if self.request.is_none() && !has_capacity {
            return pending().await;
        }
        let request = self.request.get_or_insert_with(|| {
            let bucket = Arc::clone(&self.bucket);
            let token = self.token.take();
            let backoff = self.backoff;
            Box::pin(async move {
                if token.is_none() {
                    tokio::time::sleep(backoff).await;
                }
                bucket.list(token.as_deref()).await
            })
        });
        let page = request.await;
        self.request = None;
        match &page {
            Ok(page) => self.token.clone_from(&page.next),
            Err(_) => self.backoff = BACKOFF.after(self.backoff),
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn page(listings: &mut Listings, elapsed: Duration, has_more: bool) {
        listings.request(|_| Box::pin(pending()));
        listings.on_page(has_more.then(String::new), elapsed);
    }

    #[test]
    fn the_delay_for_a_watched_bucket_follows_the_listings_cost_up_to_a_limit() {
        let mut listings = Listings::new(Polling::new(Some(Duration::ZERO)));
        listings.watch = Some(Box::pin(futures_util::stream::pending()));
        let delay = |listings: &Listings| (listings.next - listings.ended).as_secs();
        for (elapsed, usual, expedited) in [(SECOND, 40, 6), (SECOND * 100, 600, 30)] {
            page(&mut listings, elapsed, true);
            page(&mut listings, elapsed, false);
            assert_eq!(delay(&listings), usual);
            listings.expedite();
            assert_eq!(delay(&listings), expedited);
        }
    }

    #[test]
    fn a_listing_that_fails_midway_backs_off() {
        let mut listings = Listings::new(Polling::new(Some(SECOND * 5)));
        let mut fail = |pages: usize| {
            (0..pages).for_each(|_| page(&mut listings, SECOND, true));
            listings.request(|_| Box::pin(pending()));
            let now = Instant::now();
            listings.on_failure();
            (listings.next - now).as_secs()
        };
        assert_eq!([3; 8].map(&mut fail), [5, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(fail(0), 5, "a failed first page costs little");
        page(&mut listings, SECOND, false);
        assert_eq!(listings.interruptions, 0);
    }

    #[test]
    fn a_change_ends_the_idle_delay() {
        let mut listings = Listings::new(Polling::new(None));
        (0..3).for_each(|_| page(&mut listings, SECOND, false));
        assert_eq!(listings.next - listings.ended, SECOND * 10);
        listings.on_change();
        assert_eq!(listings.next - listings.ended, SECOND * 5);
    }

    #[test]
    fn a_notification_during_a_listing_causes_one_more() {
        let mut listings = Listings::new(Polling::new(Some(SECOND * 3600)));
        page(&mut listings, SECOND, true);
        listings.list_now();
        page(&mut listings, SECOND, false);
        assert!(listings.is_due());
        page(&mut listings, SECOND, false);
        assert!(!listings.is_due());
    }

    #[test]
    fn a_deleted_object_expedites_only_a_watched_buckets_listing() {
        let poll_interval = SECOND * 3600;
        for is_watched in [false, true] {
            let mut listings = Listings::new(Polling::new(Some(poll_interval)));
            listings.watch = is_watched.then(|| Box::pin(futures_util::stream::pending()) as Changes);
            page(&mut listings, SECOND, false);
            listings.on_deleted();
            assert_eq!(listings.next < listings.ended + poll_interval, is_watched);
        }
    }
}
