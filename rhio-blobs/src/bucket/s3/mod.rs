//! Buckets on a server that speaks S3.
//!
//! Requests are signed in headers (signature version 4), with credentials that may be renewed meanwhile. The content
//! itself is not hashed for that: it goes with a checksum, which is signed, where that is known before it is sent; and what
//! the server calls it is compared with the checksum in any case. Nothing is tried again here but a read whose idle connection
//! the server had closed.

mod body;
mod chain;
mod headers;
mod keyring;
mod listing;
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
use request::{Request, encoded, quoted};
use send::Refused;
use server::Shared;
pub use server::{S3Config, S3Credentials, S3Error, S3Server};

/// Smallest part but the last, as S3 wants it.
const MIN_PART: u64 = 5 << 20;
/// Most parts of an upload.
const MAX_PARTS: u32 = 10_000;
/// Largest object of one request.
const MAX_PUT: u64 = 5 << 30;
/// Content of at most so many bytes is in memory before it is sent, because its checksum goes first.
const HELD: u64 = 16 << 20;
/// Longest id of an upload that is taken from a server.
const MAX_UPLOAD_ID: usize = 2048;
/// Most pages that are read of a listing of uploads.
const MAX_UPLOAD_PAGES: usize = 100;

/// A bucket on a server. Made by [`S3Server::bucket`].
#[derive(Clone)]
pub struct S3Bucket {
    server: Arc<Shared>,
    name: String,
    /// What keys are appended to, with a slash.
    base: Url,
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
        let max_put = if self.behavior().requires_multipart { HELD } else { MAX_PUT };
        Limits { min_part: MIN_PART, max_parts: MAX_PARTS, max_put, max_copy: MAX_PUT, held: HELD }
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
        if content.len > MAX_PUT {
            return Err(BucketError::Unsuitable(format!(
                "{} bytes exceed the size limit of a single PutObject request",
                content.len
            )));
        }
        self.reject_normalized(key, content.len).await?;
        self.put_plainly(key, content, labels, condition).await
    }

    async fn copy(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        labels: &Labels,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        // Not every server knows the condition on the source.
        let from = self.head(source.0).await?.filter(|object| object.etag == *source.1).ok_or(BucketError::Changed)?;
        if from.size > MAX_PUT {
            return Err(BucketError::Unsuitable(format!(
                "{} bytes exceed the size limit of a single CopyObject request",
                from.size
            )));
        }
        self.reject_normalized(key, from.size).await?;
        let request = Request::new(Method::PUT)
            .key(key)
            .header("x-amz-copy-source", format!("/{}/{}", self.name, encoded(source.0.as_str())))
            .header("x-amz-copy-source-if-match", quoted(source.1))
            .header("x-amz-metadata-directive", "REPLACE")
            .header("x-amz-tagging-directive", "REPLACE")
            .condition(condition);
        let name = sum::is_one(source.1).then_some(&*source.1.0);
        let failure = match self.send_offer(key, (labels, name), &request).await? {
            Ok(answer) => match self.result(answer).await? {
                Ok(text) => {
                    let what = xml::etag(&text).map_err(|reason| self.unavailable(reason))?;
                    return Ok(Written { checked: what == *source.1, what });
                }
                Err(failure) => failure,
            },
            Err(failure) => failure,
        };
        if failure.is_condition() {
            // One of two conditions: the one on the source, or the one on what is there.
            let now = self.head(source.0).await?;
            return Err(match now {
                Some(object) if object.etag == *source.1 => BucketError::Conflict,
                _ => BucketError::Changed,
            });
        }
        if failure.is_code("NoSuchKey") {
            return Err(BucketError::Changed);
        }
        // Some want a checksum of what they have themselves.
        let refused = match failure.status {
            StatusCode::BAD_REQUEST => failure.of_unsummed(condition),
            _ => failure.of_write(condition),
        };
        Err(self.refused_change(key, refused).await)
    }

    async fn delete(&self, key: &ObjectKey) -> Result<(), BucketError> {
        let answer = self.send(Request::new(Method::DELETE).key(key)).await?;
        if answer.status().is_success() {
            return Ok(());
        }
        let failure = self.failure(answer).await;
        if failure.is_code("NoSuchKey") {
            return Ok(());
        }
        Err(self.refused_change(key, failure.into_error()).await)
    }

    async fn delete_version(&self, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
        let request = Request::new(Method::DELETE).key(key).header(IF_MATCH.as_str(), quoted(version));
        let answer = self.send(request).await?;
        if answer.status().is_success() {
            return Ok(());
        }
        if answer.status().is_server_error() && answer.status() != StatusCode::NOT_IMPLEMENTED {
            return Err(self.failure(answer).await.into_error());
        }
        // A server may refuse the condition itself, or be wrong about it.
        match self.look_at(key).await? {
            Some(there) if there.etag == *version => self.delete(key).await,
            _ => Ok(()),
        }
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
        self.reject_normalized(key, 1).await?;
        let request = Request::new(Method::POST).key(key).query("uploads", "");
        let answer = self.send_offer(key, (labels, Some(headers::PARTS)), &request).await?;
        let answer = answer.map_err(Refused::into_error)?;
        let text = self.whole(answer).await?;
        let id = xml::upload_id(&text).map_err(|reason| self.unavailable(reason))?;
        if id.is_empty() || id.len() > MAX_UPLOAD_ID {
            return Err(self.unavailable("the server returned an empty or oversized multipart upload ID"));
        }
        Ok(Upload { key: key.clone(), id })
    }

    async fn put_part(
        &self,
        upload: &Upload,
        number: u32,
        _: u64,
        content: Content,
    ) -> Result<Written<Part>, BucketError> {
        if !(1..=MAX_PARTS).contains(&number) || content.len > MAX_PUT {
            return Err(BucketError::Unsuitable(format!(
                "part {number} ({} bytes) is outside the multipart upload limits",
                content.len
            )));
        }
        let size = content.len;
        let request = Request::of_upload(Method::PUT, upload).query("partNumber", number.to_string());
        let Written { what: etag, checked } = self.send_part(request, content).await?;
        Ok(Written { checked, what: Part { number, size, etag } })
    }

    async fn parts(&self, upload: &Upload) -> Result<Vec<Part>, BucketError> {
        let mut parts = Vec::new();
        let mut marker = 0;
        loop {
            let mut request = Request::of_upload(Method::GET, upload).query("max-parts", "1000");
            if marker > 0 {
                request = request.query("part-number-marker", marker.to_string());
            }
            let text = self.text(request).await?;
            let (page, next) = xml::parts(&text).map_err(|reason| self.unavailable(reason))?;
            // Anything else would never end.
            let sound = |(part, _): &(Part, u64)| (1..=MAX_PARTS).contains(&part.number);
            if !page.iter().all(sound) || next.is_some_and(|next| next <= marker || next > MAX_PARTS) {
                return Err(self.unavailable("the server's ListParts response has invalid part numbers"));
            }
            parts.extend(page);
            match next {
                Some(next) => marker = next,
                None => return Ok(xml::one_of_each(parts)),
            }
        }
    }

    async fn complete(
        &self,
        upload: &Upload,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let mut parts = parts.to_vec();
        parts.sort_by_key(|part| part.number);
        let request = Request::of_upload(Method::POST, upload)
            .header("content-type", "application/xml")
            .condition(condition)
            .body(xml::completion(&parts));
        let answer = self.send(request).await?;
        let failure = match answer.status().is_success() {
            // It may begin with success and still fail.
            true => match self.result(answer).await? {
                Ok(text) => {
                    let what = xml::etag(&text).map_err(|reason| self.unavailable(reason))?;
                    return Ok(Written { checked: sum::composite(&parts).as_ref() == Some(&what), what });
                }
                Err(failure) => failure,
            },
            false => self.failure(answer).await,
        };
        Err(self.refused_change(&upload.key, failure.of_completion(condition)).await)
    }

    async fn abort(&self, upload: &Upload) -> Result<(), BucketError> {
        let answer = self.send(Request::of_upload(Method::DELETE, upload)).await?;
        if answer.status().is_success() {
            return Ok(());
        }
        match self.failure(answer).await.into_error() {
            BucketError::NoUpload => Ok(()),
            error => Err(error),
        }
    }

    async fn uploads(&self, key: &ObjectKey) -> Result<Vec<ListedUpload>, BucketError> {
        let mut uploads = Vec::new();
        let mut from = None;
        for _ in 0..MAX_UPLOAD_PAGES {
            // Without encoding-type: SeaweedFS says then that keys are encoded, and they are not.
            let mut request = Request::new(Method::GET).query("uploads", "").query("prefix", key.as_str());
            if let Some((key, id)) = &from {
                request = request.maybe_query("key-marker", key).maybe_query("upload-id-marker", id);
            }
            let text = self.text(request).await?;
            let page = xml::uploads(&text).map_err(|reason| self.unavailable(reason))?;
            // Not every server sorts them, so all pages are read.
            for (name, id, begun) in page.uploads {
                if name == key.as_str() && id.len() <= MAX_UPLOAD_ID {
                    uploads.push(ListedUpload { upload: Upload { key: key.clone(), id }, begun });
                }
            }
            match page.next {
                Some(next) if from.as_ref() != Some(&next) => from = Some(next),
                _ => break,
            }
        }
        Ok(uploads)
    }
}

impl S3Bucket {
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
