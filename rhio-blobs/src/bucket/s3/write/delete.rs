//! DeleteObject, unconditional or only if the object still has a given ETag. Deleting a missing object succeeds.

use reqwest::Method;
use reqwest::header::IF_MATCH;
use rhio_core::object::ObjectKey;

use super::object_lock::explain_denial;
use super::optional_headers::Header;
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

/// Deletes `version`. Another version is kept, without an error.
pub(crate) async fn delete_if_match(client: &BucketClient, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
    // If the server sends no ETags, the version is derived from size and time, and cannot be used in `If-Match`.
    if is_derived_version(version) {
        return delete_after_head(client, key, version).await;
    }
    let outcome = match send_conditional_delete(client, key, version).await? {
        // It may be transient, as from a proxy. Only a second one counts as a rejection of the header.
        Err(failure) if failure.is_generic_400() => send_conditional_delete(client, key, version).await?,
        outcome => outcome,
    };
    let Err(failure) = outcome else { return Ok(()) };
    if may_reject_condition(&failure) {
        return delete_after_head(client, key, version).await;
    }
    if failure.status.is_server_error() || has_version(client, key, version).await? {
        return Err(explain_denial(client, key, failure.into_error()).await);
    }
    Ok(())
}

/// Whether the server may have rejected or misjudged `If-Match`. No other failure justifies dropping the condition.
fn may_reject_condition(failure: &ErrorResponse) -> bool {
    failure.is_precondition_failed() || failure.is_generic_400() || Header::IfMatch.may_cause(failure)
}

async fn send_conditional_delete(
    client: &BucketClient,
    key: &ObjectKey,
    version: &Etag,
) -> Result<Result<(), ErrorResponse>, BucketError> {
    let etag = if client.detected.behavior().requires_unquoted_etags { version.0.clone() } else { quoted(version) };
    let request = Request::new(Method::DELETE).key(key).header(IF_MATCH.as_str(), etag);
    let response = client.send(request.recheck_before_retry(&Condition::Is(version.clone()))).await?;
    Ok(if response.status().is_success() { Ok(()) } else { Err(client.read_error(response).await) })
}

/// The fallback for a server without `If-Match`. It also deletes a version that is written between its two requests.
async fn delete_after_head(client: &BucketClient, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
    if has_version(client, key, version).await? {
        send_delete(client, key, &Condition::Is(version.clone())).await?;
        client.detected.behavior().rejects_conditional_delete = true;
    }
    Ok(())
}

async fn has_version(client: &BucketClient, key: &ObjectKey, version: &Etag) -> Result<bool, BucketError> {
    Ok(Reader::new(client).stat(key).await?.is_some_and(|object| object.etag == *version))
}
