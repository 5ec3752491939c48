//! Server-side copies.

use reqwest::{Method, StatusCode};
use rhio_core::object::ObjectKey;

use super::limits::MAX_PUT;
use super::request::{Request, encoded, quoted};
use super::{S3Bucket, sum, xml};
use crate::bucket::{Bucket as _, BucketError, Condition, Etag, Labels, Written};

impl S3Bucket {
    pub(super) async fn copy_object(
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
}
