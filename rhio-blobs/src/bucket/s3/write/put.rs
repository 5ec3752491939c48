//! PutObject. Small objects are buffered, checksummed and retried; large ones are streamed in one attempt.
//!
//! A [`Negotiation`] repeats a rejected request without the optional headers that the server may not support.
//! `metadata.etag` is the ETag that the object is expected to get, and `metadata.likely_etag` a guess at it. `with_metadata`
//! records the given checksums in the object's metadata. A write is `checked` if the returned ETag or CRC matches the
//! content. [`BucketError::NeedsMultipart`] tells the caller to use a multipart upload instead.

use std::sync::atomic::Ordering;

use reqwest::{Method, Response, StatusCode};
use rhio_core::object::ObjectKey;

use super::limits::{MAX_BUFFERED, body_too_large};
use super::negotiation::Negotiation;
use super::object_lock::explain_denial;
use super::optional_headers::{Header, Operation};
use super::{Writer, versions};
use crate::bucket::s3::protocol::checksum::{BufferedContent, Md5Sum};
use crate::bucket::s3::protocol::error::ErrorResponse;
use crate::bucket::s3::protocol::headers;
use crate::bucket::s3::protocol::request::Request;
use crate::bucket::{BucketError, Condition, Content, Etag, ObjectMetadata, Written};

impl Writer<'_> {
    pub(crate) async fn put(
        &self,
        key: &ObjectKey,
        content: Content,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let len = content.len;
        let expected_md5 = metadata.etag.as_ref().and_then(Md5Sum::from_etag);
        if len <= MAX_BUFFERED {
            return self.put_buffered(key, expected_md5, content, metadata, condition).await;
        }
        let optional: &[Header] = if expected_md5.is_some() { &[Header::ContentMd5] } else { &[] };
        let mut negotiation = Negotiation::new(*self, Operation::Put, key, condition, optional)
            .with_metadata(metadata, expected_md5.as_ref().map(Md5Sum::hex).as_deref());
        let mut request = negotiation.prepare(Request::new(Method::PUT).key(key)).await?;
        // If the expected ETag only looks like an MD5, the server rejects the content, and the caller uses a multipart
        // upload.
        if let Some(md5) = &expected_md5 {
            request = negotiation.add(request, Header::ContentMd5, || md5.base64());
        }
        // Computing the MD5 is slower than the upload, so it is skipped if there is an expected or a guessed ETag. A
        // guess is not sent, but if the server returns the same ETag, the content counts as verified.
        let (md5, content) = match expected_md5.or_else(|| metadata.likely_etag.as_ref().and_then(Md5Sum::from_etag)) {
            Some(md5) => (md5, content),
            None => Md5Sum::streaming(content),
        };
        // A stream cannot be retried. A server that rejects it early may close the connection before its error arrives.
        // CreateMultipartUpload has no content, so its error gets through.
        let response = self.client.send_streamed(request, content).await.map_err(|error| match error {
            BucketError::Unavailable { reason, .. } => BucketError::NeedsMultipart(reason),
            error => error,
        })?;
        let rejection = match self.put_outcome(response, len, &mut negotiation).await? {
            Ok(etag) => return Ok(md5.verify(etag)),
            Err(rejection) => rejection,
        };
        let has_fallback = negotiation.fall_back(&rejection).await?;
        Err(self.streamed_put_error(key, has_fallback, rejection, condition).await)
    }

    /// Buffers the content, because its checksum precedes it. `expected_md5` is the MD5 from the expected ETag, if
    /// there is one.
    async fn put_buffered(
        &self,
        key: &ObjectKey,
        expected_md5: Option<Md5Sum>,
        content: Content,
        metadata: &ObjectMetadata,
        condition: &Condition,
    ) -> Result<Written<Etag>, BucketError> {
        let len = content.len;
        let mut has_expected_md5 = expected_md5.is_some();
        let (mut md5, content) = match expected_md5 {
            Some(md5) => (md5, content),
            None => Md5Sum::streaming(content),
        };
        let buffered = BufferedContent::read(content).await?;
        let crc = self.needs_crc().then(|| buffered.crc());
        let optional: &[Header] =
            if crc.is_some() { &[Header::Crc, Header::ContentMd5] } else { &[Header::ContentMd5] };
        let negotiate = |md5: &Md5Sum| {
            Negotiation::new(*self, Operation::Put, key, condition, optional)
                .with_metadata(metadata, Some(&headers::checksums(&md5.hex(), crc.as_deref())))
        };
        let mut negotiation = negotiate(&md5);
        loop {
            let request = negotiation.prepare(Request::new(Method::PUT).key(key)).await?;
            let request = negotiation.add(request, Header::ContentMd5, || md5.base64());
            let request = negotiation.add(request, Header::Crc, || crc.clone().unwrap_or_default());
            let response = self.client.send_replayable(request, || buffered.content()).await?;
            let has_crc = crc.is_some() && headers::reported_crc(response.headers()) == crc.as_deref();
            let rejection = match self.put_outcome(response, len, &mut negotiation).await? {
                Ok(etag) if has_crc => return Ok(Written { what: etag, checked: true }),
                Ok(etag) => return Ok(md5.verify(etag)),
                Err(rejection) => rejection,
            };
            if has_expected_md5
                && rejection.status == StatusCode::BAD_REQUEST
                && !rejection.is_quota()
                && !rejection.is_transient()
            {
                // The expected ETag may only look like an MD5. Servers report that with various error codes.
                has_expected_md5 = false;
                md5 = buffered.md5();
                negotiation = negotiate(&md5);
            } else if !negotiation.fall_back(&rejection).await? {
                return Err(explain_denial(self.client, key, rejection.into_write_error(condition)).await);
            }
        }
    }

    /// The ETag of a successful PUT of `len` bytes, or an error that other headers may avoid.
    async fn put_outcome(
        &self,
        response: Response,
        len: u64,
        negotiation: &mut Negotiation<'_>,
    ) -> Result<Result<Etag, ErrorResponse>, BucketError> {
        if response.status().is_success() {
            negotiation.committed(versions::id(response.headers())).await?;
            self.state.encrypts.fetch_or(headers::is_encrypted(response.headers()), Ordering::Relaxed);
            return self.client.written_etag(&response).map(Ok);
        }
        let rejection = self.client.read_error(response).await;
        match rejection.status {
            StatusCode::PAYLOAD_TOO_LARGE => Err(body_too_large(&self.client.detected, len, &rejection)),
            _ => Ok(Err(rejection)),
        }
    }

    /// Whether the ETag may not be an MD5. An archived object always gets a CRC: its bucket may encrypt by default, and
    /// it cannot be read back.
    fn needs_crc(&self) -> bool {
        let options = &self.state.options;
        options.uses_kms() || options.needs_restore() || self.state.encrypts.load(Ordering::Relaxed)
    }

    /// Classifies the rejection of a streamed PUT, which cannot be repeated. The cause may be a header, or a missing
    /// checksum as under Object Lock. A multipart upload negotiates its headers without content and has a checksum for
    /// each part, so later objects use one too.
    async fn streamed_put_error(
        &self,
        key: &ObjectKey,
        has_fallback: bool,
        rejection: ErrorResponse,
        condition: &Condition,
    ) -> BucketError {
        let reason = rejection.reason();
        let is_transient = rejection.is_transient();
        let error = match rejection.status {
            StatusCode::BAD_REQUEST => rejection.into_missing_checksum_error(condition),
            _ => explain_denial(self.client, key, rejection.into_write_error(condition)).await,
        };
        let error = match error {
            BucketError::Retained(_) => error,
            _ if has_fallback => BucketError::NeedsMultipart(reason),
            _ => error,
        };
        if matches!(error, BucketError::NeedsMultipart(_)) && !is_transient {
            self.client.detected.behavior().requires_multipart = true;
        }
        error
    }
}
