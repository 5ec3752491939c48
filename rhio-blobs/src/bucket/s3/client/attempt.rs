//! One attempt of an S3 request: waits for the concurrency limit, signs, sends under an idle timeout, and classifies
//! the response. A throttling response halves the concurrency limit. The caller decides whether to retry.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use reqwest::header::CONTENT_LENGTH;
use reqwest::{Body, Method, RequestBuilder, Response};
use tokio::time::timeout;

use super::body::{UploadBody, UploadProgress};
use super::error_chain::error_chain;
use super::response::{MAX_DOCUMENT_LEN, MAX_ERROR_LEN, SendError, XmlBody, buffered, retry_after, sanitize};
use super::retry::{FailureKind, TransientError};
use super::{BucketClient, server_state};
use crate::bucket::s3::protocol::error::ErrorResponse;
use crate::bucket::s3::protocol::request::{Operation, Request};
use crate::bucket::{BucketError, Content, Denied};

/// Copies and completions may take this many idle timeouts: the server moves the data, and may send nothing meanwhile.
const SLOW_FACTOR: u32 = 15;

pub(super) enum Payload {
    None,
    Buffered(Content),
    /// Produced while it is sent, so it cannot be retried.
    Streamed(Content),
}

/// A response. Its body has been read, unless that is an object's content.
pub(super) struct ClassifiedResponse {
    pub(super) response: Response,
    /// The S3 error, if the response is one.
    pub(super) rejection: Option<ErrorResponse>,
    /// Present if a retry may succeed.
    pub(super) transient: Option<TransientError>,
}

impl BucketClient {
    /// Boxed, because every operation awaits it several levels deep.
    pub(super) fn attempt<'a>(
        &'a self,
        request: &'a Request,
        payload: Payload,
    ) -> BoxFuture<'a, Result<ClassifiedResponse, SendError>> {
        Box::pin(self.exchange(request, payload))
    }

    async fn exchange(&self, request: &Request, payload: Payload) -> Result<ClassifiedResponse, SendError> {
        let operation = request.operation();
        let idle_timeout = self.server.config.stall;
        let is_slow = operation.is_slow();
        let is_long = is_slow || matches!(payload, Payload::Streamed(_));
        let content = match payload {
            Payload::None => None,
            Payload::Buffered(content) | Payload::Streamed(content) => {
                Some(UploadBody::new(content).await.map_err(SendError::Fatal)?)
            }
        };
        let permit = timeout(idle_timeout, self.server.retrier.acquire_slot(operation.name)).await.map_err(|_| {
            let reason =
                format!("request timeout: queued for {}s behind the concurrency limit", idle_timeout.as_secs_f64());
            SendError::Fatal(self.unavailable(reason))
        })?;
        // A long request releases its permit at once. It adds little to the request rate, and would otherwise block
        // short requests, including those that supply its content.
        let _permit = (!is_long).then_some(permit);
        let sent_at = Instant::now();
        let limit = if is_slow { idle_timeout.saturating_mul(SLOW_FACTOR) } else { idle_timeout };
        let exchange = async { self.receive(self.transmit(request, content, limit).await?, operation, limit).await };
        let received = match is_slow {
            // Also bounds a server that sends whitespace forever.
            true => timeout(limit, exchange).await.unwrap_or_else(|_| {
                let reason = format!("request timeout: {} did not finish in {}s", operation.name, limit.as_secs_f64());
                Err(SendError::Transient(TransientError::new(FailureKind::Timeout, reason)))
            })?,
            false => exchange.await?,
        };
        if received.transient.as_ref().is_some_and(|error| error.kind == FailureKind::Throttled) {
            self.server.retrier.throttled(sent_at);
        }
        Ok(received)
    }

    /// Sends a request and waits for the head of its response.
    async fn transmit(
        &self,
        request: &Request,
        content: Option<UploadBody>,
        idle_timeout: Duration,
    ) -> Result<Response, SendError> {
        let mut builder = self.signed(request, content.is_some()).await.map_err(SendError::Fatal)?;
        let progress = content.as_ref().map_or_else(UploadProgress::new, |content| Arc::clone(&content.progress));
        *progress.last_sent.lock() = Instant::now();
        let idle = || progress.last_sent.lock().elapsed();
        if let Some(content) = content {
            builder = builder.header(CONTENT_LENGTH, content.len);
            builder = builder.body(if content.len == 0 { Body::from("") } else { Body::wrap_stream(content) });
        } else if let Some(text) = &request.body {
            builder = builder.header(CONTENT_LENGTH, text.len()).body(text.clone());
        } else if matches!(request.method, Method::POST | Method::PUT) {
            // GCS and R2 respond with 411 otherwise.
            builder = builder.header(CONTENT_LENGTH, 0);
        }
        let mut sending = std::pin::pin!(builder.send());
        let error = loop {
            match timeout(idle_timeout.saturating_sub(idle()), &mut sending).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => break SendError::Transient(self.connection_error(error)),
                Err(_) if idle() >= idle_timeout => break SendError::idle_timeout_expired(idle_timeout),
                Err(_) => {}
            }
        };
        let body_error = progress.error.lock().take();
        Err(body_error.map_or(error, |reason| SendError::Fatal(BucketError::Body(reason))))
    }

    async fn signed(&self, request: &Request, has_content: bool) -> Result<RequestBuilder, BucketError> {
        let credentials = self.server.credentials.get().await.map_err(|reason| BucketError::Forbidden {
            bucket: self.name.clone(),
            why: Denied::Unsigned,
            reason: sanitize(&reason),
        })?;
        let credentials = credentials.as_ref().map(|(credentials, _)| &**credentials);
        let (url, headers) = request.signed(&self.name, &self.base, &self.server.config, credentials, has_content)?;
        Ok(self.server.http.request(request.method.clone(), url).headers(headers))
    }

    fn connection_error(&self, error: reqwest::Error) -> TransientError {
        let kind = match (error.is_timeout(), error.is_connect()) {
            (true, _) => FailureKind::Timeout,
            (false, true) => FailureKind::Failed,
            (false, false) => FailureKind::Closed,
        };
        let reason = error_chain(&error.without_url());
        match server_state::proxy(&self.server.endpoint, &self.base) {
            Some(proxy) => TransientError::new(
                kind,
                format!("request through the proxy {proxy} (HTTP_PROXY, HTTPS_PROXY or ALL_PROXY) failed: {reason}"),
            ),
            None => TransientError::new(kind, reason),
        }
    }

    async fn receive(
        &self,
        mut response: Response,
        operation: Operation,
        idle_timeout: Duration,
    ) -> Result<ClassifiedResponse, SendError> {
        let status = response.status();
        let mut transient = None;
        let (body, is_error) = if !status.is_success() {
            // If the body is unreadable, report the status and not the read error.
            (self.read_body(&mut response, MAX_ERROR_LEN, idle_timeout).await.unwrap_or_default(), true)
        } else if operation.returns_document {
            let body = self.read_body(&mut response, MAX_DOCUMENT_LEN, idle_timeout).await?;
            let document = XmlBody::of(&body);
            if matches!(document, XmlBody::Missing | XmlBody::Truncated) {
                transient =
                    Some(TransientError::new(FailureKind::Failed, "the server's response is empty or truncated"));
            }
            (body, document == XmlBody::Error)
        } else {
            return Ok(ClassifiedResponse { response, rejection: None, transient });
        };
        let rejection = is_error.then(|| self.parse_error(status, response.headers(), &body));
        if let Some(rejection) = rejection.as_ref().filter(|rejection| rejection.is_transient()) {
            transient = Some(TransientError {
                kind: if rejection.is_throttling() { FailureKind::Throttled } else { FailureKind::Failed },
                reason: rejection.reason(),
                retry_after: retry_after(response.headers(), (self.server.config.clock)()),
            });
        }
        Ok(ClassifiedResponse { response: buffered(response, body), rejection, transient })
    }
}
