//! DeleteObject, unconditional or only if the object still has a given ETag. Deleting a missing object succeeds.

use reqwest::Method;
use reqwest::header::IF_MATCH;
use rhio_core::object::ObjectKey;

use super::object_lock::explain_denial;
use super::optional_headers::Header;
use super::{Enforcement, versions};
use crate::bucket::s3::client::BucketClient;
use crate::bucket::s3::protocol::error::ErrorResponse;
use crate::bucket::s3::protocol::headers::is_derived_version;
use crate::bucket::s3::protocol::request::{Request, quoted};
use crate::bucket::s3::read::Reader;
use crate::bucket::{BucketError, Condition, Etag};

/// The response to a successful DELETE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Deleted {
    Done,
    /// It has added the delete marker with this version id.
    Marker(String),
    NoSuchKey,
}

pub(crate) async fn delete(client: &BucketClient, key: &ObjectKey) -> Result<(), BucketError> {
    send_delete(client, key, &Condition::None).await.map(drop)
}

/// Sends a DELETE without a conditional header. Before each retry, a HEAD checks that `condition` still holds.
pub(crate) async fn send_delete(
    client: &BucketClient,
    key: &ObjectKey,
    condition: &Condition,
) -> Result<Deleted, BucketError> {
    let response = client.send(Request::new(Method::DELETE).key(key).recheck_before_retry(condition)).await?;
    if response.status().is_success() {
        return Ok(versions::id(response.headers()).map_or(Deleted::Done, Deleted::Marker));
    }
    let failure = client.read_error(response).await;
    if failure.is_code("NoSuchKey") {
        return Ok(Deleted::NoSuchKey);
    }
    Err(explain_denial(client, key, failure.into_error()).await)
}

/// Deletes `version`. Another version is kept, without an error.
pub(crate) async fn delete_if_match(
    client: &BucketClient,
    key: &ObjectKey,
    version: &Etag,
    enforcement: Enforcement,
) -> Result<(), BucketError> {
    if enforcement == Enforcement::Versions {
        return Box::pin(delete_and_confirm(client, key, version)).await;
    }
    // If the server sends no ETags, the version is derived from size and time, and cannot be used in `If-Match`.
    if is_derived_version(version) {
        return delete_after_head(client, key, version).await;
    }
    if enforcement == Enforcement::Head && !has_version(client, key, version).await? {
        return Ok(());
    }
    let is_unquoted = client.detected.behavior().requires_unquoted_etags;
    let outcome = match send_conditional_delete(client, key, version, is_unquoted).await? {
        // It may be transient, as from a proxy. Only a second one counts as a rejection of the header.
        Err(failure) if failure.is_generic_400() => send_conditional_delete(client, key, version, is_unquoted).await?,
        // Ceph RGW returns 412 for a matching ETag that is quoted.
        Err(failure) if failure.is_precondition_failed() && enforcement == Enforcement::Header => {
            send_conditional_delete(client, key, version, !is_unquoted).await?
        }
        outcome => outcome,
    };
    let Err(failure) = outcome else { return Ok(()) };
    if enforcement != Enforcement::Header && may_reject_condition(&failure) {
        return delete_after_head(client, key, version).await;
    }
    if failure.status.is_server_error() || has_version(client, key, version).await? {
        return Err(explain_denial(client, key, failure.into_error()).await);
    }
    Ok(())
}

/// Adds a delete marker, and removes it again if it hides another version.
async fn delete_and_confirm(client: &BucketClient, key: &ObjectKey, version: &Etag) -> Result<(), BucketError> {
    if !has_version(client, key, version).await? {
        return Ok(());
    }
    let condition = Condition::Is(version.clone());
    let deleted = send_delete(client, key, &condition).await;
    let marker = match &deleted {
        Ok(Deleted::Marker(marker)) => Some(marker.clone()),
        // The response may be lost. The newest marker then counts as this request's.
        Err(BucketError::Unavailable { .. }) => {
            let newest = versions::list(client, key).await?.into_iter().next();
            newest.filter(|newest| newest.is_delete_marker && newest.key == key.as_str()).map(|newest| newest.id)
        }
        Ok(_) | Err(_) => None,
    };
    if let Some(marker) = marker {
        versions::keep_if_held(client, key, &condition, &marker).await?;
    }
    deleted.map(drop)
}

/// Whether the server may have rejected or misjudged `If-Match`. No other failure justifies dropping the condition.
fn may_reject_condition(failure: &ErrorResponse) -> bool {
    failure.is_precondition_failed() || failure.is_generic_400() || Header::IfMatch.may_cause(failure)
}

async fn send_conditional_delete(
    client: &BucketClient,
    key: &ObjectKey,
    version: &Etag,
    is_unquoted: bool,
) -> Result<Result<(), ErrorResponse>, BucketError> {
    let etag = if is_unquoted { version.0.clone() } else { quoted(version) };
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
