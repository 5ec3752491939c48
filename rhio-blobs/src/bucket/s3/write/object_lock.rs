//! Detects that Object Lock prevents an overwrite or a delete, on servers that lock objects without versioning.
//!
//! Such a server responds as it does to a missing permission, so the retention and legal hold are queried.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use reqwest::Method;
use rhio_core::object::ObjectKey;

use crate::bucket::BucketError;
use crate::bucket::s3::client::BucketClient;
use crate::bucket::s3::protocol::error::is_permission_denied;
use crate::bucket::s3::protocol::headers::millis;
use crate::bucket::s3::protocol::request::Request;
use crate::bucket::s3::protocol::xml;
use crate::bucket::s3::read::Reader;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// A retention that has just ended still explains a denial: it is queried later, and judged by another clock.
const GRACE_MS: u64 = 10_000;

/// Turns a permission error into [`BucketError::Retained`] if the object is locked.
pub(super) async fn explain_denial(client: &BucketClient, key: &ObjectKey, error: BucketError) -> BucketError {
    if !is_permission_denied(&error) {
        return error;
    }
    match lock_reason(client, key).await {
        Some(reason) => BucketError::Retained(reason),
        None => error,
    }
}

/// Describes the object's retention or legal hold. `None` if none is found.
async fn lock_reason(client: &BucketClient, key: &ObjectKey) -> Option<String> {
    let get = async |request: Request, subresource| client.send_for_text(request.query(subresource, "")).await.ok();
    let object_request = || Request::new(Method::GET).key(key);
    let now = millis((client.server.config.clock)());
    let until = |time: SystemTime| {
        let applies = millis(time).saturating_add(GRACE_MS) > now;
        applies.then(|| format!("Object Lock retention: kept until {}", rhio_dates::rfc3339(time)))
    };
    if let Some(text) = get(object_request(), "retention").await
        && let Some(reason) = xml::retained_until(&text).and_then(until)
    {
        return Some(reason);
    }
    if get(object_request(), "legal-hold").await.is_some_and(|text| xml::is_on_hold(&text)) {
        return Some("Object Lock legal hold is on".to_owned());
    }
    // Not every server reports the bucket's default retention on the object.
    let days = xml::default_retention(&get(Request::new(Method::GET), "object-lock").await?)?;
    let object = Reader::new(client).head_boxed(key).await.ok()??;
    let end = object.modified.saturating_add(days.saturating_mul(DAY_MS)) / 1000;
    until(UNIX_EPOCH + Duration::from_secs(end))
}
