//! Turns a verified download into the body of a PUT or a part.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use rhio_blobs::bucket::{BodyError, BucketError, Content};
use rhio_core::catalog::Put;
use rhio_core::spread::WantedContent;
use tokio_util::sync::CancellationToken;

use super::destination::Destination;
use super::download::Delivery;
use super::error::WriteError;
use crate::objects::transfers::TransferMeter;

/// What a streamed body counts against the memory budget. It uses less, but more concurrency gains nothing.
const STREAMED_COST: u64 = 8 * 1024 * 1024;

/// The content of one object.
pub struct Fetcher<'a> {
    pub destination: &'a Destination,
    pub put: &'a Put,
    pub wanted: WantedContent,
    /// Cancelled when a newer catalog entry supersedes this one.
    pub stop: &'a CancellationToken,
    /// Set once content is requested from a peer.
    pub is_requested: &'a AtomicBool,
    /// The whole content, if it was downloaded earlier.
    pub prefetched: Option<Bytes>,
    /// The source keeps replacing it, so only a request that is already open can get all of it.
    pub is_volatile: bool,
}

impl Fetcher<'_> {
    /// Downloads a range into `upload`, within the memory budget. If the download fails, its error replaces the bucket's.
    pub async fn pipe<T, F: Future<Output = Result<T, BucketError>>>(
        &self,
        range: Range<u64>,
        meter: &TransferMeter,
        upload: impl FnOnce(Content) -> F,
    ) -> Result<T, WriteError> {
        if let Some(bytes) = &self.prefetched {
            return Ok(upload(Content::from_bytes(bytes.slice(range.start as usize..range.end as usize))).await?);
        }
        let (destination, len) = (self.destination, range.end - range.start);
        let cost = if len <= destination.bucket().limits().held { len } else { len.min(STREAMED_COST) };
        let memory = self.stop.run_until_cancelled(destination.cx.store.may_land(&destination.reserved, cost));
        let _memory = memory.await.ok_or(WriteError::Superseded)?.ok_or(WriteError::Stopped)?;

        self.is_requested.store(true, Ordering::Relaxed);
        let request = Delivery::begin(Arc::clone(&destination.subscription), self.wanted, self.put.clone(), range);
        let download = self.stop.run_until_cancelled(request).await.ok_or(WriteError::Superseded)??;
        let failure = Arc::new(Mutex::new(None));
        let state = (download, Arc::clone(&failure), meter.counter(), self.stop.clone());
        let body = futures_util::stream::unfold(Some(state), |state| async {
            let (mut download, failure, counter, stop) = state?;
            match stop.run_until_cancelled(download.next()).await.unwrap_or(Err(WriteError::Superseded)) {
                Ok(bytes) => {
                    let bytes = bytes?;
                    counter.add(bytes.len() as u64);
                    failpoint::hit("bytes-verified");
                    Some((Ok(bytes), Some((download, failure, counter, stop))))
                }
                Err(error) => {
                    let message = error.to_string();
                    *failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
                    Some((Err(BodyError(message)), None))
                }
            }
        });
        let result = upload(Content { len, body: Box::pin(body) }).await;
        result.map_err(|error| failure.lock().unwrap_or_else(PoisonError::into_inner).take().unwrap_or(error.into()))
    }
}
