//! Reads response bodies within size limits, and turns error responses into errors.
//!
//! `last_listed` holds the time of each bucket's last successful listing, as evidence that the bucket is available.
//! Every failure that may affect the whole bucket removes the entry. An error about one object (404, 409, 412, 416)
//! does not.

use std::time::{Duration, SystemTime};

use quick_xml::Reader;
use quick_xml::events::Event;
use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::{Response, StatusCode};
use serde::Deserialize;
use tokio::time::timeout;

use super::error_chain::error_chain;
use super::retry::{FailureKind, TransientError};
use super::{BucketClient, body};
use crate::bucket::s3::protocol::error::{ErrorResponse, denial_reason};
use crate::bucket::s3::protocol::{headers, xml};
use crate::bucket::{BucketError, Content, Denied, Etag};

/// The maximum size of an XML response, in bytes. A page of 1,000 keys has at most a few MB.
pub(super) const MAX_DOCUMENT_LEN: usize = 16 << 20;
/// The maximum size of an error response, in bytes.
pub(super) const MAX_ERROR_LEN: usize = 64 << 10;
/// A server's message is truncated to this many characters.
const MAX_MESSAGE_CHARS: usize = 300;

/// Why a request has no response to return.
#[derive(Debug)]
pub(super) enum SendError {
    Transient(TransientError),
    Fatal(BucketError),
}

impl SendError {
    pub(super) fn idle_timeout_expired(time: Duration) -> Self {
        let reason = format!("request timeout: no bytes transferred for {}s", time.as_secs_f64());
        Self::Transient(TransientError::new(FailureKind::Timeout, reason))
    }
}

impl BucketClient {
    pub(crate) fn content(&self, response: Response, len: u64) -> Content {
        body::download(response, len, self.server.config.stall)
    }

    pub(crate) fn written_etag(&self, response: &Response) -> Result<Etag, BucketError> {
        headers::etag(response.headers()).ok_or_else(|| self.unavailable("the server returned no ETag for the write"))
    }

    pub(crate) async fn read_text(&self, mut response: Response) -> Result<String, BucketError> {
        let bytes = self.read_body(&mut response, MAX_DOCUMENT_LEN, self.server.config.stall).await;
        String::from_utf8(bytes.map_err(|error| self.bucket_error(error))?)
            .map_err(|_| self.unavailable("the server's response is not valid UTF-8"))
    }

    pub(crate) async fn read_error(&self, mut response: Response) -> ErrorResponse {
        let body = self.read_body(&mut response, MAX_ERROR_LEN, self.server.config.stall).await.unwrap_or_default();
        self.parse_error(response.status(), response.headers(), &body)
    }

    /// Also refreshes rejected credentials early, and points out a wrong region.
    pub(super) fn parse_error(&self, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> ErrorResponse {
        let text = String::from_utf8_lossy(body);
        let (code, message) = xml::error_document(&text).unwrap_or_default();
        let denied = denial_reason(&code, status);
        if denied == Some(Denied::Credentials) {
            self.server.credentials.expire();
        }
        if !matches!(status.as_u16(), 404 | 409 | 412 | 416) || code == "NoSuchBucket" {
            self.server.last_listed.lock().remove(&self.name);
        }
        let mut message = sanitize(&message);
        let configured = &self.server.config.region;
        if (status.is_redirection() || denied == Some(Denied::Region))
            && let Some(region) = region(headers, &text).filter(|region| region != configured)
        {
            message = format!("the bucket is in region '{region}', not '{configured}'");
        }
        ErrorResponse { bucket: self.name.clone(), status, code: sanitize(&code), message }
    }

    pub(super) async fn read_body(
        &self,
        response: &mut Response,
        max: usize,
        idle_timeout: Duration,
    ) -> Result<Vec<u8>, SendError> {
        let broken = |e: reqwest::Error| {
            SendError::Transient(TransientError::new(FailureKind::Failed, error_chain(&e.without_url())))
        };
        let idle = |_| SendError::idle_timeout_expired(idle_timeout);
        let mut bytes = Vec::new();
        while let Some(chunk) = timeout(idle_timeout, response.chunk()).await.map_err(idle)?.map_err(broken)? {
            if bytes.len() + chunk.len() > max {
                return Err(SendError::Fatal(self.unavailable(format!("the server's response exceeds {max} bytes"))));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    pub(super) fn bucket_error(&self, error: SendError) -> BucketError {
        self.server.last_listed.lock().remove(&self.name);
        match error {
            SendError::Transient(error) => self.unavailable(error.reason),
            SendError::Fatal(error) => error,
        }
    }

    pub(crate) fn unavailable(&self, reason: impl Into<String>) -> BucketError {
        self.server.last_listed.lock().remove(&self.name);
        BucketError::Unavailable { bucket: self.name.clone(), reason: reason.into() }
    }
}

/// Rebuilds a response around a body that has already been read.
pub(super) fn buffered(mut response: Response, body: Vec<u8>) -> Response {
    let mut copy = http::Response::new(body);
    *copy.status_mut() = response.status();
    *copy.headers_mut() = std::mem::take(response.headers_mut());
    copy.into()
}

/// A quick classification of an XML body, to decide whether to retry.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum XmlBody {
    /// It has no root element.
    Missing,
    /// Its root element does not end.
    Truncated,
    Error,
    Complete,
}

impl XmlBody {
    pub(super) fn of(body: &[u8]) -> Self {
        let text = String::from_utf8_lossy(body);
        let mut reader = Reader::from_str(text.trim_start());
        loop {
            match reader.read_event() {
                Ok(Event::Start(root)) => {
                    let name = root.name().into_inner();
                    return match text.rfind(&format!("</{name}")) {
                        Some(_) if !text.trim_end().ends_with('>') => Self::Truncated,
                        Some(_) if name == "Error" => Self::Error,
                        Some(_) => Self::Complete,
                        None => Self::Truncated,
                    };
                }
                Ok(Event::Empty(_)) => return Self::Complete,
                Ok(Event::Eof) | Err(_) => return Self::Missing,
                Ok(_) => {}
            }
        }
    }
}

/// `Retry-After`, in seconds or as a date.
pub(super) fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    match value.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => rhio_dates::parse_rfc2822(value)?.duration_since(now).ok(),
    }
}

/// The bucket's region, if an error response names it.
fn region(headers: &HeaderMap, text: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Error {
        #[serde(rename = "Region")]
        region: String,
    }
    let in_header = headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok()).map(sanitize);
    let region = in_header.or_else(|| quick_xml::de::from_str(text).ok().map(|error: Error| sanitize(&error.region)));
    region.filter(|region| !region.is_empty())
}

/// Removes control characters from a server's message and truncates it, for logging.
pub(super) fn sanitize(text: &str) -> String {
    let clean = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    clean.take(MAX_MESSAGE_CHARS).collect::<String>().trim().to_owned()
}
