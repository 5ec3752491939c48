//! The HTTP client of one bucket. It signs and sends requests, retries transient errors, and resumes interrupted
//! downloads.
//!
//! [`DetectedBehavior`] records how the server deviates from S3, as requests reveal it, so that later requests avoid
//! what it rejects, and each deviation causes only one warning.

mod attempt;
mod body;
mod credentials;
mod error_chain;
mod response;
pub(crate) mod retry;
mod server_state;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use reqwest::header::{CONTENT_RANGE, ETAG, HeaderMap, HeaderValue, IF_MATCH, RANGE};
use reqwest::{Method, Response, StatusCode, Url};

use super::protocol::error::ErrorResponse;
use super::protocol::request::{Operation, Request};
use super::protocol::{headers, xml};
use crate::bucket::{BucketError, Condition, Content, ServerBehavior};
use attempt::{ClassifiedResponse, Payload};
use body::{Interrupted, Resume};
use response::{MAX_DOCUMENT_LEN, SendError};
use retry::{Retries, TransientError};

pub(crate) use server_state::ServerState;

#[derive(Clone)]
pub(crate) struct BucketClient {
    pub(crate) server: Arc<ServerState>,
    pub(crate) name: String,
    /// The bucket's URL, to which keys are appended after a slash.
    base: Url,
    /// Listings, checks and probes are restricted to this key prefix.
    pub(crate) prefix: String,
    pub(crate) detected: Arc<DetectedBehavior>,
}

impl BucketClient {
    pub(crate) fn new(server: Arc<ServerState>, name: String, base: Url) -> Self {
        Self { server, name, base, prefix: String::new(), detected: Arc::default() }
    }

    /// Sends a request without an object's content. Returns the last response, whatever its status.
    pub(crate) async fn send(&self, request: Request) -> Result<Response, BucketError> {
        let mut response = self.send_with_retries(&request, || Payload::None).await?;
        if request.operation() == Operation::GET_OBJECT
            && let Some(resume) = self.resumer(request, &response)
        {
            response.extensions_mut().insert(resume);
        }
        Ok(response)
    }

    /// Sends buffered content, with retries. `content` is called for every attempt.
    pub(crate) async fn send_replayable(
        &self,
        request: Request,
        content: impl Fn() -> Content,
    ) -> Result<Response, BucketError> {
        self.send_with_retries(&request, || Payload::Buffered(content())).await
    }

    /// Sends streamed content, without retries. If the content fails, the server never receives all of it.
    pub(crate) async fn send_streamed(&self, request: Request, content: Content) -> Result<Response, BucketError> {
        let received = self.attempt(&request, Payload::Streamed(content)).await.map_err(|e| self.bucket_error(e))?;
        if received.transient.is_none() {
            self.server.retrier.succeeded(&self.name, request.operation().name, &Retries::default());
        }
        Ok(received.response)
    }

    /// Like [`Self::send`], but an error status is an error.
    async fn send_expecting_success(&self, request: Request) -> Result<Response, BucketError> {
        let response = self.send(request).await?;
        match response.status().is_success() {
            true => Ok(response),
            false => Err(self.read_error(response).await.into_error()),
        }
    }

    pub(crate) async fn send_for_text(&self, request: Request) -> Result<String, BucketError> {
        self.read_text(self.send_expecting_success(request).await?).await
    }

    /// Sends a write whose response is a document, which may report an error despite status 200.
    pub(crate) async fn send_for_result(&self, request: Request) -> Result<Result<String, ErrorResponse>, BucketError> {
        Ok(self.send_for_headers_and_result(request).await?.map(|(_, text)| text))
    }

    pub(crate) async fn send_for_headers_and_result(
        &self,
        request: Request,
    ) -> Result<Result<(HeaderMap, String), ErrorResponse>, BucketError> {
        let response = self.send(request).await?;
        let status = response.status();
        if !status.is_success() {
            return Ok(Err(self.read_error(response).await));
        }
        let headers = response.headers().clone();
        let text = self.read_text(response).await?;
        let is_error = xml::error_document(&text).is_some();
        Ok(if is_error { Err(self.parse_error(status, &headers, text.as_bytes())) } else { Ok((headers, text)) })
    }

    /// Returns the body of a successful response, which may not be valid UTF-8.
    pub(crate) async fn send_for_bytes(&self, request: Request) -> Result<Vec<u8>, BucketError> {
        let operation = request.operation();
        let mut response = self.send_expecting_success(request).await?;
        let bytes = self.read_body(&mut response, MAX_DOCUMENT_LEN, self.server.config.stall).await;
        if bytes.is_ok() && operation == Operation::LIST_OBJECTS {
            self.server.last_listed.lock().insert(self.name.clone(), Instant::now());
        }
        bytes.map_err(|e| self.bucket_error(e))
    }

    async fn send_with_retries(
        &self,
        request: &Request,
        payload: impl Fn() -> Payload,
    ) -> Result<Response, BucketError> {
        let operation = request.operation();
        let retrier = &self.server.retrier;
        let mut retries = Retries::default();
        loop {
            let started = Instant::now();
            let (error, response) = match self.attempt(request, payload()).await {
                Ok(ClassifiedResponse { response, transient: Some(error), .. }) => (error, Some(response)),
                Ok(ClassifiedResponse { response, rejection, transient: None }) => {
                    // A failed precondition or a missing upload may be the effect of this write's earlier attempt.
                    if let (Some(earlier), Some(rejection)) = (retries.last.as_ref(), rejection)
                        && operation.creates_object
                        && !request.expects_rejection
                        && rejection.may_follow_own_write()
                    {
                        return Err(self.outcome_unknown(operation, earlier));
                    }
                    retrier.succeeded(&self.name, operation.name, &retries);
                    return Ok(response);
                }
                Err(SendError::Transient(error)) => (error, None),
                Err(fatal) => return Err(self.bucket_error(fatal)),
            };
            let is_unanswered = response.as_ref().is_none_or(|it| it.status() == StatusCode::GATEWAY_TIMEOUT);
            if is_unanswered && (operation.creates_object || request.method == Method::DELETE) {
                self.detected.behavior().unanswered_writes += 1;
            }
            if !retrier.back_off(operation.name, &mut retries, &error, started).await {
                return response.ok_or_else(|| self.unavailable(error.reason));
            }
            if self.precondition_has_changed(request).await {
                return Err(self.outcome_unknown(operation, &error));
            }
        }
    }

    /// Whether a HEAD shows that the request's condition no longer holds. Not every server enforces conditions, and an
    /// application may have written the key during the backoff. If the HEAD fails, only the conditional headers protect
    /// the retry.
    async fn precondition_has_changed(&self, request: &Request) -> bool {
        let Some((key, condition)) = request.precondition() else { return false };
        let head = Request::new(Method::HEAD).key(key);
        let Ok(ClassifiedResponse { response, .. }) = self.attempt(&head, Payload::None).await else { return false };
        match (condition, response.status()) {
            (Condition::Absent | Condition::AbsentWithoutHeader, StatusCode::OK)
            | (Condition::Is(_), StatusCode::NOT_FOUND) => true,
            (Condition::Is(etag), StatusCode::OK) => headers::etag(response.headers()).is_some_and(|now| now != *etag),
            _ => false,
        }
    }

    /// A failed attempt may have been applied. Only the object's metadata distinguishes that from another writer's
    /// change, so the caller has to inspect the key, as after any lost response.
    fn outcome_unknown(&self, operation: Operation, error: &TransientError) -> BucketError {
        self.unavailable(format!("{} failed, but may have been applied: {}", operation.name, error.reason))
    }

    /// Builds the callback that resumes this GetObject. `None` without a strong ETag, which proves that the version is
    /// the same.
    fn resumer(&self, request: Request, response: &Response) -> Option<Resume> {
        let etag = response.headers().get(ETAG).filter(|etag| !etag.as_bytes().starts_with(b"W/"))?.clone();
        headers::etag(response.headers())?;
        let start = first_byte(response)?;
        let request = match request.has_header(IF_MATCH.as_str()) {
            true => request,
            false => request.header(IF_MATCH.as_str(), etag.to_str().ok()?),
        };
        let client = self.clone();
        Some(Resume(Arc::new(move |interrupted| {
            let client = client.clone();
            let request = request.clone();
            let etag = etag.clone();
            Box::pin(async move { client.resume(request, &etag, start, interrupted).await })
        })))
    }

    async fn resume(
        &self,
        request: Request,
        etag: &HeaderValue,
        start: u64,
        interrupted: Interrupted,
    ) -> Option<(Response, Retries)> {
        let Interrupted { rest, error, since, mut retries } = interrupted;
        let operation = Operation::GET_OBJECT.name;
        let retrier = &self.server.retrier;
        let first = start.checked_add(rest.start)?;
        let last = start.checked_add(rest.end)?.checked_sub(1)?;
        if !retrier.back_off(operation, &mut retries, &error, since).await {
            return None;
        }
        let request = request.header(RANGE.as_str(), format!("bytes={first}-{last}"));
        let response = self.send_with_retries(&request, || Payload::None).await.ok()?;
        if response.headers().get(ETAG) != Some(etag) || first_byte(&response) != Some(first) {
            return None;
        }
        retrier.succeeded(&self.name, operation, &retries);
        Some((response, retries))
    }
}

/// The offset in the object at which the body of a successful response begins.
fn first_byte(response: &Response) -> Option<u64> {
    match response.headers().get(CONTENT_RANGE) {
        _ if !response.status().is_success() => None,
        Some(_) => headers::content_range(response.headers()).map(|(range, _)| range.start),
        None => (response.status() == StatusCode::OK).then_some(0),
    }
}

#[derive(Debug, Default)]
pub(crate) struct DetectedBehavior {
    behavior: Mutex<ServerBehavior>,
    warned_topics: Mutex<HashSet<&'static str>>,
}

impl DetectedBehavior {
    /// `part_size` is the configured one, which [`ServerBehavior`] reports.
    pub(crate) fn new(part_size: Option<u64>) -> Self {
        Self { behavior: Mutex::new(ServerBehavior { part_size, ..ServerBehavior::default() }), ..Self::default() }
    }

    pub(crate) fn behavior(&self) -> MutexGuard<'_, ServerBehavior> {
        self.behavior.lock()
    }

    /// Records a warning, and returns whether it is the first on its topic.
    pub(crate) fn is_first_warning(&self, topic: &'static str) -> bool {
        self.warned_topics.lock().insert(topic)
    }

    pub(crate) fn has_warned(&self, topic: &'static str) -> bool {
        self.warned_topics.lock().contains(topic)
    }
}
