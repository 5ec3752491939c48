//! DeleteObject, unconditional or only if the object still has a given ETag. Deleting a missing object succeeds.

use reqwest::header::IF_MATCH;
use reqwest::{Method, StatusCode};
use rhio_core::object::ObjectKey;

use super::object_lock::explain_denial;
use crate::bucket::s3::client::BucketClient;
use crate::bucket::s3::protocol::error::ErrorResponse;
use crate::bucket::s3::protocol::headers::is_derived_version;
use crate::bucket::s3::protocol::request::{Request, quoted};
use crate::bucket::s3::read::Reader;
use crate::bucket::{BucketError, Condition, Etag};

pub(crate) async fn delete(client: &BucketClient, key: &ObjectKey) -> Result<(), BucketError> {
    send_delete(client, key, &Condition::None).await
}

/// Sends a DELETE without a conditional header. Before each retry, a HEAD checks that `condition` still holds.
async fn send_delete(client: &BucketClient, key: &ObjectKey, condition: &Condition) -> Result<(), BucketError> {
    let response = client.send(Request::new(Method::DELETE).key(key).recheck_before_retry(condition)).await?;
    if response.status().is_success() {
        return Ok(());
    }
    let failure = client.read_error(response).await;
    if failure.is_code("NoSuchKey") {
        return Ok(());
    }
    Err(explain_denial(client, key, failure.into_error()).await)
}

pub(crate) async fn delete_if_match(client: &BucketClient, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
    let condition = Condition::Is(version.clone());
    let mut failure = None;
    // If the server sends no ETags, the version is derived from size and time, and cannot be used in `If-Match`.
    if !is_derived_version(version) {
        let etag = if client.detected.behavior().requires_unquoted_etags { version.0.clone() } else { quoted(version) };
        let request =
            Request::new(Method::DELETE).key(key).recheck_before_retry(&condition).header(IF_MATCH.as_str(), etag);
        let response = client.send(request).await?;
        if response.status().is_success() {
            return Ok(());
        }
        if response.status().is_server_error() && response.status() != StatusCode::NOT_IMPLEMENTED {
            return Err(client.read_error(response).await.into_error());
        }
        failure = Some(client.read_error(response).await);
    }
    // The server may reject or misjudge `If-Match`, so check with a HEAD. Another version is kept, without an error.
    match Reader::new(client).stat(key).await? {
        Some(current) if current.etag == *version => {
            if let Some(failure) = failure.filter(ErrorResponse::is_unrelated_to_condition) {
                return Err(explain_denial(client, key, failure.into_error()).await);
            }
            send_delete(client, key, &condition).await?;
            client.detected.behavior().rejects_conditional_delete = true;
            Ok(())
        }
        _ => Ok(()),
    }
}
