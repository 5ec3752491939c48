//! Brings again what a local bucket lacks, when somebody asks for it: the bucket is listed and compared with what should be
//! there. What an app has deleted here stays away otherwise.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use rhio_blobs::bucket::{Bucket, BucketError, Page};
use rhio_core::catalog::landing::Plan;
use tokio::sync::watch;

/// How long after a listing that failed it is begun again.
const AGAIN: Duration = Duration::from_secs(5);

/// What was asked, and what was answered.
#[derive(Clone, Copy, Debug, Default)]
struct ResyncState {
    asked: u64,
    answered: u64,
    missing: u64,
}

/// Requests to compare a bucket. They outlive a connection with the author.
#[derive(Debug, Default)]
pub struct Resync(watch::Sender<ResyncState>);

impl Resync {
    /// Asks for a comparison. Returns how many objects are brought now; `None` when that is not known within this time:
    /// it is done all the same.
    pub async fn ask(&self, patience: Duration) -> Option<u64> {
        let mut answers = self.0.subscribe();
        let mut number = 0;
        self.0.send_modify(|asked| {
            asked.asked += 1;
            number = asked.asked;
        });
        let answered = answers.wait_for(|asked| asked.answered >= number);
        tokio::time::timeout(patience, answered).await.ok()?.ok().map(|asked| asked.missing)
    }

    fn wanted(&self) -> Option<u64> {
        let asked = *self.0.borrow();
        (asked.asked > asked.answered).then_some(asked.asked)
    }

    /// Waits until one is wanted.
    pub async fn asked(&self) {
        let _ = self.0.subscribe().wait_for(|asked| asked.asked > asked.answered).await;
    }

    fn answer(&self, number: u64, missing: u64) {
        self.0.send_modify(|asked| (asked.answered, asked.missing) = (number, missing));
    }
}

type Listing = Pin<Box<dyn Future<Output = Result<Page, BucketError>> + Send>>;

/// One comparison.
pub struct Comparison {
    bucket: Arc<dyn Bucket>,
    number: u64,
    page: Listing,
}

fn list(bucket: &Arc<dyn Bucket>, from: Option<String>, wait: Duration) -> Listing {
    let bucket = Arc::clone(bucket);
    Box::pin(async move {
        tokio::time::sleep(wait).await;
        bucket.list(from.as_deref()).await
    })
}

impl Comparison {
    /// Begins one, if somebody wants it.
    pub fn begin(resync: &Resync, bucket: &Arc<dyn Bucket>, plan: &mut Plan) -> Option<Self> {
        let number = resync.wanted()?;
        plan.begin_check();
        Some(Self { bucket: Arc::clone(bucket), number, page: list(bucket, None, Duration::ZERO) })
    }

    /// The next page. Cancel-safe.
    pub async fn next(&mut self) -> Result<Page, BucketError> {
        (&mut self.page).await
    }

    /// Takes a page. Returns what is lacking after the last one.
    pub fn take(
        &mut self,
        page: Result<Page, BucketError>,
        resync: &Resync,
        plan: &mut Plan,
    ) -> Result<Option<u64>, BucketError> {
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                plan.begin_check();
                self.page = list(&self.bucket, None, AGAIN);
                return Err(error);
            }
        };
        for listed in &page.objects {
            plan.see(&listed.key, listed.size, &listed.etag.0);
        }
        if page.next.is_some() {
            self.page = list(&self.bucket, page.next, Duration::ZERO);
            return Ok(None);
        }
        let missing = plan.end_check().objects;
        resync.answer(self.number, missing);
        Ok(Some(missing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn whoever_asks_is_answered_or_told_later() {
        let resync = Arc::new(Resync::default());
        assert_eq!(resync.ask(Duration::from_millis(1)).await, None);
        let asking = {
            let resync = Arc::clone(&resync);
            tokio::spawn(async move { resync.ask(Duration::from_secs(60)).await })
        };
        while resync.wanted() != Some(2) {
            tokio::task::yield_now().await;
        }
        resync.answer(1, 5);
        assert_eq!(resync.wanted(), Some(2), "the first answer is not the second's");
        resync.answer(2, 7);
        assert_eq!(asking.await.unwrap(), Some(7));
        assert_eq!(resync.wanted(), None);
    }
}
