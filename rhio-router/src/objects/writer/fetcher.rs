//! Brings content of an object here from whoever has it, verified while it arrives.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use rhio_blobs::bucket::{BodyError, BucketError, Content, Object};
use rhio_core::catalog::Put;
use rhio_core::catalog::landing::Before;
use rhio_core::object::ObjectKey;
use rhio_core::spread::WantedContent;
use tokio_util::sync::CancellationToken;

use super::download::Delivery;
use super::error::WriteError;
use crate::objects::context::Context;
use crate::objects::subscription::BucketSubscription;
use crate::objects::transfers::TransferMeter;
use crate::runtime::quotas::Taken;
use crate::status::diagnostic::Diagnostic;

/// Content that only passes counts for at most so many bytes of room: less is in memory, but too much at once is no gain.
const MOVING: u64 = 8 * 1024 * 1024;

/// What is needed to bring an object here.
pub(crate) struct Fetcher {
    pub(crate) cx: Arc<Context>,
    pub(crate) subscription: Arc<BucketSubscription>,
    /// The entry that asks for it.
    pub(crate) wanted: WantedContent,
    /// Why the bucket would refuse it. Whether it is there already is looked at all the same.
    pub(crate) refused: Option<Diagnostic>,
    /// Its content was asked for: it was not here.
    pub(crate) is_asked: AtomicBool,
    /// Nobody wants it any more. Nothing more is fetched then. But what is written already is visible, or may be: that is
    /// checked and told all the same.
    pub(crate) stop: CancellationToken,
}

impl Fetcher {
    /// Waits until there is memory for content of this length on its way into the bucket.
    pub(crate) async fn room(&self, len: u64) -> Result<Taken, WriteError> {
        let held = self.subscription.bucket.limits().held;
        let most = if len <= held { len } else { len.min(MOVING) };
        let taking = self.cx.store.may_land(&self.subscription.reserved, most);
        self.stop.run_until_cancelled(taking).await.ok_or(WriteError::Superseded)?.ok_or(WriteError::Stopped)
    }

    /// Whether an object is written without a look at its key.
    pub(super) fn is_blind(&self, before: Before) -> bool {
        before == Before::Nothing && self.refused.is_none() && self.subscription.conditions.spare_looks()
    }

    /// Looks at what is there under a key, and learns from it where nothing was known of that.
    pub(super) async fn look(&self, key: &ObjectKey, before: Before) -> Result<Option<Object>, WriteError> {
        let there = self.subscription.bucket.head(key).await?;
        if before == Before::Nothing {
            self.subscription.conditions.looked(there.is_some());
        }
        Ok(there)
    }

    /// Asks for a range of an object's content whoever can be asked.
    pub(crate) async fn fetch(
        &self,
        put: &Put,
        range: Range<u64>,
        progress: &TransferMeter,
    ) -> Result<(Content, Watch), WriteError> {
        self.is_asked.store(true, Ordering::Relaxed);
        let len = range.end - range.start;
        let subscription = Arc::clone(&self.subscription);
        let beginning = Delivery::begin(subscription, self.wanted, put.clone(), range);
        let delivery = self.stop.run_until_cancelled(beginning).await.ok_or(WriteError::Superseded)??;
        let watch = Watch::default();
        let (seen, count, stop) = (watch.clone(), progress.counter(), self.stop.clone());
        let body = futures_util::stream::unfold(Some(delivery), move |delivery| {
            let (seen, count, stop) = (seen.clone(), count.clone(), stop.clone());
            async move {
                let mut delivery = delivery?;
                let next = stop.run_until_cancelled(delivery.next()).await;
                match next.unwrap_or(Err(WriteError::Superseded)) {
                    Ok(Some(bytes)) => {
                        count.add(bytes.len() as u64);
                        failpoint::hit("bytes-verified");
                        Some((Ok(bytes), Some(delivery)))
                    }
                    Ok(None) => None,
                    Err(error) => {
                        let words = error.to_string();
                        seen.note(error);
                        Some((Err(BodyError(words)), None))
                    }
                }
            }
        });
        Ok((Content { len, body: Box::pin(body) }, watch))
    }
}

/// Why content failed, which a bucket only tells as words.
#[derive(Clone, Default)]
pub(crate) struct Watch(Arc<Mutex<Option<WriteError>>>);

impl Watch {
    fn note(&self, error: WriteError) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
    }

    /// What really happened when a bucket reports an error.
    pub(crate) fn explain(&self, error: BucketError) -> WriteError {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take().unwrap_or(WriteError::Bucket(error))
    }
}
