//! Streams object content. An upload enforces its declared length, and a download resumes after an interruption.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use parking_lot::Mutex;
use reqwest::Response;

use super::error_chain::error_chain;
use super::retry::{FailureKind, Retries, TransientError};
use crate::bucket::{BodyError, BucketError, CheckedBody, Content};

/// Uploads advance in chunks of at most this many bytes, so that a slow link does not trigger the idle timeout.
const MAX_CHUNK_LEN: usize = 64 << 10;
/// A download that has received this many bytes since its last interruption gets a new set of retries.
const RETRY_RESET_BYTES: u64 = 1 << 20;

/// What the task that waits for the response knows about the request's body.
#[derive(Debug)]
pub(super) struct UploadProgress {
    /// When the last byte was sent, for the idle timeout.
    pub(super) last_sent: Mutex<Instant>,
    /// The body's error, which the HTTP client would report as a connection error.
    pub(super) error: Mutex<Option<String>>,
}

impl UploadProgress {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { last_sent: Mutex::new(Instant::now()), error: Mutex::default() })
    }
}

/// An upload's body. It yields exactly the declared number of bytes, or fails before the last one.
///
/// A server commits the object once it has the declared length. The last chunk is therefore withheld until the source
/// has ended without an error, so that a hash mismatch at the end stores nothing.
pub(super) struct UploadBody {
    /// `None` once the source has ended or failed.
    source: Option<CheckedBody>,
    pub(super) len: u64,
    first: Option<Bytes>,
    withheld: Bytes,
    ready: Bytes,
    pub(super) progress: Arc<UploadProgress>,
}

impl UploadBody {
    /// Waits for the first chunk, or for the end of empty content. A request must never stop between its headers and
    /// its first byte, because SeaweedFS (4.48 at least) then stores an empty object.
    pub(super) async fn new(content: Content) -> Result<Self, BucketError> {
        let mut upload = Self {
            len: content.len,
            source: Some(CheckedBody::new(content)),
            first: None,
            withheld: Bytes::new(),
            ready: Bytes::new(),
            progress: UploadProgress::new(),
        };
        upload.first = upload.next().await.transpose().map_err(|e| BucketError::Body(e.0))?;
        Ok(upload)
    }
}

impl Stream for UploadBody {
    type Item = Result<Bytes, BodyError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if let Some(first) = this.first.take() {
            *this.progress.last_sent.lock() = Instant::now();
            return Poll::Ready(Some(Ok(first)));
        }
        loop {
            if !this.ready.is_empty() {
                let step = this.ready.split_to(this.ready.len().min(MAX_CHUNK_LEN));
                *this.progress.last_sent.lock() = Instant::now();
                return Poll::Ready(Some(Ok(step)));
            }
            let Some(source) = &mut this.source else { return Poll::Ready(None) };
            let item = std::task::ready!(source.content.body.as_mut().poll_next(context));
            match source.check(item) {
                Err(error) => {
                    this.source = None;
                    *this.progress.error.lock() = Some(error.0.clone());
                    return Poll::Ready(Some(Err(error)));
                }
                Ok(Some(chunk)) if chunk.is_empty() => {}
                Ok(Some(chunk)) if source.missing == 0 => this.withheld = chunk,
                Ok(Some(chunk)) => this.ready = chunk,
                Ok(None) => {
                    this.source = None;
                    this.ready = std::mem::take(&mut this.withheld);
                }
            }
        }
    }
}

/// A response body that ended early.
pub(super) struct Interrupted {
    /// The missing bytes, counted from the start of the first response's body.
    pub(super) rest: Range<u64>,
    pub(super) error: TransientError,
    /// When the failed read began.
    pub(super) since: Instant,
    pub(super) retries: Retries,
}

type Resumed = BoxFuture<'static, Option<(Response, Retries)>>;

/// A callback that requests the rest of an interrupted body, if the retry policy allows it. It travels in the
/// `http::Extensions` of a GetObject response.
#[derive(Clone)]
pub(super) struct Resume(pub(super) Arc<dyn Fn(Interrupted) -> Resumed + Send + Sync>);

struct DownloadBody {
    response: Response,
    resume: Option<Resume>,
    rest: Range<u64>,
    idle_timeout: Duration,
    retries: Retries,
    resumed_at: u64,
}

impl DownloadBody {
    async fn next(&mut self) -> Result<Option<Bytes>, BodyError> {
        loop {
            let since = Instant::now();
            let missing = self.rest.end - self.rest.start;
            let (kind, reason) = match tokio::time::timeout(self.idle_timeout, self.response.chunk()).await {
                Ok(Ok(Some(chunk))) if chunk.len() as u64 <= missing => {
                    self.rest.start += chunk.len() as u64;
                    return Ok(Some(chunk));
                }
                Ok(Ok(Some(_))) => return Err(BodyError("the response body is longer than its Content-Length".into())),
                Ok(Ok(None)) if missing == 0 => return Ok(None),
                Ok(Ok(None)) => {
                    (FailureKind::Failed, format!("the response body is truncated: {missing} bytes are missing"))
                }
                Ok(Err(error)) => (FailureKind::Failed, error_chain(&error.without_url())),
                Err(_) => (
                    FailureKind::Timeout,
                    format!("read timeout: the server sent nothing for {}s", self.idle_timeout.as_secs_f64()),
                ),
            };
            let Some(Resume(resume)) = self.resume.as_ref().filter(|_| missing > 0) else {
                return Err(BodyError(reason));
            };
            let retries = std::mem::take(&mut self.retries);
            let retries =
                if self.rest.start - self.resumed_at >= RETRY_RESET_BYTES { Retries::default() } else { retries };
            let error = TransientError::new(kind, &reason);
            let resumed = resume(Interrupted { rest: self.rest.clone(), error, since, retries }).await;
            (self.response, self.retries) = resumed.ok_or(BodyError(reason))?;
            self.resumed_at = self.rest.start;
        }
    }
}

/// Streams a response's body. It fails if it is too long, or if it ends early or stalls and cannot be resumed.
pub(super) fn download(mut response: Response, len: u64, idle_timeout: Duration) -> Content {
    let resume = response.extensions_mut().remove();
    let download =
        DownloadBody { response, resume, rest: 0..len, idle_timeout, retries: Retries::default(), resumed_at: 0 };
    let body = futures_util::stream::try_unfold(download, |mut download| async move {
        Ok(download.next().await?.map(|chunk| (chunk, download)))
    });
    Content { len, body: Box::pin(body) }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn sent(len: u64, chunks: Vec<Result<&'static str, &str>>) -> (Vec<u8>, Option<String>) {
        let chunks: Vec<_> =
            chunks.into_iter().map(|c| c.map(Bytes::from).map_err(|e| BodyError(e.to_owned()))).collect();
        let content = Content { len, body: Box::pin(futures_util::stream::iter(chunks)) };
        let mut upload = match UploadBody::new(content).await {
            Ok(upload) => upload,
            Err(error) => return (Vec::new(), Some(error.to_string())),
        };
        let mut bytes = Vec::new();
        while let Some(step) = upload.next().await {
            match step {
                Ok(step) => bytes.extend_from_slice(&step),
                Err(error) => return (bytes, Some(error.0)),
            }
        }
        (bytes, None)
    }

    #[tokio::test]
    async fn the_last_chunk_is_withheld_until_the_body_ends_cleanly() {
        assert_eq!(sent(6, vec![Ok("abc"), Ok(""), Ok("def")]).await, (b"abcdef".to_vec(), None));
        assert_eq!(sent(0, vec![Ok("")]).await, (Vec::new(), None));
        for (len, chunks) in [
            (6, vec![Ok("abc"), Ok("def"), Err("wrong hash")]),
            (6, vec![Ok("abc"), Ok("def"), Ok("g")]),
            (6, vec![Ok("abc"), Ok("defg")]),
            (6, vec![Ok("abc"), Ok("de")]),
            (0, vec![Ok("a")]),
            (0, vec![Err("bad")]),
        ] {
            let (bytes, error) = sent(len, chunks).await;
            assert!((bytes.len() as u64) < len.max(1) && error.is_some(), "{bytes:?} {error:?}");
        }
    }
}
