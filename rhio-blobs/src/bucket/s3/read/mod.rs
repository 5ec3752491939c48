//! Reads objects and their metadata: HeadObject, GetObject and GetObjectTagging.
//!
//! Where ETags are not MD5s, as under SSE-KMS, a CRC shows whether an object is still the one that rhio wrote with a
//! single PUT. rhio records the content's CRC-64/NVME in the object's metadata, and compares that with the CRC that the
//! server reports. This takes only a HEAD, so it works after a restart, and even if the object is archived.
//!
//! Tags and metadata that cannot be replicated are logged as a warning the first time, then at debug level.

mod encoding;
pub(crate) mod lookup;

use std::ops::Range;

use futures_util::future::BoxFuture;
use reqwest::header::{HeaderMap, HeaderName, IF_MATCH, RANGE};
use reqwest::{Method, Response, StatusCode};
use rhio_core::object::{ObjectKey, TAGS_ATTRIBUTE};
use tracing::{debug, warn};

use super::client::BucketClient;
use super::protocol::error::is_permission_denied;
use super::protocol::request::{Request, quoted};
use super::protocol::{checksum, headers, xml};
use crate::bucket::{BucketError, Content, Etag, Object};
use crate::hashing::crc::CrcVerifier;
use encoding::send_for_stored_bytes;

const MAX_LOGGED_NAMES: usize = 10;

type Tags = Vec<(String, String)>;

#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    client: &'a BucketClient,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(client: &'a BucketClient) -> Self {
        Self { client }
    }

    /// [`Self::head`] for use within other operations, whose futures must stay small.
    pub(crate) fn head_boxed(self, key: &'a ObjectKey) -> BoxFuture<'a, Result<Option<Object>, BucketError>> {
        Box::pin(async move { self.head(key).await })
    }

    pub(crate) async fn head(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        let Some(response) = self.head_response(key).await? else { return Ok(None) };
        let headers = response.headers().clone();
        // It may be the response to a GET, which holds a connection.
        drop(response);
        let mut object = self.parse_object(key, &headers).await?;
        verify_crc(self.client, key, &headers, &mut object).await?;
        Ok(self.is_stored_object(key, &object).await?.then_some(object))
    }

    /// Like `head`, with the tags and without the CRC check. Also `None` if it is deleted before the tags are read.
    pub(crate) async fn describe(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        let Some(response) = self.head_response(key).await? else { return Ok(None) };
        let tags = match self.tags_if_any(key, response.headers()).await {
            Err(BucketError::Changed) => return Ok(None),
            tags => tags?,
        };
        let object = self.with_tags(key, response.headers(), tags).await?;
        Ok(self.is_stored_object(key, &object).await?.then_some(object))
    }

    pub(crate) async fn open(&self, key: &ObjectKey) -> Result<Option<(Object, Content)>, BucketError> {
        let Some(response) = self.get(key).await? else { return Ok(None) };
        let tags = match self.tags_if_any(key, response.headers()).await {
            Err(error) if is_permission_denied(&error) => Vec::new(),
            tags => tags?,
        };
        let object = self.with_tags(key, response.headers(), tags).await?;
        let content = self.client.content(response, object.size);
        Ok(Some((object, content)))
    }

    pub(crate) async fn read_range(
        &self,
        key: &ObjectKey,
        version: &Etag,
        range: Range<u64>,
    ) -> Result<Content, BucketError> {
        let len = range.end.saturating_sub(range.start);
        if len == 0 {
            // HTTP has no empty range.
            let is_current = self.head(key).await?.is_some_and(|now| headers::is_same_version(&now.etag, version));
            return if is_current { Ok(Content::from_bytes(bytes::Bytes::new())) } else { Err(BucketError::Changed) };
        }
        let response = self.get_range(key, version, &range).await?;
        if !headers::has_range(response.status(), response.headers(), &range) {
            return Err(self.client.unavailable("the server returned a different byte range than requested"));
        }
        Ok(self.client.content(response, len))
    }

    pub(crate) async fn stored_crc(&self, key: &ObjectKey, version: &Etag) -> Result<Option<CrcVerifier>, BucketError> {
        let Some(headers) = checksum_headers(self.client, key, version).await? else { return Ok(None) };
        Ok(CrcVerifier::from_headers(|name| headers.get(name)?.to_str().ok()))
    }

    /// An object's tags; `None` if the server does not implement tagging.
    pub(crate) async fn get_tags(&self, key: &ObjectKey) -> Result<Option<Tags>, BucketError> {
        let response = self.client.send(Request::new(Method::GET).key(key).query("tagging", "")).await?;
        if response.status().is_success() {
            let text = self.client.read_text(response).await?;
            return xml::tags(&text).map(Some).map_err(|reason| self.client.unavailable(reason));
        }
        let rejection = self.client.read_error(response).await;
        if matches!(rejection.status, StatusCode::NOT_IMPLEMENTED | StatusCode::METHOD_NOT_ALLOWED)
            || rejection.is_code("NotImplemented")
        {
            return Ok(None);
        }
        if rejection.is_code("NoSuchTagSet") {
            return Ok(Some(Vec::new()));
        }
        Err(if rejection.is_code("NoSuchKey") { BucketError::Changed } else { rejection.into_error() })
    }

    /// A response with an object's headers, from a HEAD or a fallback GET. `None` if the object does not exist.
    pub(crate) async fn head_response(&self, key: &ObjectKey) -> Result<Option<Response>, BucketError> {
        let response = send_for_stored_bytes(self.client, key, Request::new(Method::HEAD).key(key)).await?;
        match response.status() {
            status if status.is_success() => Ok(Some(response)),
            StatusCode::FORBIDDEN if self.is_absent_below_prefix(key).await => Ok(None),
            // A HEAD has no error document. Only a GET shows whether the object or the bucket is missing.
            StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN => self.get(key).await,
            _ => Err(self.client.read_error(response).await.into_error()),
        }
    }

    /// Like [`Self::head`], without the extra requests for CRCs and folder markers.
    pub(crate) async fn stat(&self, key: &ObjectKey) -> Result<Option<Object>, BucketError> {
        let Some(response) = self.head_response(key).await? else { return Ok(None) };
        self.parse_object(key, response.headers()).await.map(Some)
    }

    /// Parses an object's headers. A listing supplies a missing size or time.
    pub(crate) async fn parse_object(&self, key: &ObjectKey, headers: &HeaderMap) -> Result<Object, BucketError> {
        let reason = match headers::object(key, headers) {
            Ok(object) => return Ok(object),
            Err(reason) => reason,
        };
        let entry = lookup::find_entry(self.client, key).await?.filter(|entry| entry.etag == headers::etag(headers));
        let Some(entry) = entry else { return Err(self.client.unavailable(reason)) };
        headers::object_with(key, headers, entry.size, entry.modified).map_err(|reason| self.client.unavailable(reason))
    }

    /// SeaweedFS reports a marker object for every non-empty folder, even if none was written. It lists only real ones.
    async fn is_stored_object(&self, key: &ObjectKey, object: &Object) -> Result<bool, BucketError> {
        Ok(object.size > 0 || !key.as_str().ends_with('/') || lookup::find_entry(self.client, key).await?.is_some())
    }

    /// Fetches the tags if `x-amz-tagging-count` shows any. Logs if they are denied or unsupported.
    async fn tags_if_any(&self, key: &ObjectKey, headers: &HeaderMap) -> Result<Tags, BucketError> {
        if !headers::has_tags(headers) {
            return Ok(Vec::new());
        }
        let report = |error: &BucketError| {
            self.client.detected.behavior().unreadable_tags = true;
            log_unreadable_tags(self.client, key, error);
        };
        let tags = self.get_tags(key).await;
        match &tags {
            Ok(None) => report(&self.client.unavailable("the server does not implement GetObjectTagging")),
            Err(error) if is_permission_denied(error) => report(error),
            Ok(Some(_)) | Err(_) => {}
        }
        tags.map(Option::unwrap_or_default)
    }

    /// The object with these headers and tags. Logs the attributes that cannot be replicated.
    async fn with_tags(&self, key: &ObjectKey, headers: &HeaderMap, tags: Tags) -> Result<Object, BucketError> {
        let mut object = self.parse_object(key, headers).await?;
        let names = headers.keys().map(HeaderName::as_str).chain((!tags.is_empty()).then_some(TAGS_ATTRIBUTE));
        if !tags.is_empty() {
            object.attributes = object.attributes.tagged(tags);
        }
        log_unsupported(self.client, key, &object.attributes.lacking(names));
        Ok(object)
    }

    /// The whole object; `None` if it does not exist.
    async fn get(&self, key: &ObjectKey) -> Result<Option<Response>, BucketError> {
        let response = send_for_stored_bytes(self.client, key, Request::new(Method::GET).key(key)).await?;
        self.check_get_response(key, response).await
    }

    /// A range of this version. The response's ETag decides, since servers ignore or misjudge `If-Match`. A derived
    /// version is one that rhio made up because the server sent no ETag, so it cannot be a condition.
    async fn get_range(&self, key: &ObjectKey, version: &Etag, range: &Range<u64>) -> Result<Response, BucketError> {
        let bytes = format!("bytes={}-{}", range.start, range.end.saturating_sub(1));
        let request = Request::new(Method::GET).key(key).header(RANGE.as_str(), bytes);
        let is_conditional =
            !headers::is_derived_version(version) && !self.client.detected.behavior().rejects_conditional_get;
        let first = match is_conditional {
            true => request.clone().header(IF_MATCH.as_str(), quoted(version)),
            false => request.clone(),
        };
        let mut response = send_for_stored_bytes(self.client, key, first).await?;
        let is_rejected = is_conditional
            && matches!(response.status(), StatusCode::PRECONDITION_FAILED | StatusCode::NOT_IMPLEMENTED);
        if is_rejected {
            response = send_for_stored_bytes(self.client, key, request).await?;
        }
        let response = self.check_get_response(key, response).await?;
        let has_version = |response: &Response| headers::has_version(response.headers(), version);
        let response = response.filter(has_version).ok_or(BucketError::Changed)?;
        if is_rejected {
            self.client.detected.behavior().rejects_conditional_get = true;
        }
        Ok(response)
    }

    /// A GET's successful response; `None` if the object, version or range does not exist.
    async fn check_get_response(&self, key: &ObjectKey, response: Response) -> Result<Option<Response>, BucketError> {
        if response.status().is_success() {
            return Ok(Some(response));
        }
        let rejection = self.client.read_error(response).await;
        let is_gone = rejection.is_precondition_failed()
            || rejection.is_code("NoSuchKey")
            || rejection.is_code("InvalidRange")
            || match rejection.status {
                StatusCode::FORBIDDEN => self.is_absent_below_prefix(key).await,
                // It may be a proxy's 404.
                StatusCode::NOT_FOUND if !rejection.is_code("NoSuchBucket") => {
                    lookup::is_absent(self.client, key).await
                }
                _ => false,
            };
        if is_gone { Ok(None) } else { Err(rejection.into_error()) }
    }

    /// S3 responds to a missing key with 403 unless `s3:ListBucket` applies, which a condition on `s3:prefix` prevents.
    async fn is_absent_below_prefix(&self, key: &ObjectKey) -> bool {
        !self.client.prefix.is_empty() && lookup::is_absent(self.client, key).await
    }
}

/// Decides by CRC whether the content is still what rhio wrote (`is_as_written`), if the ETag differs from the recorded
/// one. An object whose metadata was recorded for another key (`is_elsewhere`) is an application's copy in any case.
async fn verify_crc(
    client: &BucketClient,
    key: &ObjectKey,
    headers: &HeaderMap,
    object: &mut Object,
) -> Result<(), BucketError> {
    if object.is_as_written != Some(false) || object.is_elsewhere {
        return Ok(());
    }
    if let Some(expected) = headers::recorded_crc(headers)
        && let Some(checksums) = Box::pin(checksum_headers(client, key, &object.etag)).await?
        && let Some(stored) = headers::reported_crc(&checksums)
    {
        object.is_as_written = Some(stored == expected);
    } else if object.is_encrypted
        && headers::is_archived(headers)
        && checksum::is_md5(&object.etag)
        && !headers::is_recorded_as_multipart(headers)
    {
        // There is no sign of a change, and the content cannot be read to check.
        object.is_as_written = None;
    }
    Ok(())
}

/// Fetches this version's checksums in a separate HEAD, because on AWS that needs KMS permissions and a plain HEAD does not.
async fn checksum_headers(
    client: &BucketClient,
    key: &ObjectKey,
    version: &Etag,
) -> Result<Option<HeaderMap>, BucketError> {
    let response = client.send(Request::new(Method::HEAD).key(key).header("x-amz-checksum-mode", "ENABLED")).await?;
    if !response.status().is_success() {
        let rejection = client.read_error(response).await;
        return if rejection.is_transient() { Err(rejection.into_error()) } else { Ok(None) };
    }
    let headers = response.headers();
    Ok(headers::has_version(headers, version).then(|| headers.clone()))
}

fn log_unreadable_tags(client: &BucketClient, key: &ObjectKey, error: &BucketError) {
    let bucket = client.name.as_str();
    if client.detected.is_first_warning("unreadable tags") {
        warn!(
            code = "s3_tags_unreadable",
            bucket,
            %key,
            %error,
            "failed to read object tags; publishing without them (logged once); check s3:GetObjectTagging"
        );
    } else {
        debug!(bucket, %key, %error, "failed to read object tags; publishing without them");
    }
}

fn log_unsupported(client: &BucketClient, key: &ObjectKey, names: &[&str]) {
    if names.is_empty() {
        return;
    }
    let bucket = client.name.as_str();
    let named = names.get(..MAX_LOGGED_NAMES).unwrap_or(names).join(", ");
    if client.detected.is_first_warning("unsupported attributes") {
        let rule = "text only, 8 KiB in total, names of letters, digits, '-', '_' and '.'";
        warn!(
            code = "s3_metadata_unsupported",
            bucket,
            %key,
            attributes = named,
            limits = rule,
            "publishing object without the attributes that exceed the replication limits (logged once)"
        );
    } else {
        debug!(bucket, %key, attributes = named, "publishing object without unsupported attributes");
    }
}
