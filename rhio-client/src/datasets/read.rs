//! Reading an object or a range of it.

use std::io;
use std::ops::{Bound, Range, RangeBounds};

use blake3::Hasher;
use bytes::Bytes;
use futures_util::TryStreamExt;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, RANGE};
use http::{HeaderName, Request, Response, StatusCode};
use rhio_core::id::BlobHash;
use tokio::time::Instant;

use super::address;
use super::catalog::Object;
use super::client::{Client, request};
use super::error::Error;
use super::retry::{LastProgress, Retry};
use super::transport::Body;

/// One version of an object, from [`Client::stat`] or from a listed [`Object`]. A read returns this version or fails.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stat {
    /// The size in bytes.
    pub size: u64,
    /// The content's BLAKE3 hash, if the catalog has it. Without it a read is not resumed.
    pub hash: Option<BlobHash>,
    /// The media type.
    pub content_type: Option<String>,
    pub(super) address: String,
}

impl From<&Object> for Stat {
    fn from(object: &Object) -> Self {
        let address = format!("{}/{}/{}", object.author, object.bucket, object.key);
        Self { size: object.size, hash: object.hash, content_type: object.content_type.clone(), address }
    }
}

impl Client {
    /// Looks up `NODE/BUCKET/KEY` or a hash.
    ///
    /// # Errors
    /// With the status 404 when no catalog of the node lists it.
    pub async fn stat(&self, address: &str) -> Result<Stat, Error> {
        match self.head(address).await {
            // The response to HEAD has no body that explains the status.
            Err(error @ Error::Status { .. }) => {
                let first_byte = Request::get(content_uri(address)?).header(RANGE, "bytes=0-0");
                Err(self.send(request(first_byte, Body::empty())?).await.err().unwrap_or(error))
            }
            outcome => outcome,
        }
    }

    pub(super) async fn head(&self, address: &str) -> Result<Stat, Error> {
        let response = self.send(request(Request::head(content_uri(address)?), Body::empty())?).await?;
        let size = header(&response, &CONTENT_LENGTH).and_then(|size| size.parse().ok());
        Ok(Stat {
            size: size.ok_or_else(|| Error::Protocol("no Content-Length".to_owned()))?,
            hash: address.parse().ok().or_else(|| etag(&response)),
            content_type: header(&response, &CONTENT_TYPE).map(str::to_owned),
            address: address.to_owned(),
        })
    }

    /// Reads a range of bytes, or with `..` all of them. A range that ends beyond the object is shortened.
    ///
    /// # Errors
    /// When the range is reversed or starts beyond the object's last byte.
    pub fn read(&self, object: &Stat, range: impl RangeBounds<u64>) -> Result<Reader, Error> {
        let range = resolve(&range, object.size)?;
        let hasher = (range == (0..object.size)).then(Hasher::new);
        self.reader(object, range, hasher)
    }

    /// `hasher` has the bytes before a range that ends with the object.
    pub(super) fn reader(&self, object: &Stat, rest: Range<u64>, hasher: Option<Hasher>) -> Result<Reader, Error> {
        let client = self.clone();
        let uri = content_uri(&object.address)?;
        let retry = Retry::default();
        let progress = self.shared_progress.clone().unwrap_or_default();
        Ok(Reader { client, uri, size: object.size, hash: object.hash, rest, body: None, hasher, retry, progress })
    }
}

/// The bytes of a range, from [`Client::read`]. A broken stream is resumed. Dropping the reader cancels the transfer.
///
/// The node verifies each byte against the author's hash. A reader of a whole object checks that hash again at the end.
#[derive(Debug)]
pub struct Reader {
    client: Client,
    uri: String,
    size: u64,
    hash: Option<BlobHash>,
    rest: Range<u64>,
    body: Option<Body>,
    hasher: Option<Hasher>,
    retry: Retry,
    progress: LastProgress,
}

impl Reader {
    /// The number of bytes still to come.
    pub fn remaining(&self) -> u64 {
        self.rest.end - self.rest.start
    }

    /// The next chunk; `None` at the end.
    ///
    /// # Errors
    /// When no provider is reachable, the object changed, or the hash is wrong.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        while !self.rest.is_empty() {
            let attempted = Instant::now();
            match self.receive().await {
                Ok(chunk) if chunk.is_empty() => {}
                Ok(chunk) => {
                    self.rest.start += chunk.len() as u64;
                    self.hasher.as_mut().map(|hasher| hasher.update(&chunk));
                    self.retry.progressed();
                    self.progress.record();
                    return Ok(Some(chunk));
                }
                Err(error) => {
                    // Without a hash, another request may return the rest of another version.
                    let can_resume = self.hash.is_some() || self.rest.start == 0;
                    let timeout = self.client.timeout;
                    let backoff = self.progress.outage_backoff(&error, attempted, timeout);
                    let backoff = backoff.or_else(|| self.retry.backoff(&error, timeout)).filter(|_| can_resume);
                    tokio::time::sleep(backoff.ok_or(error)?).await;
                }
            }
        }
        match (self.hash, self.actual_hash()) {
            (Some(expected), Some(actual)) if expected != actual => Err(Error::Mismatch { expected, actual }),
            _ => Ok(None),
        }
    }

    /// Reads the rest into memory.
    ///
    /// # Errors
    /// As [`Reader::next`].
    pub async fn bytes(mut self) -> Result<Bytes, Error> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self.next().await? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.into())
    }

    pub(super) fn actual_hash(&self) -> Option<BlobHash> {
        self.hasher.as_ref().map(|hasher| BlobHash::from_bytes(hasher.finalize().into()))
    }

    async fn receive(&mut self) -> Result<Bytes, Error> {
        let mut body = match self.body.take() {
            Some(body) => body,
            None => self.open().await?,
        };
        let ended = || Error::Connection(io::Error::new(io::ErrorKind::UnexpectedEof, "the response ended early"));
        let chunk = self.client.timed(body.try_next()).await?.ok_or_else(ended)?;
        if chunk.len() as u64 > self.remaining() {
            return Err(Error::Protocol("more bytes than requested".to_owned()));
        }
        self.body = Some(body);
        Ok(chunk)
    }

    async fn open(&mut self) -> Result<Body, Error> {
        let span = format!("{}-{}", self.rest.start, self.rest.end - 1);
        let get = request(Request::get(&self.uri).header(RANGE, format!("bytes={span}")), Body::empty())?;
        let response = self.client.clone().with_timeout(self.client.first_byte_timeout).send(get).await;
        let response = response.map_err(|error| if error.status() == Some(416) { Error::Changed } else { error })?;
        let hash = etag(&response);
        if self.hash.zip(hash).is_some_and(|(expected, served)| expected != served) {
            return Err(Error::Changed);
        }
        self.hash = self.hash.or(hash);
        let is_requested = match response.status() {
            StatusCode::PARTIAL_CONTENT => {
                header(&response, &CONTENT_RANGE) == Some(&format!("bytes {span}/{}", self.size))
            }
            _ => self.rest == (0..self.size),
        };
        if is_requested { Ok(response.into_body()) } else { Err(Error::Protocol(format!("not the range {span}"))) }
    }
}

pub(super) fn content_uri(address: &str) -> Result<String, Error> {
    if let Ok(hash) = address.parse::<BlobHash>() {
        return Ok(format!("/api/v1/content/{hash}"));
    }
    let (node, bucket, key) = address::split_bucket(address)?;
    Ok(format!("/api/v1/content/{}", address::path(&[node, bucket], key)?))
}

fn header<'a>(response: &'a Response<Body>, name: &HeaderName) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

fn etag(response: &Response<Body>) -> Option<BlobHash> {
    header(response, &ETAG)?.trim_start_matches("W/").trim_matches('"').parse().ok()
}

fn resolve(range: &impl RangeBounds<u64>, size: u64) -> Result<Range<u64>, Error> {
    let start = match range.start_bound() {
        Bound::Included(start) => Some(*start),
        Bound::Excluded(start) => Some(start.saturating_add(1)),
        Bound::Unbounded => None,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    match start {
        Some(start) if start > end => Err(Error::Invalid("the range ends before it starts".to_owned())),
        Some(start) if start >= size && start < end => {
            Err(Error::Invalid(format!("the range starts at byte {start}, but the object has {size} bytes")))
        }
        start => Ok(start.unwrap_or(0).min(size)..end.min(size)),
    }
}
