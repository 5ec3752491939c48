//! Deletes objects.

use reqwest::header::IF_MATCH;
use reqwest::{Method, StatusCode};
use rhio_core::object::ObjectKey;

use super::S3Bucket;
use super::headers::is_derived;
use super::request::{Request, quoted};
use crate::bucket::{Bucket as _, BucketError, Condition, Etag};

impl S3Bucket {
    pub(super) async fn delete_object(&self, key: &ObjectKey) -> Result<(), BucketError> {
        self.send_delete(key, &Condition::None).await
    }

    /// Sends a DELETE without a conditional header. `condition` only guards its retries.
    async fn send_delete(&self, key: &ObjectKey, condition: &Condition) -> Result<(), BucketError> {
        let answer = self.send(Request::new(Method::DELETE).key(key).recheck(condition)).await?;
        if answer.status().is_success() {
            return Ok(());
        }
        let failure = self.failure(answer).await;
        if failure.is_code("NoSuchKey") {
            return Ok(());
        }
        Err(self.refused_change(key, failure.into_error()).await)
    }

    pub(super) async fn delete_if_match(&self, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
        let condition = Condition::Is(version.clone());
        if !is_derived(version) {
            let etag = if self.behavior().requires_unquoted_etags { version.0.clone() } else { quoted(version) };
            let request = Request::new(Method::DELETE).key(key).recheck(&condition).header(IF_MATCH.as_str(), etag);
            let answer = self.send(request).await?;
            if answer.status().is_success() {
                return Ok(());
            }
            if answer.status().is_server_error() && answer.status() != StatusCode::NOT_IMPLEMENTED {
                return Err(self.failure(answer).await.into_error());
            }
        }
        // A server may refuse the condition itself, or be wrong about it.
        match self.look_at(key).await? {
            Some(there) if there.etag == *version => self.send_delete(key, &condition).await,
            _ => Ok(()),
        }
    }
}
