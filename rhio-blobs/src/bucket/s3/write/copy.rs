//! CopyObject, which also replaces an object's metadata by copying it onto itself.
//!
//! A [`Negotiation`] repeats a rejected request without the optional headers or metadata that the server may not
//! support. [`ObjectMetadata`] holds the metadata and tags to store. rhio's metadata also records the ETag that the copy is
//! expected to get, which is the source's if that is an MD5.

use reqwest::{Method, StatusCode};
use rhio_core::object::ObjectKey;

use super::negotiation::Negotiation;
use super::object_lock::explain_denial;
use super::optional_headers::{Header, Operation};
use super::{Writer, limits, versions};
use crate::bucket::s3::config::STORAGE_CLASS;
use crate::bucket::s3::protocol::request::{Request, encoded};
use crate::bucket::s3::protocol::{checksum, headers, xml};
use crate::bucket::s3::read::Reader;
use crate::bucket::{BucketError, Condition, Etag, ObjectMetadata, Written};

const DEFAULT_STORAGE_CLASS: &str = "STANDARD";

impl Writer<'_> {
    /// Checks a copy's source with a HEAD, because not every server enforces the source condition. Returns its size.
    pub(crate) async fn copy_source_size(&self, key: &ObjectKey, version: &Etag) -> Result<u64, BucketError> {
        let source = Reader::new(self.client).head_boxed(key).await?;
        let size = source.filter(|object| object.etag == *version).ok_or(BucketError::Changed)?.size;
        limits::check_size(size, "CopyObject")?;
        Ok(size)
    }

    /// Copies a version that [`Self::copy_source_size`] has checked. `flag` names a metadata entry to set on the copy.
    /// The result is `checked`, and need not be read back, if the copy has the source's ETag.
    pub(crate) async fn copy(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        metadata: &ObjectMetadata,
        condition: &Condition,
        flag: Option<&'static str>,
    ) -> Result<Written<Etag>, BucketError> {
        let (source_key, source_etag) = source;
        let request = Request::new(Method::PUT)
            .key(key)
            .header("x-amz-copy-source", format!("/{}/{}", self.client.name, encoded(source_key.as_str())))
            .header("x-amz-metadata-directive", "REPLACE");
        let mut optional = vec![Header::TaggingDirective];
        // If the server sent no ETag, rhio has derived the version itself, and the server cannot match it.
        optional.extend((!headers::is_derived_version(source_etag)).then_some(Header::SourceIfMatch));
        let mut negotiation = Negotiation::new(*self, Operation::Copy, key, condition, &optional)
            .with_metadata(metadata, checksum::is_md5(source_etag).then_some(&*source_etag.0))
            .with_flag(flag)
            .with_source(source_key, source_etag);
        let failure = loop {
            let request = negotiation.prepare(request.clone()).await?;
            let request = negotiation.add(request, Header::TaggingDirective, || "REPLACE".to_owned());
            match self.client.send_for_headers_and_result(request).await? {
                Ok((response, text)) => {
                    negotiation.committed(versions::id(&response)).await?;
                    let what = match xml::etag(&text) {
                        Ok(etag) => etag,
                        // `rclone serve s3` leaves the result of a copy in place empty.
                        Err(_) if text.contains("<CopyObjectResult") => {
                            Reader::new(self.client).head_boxed(key).await?.ok_or(BucketError::Changed)?.etag
                        }
                        Err(reason) => return Err(self.client.unavailable(reason)),
                    };
                    return Ok(Written { checked: what == *source_etag, what });
                }
                Err(rejection) if negotiation.fall_back(&rejection).await? => {}
                Err(rejection) => break rejection,
            }
        };
        if failure.is_code("NoSuchKey") {
            return Err(BucketError::Changed);
        }
        // The server may require a checksum, or not implement copies. The error then suggests a multipart upload.
        let error = match failure.status {
            StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED => failure.into_missing_checksum_error(condition),
            _ => failure.into_write_error(condition),
        };
        Err(explain_denial(self.client, key, error).await)
    }

    /// Whether copying an object onto itself neither adds a version nor changes its storage class.
    pub(crate) async fn is_self_copy_harmless(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        let response = Reader::new(self.client).head_response(key).await?.ok_or(BucketError::Changed)?;
        let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
        let class = header(STORAGE_CLASS).unwrap_or(DEFAULT_STORAGE_CLASS);
        let class_of_copy = self.state.options.storage_class.as_deref().unwrap_or(DEFAULT_STORAGE_CLASS);
        if !class.eq_ignore_ascii_case(class_of_copy) {
            return Ok(false);
        }
        let version = header("x-amz-version-id");
        if version.is_some_and(|version| !matches!(version, "" | "null")) {
            return Ok(false);
        }
        // The object may be older than the bucket's versioning.
        let had_versioning = version == Some("null");
        let response = self.client.send(Request::new(Method::GET).query("versioning", "")).await?;
        if !response.status().is_success() {
            let rejection = self.client.read_error(response).await;
            return if rejection.is_transient() { Err(rejection.into_error()) } else { Ok(!had_versioning) };
        }
        Ok(!xml::is_versioned(&self.client.read_text(response).await?).unwrap_or(had_versioning))
    }
}
