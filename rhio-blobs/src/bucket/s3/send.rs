//! Sends requests, and retries them after transient errors.

mod attempt;
mod client;
mod response;

use std::sync::Arc;
use std::time::Instant;

use reqwest::header::{CONTENT_RANGE, ETAG, HeaderValue, IF_MATCH, RANGE};
use reqwest::{Method, Response, StatusCode};

use super::body::{Interrupted, Resume};
use super::request::{Operation, Request};
use super::retry::{Retries, Transient};
use super::{S3Bucket, headers};
use crate::bucket::{BucketError, Condition, Content};
use attempt::{Payload, Received};
pub(super) use client::client;
use response::{MAX_DOCUMENT, SendError};

impl S3Bucket {
    /// Sends a request without an object's content. Returns the last response, whatever its status.
    pub(super) async fn send(&self, request: Request) -> Result<Response, BucketError> {
        let mut response = self.retry(&request, || Payload::None).await?;
        if request.operation() == Operation::GET_OBJECT
            && let Some(resume) = self.resumer(request, &response)
        {
            response.extensions_mut().insert(resume);
        }
        Ok(response)
    }

    /// Sends a request with content that is in memory. `content` is called for every attempt.
    pub(super) async fn send_replayable(
        &self,
        request: Request,
        content: impl Fn() -> Content,
    ) -> Result<Response, BucketError> {
        self.retry(&request, || Payload::InMemory(content())).await
    }

    /// Sends a request with streamed content, once. Whatever goes wrong with the content, the server never gets all of it.
    pub(super) async fn send_content(&self, request: Request, content: Content) -> Result<Response, BucketError> {
        let received = self.attempt(&request, Payload::Streamed(content)).await.map_err(|e| self.bucket_error(e))?;
        if received.transient.is_none() {
            self.server.retrier.succeeded(&self.name, request.operation().name, &Retries::default());
        }
        Ok(received.response)
    }

    /// Sends a request that is to succeed.
    async fn succeed(&self, request: Request) -> Result<Response, BucketError> {
        let response = self.send(request).await?;
        match response.status().is_success() {
            true => Ok(response),
            false => Err(self.failure(response).await.into_error()),
        }
    }

    /// Sends a request whose response is text.
    pub(super) async fn text(&self, request: Request) -> Result<String, BucketError> {
        self.whole(self.succeed(request).await?).await
    }

    /// Sends a request whose response may not be valid UTF-8.
    pub(super) async fn bytes(&self, request: Request) -> Result<Vec<u8>, BucketError> {
        let operation = request.operation();
        let mut response = self.succeed(request).await?;
        let bytes = self.body(&mut response, MAX_DOCUMENT, self.server.config.stall).await;
        if bytes.is_ok() && operation == Operation::LIST_OBJECTS {
            self.server.listed().insert(self.name.clone(), Instant::now());
        }
        bytes.map_err(|e| self.bucket_error(e))
    }

    async fn retry(&self, request: &Request, payload: impl Fn() -> Payload) -> Result<Response, BucketError> {
        let (operation, retrier) = (request.operation(), &self.server.retrier);
        let mut retries = Retries::default();
        loop {
            let began = Instant::now();
            let (error, response) = match self.attempt(request, payload()).await {
                Ok(Received { response, transient: Some(error), .. }) => (error, Some(response)),
                Ok(Received { response, refused, transient: None }) => {
                    if let (Some(earlier), Some(refused)) = (retries.last(), refused)
                        && operation.creates_object
                        && refused.may_follow_own_write()
                    {
                        return Err(self.outcome_unknown(operation, earlier));
                    }
                    retrier.succeeded(&self.name, operation.name, &retries);
                    return Ok(response);
                }
                Err(SendError::Transient(error)) => (error, None),
                Err(fatal) => return Err(self.bucket_error(fatal)),
            };
            if !retrier.back_off(operation.name, &mut retries, &error, began).await {
                return response.ok_or_else(|| self.unavailable(error.reason));
            }
            if self.precondition_has_changed(request).await {
                return Err(self.outcome_unknown(operation, &error));
            }
        }
    }

    /// Whether the request's condition is known to fail. Not every server enforces conditions, and an application may have
    /// written the key during the backoff. If the HEAD fails, it is left to the request's own headers.
    async fn precondition_has_changed(&self, request: &Request) -> bool {
        let Some((key, condition)) = request.precondition() else { return false };
        let head = Request::new(Method::HEAD).key(key);
        let Ok(Received { response, .. }) = self.attempt(&head, Payload::None).await else { return false };
        match (condition, response.status()) {
            (Condition::Absent, StatusCode::OK) | (Condition::Is(_), StatusCode::NOT_FOUND) => true,
            (Condition::Is(etag), StatusCode::OK) => headers::etag(response.headers()).is_some_and(|now| now != *etag),
            _ => false,
        }
    }

    /// A failed attempt may have been applied. Only the object's metadata tells that from another writer's change, so the caller
    /// has to inspect the key, as after any lost response.
    fn outcome_unknown(&self, operation: Operation, error: &Transient) -> BucketError {
        self.unavailable(format!("{} failed, but may have been applied: {}", operation.name, error.reason))
    }

    /// How to get the rest of this response to a GetObject; `None` if nothing would prove that it is of the same version.
    fn resumer(&self, request: Request, response: &Response) -> Option<Resume> {
        let etag = response.headers().get(ETAG).filter(|etag| !etag.as_bytes().starts_with(b"W/"))?.clone();
        headers::etag(response.headers())?;
        let start = first_byte(response)?;
        let request = match request.has_header(IF_MATCH.as_str()) {
            true => request,
            false => request.header(IF_MATCH.as_str(), etag.to_str().ok()?),
        };
        let bucket = self.clone();
        Some(Resume(Arc::new(move |interrupted| {
            let (bucket, request, etag) = (bucket.clone(), request.clone(), etag.clone());
            Box::pin(async move { bucket.resume(request, (&etag, start), interrupted).await })
        })))
    }

    async fn resume(
        &self,
        request: Request,
        (etag, start): (&HeaderValue, u64),
        interrupted: Interrupted,
    ) -> Option<(Response, Retries)> {
        let Interrupted { rest, error, since, mut retries } = interrupted;
        let (operation, retrier) = (Operation::GET_OBJECT.name, &self.server.retrier);
        let (first, last) = (start.checked_add(rest.start)?, start.checked_add(rest.end)?.checked_sub(1)?);
        if !retrier.back_off(operation, &mut retries, &error, since).await {
            return None;
        }
        let request = request.header(RANGE.as_str(), format!("bytes={first}-{last}"));
        let response = self.retry(&request, || Payload::None).await.ok()?;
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
