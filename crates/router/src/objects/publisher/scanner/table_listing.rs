//! Pages through one folder of a published bucket, beside the periodic listings. A commit marker, such as `_SUCCESS`,
//! is published only after the data in its folder (its table), and this listing finds that data.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rhio_blobs::bucket::{Bucket, BucketError, Page};
use rhio_core::backoff::Backoff;

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

pub(super) struct TableListing {
    /// The bucket, with listings limited to the table.
    bucket: Arc<dyn Bucket>,
    /// The continuation token of the next page.
    token: Option<String>,
    request: Option<BoxFuture<'static, Result<Page, BucketError>>>,
    /// The delay before the next request.
    backoff: Duration,
}

impl TableListing {
    pub fn new(bucket: Arc<dyn Bucket>) -> Self {
        Self { bucket, token: None, request: None, backoff: Duration::ZERO }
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
