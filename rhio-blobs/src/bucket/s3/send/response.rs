//! Reads responses.

use std::time::{Duration, SystemTime};

use quick_xml::Reader;
use quick_xml::events::Event;
use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::{Response, StatusCode};
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::time::timeout;

use super::super::error::{Refused, access};
use super::super::retry::{Cause, Transient};
use super::super::words::words;
use super::super::{S3Bucket, xml};
use crate::bucket::{BucketError, Denied};

/// Most bytes of a response that is read as a whole. A page of 1000 keys has at most a few MB.
pub(super) const MAX_DOCUMENT: usize = 16 << 20;
/// Most bytes of an error response.
pub(super) const MAX_ERROR: usize = 64 << 10;
/// Most characters of a server's message that are passed on.
const MAX_MESSAGE: usize = 300;

/// Why a request has no response to return.
#[derive(Debug)]
pub(super) enum SendError {
    Transient(Transient),
    Fatal(BucketError),
}

impl SendError {
    pub(super) fn stalled(time: Duration) -> Self {
        let reason = format!("request timeout: no bytes transferred for {}s", time.as_secs_f64());
        Self::Transient(Transient::new(Cause::Timeout, reason))
    }
}

impl S3Bucket {
    /// The whole text of a response.
    pub(in super::super) async fn whole(&self, mut response: Response) -> Result<String, BucketError> {
        let bytes = self.body(&mut response, MAX_DOCUMENT, self.server.config.stall).await;
        String::from_utf8(bytes.map_err(|error| self.bucket_error(error))?)
            .map_err(|_| self.unavailable("the server's response is not valid UTF-8"))
    }

    /// The text of a response that may be an error although its status is 200.
    pub(in super::super) async fn result(&self, response: Response) -> Result<Result<String, Refused>, BucketError> {
        let (status, headers) = (response.status(), response.headers().clone());
        let text = self.whole(response).await?;
        Ok(match xml::failure(&text) {
            Some(_) => Err(self.refused(status, &headers, text.as_bytes())),
            None => Ok(text),
        })
    }

    /// What the server says about a request that it refused.
    pub(in super::super) async fn failure(&self, mut response: Response) -> Refused {
        let body = self.body(&mut response, MAX_ERROR, self.server.config.stall).await.unwrap_or_default();
        self.refused(response.status(), response.headers(), &body)
    }

    pub(super) fn refused(&self, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Refused {
        let text = String::from_utf8_lossy(body);
        let (code, message) = xml::failure(&text).unwrap_or_default();
        let access = access(&code, status);
        if access == Some(Denied::Credentials) {
            self.server.keyring.refused();
        }
        if !matches!(status.as_u16(), 404 | 409 | 412 | 416) || code == "NoSuchBucket" {
            self.server.listed().remove(&self.name);
        }
        let mut message = short(&message);
        let configured = &self.server.config.region;
        if (status.is_redirection() || access == Some(Denied::Region))
            && let Some(region) = region(headers, &text).filter(|region| region != configured)
        {
            message = format!("the bucket is in region '{region}', not '{configured}'");
        }
        Refused { bucket: self.name.clone(), status, code: short(&code), message }
    }

    pub(super) async fn body(
        &self,
        response: &mut Response,
        max: usize,
        stall: Duration,
    ) -> Result<Vec<u8>, SendError> {
        let broken = |e: reqwest::Error| SendError::Transient(Transient::new(Cause::Failed, words(&e.without_url())));
        let mut bytes = Vec::new();
        loop {
            match timeout(stall, response.chunk()).await.map_err(|_| SendError::stalled(stall))?.map_err(broken)? {
                Some(chunk) if bytes.len() + chunk.len() > max => {
                    return Err(SendError::Fatal(
                        self.unavailable(format!("the server's response exceeds {max} bytes")),
                    ));
                }
                Some(chunk) => bytes.extend_from_slice(&chunk),
                None => return Ok(bytes),
            }
        }
    }

    pub(super) fn bucket_error(&self, error: SendError) -> BucketError {
        self.server.listed().remove(&self.name);
        match error {
            SendError::Transient(error) => self.unavailable(error.reason),
            SendError::Fatal(error) => error,
        }
    }

    pub(in super::super) fn unavailable(&self, reason: impl Into<String>) -> BucketError {
        self.server.listed().remove(&self.name);
        BucketError::Unavailable { bucket: self.name.clone(), reason: reason.into() }
    }
}

/// The same response, with a body that was read.
pub(super) fn buffered(mut response: Response, body: Vec<u8>) -> Response {
    let mut copy = http::Response::new(body);
    *copy.status_mut() = response.status();
    *copy.headers_mut() = std::mem::take(response.headers_mut());
    copy.into()
}

/// What the body of a successful response is.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Document {
    /// It has no root element.
    Missing,
    /// Its root element does not end.
    Truncated,
    Error,
    Complete,
}

impl Document {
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
        Err(_) => (OffsetDateTime::parse(value, &Rfc2822).ok()? - OffsetDateTime::from(now)).try_into().ok(),
    }
}

/// The bucket's region, if an error response names it.
fn region(headers: &HeaderMap, text: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Error {
        #[serde(rename = "Region")]
        region: String,
    }
    let in_header = headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok()).map(short);
    let region = in_header.or_else(|| quick_xml::de::from_str(text).ok().map(|error: Error| short(&error.region)));
    region.filter(|region| !region.is_empty())
}

/// A server's message, fit for a log.
pub(super) fn short(text: &str) -> String {
    let clean = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    clean.take(MAX_MESSAGE).collect::<String>().trim().to_owned()
}
