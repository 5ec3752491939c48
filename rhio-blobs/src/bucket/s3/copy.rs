//! Server-side copies.

use reqwest::{Method, StatusCode};
use rhio_core::object::ObjectKey;

use super::limits::MAX_PUT;
use super::negotiation::Negotiation;
use super::optional::{Header, Operation};
use super::options::STORAGE_CLASS;
use super::request::{Request, encoded};
use super::{S3Bucket, headers, sum, xml};
use crate::bucket::{Bucket as _, BucketError, Condition, Etag, Labels, Written};

const DEFAULT_STORAGE_CLASS: &str = "STANDARD";

impl S3Bucket {
    pub(super) async fn copy_object(
        &self,
        source: (&ObjectKey, &Etag),
        key: &ObjectKey,
        labels: &Labels,
        condition: &Condition,
        mark: Option<&'static str>,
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
            .header("x-amz-metadata-directive", "REPLACE");
        let mut optional = vec![Header::TaggingDirective];
        optional.extend((!headers::is_derived(source.1)).then_some(Header::SourceIfMatch));
        let mut negotiation = Negotiation::new(self, Operation::Copy, (key, condition), &optional)
            .with_labels(labels, sum::is_one(source.1).then_some(&*source.1.0))
            .with_mark(mark)
            .with_source(source);
        let failure = loop {
            let request = negotiation.prepare(request.clone()).await?;
            let request = negotiation.add(request, Header::TaggingDirective, || "REPLACE".to_owned());
            match self.send_for_result(request).await? {
                Ok(text) => {
                    negotiation.accepted();
                    let what = match xml::etag(&text) {
                        Ok(etag) => etag,
                        // `rclone serve s3` leaves the result of a copy in place empty.
                        Err(_) if text.contains("<CopyObjectResult") => {
                            self.head(key).await?.ok_or(BucketError::Changed)?.etag
                        }
                        Err(reason) => return Err(self.unavailable(reason)),
                    };
                    return Ok(Written { checked: what == *source.1, what });
                }
                Err(refused) if negotiation.fall_back(&refused).await? => {}
                Err(refused) => break refused,
            }
        };
        if failure.is_code("NoSuchKey") {
            return Err(BucketError::Changed);
        }
        // The server wants a checksum of its own content, or cannot copy at all.
        let refused = match failure.status {
            StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED => failure.of_unsummed(condition),
            _ => failure.of_write(condition),
        };
        Err(self.refused_change(key, refused).await)
    }

    /// Whether copying an object onto itself neither adds a version nor changes its storage class.
    pub(super) async fn is_self_copy_harmless(&self, key: &ObjectKey) -> Result<bool, BucketError> {
        let response = self.ask_for(key).await?.ok_or(BucketError::Changed)?;
        let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
        let class = header(STORAGE_CLASS).unwrap_or(DEFAULT_STORAGE_CLASS);
        let class_of_copy = self.detected.options.storage_class.as_deref().unwrap_or(DEFAULT_STORAGE_CLASS);
        if !class.eq_ignore_ascii_case(class_of_copy) {
            return Ok(false);
        }
        let version = header("x-amz-version-id");
        if version.is_some_and(|version| !matches!(version, "" | "null")) {
            return Ok(false);
        }
        // The object may be older than the bucket's versioning.
        let had_versioning = version == Some("null");
        let response = self.send(Request::new(Method::GET).query("versioning", "")).await?;
        if !response.status().is_success() {
            let refused = self.failure(response).await;
            return if refused.is_transient() { Err(refused.into_error()) } else { Ok(!had_versioning) };
        }
        Ok(!xml::is_versioned(&self.whole(response).await?).unwrap_or(had_versioning))
    }
}
