//! Buckets on a server that speaks S3.
//!
//! Requests are signed in headers (signature version 4), with credentials that may be renewed meanwhile. The content
//! itself is not hashed for that: it goes with a checksum, which is signed, where that is known before it is sent; and what
//! the server calls it is compared with the checksum in any case. Nothing is tried again here but a read whose idle connection
//! the server had closed.

mod body;
mod chain;
mod copy;
mod delete;
mod error;
mod headers;
mod keyring;
mod limits;
mod listing;
mod multipart;
mod offer;
mod probe;
mod request;
mod retention;
mod send;
mod server;
mod sign;
mod sum;
mod words;
mod write;
mod xml;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use reqwest::header::{HeaderMap, HeaderName, IF_MATCH, RANGE};
use reqwest::{Method, StatusCode, Url};
use rhio_core::object::{ObjectKey, TAGS_ATTRIBUTE};

use super::{
    Bucket, BucketError, Condition, Content, Etag, Labels, Limits, ListedUpload, Object, Page, Part, ServerBehavior,
    Skipped, Upload, Written,
};
pub use keyring::S3Login;
use listing::Course;
use request::{Request, quoted};
use server::Shared;
pub use server::{S3Config, S3Credentials, S3Error, S3Server};

/// Content of at most so many bytes is in memory before it is sent, because its checksum goes first.
const HELD: u64 = 16 << 20;

/// A bucket on a server. Made by [`S3Server::bucket`].
#[derive(Clone)]
pub struct S3Bucket {
    server: Arc<Shared>,
    name: String,
    /// What keys are appended to, with a slash.
    base: Url,
    /// Listings, checks and probes stay below it.
    prefix: String,
    detected: Arc<probe::Detected>,
}

impl fmt::Debug for S3Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Bucket").field("name", &self.name).finish_non_exhaustive()
    }
}

#[async_trait]
impl Bucket for S3Bucket {
    fn name(&self) -> &str {
        &self.name
    }

    fn limits(&self) -> Limits {
        self.current_limits()
    }

    fn behavior(&self) -> ServerBehavior {
        *self.detected.behavior()
    }

    async fn list(&self, from: Option<&str>) -> Result<Page, BucketError> {
        let mut request =
            Request::new(Method::GET).query("list-type", "2").query("encoding-type", "url").query("max-keys", "1000");
        let mut course = Course::default();
        if let Some(from) = from {
            let (before, token) =
                Course::read(from).ok_or_else(|| self.unavailable("invalid listing continuation token"))?;
            course = before;
            request = request.query("continuation-token", token);
        }
        let mut page = self.page(request).await?;
        page.next = course.next(&page).map_err(|reason| self.unavailable(reason))?;
        page.objects.retain(|object| !probe::is_probe(&object.key));
        Ok(page)
    }

    async fn check(&self) -> Result<(), BucketError> {
        // Asking for the bucket's head would be answered without words.
        let request = Request::new(Method::GET).query("list-type", "2").query("max-keys", "1");
        let request = if self.prefix.is_empty() { request } else { request.query("prefix", &self.prefix) };
        self.page(request).await.map(|_| ())
    }

    async fn head(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        let Some(object) = self.look_at(key).await? else { return Ok(None) };
        Ok(self.is_real(key, &object).await?.then_some(object))
    }

    async fn describe(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        let Some(answer) = self.ask_for(key).await? else { return Ok(None) };
        let tags = match headers::has_tags(answer.headers()) {
            true => self.tags(key).await.inspect_err(|error| {
                // Whoever asks goes on without them.
                if let BucketError::Forbidden { .. } = error {
                    offer::log_unreadable_tags(&self.detected, &self.name, key, error);
                }
            })?,
            false => Vec::new(),
        };
        let object = self.tagged(key, answer.headers(), tags)?;
        Ok(self.is_real(key, &object).await?.then_some(object))
    }

    async fn tags(&self, key: &ObjectKey) -> Result<Vec<(String, String)>, BucketError> {
        let text = self.text(Request::new(Method::GET).key(key).query("tagging", "")).await?;
        xml::tags(&text).map_err(|reason| self.unavailable(reason))
    }

    async fn open(&self, key: &ObjectKey) -> Result<Option<(Object, Content)>, BucketError> {
        let answer = match self.get(key, None, None).await {
            Err(BucketError::Changed) => return Ok(None),
            answer => answer?,
        };
        let object = self.described_object(key, &answer).await?;
        let content = body::incoming(answer, object.size, self.server.config.stall);
        Ok(Some((object, content)))
    }

    async fn read(&self, key: &ObjectKey, version: &Etag, range: Range<u64>) -> Result<Content, BucketError> {
        let len = range.end.saturating_sub(range.start);
        if len == 0 {
            // No range of HTTP is empty.
            return match self.head(key).await? {
                Some(object) if object.etag == *version => Ok(Content::from_bytes(bytes::Bytes::new())),
                _ => Err(BucketError::Changed),
            };
        }
        let answer = self.get(key, Some(version), Some(&range)).await?;
        // A server that does not know the condition tells at least what it sends.
        if headers::etag(answer.headers()).as_ref() != Some(version) {
            return Err(BucketError::Changed);
        }
        let whole = answer.status() == StatusCode::OK && range.start == 0;
        let part = answer.status() == StatusCode::PARTIAL_CONTENT && headers::is_range(answer.headers(), &range);
        if !whole && !part || answer.content_length().is_some_and(|got| got != len) {
            return Err(self.unavailable("the server returned a different byte range than requested"));
        }
        Ok(body::incoming(answer, len, self.server.config.stall))
    }

    async fn put(
        &self,
        key: &ObjectKey,
        content: Content,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        self.put_object(key, content, labels, condition).await
    }

    async fn copy(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        self.copy_object(source, key, labels, condition).await
    }

    async fn delete(&self, key: &ObjectKey) -> Result<(), BucketError> {
        self.delete_object(key).await
    }

    async fn delete_version(&self, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
        self.delete_if_match(key, version).await
    }

    async fn check_key(&self, key: &ObjectKey, size: u64) -> Result<(), BucketError> {
        self.reject_normalized(key, size).await
    }

    async fn check_nested(&self, key: &ObjectKey) -> Result<(), BucketError> {
        self.reject_hidden(key).await
    }

    async fn is_listed(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        let first = Request::new(Method::GET).query("list-type", "2").query("max-keys", "1");
        let page = self.page(first.query("encoding-type", "url").query("prefix", key.as_str())).await?;
        // Also one of which the listing tells nothing more that can be used.
        let is_skipped = |one: &Skipped| *one == Skipped::new(key.as_str(), one.why.clone());
        Ok(page.objects.iter().any(|object| object.key == *key) || page.skipped.iter().any(is_skipped))
    }

    async fn outlived_by_labels(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        Ok(self.keeps_stale_metadata(key).await)
    }

    async fn begin(&self, key: &ObjectKey, labels: &Labels) -> Result<Upload, BucketError> {
        self.create_upload(key, labels).await
    }

    async fn put_part(
        &self,
        upload: &Upload,
        number: u32,
        _offset: u64,
        content: Content,
    ) -> Result<Written<Part>, BucketError> {
        self.upload_part(upload, number, content).await
    }

    async fn parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError> {
        self.list_parts(upload).await
    }

    async fn complete(
        &self,
        upload: &Upload,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        self.complete_upload(upload, parts, condition).await
    }

    async fn abort(&self, upload: &Upload) -> Result<(), BucketError> {
        self.abort_upload(upload).await
    }

    async fn uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        self.list_uploads(key).await
    }
}

impl S3Bucket {
    /// Restricts listings, checks and probes to the keys with this prefix, so that a policy for the prefix is enough. Keys keep
    /// their full names.
    #[must_use]
    pub fn with_prefix(self, prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), ..self }
    }

    /// What a server says of an object; `None` when it is not there.
    async fn ask_for(&self, key: &ObjectKey) -> Result<Option<reqwest::Response>, BucketError> {
        let answer = self.send(Request::new(Method::HEAD).key(key)).await?;
        match answer.status() {
            StatusCode::OK => Ok(Some(answer)),
            // Its answer has no body that tells whether the object is missing, or the bucket, or why else not. The
            // answer to a GET has.
            StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN => {
                match self.get(key, None, None).await {
                    Err(BucketError::Changed) => Ok(None),
                    answer => answer.map(Some),
                }
            }
            _ => Err(self.failure(answer).await.into_error()),
        }
    }

    /// What the server says is under a key.
    async fn look_at(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        let Some(answer) = self.ask_for(key).await? else { return Ok(None) };
        headers::object(key, answer.headers()).map(Some).map_err(|reason| self.unavailable(reason))
    }

    /// Whether it is an object. Of a folder with something in it SeaweedFS says that its mark is there, also when nobody
    /// has put one; a listing tells.
    async fn is_real(&self, key: &ObjectKey, object: &Object) -> Result<bool, BucketError> {
        Ok(object.size > 0 || !key.as_str().ends_with('/') || self.is_listed(key).await?)
    }

    /// The object that an answer is about, with its tags, if these can be read: no object stays away for them.
    async fn described_object(&self, key: &ObjectKey, answer: &reqwest::Response) -> Result<Object, BucketError> {
        let tags = match headers::has_tags(answer.headers()) {
            true => self
                .tags(key)
                .await
                .inspect_err(|error| offer::log_unreadable_tags(&self.detected, &self.name, key, error)),
            false => Ok(Vec::new()),
        };
        self.tagged(key, answer.headers(), tags.unwrap_or_default())
    }

    /// The object that these headers are about, with these tags. Tells of what can't travel with it.
    fn tagged(&self, key: &ObjectKey, about: &HeaderMap, tags: Vec<(String, String)>) -> Result<Object, BucketError> {
        let mut object = headers::object(key, about).map_err(|reason| self.unavailable(reason))?;
        let names = about.keys().map(HeaderName::as_str).chain((!tags.is_empty()).then_some(TAGS_ATTRIBUTE));
        if !tags.is_empty() {
            object.attributes = object.attributes.tagged(tags);
        }
        offer::log_unsupported(&self.detected, &self.name, key, &object.attributes.lacking(names));
        Ok(object)
    }

    /// The object, or of this version a range. [`BucketError::Changed`] when it is not there.
    async fn get(
        &self,
        key: &ObjectKey,
        version: Option<&Etag>,
        range: Option<&Range<u64>>,
    ) -> Result<reqwest::Response, BucketError> {
        let mut request = Request::new(Method::GET).key(key);
        if let Some(version) = version {
            request = request.header(IF_MATCH.as_str(), quoted(version));
        }
        if let Some(range) = range {
            request = request.header(RANGE.as_str(), format!("bytes={}-{}", range.start, range.end.saturating_sub(1)));
        }
        let answer = self.send(request).await?;
        if answer.status().is_success() {
            return Ok(answer);
        }
        let failure = self.failure(answer).await;
        let gone = failure.is_condition() || failure.is_code("NoSuchKey") || failure.is_code("InvalidRange");
        Err(if gone { BucketError::Changed } else { failure.into_error() })
    }

    fn etag_of(&self, answer: &reqwest::Response) -> Result<Etag, BucketError> {
        headers::etag(answer.headers()).ok_or_else(|| self.unavailable("the server returned no ETag for the write"))
    }
}
