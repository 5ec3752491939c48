//! When a bucket is listed, and how far the listing is that runs.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use rhio_blobs::bucket::{Bucket, BucketError, Changes, Page};
use tokio::time::Instant;

/// The shortest wait after a listing that failed, and the longest after several that broke off in the middle.
const FAILED: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(300));
/// How long a bucket rests that tells of changes by itself: so many times as long as its listing took, and at most so long. What
/// others do on a network drive is not told.
const WATCHED: (u32, Duration) = (20, Duration::from_secs(600));
/// The same when it has told of a change that only a listing explains.
const HURRIED: (u32, Duration) = (3, Duration::from_secs(30));

type PendingPage = Pin<Box<dyn Future<Output = Result<Page, BucketError>> + Send>>;

/// The listings of one bucket, one after the other.
pub(super) struct Listings {
    poll: Duration,
    /// When the next one is due.
    pub next: Instant,
    /// When the last one ended.
    ended: Instant,
    /// How long the bucket has taken to answer, for the last one or the one that runs. Between two pages a listing may wait
    /// until objects are read, which says nothing of what the next one costs.
    took: Duration,
    /// When the page was asked for.
    asked: Instant,
    /// Something has happened since the last one began that only a listing explains.
    hurried: bool,
    /// One has begun and not ended.
    running: bool,
    /// How many in a row have failed after their first page.
    broken: u32,
    /// Where its next page begins; `None` is the first one.
    from: Option<String>,
    /// The page that is asked for.
    pub page: Option<PendingPage>,
    /// The bucket tells of changes by itself.
    pub changes: Option<Changes>,
}

impl Listings {
    /// The first one is due now, and each further one so long after the last.
    pub fn new(poll: Duration) -> Self {
        let now = Instant::now();
        Self {
            poll,
            next: now,
            ended: now,
            took: Duration::ZERO,
            asked: now,
            hurried: false,
            running: false,
            broken: 0,
            from: None,
            page: None,
            changes: None,
        }
    }

    pub fn is_running(&self) -> bool {
        self.running
    }

    /// Whether a page is to be asked for.
    pub fn is_due(&self) -> bool {
        self.page.is_none() && (self.running || Instant::now() >= self.next)
    }

    pub fn began(&mut self) {
        (self.took, self.hurried, self.running) = (Duration::ZERO, false, true);
    }

    /// Asks the bucket for the page that comes next.
    pub fn ask(&mut self, bucket: Arc<dyn Bucket>) {
        self.asked = Instant::now();
        let from = self.from.take();
        self.page = Some(Box::pin(async move { bucket.list(from.as_deref()).await }));
    }

    /// The page has come, and says where the next one begins. Returns whether it was the last one.
    pub fn answered(&mut self, next: Option<String>) -> bool {
        (self.page, self.from) = (None, next);
        self.took += self.asked.elapsed();
        if self.from.is_some() {
            return false;
        }
        (self.running, self.broken, self.ended) = (false, 0, Instant::now());
        let rest = if self.changes.is_some() { self.rest(WATCHED) } else { Duration::ZERO };
        self.next = self.ended + self.poll.max(rest);
        if self.hurried {
            self.hurry();
        }
        true
    }

    /// The page did not come: the next listing begins with the first one. That costs little as long as not even that one comes.
    /// A listing that goes in circles, or breaks off each time, costs all of its pages again.
    pub fn failed(&mut self) {
        (self.page, self.from, self.running) = (None, None, false);
        let mut wait = self.poll.max(FAILED.0);
        if !self.took.is_zero() {
            wait = wait.max(wait.saturating_mul(1 << self.broken.min(16)).min(FAILED.1));
            self.broken += 1;
        }
        self.next = Instant::now() + wait;
    }

    /// One is needed soon.
    pub fn hurry(&mut self) {
        self.hurried = true;
        self.next = self.next.min(self.ended + self.rest(HURRIED));
    }

    /// An object that was looked at by itself is gone. A bucket that tells of changes is listed for that, as it rests for long.
    /// Any other is listed soon enough, and as often as it may be.
    pub fn lacks_one(&mut self) {
        if self.changes.is_some() {
            self.hurry();
        }
    }

    fn rest(&self, (times, longest): (u32, Duration)) -> Duration {
        self.took.saturating_mul(times).min(longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_costs_what_the_bucket_takes_to_answer_and_none_waits_for_long() {
        let mut listings = Listings::new(Duration::ZERO);
        listings.changes = Some(Box::pin(futures_util::stream::pending()));
        let second = Duration::from_secs(1);
        let mut list = |pages: [Duration; 2]| {
            listings.began();
            for (page, next) in pages.into_iter().zip([Some("more".to_owned()), None]) {
                // Whatever happens between two pages.
                listings.asked = Instant::now() - page;
                listings.answered(next);
            }
            let rest = |listings: &Listings| (listings.next - listings.ended).as_secs();
            let usual = rest(&listings);
            listings.hurry();
            (usual, rest(&listings))
        };
        assert_eq!(list([second, second]), (40, 6));
        assert_eq!(list([second * 100, second * 100]), (600, 30));
    }

    #[test]
    fn a_listing_that_breaks_off_each_time_is_tried_again_after_growing_waits() {
        let mut listings = Listings::new(Duration::from_secs(5));
        let mut fail = |pages: usize| {
            listings.began();
            for _ in 0..pages {
                listings.asked = Instant::now() - Duration::from_secs(1);
                listings.answered(Some("more".to_owned()));
            }
            let now = Instant::now();
            listings.failed();
            (listings.next - now).as_secs()
        };
        let waits: Vec<_> = (0..8).map(|_| fail(3)).collect();
        assert_eq!(waits, [5, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(fail(0), 5, "nobody answers");
        listings.began();
        listings.answered(None);
        assert_eq!(listings.broken, 0);
    }

    #[test]
    fn only_a_bucket_that_tells_of_changes_is_listed_early_because_an_object_is_gone() {
        let poll = Duration::from_secs(3600);
        for tells in [false, true] {
            let mut listings = Listings::new(poll);
            if tells {
                listings.changes = Some(Box::pin(futures_util::stream::pending()));
            }
            listings.began();
            listings.answered(None);
            listings.lacks_one();
            assert_eq!(listings.next < listings.ended + poll, tells);
        }
    }
}
